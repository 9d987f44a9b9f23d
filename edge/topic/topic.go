package topic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/catalog"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/ratelimit"
	"wayside/edge/memory"
	"wayside/edge/txn"
)

// Topic is a loaded topic: a log with its producers and subscriptions. It is safe for concurrent use.
// After the broker has unloaded it, its methods return edge.ErrUnloaded.
type Topic struct {
	env    *Env
	name   edge.TopicName
	log    edge.Log
	counts counters

	account    *memory.Account // covers the topic and its subscriptions
	lastOpened atomic.Int64    // nanoseconds after Env.started

	policies atomic.Pointer[catalog.Policies] // the effective policies; never nil
	// serializes ApplyPolicies, so that older policies never overwrite newer ones
	policyMu sync.Mutex

	// terminated is set once the topic is terminated and all its entries are durable.
	terminated atomic.Bool

	// internal is the result of isInternal for the entries of the current commit, or nil.
	internal atomic.Pointer[bool]

	tail            logTail
	txns            txnState
	retention       Retention
	compactor       *compaction.Compactor
	index           atomic.Pointer[Index]          // nil until the first call of Index
	publishLimiter  atomic.Pointer[publishLimiter] // nil without a publish rate or a hold; set with mu held
	dispatchLimiter ratelimit.DispatchLimiter

	mu        sync.Mutex // guards the fields below
	closed    error      // why the topic accepts no more clients
	lastUsed  time.Time  // when a client last connected or left
	state     topicState
	memory    memory.Charge                 // covers the topic without its subscriptions
	peaks     struct{ producers, subs int } // the state of memory.ShrinkMap
	producers producerSet
	dedup     deduplicator
	subs      SubscriptionSet
	watcher   AppendWatcher // may be nil
}

// Load reads the state, producers and cursors of a topic from its open log. It blocks on the store.
// The caller must call Activate before it hands the topic to clients.
func Load(env *Env, name edge.TopicName, log edge.Log) (*Topic, error) {
	t := &Topic{env: env, name: name, log: log, lastUsed: time.Now()}
	t.tail = logTail{topic: t, visible: log.Ledgers().End()}
	t.producers = producerSet{topic: t, byName: map[string]*Producer{}}
	t.subs = SubscriptionSet{topic: t, byName: map[string]*Subscription{}}
	t.txns.topic = t
	t.retention.topic = t
	t.dedup.topic = t
	t.account = env.limiter.NewTopicAccount()
	t.memory = t.account.NewOwnedCharge(nil, memory.KindTopics)
	t.compactor = env.Compaction.NewCompactor(compactionSource{t})
	if err := t.loadState(); err != nil {
		return nil, err
	}

	if err := t.dedup.load(); err != nil {
		return nil, err
	}

	if err := t.txns.loadBuffer(); err != nil {
		return nil, err
	}

	if err := t.tail.load(); err != nil {
		return nil, err
	}

	states, err := log.Cursors()
	if err != nil {
		return nil, fmt.Errorf("read cursors: %w", err)
	}

	for sub, state := range states {
		owner := env.RoleQuota.Owner(catalog.Resource{Topic: name, Subscription: sub})
		t.subs.addLocked(newSubscription(t, sub, true, cursor.New(state, log.Ledgers()), owner))
	}

	t.restoreTotals()
	if err := t.txns.loadAcks(); err != nil {
		return nil, err
	}

	t.loadCompacted()
	t.MarkOpened()
	t.chargeLocked()

	for _, s := range t.subs.byName {
		s.chargeLocked()
	}

	env.Pressure.RequestReclaim()

	return t, nil
}

// Subscriptions returns the operations on the topic's subscriptions.
func (t *Topic) Subscriptions() *SubscriptionSet { return &t.subs }

// Retention returns the operations that expire, drop and trim the topic's entries.
func (t *Topic) Retention() *Retention { return &t.retention }

// Name returns the topic's full name.
func (t *Topic) Name() edge.TopicName { return t.name }

