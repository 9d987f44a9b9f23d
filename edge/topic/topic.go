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
	"wayside/edge/internal/dedup"
	"wayside/edge/internal/ratelimit"
	"wayside/edge/memory"
	"wayside/edge/txn"
)

// Topic is one ledger with its producers, its subscriptions and the sequences by
// producer name.
type Topic struct {
	env       *Env
	name      edge.TopicName
	partition int // index, −1 for none
	ledger    edge.Log
	compactor *compaction.Compactor
	created   time.Time // when it was loaded
	counts    counters

	account    *memory.Account // of the topic and its subscriptions
	lastOpened atomic.Int64    // nanoseconds after Broker.started

	policies       atomic.Pointer[catalog.Policies] // the rules that hold; never nil
	publishLimiter atomic.Pointer[publishLimiter]   // nil without a publish rate; set with mu held
	txns           atomic.Pointer[topicTxns]        // nil without transactions; set with mu held

	dispatchLimiter ratelimit.DispatchLimiter

	adoptMu sync.Mutex // serializes adopt, so that older policies never overwrite newer ones

	// wakes are the subscriptions to wake after an append: the values of subs.
	wakes     atomic.Pointer[[]*Subscription]
	lastMu    sync.Mutex    // leaf, guards the next three
	published int64         // when the newest entry was, by its publisher's clock, ms since 1970
	last      txn.EntryInfo // the newest durable one
	// arrived is where readers stop: what is durable beyond it is about to be told, and
	// can then be had from the tail.
	arrived edge.Position

	committed, aborted atomic.Int64 // transactions

	// quotaBlocked reports whether a backlog quota refused producers at the last housekeeping round.
	quotaBlocked atomic.Bool

	// terminatedNow says that the topic is terminated and has all its entries.
	terminatedNow atomic.Bool

	mu               sync.Mutex
	closed           error // why it takes no more clients
	producers        map[string]*Producer
	queue            []*Producer // waiting to become exclusive
	owner            *Producer   // the exclusive one
	subs             map[string]*Subscription
	ending           []*Subscription // taken out of subs, their dispatch may still run
	sequences        *dedup.Table
	memory           memory.Charge                 // of the topic itself
	peaks            struct{ producers, subs int } // for ShrinkMap
	state            topicState
	failing          bool      // an append failed; Recover is in line
	failures         quietly   // of appends, logged
	used             time.Time // when a client last came or went
	subscribeLimiter ratelimit.SubscribeLimiter
}

func Load(env *Env, name edge.TopicName, ledger edge.Log) (*Topic, error) {
	t := &Topic{
		env: env, name: name, ledger: ledger, created: time.Now(), used: time.Now(),
		producers: map[string]*Producer{}, subs: map[string]*Subscription{},
		arrived: ledger.Ledgers().End(),
	}
	t.account = env.limiter.NewTopicAccount()
	t.memory = t.account.NewCharge()
	t.compactor = env.Compaction.NewCompactor(compactionSource{t})
	_, t.partition = name.Partition()
	if err := t.loadState(); err != nil {
		return nil, err
	}
	if err := t.loadSequences(); err != nil {
		return nil, err
	}
	if err := t.loadTxns(); err != nil {
		return nil, err
	}
	if err := t.loadLast(); err != nil {
		return nil, err
	}
	states, err := ledger.Cursors()
	if err != nil {
		return nil, fmt.Errorf("read cursors: %w", err)
	}
	for sub, state := range states {
		t.subs[sub] = newSubscription(t, sub, true, cursor.New(state, ledger.Ledgers()))
	}
	t.setWakesLocked()
	t.restoreTotals()
	if err := t.loadAcks(); err != nil {
		return nil, err
	}
	t.loadCompacted()
	t.MarkOpened()
	t.accountLocked()
	for _, s := range t.subs {
		s.accountLocked()
	}
	env.Pressure.RequestReclaim()
	return t, nil
}

