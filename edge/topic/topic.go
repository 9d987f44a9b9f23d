package topic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/async"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/ratelimit"
	"wayside/edge/memory"
	"wayside/edge/txn"
)

// Topic is a loaded topic: a log with its producers and subscriptions. It is safe for concurrent use.
// After the broker has unloaded it, its methods return edge.ErrUnloaded.
type Topic struct {
	env       *Env
	name      edge.TopicName
	partition int // index, or -1 if the topic is not a partition
	ledger    edge.Log
	counts    counters

	account    *memory.Account // of the topic and its subscriptions
	lastOpened atomic.Int64    // nanoseconds after Env.started

	policies atomic.Pointer[catalog.Policies] // the effective policies; never nil
	adoptMu  sync.Mutex                       // serializes ApplyPolicies, so that older policies never overwrite newer ones

	// terminatedNow is set once the topic is terminated and all its entries are durable.
	terminatedNow atomic.Bool

	tail            logTail
	txns            txnState
	retention       Retention
	compactor       *compaction.Compactor
	publishLimiter  atomic.Pointer[publishLimiter] // nil without a publish rate; set with mu held
	dispatchLimiter ratelimit.DispatchLimiter

	mu        sync.Mutex // guards the fields below
	closed    error      // why the topic accepts no more clients
	used      time.Time  // when a client last connected or left
	state     topicState
	memory    memory.Charge                 // of the topic itself
	peaks     struct{ producers, subs int } // for memory.ShrinkMap
	producers producerSet
	dedup     deduplicator
	subs      SubscriptionSet
}

// Load reads the state, producers and cursors of a topic from its open log. It blocks on the store.
// The caller must call InitPolicies before it hands the topic to clients.
func Load(env *Env, name edge.TopicName, ledger edge.Log) (*Topic, error) {
	t := &Topic{env: env, name: name, ledger: ledger, used: time.Now()}
	t.tail = logTail{topic: t, arrived: ledger.Ledgers().End()}
	t.producers = producerSet{topic: t, producers: map[string]*Producer{}}
	t.subs = SubscriptionSet{topic: t, subs: map[string]*Subscription{}}
	t.txns.topic, t.retention.topic, t.dedup.topic = t, t, t
	t.account = env.limiter.NewTopicAccount()
	t.memory = t.account.NewCharge()
	t.compactor = env.Compaction.NewCompactor(compactionSource{t})
	_, t.partition = name.Partition()
	if err := t.loadState(); err != nil {
		return nil, err
	}
	if err := t.dedup.loadSequences(); err != nil {
		return nil, err
	}
	if err := t.txns.loadTxns(); err != nil {
		return nil, err
	}
	if err := t.tail.loadLast(); err != nil {
		return nil, err
	}
	states, err := ledger.Cursors()
	if err != nil {
		return nil, fmt.Errorf("read cursors: %w", err)
	}
	for sub, state := range states {
		t.subs.subs[sub] = newSubscription(t, sub, true, cursor.New(state, ledger.Ledgers()))
	}
	t.subs.setWakesLocked()
	t.restoreTotals()
	if err := t.txns.loadAcks(); err != nil {
		return nil, err
	}
	t.loadCompacted()
	t.MarkOpened()
	t.accountLocked()
	for _, s := range t.subs.subs {
		s.accountLocked()
	}
	env.Pressure.RequestReclaim()
	return t, nil
}

func (l *logTail) noteLast(p edge.Position, f *edge.EntryMetadata) {
	if f.Marker == 0 {
		l.lastMu.Lock()
		l.last, l.published = txn.EntryInfo{p, f.Messages, f.Batch}, f.PublishTime
		l.lastMu.Unlock()
	}
}

// arrive moves the place where readers stop.
func (l *logTail) arrive(p edge.Position) {
	l.lastMu.Lock()
	l.arrived = p
	l.lastMu.Unlock()
}