// Run returns the edge.EntryMetadata.Run of the entries that this process stores.
func (t *Topic) Run() uint64 { return t.env.run }

// IncarnationID returns an ID that differs each time a topic of this name is created.
func (t *Topic) IncarnationID() string { return t.log.IncarnationID() }

// Ledgers returns the topic's current ledgers.
func (t *Topic) Ledgers() edge.LedgerList { return t.log.Ledgers() }

// onAppended runs on the store's goroutine when an entry is durable. It reports whether the topic
// retains e.Data. The caller must call wakeReaders afterwards, at least if e ends its commit.
func (t *Topic) onAppended(e *edge.Entry) (kept bool) {
	if !t.name.IsPersistent() {
		own := *e // copy, so that e does not escape to the heap for persistent topics
		t.deliverNonPersistent(&own)
		return true
	}

	if e.Meta.InTxn && e.Meta.Marker == 0 {
		t.txns.onAppended(e)
	}

	t.tail.setLast(e.Position, &e.Meta)
	t.env.Host.NoteStored(int64(len(e.Data)))
	if t.index.Load().isTailing() ||
		slices.ContainsFunc(t.subs.all(), func(s *Subscription) bool { return !s.loop.ignoreAppends.Load() }) {
		t.env.cache.Put(t, e)
		kept = true
	}

	t.tail.setVisible(e.Position)

	return kept
}

// endsCommit reports whether e, whose callback is running, is the topic's last entry in its commit. Readers are woken
// only then, so that they get the commit in one read.
func (t *Topic) endsCommit(e *edge.Entry) bool {
	open := t.log.Ledgers().Open
	next := e.Index + uint64(max(e.Meta.Messages, 1)) // as the store counts
	return next >= uint64(open.MessagesBefore+open.Messages)
}

// wakeReaders wakes the subscriptions that can deliver a new entry, and the watchers of the index.
func (t *Topic) wakeReaders() {
	if !t.name.IsPersistent() {
		return
	}

	for _, s := range t.subs.all() {
		if !s.loop.ignoreAppends.Load() {
			s.wake()
		}
	}

	t.index.Load().notify()
}

// Seal makes the topic reject new clients. Without force, it fails if the topic has clients or a
// backlog that the uplink has not forwarded.
func (t *Topic) Seal(force bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if !force {
		if err := t.checkDeletableLocked(); err != nil {
			return err
		}
	}

	t.closed = edge.ErrUnloaded

	return nil
}

// checkDeletableLocked returns an error if the topic has clients other than the uplink, or a
// backlog that the uplink has not forwarded.
func (t *Topic) checkDeletableLocked() error {
	n := t.producers.countLocked()
	for _, s := range t.subs.byName {
		n += s.clientCount()
	}

	if n > 0 {
		return fmt.Errorf("%w: topic %s has %d connected producers/consumers", edge.ErrTopicInUse, t.name, n)
	}

	for _, s := range t.subs.byName {
		if err := s.checkForwarded(); err != nil {
			return err
		}
	}

	return nil
}

// SealIdle seals the topic if it has been idle for longer than minIdle, and reports whether it did.
func (t *Topic) SealIdle(now time.Time, minIdle time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if !t.idleLocked() || now.Sub(t.lastUsed) <= minIdle {
		return false
	}

	t.closed = edge.ErrUnloaded

	return true
}

// Close disconnects all clients with reason, stops dispatch and compaction, and closes the log.
func (t *Topic) Close(ctx context.Context, reason error) error {
	t.mu.Lock()
	t.closed = reason
	t.memory.Release()
	subs := append(t.subs.stopping, t.subs.all()...)
	t.subs.stopping = nil
	for _, s := range t.subs.all() {
		s.close(reason)
	}

	t.producers.disconnectAllLocked(reason)
	t.mu.Unlock()
	t.index.Load().notify()
	stopped := t.compactor.Stop(ctx)

	for _, s := range subs {
		s.loop.runner.StopAndWait()
	}

	err := errors.Join(stopped, async.Wait(ctx, t.log.Close))
	if compacted := t.compactor.Ledger(); compacted != nil {
		err = errors.Join(err, async.Wait(ctx, compacted.Close))
	}

	t.env.reread.Delete(t)
	t.env.cache.RemoveTopic(t)
	t.env.archive.save(t)
	if err != nil {
		return fmt.Errorf("close topic %s: %w", t.name, err)
	}

	return nil
}

