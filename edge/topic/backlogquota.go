package topic

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/space"
)

// collects reports whether new entries add to the subscription's backlog.
func (s *Subscription) collects() bool { return s.durable && !s.suspended() }

// minDurableMarkDelete returns the mark-delete position of the slowest subscription that collects, or
// the end of the log if there is none.
func minDurableMarkDelete(subs []*Subscription, ledgers edge.LedgerList) edge.Position {
	at := ledgers.End()
	for _, s := range subs {
		if s.collects() {
			at = edge.Min(at, *s.markDelete.Load())
		}
	}

	return at
}

// exceedsSize reports whether the backlog has reached the size quota, and by how many bytes it
// exceeds the size to which a drop cuts it.
func (re *Retention) exceedsSize(q *catalog.BacklogQuota) (excess int64, over bool) {
	if q == nil || q.Size < 0 {
		return 0, false
	}

	backlog := re.growingBytes()
	if q.Policy == catalog.QuotaEvict {
		backlog = re.BacklogBytes()
	}

	return backlog - space.DropTarget(q.Size), backlog >= q.Size
}

// SizeQuota returns the backlog including the messages that wait for a sync, the size quota or a negative value if
// there is none, and whether that quota drops messages. Sizes are in bytes. It does not block.
func (re *Retention) SizeQuota() (backlog, quota int64, drops bool) {
	backlog = re.unstored.Load() + re.BacklogBytes()
	q := re.topic.policies.Load().BacklogSize
	if q == nil {
		return backlog, -1, false
	}

	return backlog, q.Size, q.Policy == catalog.QuotaEvict
}

// exempts reports whether a producer is exempt from the backlog quotas because it has edge.ProducerOptions.InputTopic.
// A refusal would save no space: its input would grow instead. A size of 0 closes the topic to it too.
func (re *Retention) exempts(input edge.TopicName) bool {
	q := re.topic.policies.Load().BacklogSize
	return input != edge.TopicName{} && (q == nil || q.Size != 0)
}

// backlog returns the entries that the durable subscriptions hold.
func (re *Retention) backlog() edge.Backlog { return re.backlogWithout(nil) }

// rereads maps the name of a subscription to the entries that it reads again; see ExpectReread.
type rereads map[string]reread

type reread struct {
	last       edge.Position // edge.Latest while there are extensions
	extensions int           // the calls of ExtendReread that have not ended
}

// backlogWithout is backlog without the entries that are only reread. ends may be nil.
func (re *Retention) backlogWithout(ends *rereads) edge.Backlog {
	return backlogOf(re.topic.subs.all(), ends)
}

// backlogOf is Retention.backlogWithout for some of a topic's subscriptions.
func backlogOf(subs []*Subscription, ends *rereads) edge.Backlog {
	held := edge.NoBacklog()
	for _, s := range subs {
		if end := s.end.Load(); end != nil {
			held.Add(s.backlogStart(ends), *end)
		} else if s.durable {
			held.Add(s.backlogStart(ends), edge.Latest)
		}
	}

	return held
}

// ExpectReread must be called before the subscription of a copier or a rule is created or rewound. The entries that
// are stored by then have been admitted before, so reading them again counts toward no quota. It does not block.
func (re *Retention) ExpectReread(subscription string) { re.updateReread(subscription, 0) }

// ExtendReread is like ExpectReread, but also covers the entries that arrive until end is called. The caller must
// limit them, and call end once.
func (re *Retention) ExtendReread(subscription string) (end func()) {
	re.updateReread(subscription, 1)
	return func() { re.updateReread(subscription, -1) }
}

// updateReread lets a reread cover all stored entries, and adds change to its extensions.
func (re *Retention) updateReread(subscription string, change int) {
	t := re.topic
	t.mu.Lock()
	defer t.mu.Unlock()

	ledgers := t.log.Ledgers()
	ends := rereads{}
	if former := re.rereads.Load(); former != nil {
		ends = maps.Clone(*former)
	}

	r := reread{last: ledgers.End(), extensions: ends[subscription].extensions + change}
	if r.extensions > 0 {
		r.last = edge.Latest
	}

	maps.DeleteFunc(ends, func(_ string, r reread) bool { return !ledgers.Start().Less(r.last) })
	ends[subscription] = r
	re.rereads.Store(&ends)

	if t.closed == nil {
		t.env.reread.Store(t, nil)
	}
}

// RereadBytes returns the part of the store's backlog that is only reread; see Retention.ExpectReread.
// It takes no lock of the broker or a topic.
func (env *Env) RereadBytes() (bytes int64) {
	for key := range env.reread.Range {
		t := key.(*Topic)
		bytes += max(env.Store.BacklogBytes(t.name)-t.retention.BacklogBytes(), 0)
	}

	return bytes
}

// BacklogBytes returns the size of the entries that the durable subscriptions hold, except those that
// are only reread; see ExpectReread.
func (re *Retention) BacklogBytes() int64 {
	held := re.backlogWithout(re.rereads.Load())
	return held.Bytes(re.topic.log.Ledgers())
}