// newestEntry is the newest one that a user published, be it in an open transaction.
func (l *logTail) newestEntry() txn.EntryInfo {
	l.lastMu.Lock()
	defer l.lastMu.Unlock()
	return l.last
}

// lastStored is the newest durable entry that a user published, false if there is none
// or it is trimmed away.
func (l *logTail) lastStored() (txn.EntryInfo, bool) {
	last := l.newestEntry()
	if x := l.topic.txns.txns.Load(); x != nil {
		x.mu.Lock()
		if held, ok := x.buf.LastVisible(); ok {
			last = held
		}
		x.mu.Unlock()
	}
	return last, l.topic.ledger.Ledgers().Contains(last.Position)
}

// Subscriptions returns the operations on the topic's subscriptions.
func (t *Topic) Subscriptions() *SubscriptionSet { return &t.subs }

// Retention returns the operations that expire, drop and trim the topic's entries.
func (t *Topic) Retention() *Retention { return &t.retention }

// Name is the topic's full name.
func (t *Topic) Name() edge.TopicName { return t.name }

// IncarnationID differs for every creation of the topic.
func (t *Topic) IncarnationID() string { return t.ledger.IncarnationID() }

// Ledgers is what the topic's ledger holds now.
func (t *Topic) Ledgers() edge.LedgerList { return t.ledger.Ledgers() }

// setWakesLocked refreshes what appended wakes. t.mu is held, or nobody knows t yet.
func (ss *SubscriptionSet) setWakesLocked() {
	list := make([]*Subscription, 0, len(ss.subs))
	for _, s := range ss.subs {
		list = append(list, s)
	}
	ss.wakes.Store(&list)
}

// appended runs on the store's goroutine when an entry is durable. It reports whether the
// entry's bytes are kept.
func (t *Topic) appended(e *edge.Entry) (kept bool) {
	if !t.name.IsPersistent() {
		own := *e // else every entry of every topic would be memory of its own
		t.pass(&own)
		return true
	}
	if e.Meta.InTxn && e.Meta.Marker == 0 {
		t.txns.txnCame(e)
	}
	t.tail.noteLast(e.Position, &e.Meta)
	t.env.Host.NoteStored(int64(len(e.Data)))
	t.env.noteEntrySize(len(e.Data))
	list := *t.subs.wakes.Load()
	if slices.ContainsFunc(list, func(s *Subscription) bool { return !s.loop.ignoreAppends.Load() }) {
		t.env.cache.Put(t, e)
		kept = true
	}
	t.tail.arrive(e.Position)
	for _, s := range list {
		if !s.loop.ignoreAppends.Load() {
			s.wake()
		}
	}
	return kept
}

// clientsLocked counts producers and consumers.
func (t *Topic) clientsLocked() int {
	return len(t.producers.producers) + len(t.producers.queue) + t.subs.consumersLocked()
}

func (ss *SubscriptionSet) consumersLocked() (n int) {
	for _, s := range ss.subs {
		n += s.consumerCount()
	}
	return n
}

// Seal stops new clients from coming; without force it refuses while the topic is needed.
func (t *Topic) Seal(force bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !force {
		if err := t.neededLocked(); err != nil {
			return err
		}
	}
	t.closed = edge.ErrUnloaded
	return nil
}

// neededLocked says why the topic is not deleted without force: it has clients, beside the
// uplink, or messages that have to leave the device.
func (t *Topic) neededLocked() error {
	n := len(t.producers.producers) + len(t.producers.queue)
	for _, s := range t.subs.subs {
		n += s.clients()
	}
	if n > 0 {
		return fmt.Errorf("%w: topic %s has %d connected producers/consumers", edge.ErrTopicInUse, t.name, n)
	}
	for _, s := range t.subs.subs {
		if err := s.waits(); err != nil {
			return err
		}
	}
	return nil
}

// SealIdle stops new clients from coming if the topic has been idle for so long.
func (t *Topic) SealIdle(now time.Time, long time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.idleLocked() || now.Sub(t.used) <= long {
		return false
	}
	t.closed = edge.ErrUnloaded
	return true
}