func (t *Topic) noteLast(p edge.Position, f *edge.EntryMetadata) {
	if f.Marker == 0 {
		t.lastMu.Lock()
		t.last, t.published = txn.EntryInfo{p, f.Messages, f.Batch}, f.PublishTime
		t.lastMu.Unlock()
	}
}

// arrive moves the place where readers stop.
func (t *Topic) arrive(p edge.Position) {
	t.lastMu.Lock()
	t.arrived = p
	t.lastMu.Unlock()
}

// newestEntry is the newest one that a user published, be it in an open transaction.
func (t *Topic) newestEntry() txn.EntryInfo {
	t.lastMu.Lock()
	defer t.lastMu.Unlock()
	return t.last
}

// lastStored is the newest durable entry that a user published, false if there is none
// or it is trimmed away.
func (t *Topic) lastStored() (txn.EntryInfo, bool) {
	last := t.newestEntry()
	if x := t.txns.Load(); x != nil {
		x.mu.Lock()
		if held, ok := x.buf.LastVisible(); ok {
			last = held
		}
		x.mu.Unlock()
	}
	return last, t.ledger.Ledgers().Contains(last.Position)
}

// Name is the topic's full name.
func (t *Topic) Name() edge.TopicName { return t.name }

// IncarnationID differs for every creation of the topic.
func (t *Topic) IncarnationID() string { return t.ledger.IncarnationID() }

// Ledgers is what the topic's ledger holds now.
func (t *Topic) Ledgers() edge.LedgerList { return t.ledger.Ledgers() }

// setWakesLocked refreshes what appended wakes. t.mu is held, or nobody knows t yet.
func (t *Topic) setWakesLocked() {
	list := make([]*Subscription, 0, len(t.subs))
	for _, s := range t.subs {
		list = append(list, s)
	}
	t.wakes.Store(&list)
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
		t.txnCame(e)
	}
	t.noteLast(e.Position, &e.Meta)
	t.env.Host.NoteStored(int64(len(e.Data)))
	t.env.noteEntrySize(len(e.Data))
	list := *t.wakes.Load()
	if slices.ContainsFunc(list, func(s *Subscription) bool { return !s.loop.ignoreAppends.Load() }) {
		t.env.cache.Put(t, e)
		kept = true
	}
	t.arrive(e.Position)
	for _, s := range list {
		if !s.loop.ignoreAppends.Load() {
			s.wake()
		}
	}
	return kept
}

// clientsLocked counts producers and consumers.
func (t *Topic) clientsLocked() int {
	return len(t.producers) + len(t.queue) + t.consumersLocked()
}

func (t *Topic) consumersLocked() (n int) {
	for _, s := range t.subs {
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
	n := len(t.producers) + len(t.queue)
	for _, s := range t.subs {
		n += s.clients()
	}
	if n > 0 {
		return fmt.Errorf("%w: topic %s has %d connected producers/consumers", edge.ErrTopicInUse, t.name, n)
	}
	for _, s := range t.subs {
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
	subs := append(t.ending, *t.wakes.Load()...)
	t.ending = nil
	for _, s := range *t.wakes.Load() {
		s.close(reason)
	}
	t.kickAllLocked(reason)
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
		t.kickAllLocked(edge.ErrTerminated)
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
	for _, s := range *t.wakes.Load() {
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
	for _, s := range t.subs {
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
	t.kickAllLocked(reason)
}

// Maintain does the topic's periodic work: it removes abandoned readers, applies the TTL, backlog
// quota and retention policies, and starts a compaction that is due. If storeFull is set, retention
// keeps only half of its data. It may read from the store.
func (t *Topic) Maintain(now time.Time, storeFull bool) {
	for _, s := range *t.wakes.Load() {
		t.removeIfDone(s, now)
		s.pauses.log(now)
	}
	t.ApplyTTL()
	t.compactIfDue(now)
	t.enforceBacklog()
	t.trimRetained(storeFull)
	t.trimAborted()
}

// NewNonPersistent returns a topic that stores nothing.
func NewNonPersistent(env *Env, name edge.TopicName) (*Topic, error) {
	return Load(env, name, fleeting{})
}