// growingBytes is BacklogBytes without the suspended subscriptions. Their backlog holds up no
// producer, because none adds to it.
func (re *Retention) growingBytes() int64 { return re.bytesHeldBy(re.topic.subs.all()) }

// bytesHeldBy is growingBytes for some of the topic's subscriptions.
func (re *Retention) bytesHeldBy(subs []*Subscription) int64 {
	ledgers := re.topic.log.Ledgers()
	from := ledgers.End()
	for _, s := range subs {
		if s.collects() {
			from = edge.Min(from, s.backlogStart(re.rereads.Load()))
		}
	}

	return ledgers.BytesBetween(from, ledgers.End())
}

// backlogStart returns the position after which entries count toward a quota. ends may be nil.
func (s *Subscription) backlogStart(ends *rereads) edge.Position {
	mark := *s.markDelete.Load()
	if ends == nil {
		return mark
	}

	if r, ok := (*ends)[s.name]; ok {
		return edge.Max(mark, r.last)
	}

	return mark
}

// exceedsAge reports whether the oldest unacknowledged entry exceeds the age quota. It reads from
// the store.
func (re *Retention) exceedsAge(q *catalog.BacklogQuota) (over bool, err error) {
	if q == nil || q.Time <= 0 {
		return false, nil
	}

	age, err := re.backlogAge()

	return age > q.Time*1000, err
}

// backlogAge returns the age of the oldest unacknowledged entry in milliseconds, or 0 if there is
// none.
func (re *Retention) backlogAge() (ms int64, err error) {
	ledgers := re.topic.log.Ledgers()
	p, ok := ledgers.After(minDurableMarkDelete(re.expirable(), ledgers))
	if !ok {
		return 0, nil
	}

	now := re.topic.env.Clock.Snapshot()
	err = re.topic.log.Scan(edge.Range{First: p, Last: p}, func(_ edge.Position, meta edge.EntryMetadata) bool {
		ms = now.Age(&meta)
		return false
	})

	return ms, err
}

// QuotaStatus describes a topic's backlog relative to its quotas.
type QuotaStatus struct {
	Oldest    time.Duration // age of the backlog
	Verdict   string        // "kept", or the exceeded quota and its policy
	NextCheck time.Duration // time until the quotas are next enforced
}

// QuotaStatus evaluates the backlog quotas. It reads from the store.
func (re *Retention) QuotaStatus() (QuotaStatus, error) {
	age, err := re.backlogAge()
	policies := re.topic.policies.Load()
	r := QuotaStatus{time.Duration(age) * time.Millisecond, "kept", re.topic.env.Host.NextMaintenance()}
	if _, over := re.exceedsSize(policies.BacklogSize); over {
		r.Verdict = "destination_storage exceeded: " + policies.BacklogSize.Policy
	} else if _, seconds := policies.BacklogLimits(); seconds > 0 && age > seconds*1000 {
		r.Verdict = "message_age exceeded: " + policies.BacklogAge.Policy
	}

	return r, err
}

// checkQuota returns an error if a backlog quota rejects producers. It may read from the store.
func (re *Retention) checkQuota() error {
	if re.collectsDeadLetters() {
		return nil
	}

	policies := re.topic.policies.Load()
	if _, over := re.exceedsSize(policies.BacklogSize); over {
		if err := policies.BacklogSize.Err(); err != nil {
			return err
		}
	}

	over, err := re.exceedsAge(policies.BacklogAge)
	switch {
	case err != nil:
		return fmt.Errorf("%w: read backlog age: %w", edge.ErrStorage, err)
	case over:
		return policies.BacklogAge.Err()
	}

	return nil
}

// maxOvershoot is how far a backlog may grow beyond its size quota between two calls of enforceQuota,
// in bytes. Pulsar, too, enforces quotas only periodically, and its clients' tests rely on that.
const maxOvershoot = 1 << 20

// checkOvershootLocked returns the error of a size quota that rejects producers, if the backlog exceeds it by
// maxOvershoot. A fast publisher could otherwise fill the whole store first. It does not block.
func (re *Retention) checkOvershootLocked() error {
	q := re.topic.policies.Load().BacklogSize
	unlimited := q == nil || q.Size < 0 || re.collectsDeadLetters()
	if unlimited {
		return nil
	}

	// Between a commit and its receipts, both sizes include its messages. The tolerance must cover that, or a producer
	// would be refused below the quota. A commit exceeds maxOvershoot only if it has a single message.
	stored := re.growingBytes()
	unstored := re.unstored.Load()
	tolerance := max(maxOvershoot, min(unstored, re.largestMessage))
	if stored+unstored-tolerance < q.Size {
		return nil
	}

	err := q.Err()
	re.quotaBlocked.Store(err != nil)

	return err
}