// Close lets all clients go with a reason, ends dispatch and closes the ledger.
func (t *Topic) Close(ctx context.Context, reason error) error {
	t.mu.Lock()
	t.closed = reason
	t.memory.Release()
	subs := append(t.subs.ending, *t.subs.wakes.Load()...)
	t.subs.ending = nil
	for _, s := range *t.subs.wakes.Load() {
		s.close(reason)
	}
	t.producers.kickAllLocked(reason)
	t.mu.Unlock()
	stopped := t.compactor.Stop(ctx)
	for _, s := range subs {
		s.loop.runner.StopAndWait()
	}
	err := errors.Join(stopped, async.Wait(ctx, t.ledger.Close))
	if compacted := t.compactor.Ledger(); compacted != nil {
		err = errors.Join(err, async.Wait(ctx, compacted.Close))
	}
	t.env.cache.RemoveTopic(t)
	t.env.archive.save(t)
	if err != nil {
		return fmt.Errorf("close topic %s: %w", t.name, err)
	}
	return nil
}

// Terminate ends publishing. It returns the last position.
func (t *Topic) Terminate(ctx context.Context) (edge.Position, error) {
	t.mu.Lock()
	if t.closed != nil {
		defer t.mu.Unlock()
		return edge.Position{}, t.closed
	}
	was := t.state.Terminated
	if !was {
		t.state.Terminated = true
		t.producers.kickAllLocked(edge.ErrTerminated)
	}
	t.mu.Unlock()
	if err := t.saveState(ctx); err != nil {
		t.mu.Lock()
		t.state.Terminated = was
		t.mu.Unlock()
		return edge.Position{}, err
	}
	err := async.Wait(ctx, t.ledger.Barrier) // behind all that was admitted
	t.terminatedNow.Store(true)
	for _, s := range *t.subs.wakes.Load() {
		s.wake()
	}
	if err != nil {
		return edge.Position{}, fmt.Errorf("terminate topic %s: %w", t.name, err)
	}
	return t.ledger.Ledgers().End(), nil
}

// IdleSince reports whether nobody uses the topic, and since when.
func (t *Topic) IdleSince() (since time.Time, idle bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.used, t.idleLocked()
}

func (t *Topic) idleLocked() bool {
	if t.closed != nil || t.clientsLocked() > 0 || t.compactor.Status().Running {
		return false
	}
	for _, s := range t.subs.subs {
		if !s.durable { // a sought position waits for its reader
			return false
		}
	}
	return true
}

// Unseal undoes Seal.
func (t *Topic) Unseal() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = nil
}

// InitPolicies gives a newly loaded topic its policies, before it has clients. The broker calls it
// under the lock that makes the topic visible, so that the topic cannot miss a change.
func (t *Topic) InitPolicies() {
	t.policies.Store(t.env.Catalog.Effective(t.name))
	t.adoptPublishRate()
}

// DisconnectProducers closes all producers with the given reason.
func (t *Topic) DisconnectProducers(reason error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.producers.kickAllLocked(reason)
}

// Maintain does the topic's periodic work: it removes abandoned readers, applies the TTL, backlog
// quota and retention policies, and starts a compaction that is due. If storeFull is set, retention
// keeps only half of its data. It may read from the store.
func (t *Topic) Maintain(now time.Time, storeFull bool) {
	for _, s := range *t.subs.wakes.Load() {
		t.subs.removeIfDone(s, now)
		s.pauses.log(now)
	}
	t.retention.ApplyTTL()
	t.compactIfDue(now)
	t.retention.enforceBacklog()
	t.retention.trimRetained(storeFull)
	t.txns.trimAborted()
}

// NewNonPersistent returns a topic that stores nothing.
func NewNonPersistent(env *Env, name edge.TopicName) (*Topic, error) {
	return Load(env, name, fleeting{})
}