// Terminate permanently ends publishing on the topic and returns its last position.
func (t *Topic) Terminate(ctx context.Context) (edge.Position, error) {
	t.mu.Lock()
	if t.closed != nil {
		defer t.mu.Unlock()

		return edge.Position{}, t.closed
	}

	was := t.state.Terminated
	if !was {
		t.state.Terminated = true
		t.producers.disconnectAllLocked(edge.ErrTerminated)
	}

	t.mu.Unlock()
	if err := t.saveState(ctx); err != nil {
		t.mu.Lock()
		t.state.Terminated = was
		t.mu.Unlock()
		return edge.Position{}, err
	}

	err := async.Wait(ctx, t.log.Barrier) // wait for the appends in flight
	t.terminated.Store(true)
	t.subs.wakeAll()
	if err != nil {
		return edge.Position{}, fmt.Errorf("terminate topic %s: %w", t.name, err)
	}

	return t.log.Ledgers().End(), nil
}

// IdleSince returns when the topic was last used, and whether it is idle now.
func (t *Topic) IdleSince() (since time.Time, idle bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.lastUsed, t.idleLocked()
}

func (t *Topic) idleLocked() bool {
	hasClients := t.producers.countLocked() > 0 || t.index.Load().isWatched()
	if t.closed != nil || hasClients || t.compactor.Status().Running {
		return false
	}

	for _, s := range t.subs.byName {
		// The reader of a non-durable subscription is expected to reconnect after a seek.
		if !s.durable || s.consumerCount() > 0 {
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

// Activate gives a newly loaded topic its policies, before it has clients, and makes its creator the
// owner of its properties and producer names. The broker calls it under the lock that makes the topic
// visible, so that the topic cannot miss a change of the policies.
func (t *Topic) Activate(creator *memory.Owner) {
	t.policies.Store(t.env.Catalog.Effective(t.name))
	t.applyPublishRate()
	t.mu.Lock()
	defer t.mu.Unlock()

	t.memory.SetOwner(creator)
}

// Maintain does the topic's periodic work: it removes abandoned readers, applies the TTL, backlog
// quota and retention policies, and starts a compaction that is due. If storeFull is set, retention
// keeps only half of its data. It may read from the store.
func (t *Topic) Maintain(now time.Time, storeFull bool) {
	for _, s := range t.subs.all() {
		t.subs.removeIfAbandoned(s, now)
		s.pauses.log(now)
	}

	t.retention.ApplyTTL()
	t.compactIfDue(now)
	t.retention.enforceQuota()
	t.retention.TrimRetained(storeFull)
	t.txns.trimAborted()
	t.index.Load().maintain()
}

// NewNonPersistent returns a topic that stores nothing.
func NewNonPersistent(env *Env, name edge.TopicName) (*Topic, error) {
	return Load(env, name, nonPersistentLog{})
}

// topicState is stored as JSON in the log's properties. Unknown fields are ignored, so later
// versions can add some.
type topicState struct {
	Created    int64             `json:"created,omitempty"` // Unix milliseconds; 0 if unknown
	Terminated bool              `json:"terminated,omitempty"`
	Epoch      int64             `json:"epoch,omitempty"` // topic epoch on the wire, plus 1
	Properties map[string]string `json:"properties,omitempty"`
	Txns       *bufferSnapshot   `json:"txns,omitempty"` // nil without aborted transactions; replaced as a whole
	Discarded  IndexRange        `json:"discarded,omitzero"`
}

// encode cannot fail, because all fields are valid JSON types.
func (s *topicState) encode() []byte {
	raw, _ := json.Marshal(s)
	return raw
}

func (t *Topic) loadState() error {
	raw, err := t.log.Properties()
	if errors.Is(err, edge.ErrCorrupt) {
		return t.rebuildState()
	}

	if err != nil {
		return fmt.Errorf("read topic state: %w", err)
	}

	if len(raw) == 0 {
		return nil
	}

	if err := json.Unmarshal(raw, &t.state); err != nil {
		return fmt.Errorf("read topic state: %w", err)
	}

	t.terminated.Store(t.state.Terminated)
	t.limitDiscarded()

	return nil
}

// MarkCreated records the creation time of a new topic. It does not wait for the commit, because
// only statistics use the time.
func (t *Topic) MarkCreated() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.state.Created = t.env.cfg.Clock().UnixMilli()
	t.log.SetProperties(t.state.encode(), func(error) {})
}

// saveState saves the current state and waits for the commit. t.mu must not be held.
func (t *Topic) saveState(ctx context.Context) error {
	err := async.Wait(ctx, func(done func(error)) {
		t.mu.Lock()
		defer t.mu.Unlock()

		t.log.SetProperties(t.state.encode(), done)
	})
	if err != nil {
		return fmt.Errorf("%w: save state of %s: %w", edge.ErrStorage, t.name, err)
	}

	return nil
}

// rebuildState replaces corrupt topic properties. It recovers the aborted transactions from
// the markers in the topic. A transaction that has no marker and is unknown to the coordinator
// never committed.
func (t *Topic) rebuildState() error {
	var buf txn.Buffer
	err := t.log.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest},
		func(p edge.Position, meta edge.EntryMetadata) bool {
			switch {
			case !meta.InTxn:
			case meta.Marker == 0:
				buf.Restore(meta.Txn, p)
			case meta.Marker == txn.MarkerAbort:
				buf.Abort(meta.Txn)
				buf.AbortMarkerStored(p)
				fallthrough
			default:
				buf.End(meta.Txn)
			}

			return true
		})
	if err != nil {
		return fmt.Errorf("rebuild topic state: %w", err)
	}

	for _, part := range t.env.Txns.PartsOf(t.name) {
		buf.End(part.ID)
	}

	for _, id := range buf.OpenIDs() {
		t.env.cfg.Logger.Error("aborting a transaction whose record is lost",
			"topic", t.name.String(), "transaction", id.String())
		buf.Abort(id)
	}

	if buf.AbortedCount() > 0 {
		t.state.Txns = &bufferSnapshot{Aborted: buf.Encode()}
	}

	t.log.SetProperties(t.state.encode(), func(error) {}) // after a failure, the next load rebuilds it again

	return nil
}

