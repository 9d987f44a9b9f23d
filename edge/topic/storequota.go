package topic

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/space"
)

const (
	// ackTimeout is how long a subscription counts as space.Acknowledging after an acknowledgement. Some
	// clients acknowledge only every 5 seconds.
	ackTimeout = 15 * time.Second
	// refusalMemory is how long new producers are judged by the size of a message that was refused.
	// They would otherwise be admitted only to send it again.
	refusalMemory = time.Second
)

// rank returns the evidence that the subscription is being consumed. end is the end of the log. An acknowledgement
// before since is no evidence.
func (s *Subscription) rank(end edge.Position, since time.Time) space.Rank {
	if s.isForUplink() { // however well it has kept up, its next message may stay for a whole outage
		return space.Unconsumed
	}

	system := s.topic.systemSubscription(s.name)
	index := s.topic.index.Load()

	s.mu.Lock()
	ackedAt := s.ackedAt
	consumers := len(s.consumers)
	s.mu.Unlock()

	connected := consumers > 0 || index.isWatched() || index.isTailing() // Kafka's consumers read through the index
	// the broker's own consumers return for the next message
	present := connected || system.Protected
	// after a start or an edit, a rule or a copier may have had nothing to acknowledge yet
	knownToAck := !ackedAt.IsZero() || s.isActiveReader()
	upToDate := present && knownToAck && !s.markDelete.Load().Less(end)
	ackedLately := ackedAt.After(since) && time.Since(ackedAt) < ackTimeout
	routing := system.Owner != "" && !system.TrackGaps && consumers > 0 // it acknowledges only at its checkpoints

	switch {
	case upToDate || ackedLately || routing:
		return space.Acknowledging
	case connected:
		return space.Connected
	default:
		return space.Unconsumed
	}
}

// keepsBacklog reports whether the topic has a subscription that collects.
func (re *Retention) keepsBacklog() bool {
	return slices.ContainsFunc(re.topic.subs.all(), (*Subscription).collects)
}

// checkStoreQuota returns an error if the store is too full for a message of size bytes on this topic.
// input is edge.ProducerOptions.InputTopic. It does not block.
func (re *Retention) checkStoreQuota(size int64, input edge.TopicName) error {
	if !re.keepsBacklog() {
		return nil
	}

	return re.topic.env.Host.CheckStoreQuota(size, func(fullSince time.Time) space.Demand {
		return re.demand(size, input, fullSince)
	})
}

// demand describes the topic and its next message to a full store.
func (re *Retention) demand(size int64, input edge.TopicName, fullSince time.Time) space.Demand {
	t := re.topic
	subs := t.subs.all()
	if input == t.name { // rules that write to their own topic must not wait for their own backlog
		subs = slices.DeleteFunc(slices.Clone(subs), (*Subscription).isForWorker)
	}

	backlog := re.bytesHeldBy(subs)
	end := t.log.Ledgers().End()
	rank := space.Acknowledging
	for _, s := range subs {
		if s.collects() {
			rank = min(rank, s.rank(end, fullSince))
		}
	}

	if rank != space.Acknowledging { // the messages that wait for a sync are going to stay too
		backlog += re.unstored.Load()
	}

	return space.Demand{Backlog: backlog, Message: size, Rank: rank, IsResult: input != edge.TopicName{}}
}

// admitLocked checks a message of p against the topic's and the store's quota. If it is refused, the
// caller must disconnect the producers.
func (re *Retention) admitLocked(p *Producer, size int64) error {
	if err := re.checkOvershootLocked(); err != nil && !re.exempts(p.opts.InputTopic) {
		return err
	}

	if re.topic.env.Host.StoreHasRoom(size) {
		return nil
	}

	err := re.checkStoreQuota(size, p.opts.InputTopic)
	if err != nil {
		re.refusedSize = size
		re.refusedAt = time.Now()
	}

	return err
}

// addUnstored changes the size of the messages that are on their way into the backlog.
func (re *Retention) addUnstored(bytes int64) {
	re.unstored.Add(bytes)
	re.topic.env.unstored.Add(bytes)
}

// UnstoredBytes returns the size of the published messages that will add to a backlog once they are
// stored.
func (env *Env) UnstoredBytes() int64 { return env.unstored.Load() }

// expectedSize returns the size of a message that was just refused and will be sent again, or else 0.
func (re *Retention) expectedSize() int64 {
	re.topic.mu.Lock()
	defer re.topic.mu.Unlock()

	if time.Since(re.refusedAt) >= refusalMemory {
		return 0
	}

	return re.refusedSize
}

// HeldByStore reports whether the store is too full for the topic's backlog to grow. It does not block.
func (re *Retention) HeldByStore() bool {
	size := re.expectedSize()

	return !re.topic.env.Host.StoreHasRoom(size) && re.checkStoreQuota(size, edge.TopicName{}) != nil
}

// checkNewProducer returns an error if the store's quota or a backlog quota rejects new producers.
func (re *Retention) checkNewProducer(o *edge.ProducerOptions) error {
	t := re.topic

	var err error
	if !re.skipsStoreQuota(o) {
		err = re.checkStoreQuota(re.expectedSize(), o.InputTopic)
	}

	if err == nil && t.name.IsPersistent() {
		err = t.env.Host.CheckDiskFull()
	}

	if err == nil && !o.Admitted && !re.exempts(o.InputTopic) {
		err = re.checkQuota()
	}

	if err != nil {
		return fmt.Errorf("cannot create producer on topic %s: %w", t.name, err)
	}

	return nil
}

// EnforceStoreQuota disconnects the topic's producers if the store is too full for its backlog to grow.
func (re *Retention) EnforceStoreQuota() {
	t := re.topic
	t.mu.Lock()
	defer t.mu.Unlock()

	if err := re.checkStoreQuota(0, edge.TopicName{}); err != nil {
		t.producers.refuseLocked(err, (*Producer).usesReserve)
	}
}

// SlowestSubscription returns the name of the durable subscription with the largest backlog, or "" if
// there is none.
func (re *Retention) SlowestSubscription() (name string) {
	ledgers := re.topic.log.Ledgers()
	most := int64(-1)
	for _, s := range re.topic.subs.all() {
		end := cmp.Or(s.end.Load(), &edge.Latest)
		if bytes := ledgers.BytesBetween(*s.markDelete.Load(), *end); s.durable && bytes > most {
			name = s.name
			most = bytes
		}
	}

	return name
}

// ReaderBytes returns the size of the acknowledged entries that are kept only for readers, which
// are non-durable subscriptions.
func (re *Retention) ReaderBytes() int64 {
	ledgers := re.topic.log.Ledgers()
	subs := re.topic.subs.all()
	return ledgers.BytesBetween(minMarkDelete(subs, ledgers), minDurableMarkDelete(subs, ledgers))
}

// SkipReaders moves the slowest readers past about the given number of ReaderBytes, so that these can
// be trimmed. It counts and logs the messages that they miss.
func (re *Retention) SkipReaders(bytes int64) {
	ledgers := re.topic.log.Ledgers()
	subs := re.topic.subs.all()
	upTo := edge.Min(ledgers.PositionAfterBytes(minMarkDelete(subs, ledgers), bytes),
		minDurableMarkDelete(subs, ledgers))
	var dropped int64

	for _, s := range subs {
		if !s.durable {
			dropped += s.dropMessages(upTo, edge.DropFull, nil)
		}
	}

	re.countDropped(dropCount{others: dropped}, "the store is out of space; a slow reader skips the oldest messages")
}