// enforceQuota applies the policy of an exceeded backlog quota: it drops the oldest entries or
// disconnects all producers.
func (re *Retention) enforceQuota() {
	policies := re.topic.policies.Load()
	if (policies.BacklogSize == nil && policies.BacklogAge == nil) || !re.topic.name.IsPersistent() {
		re.quotaBlocked.Store(false)
		return
	}

	if q := policies.BacklogSize; q != nil && q.Policy == catalog.QuotaEvict {
		if excess, over := re.exceedsSize(q); over {
			re.DropOldest(excess, "backlog quota exceeded; dropped the oldest messages")
		}
	}

	if q := policies.BacklogAge; q != nil && q.Policy == catalog.QuotaEvict && q.Time > 0 {
		re.dropOlderThan(q.Time * 1000)
	}

	err := re.checkQuota()
	re.quotaBlocked.Store(errors.Is(err, edge.ErrQuotaHold) || errors.Is(err, edge.ErrQuotaFail))
	if err != nil {
		re.topic.mu.Lock()
		re.topic.producers.refuseLocked(err, func(p *Producer) bool {
			return p.opts.Admitted || re.exempts(p.opts.InputTopic)
		})
		re.topic.mu.Unlock()
	}
}

// dropOlderThan acknowledges entries older than ms milliseconds on all expirable subscriptions. It
// stops at the first newer entry.
func (re *Retention) dropOlderThan(ms int64) {
	ledgers := re.topic.log.Ledgers()
	now := re.topic.env.Clock.Snapshot()
	subs := re.expirable()
	upTo, ok := re.lastOlderThan(ledgers, minDurableMarkDelete(subs, ledgers), &now, ms)
	if !ok {
		return
	}

	var dropped dropCount
	for _, s := range subs {
		dropped.add(s, s.dropMessages(upTo, edge.DropAge, nil))
	}

	re.countDropped(dropped, "backlog quota by age exceeded; dropped the oldest messages")
}

// dropCount is a number of dropped messages.
type dropCount struct {
	inGaps int64 // a route or a rule reports them from the gaps of its subscription
	others int64
}

// add counts the messages of the last drop from s.
func (d *dropCount) add(s *Subscription, messages int64) {
	var inGaps int64
	switch system := s.topic.systemSubscription(s.name); {
	case system.TrackGaps && (system.Active || system.OwnerCounts):
		inGaps = messages
	case system.OwnerCounts:
		inGaps = min(s.gaps.letters.Load(), messages)
	}

	d.inGaps += inGaps
	d.others += messages - inGaps
}

// countDropped counts dropped messages and logs a warning, unless there are none.
func (re *Retention) countDropped(dropped dropCount, warning string) {
	messages := dropped.inGaps + dropped.others
	if messages == 0 {
		return
	}

	name := re.topic.name.String()
	re.topic.env.counts.dropped.Add(messages)
	re.topic.env.otherDrops.Add(dropped.others)
	re.topic.env.logLimiter.Warn(name, warning, "topic", name, "messages", messages)

	if notify := re.topic.env.cfg.OnDropped; notify != nil {
		notify()
	}
}

// DropOldest acknowledges about the given number of bytes of the oldest backlog on every
// subscription. It logs warning if it drops any entry.
func (re *Retention) DropOldest(bytes int64, warning string) {
	re.dropOldest(re.topic.subs.all(), bytes, warning)
}

// InputBytes returns the backlog of the MQTT listener, the rules and the copiers, without the entries that are only
// reread.
func (re *Retention) InputBytes() int64 {
	isOther := func(s *Subscription) bool { return !s.isActiveReader() }
	return re.bytesHeldBy(slices.DeleteFunc(slices.Clone(re.topic.subs.all()), isOther))
}

// DropOldestExceptInput is like DropOldest, but leaves about keep bytes, and skips the subscriptions of InputBytes.
func (re *Retention) DropOldestExceptInput(keep int64, warning string) {
	subs := slices.DeleteFunc(slices.Clone(re.topic.subs.all()), (*Subscription).isActiveReader)
	held := backlogOf(subs, re.rereads.Load())

	if excess := held.Bytes(re.topic.log.Ledgers()) - keep; excess > 0 {
		re.dropOldest(subs, excess, warning)
	}
}

// dropOldest is DropOldest for some of the topic's subscriptions.
func (re *Retention) dropOldest(subs []*Subscription, bytes int64, warning string) {
	ledgers := re.topic.log.Ledgers()
	held := backlogOf(subs, nil) // non-durable subscriptions do not count toward the quota
	from := edge.Min(held.Start(), ledgers.End())
	upTo := ledgers.PositionAfterBytes(from, bytes)
	var dropped dropCount

	for _, s := range subs {
		dropped.add(s, s.dropMessages(upTo, edge.DropFull, nil))
	}

	re.countDropped(dropped, warning)
}

// NearsSizeQuota reports whether a backlog of the given bytes is more than half of the topic's size
// quota, or is a risk in a nearly full store. A consumer that delays its acknowledgements must then stop
// doing so. It does not block.
func (re *Retention) NearsSizeQuota(bytes int64) bool {
	size, _ := re.topic.policies.Load().BacklogLimits()
	return (size >= 0 && bytes > size/2) || re.topic.env.Host.NearsStoreQuota(bytes)
}

// QuotaBlocked reports whether a backlog quota rejected producers at the last call of Maintain.
func (re *Retention) QuotaBlocked() bool { return re.quotaBlocked.Load() }