// maxTopicProperties limits the JSON size of a topic's properties in bytes, leaving room for the
// rest of topicState.
const maxTopicProperties = edge.MaxProperties / 2

// Properties returns a copy of the topic's properties.
func (t *Topic) Properties() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()

	return maps.Clone(t.state.Properties)
}

// UpdateProperties calls change to edit the topic's properties, with the topic locked, and blocks
// until they are durable. If they become too large, it returns edge.ErrLimit and changes nothing.
func (t *Topic) UpdateProperties(ctx context.Context, change func(map[string]string)) error {
	t.mu.Lock()
	if t.closed != nil {
		defer t.mu.Unlock()

		return t.closed
	}

	next := maps.Clone(t.state.Properties)
	if next == nil {
		next = map[string]string{}
	}

	change(next)
	if size := len((&topicState{Properties: next}).encode()); size > maxTopicProperties {
		defer t.mu.Unlock()

		return fmt.Errorf("%w: properties of topic %s take %d bytes; the limit is %d",
			edge.ErrLimit, t.name, size, maxTopicProperties)
	}

	growth := storedPropertiesBytes(next) - storedPropertiesBytes(t.state.Properties)
	if err := t.env.Pressure.Refuse(t.memory.TrySet(t.memory.Bytes()+growth), "topic properties"); err != nil {
		t.mu.Unlock()
		return err
	}

	t.state.Properties = next
	t.mu.Unlock()

	return t.saveState(ctx)
}
