package rules

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
	"wayside/edge/rules/api"
	"wayside/edge/rules/engine"
	"wayside/wire"
)

// Options configures a Manager.
type Options struct {
	Rules  []engine.Rule
	Store  edge.Store   // the broker's store; required
	Logger *slog.Logger // nil discards the log
	// Layout says which topics store MQTT messages. It is nil if none do.
	Layout *pattern.Layout
	// Copied is set at the first start of a restored backup.
	Copied bool

	// CheckpointInterval is the time from processing input to the start of the checkpoint that acknowledges it.
	// The default is 55 seconds, so that the checkpoint is durable within a minute.
	CheckpointInterval time.Duration
	// RetryInterval is the longest backoff of a rule that cannot proceed. The default is 5 seconds.
	RetryInterval time.Duration
}

// keyRules is the store's key for the rules that may have subscriptions, as JSON. With it, a rule
// that was removed while the broker was stopped is found without loading every topic.
const keyRules = "rules/known"

// knownRule is an element of keyRules.
type knownRule struct {
	engine.Rule
	ID      string `json:"id,omitempty"` // the name if it is missing
	Removed bool   `json:"removed,omitempty"`

	Skipped map[string]edge.Position `json:"skipped,omitempty"`
}

// Manager runs rules on a broker. It is safe for concurrent use.
type Manager struct {
	opts      Options
	current   atomic.Pointer[ruleSet]   // replaced under reloadMu
	lastRun   atomic.Pointer[ruleSet]   // the rules of the last run; nil after Start
	restored  map[edge.TopicName]uint64 // the next index, at New, of each topic that was ever restored or repaired
	broker    *broker.Broker            // set by Start
	maxOutput int                       // bytes of the largest output; set by Start
	batches   wire.BatchReader
	largeWork *memory.Overdraft // covers the evaluation of large messages
	rescan    chan struct{}     // capacity one
	charged   atomic.Int64      // bytes of all workers

	run    context.Context // canceled when workers must stop
	stop   context.CancelFunc
	finish context.Context // canceled when they must no longer wait for their last checkpoint
	abort  context.CancelFunc
	wg     sync.WaitGroup

	brokerDrops int64 // the broker's dropped messages as countDeferredDrops has last seen them

	reloadMu sync.Mutex // serializes reloads and scans; held while keyRules is written
	removed  []*removal
	saved    string // the value of keyRules

	mu       sync.Mutex
	workers  map[workerKey]*worker
	counters map[string]*counters // keyed by rule ID
	deferred map[string]int       // each rule's sources that have no worker for lack of memory
}

type workerKey struct {
	rule   string // its ID
	source edge.TopicName
}

// removal is an earlier rule that may still have subscriptions on topics that are no longer its
// sources, because it was removed or its pattern has changed.
type removal struct {
	*rule
	visited map[edge.TopicName]bool // the topics that have had a worker
	started bool                    // all of them have
}

// New validates the rules and returns a Manager that is not started. It blocks on the store. Use its
// InitialSubscriptions, SystemSubscription and ClockChanged methods in the broker's options. An
// invalid rule is reported as by Validate.
//
// A broker without rules needs a Manager too, to finish those of an earlier run.
func New(o Options) (*Manager, error) {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.CheckpointInterval = cmp.Or(o.CheckpointInterval, 55*time.Second)
	o.RetryInterval = cmp.Or(o.RetryInterval, 5*time.Second)
	m := &Manager{
		opts:     o,
		rescan:   make(chan struct{}, 1),
		workers:  map[workerKey]*worker{},
		counters: map[string]*counters{},
	}
	all, err := parseAll(o.Rules)
	if err != nil {
		return nil, err
	}

	if err := m.loadKnown(); err != nil {
		return nil, fmt.Errorf("rules: read the rules of the last run: %w", err)
	}

	m.replaceLocked(all)
	topics := o.Store.Summaries()
	m.prunePositions(topics)
	m.restored = map[edge.TopicName]uint64{}
	for _, t := range topics {
		if edge.Restored(t.IncarnationID) {
			m.restored[t.Name] = t.NextIndex
		}
	}

	m.finish, m.abort = context.WithCancel(context.Background())
	m.run, m.stop = context.WithCancel(m.finish)

	return m, nil
}

// loadKnown sets the current and the removed rules to those of the last run.
func (m *Manager) loadKnown() error {
	m.saved = "null"
	err := m.opts.Store.ScanValues(keyRules, func(_ string, value []byte) bool {
		m.saved = string(value)
		return false
	})
	var specs []knownRule
	var known []*rule
	if err == nil {
		err = json.Unmarshal([]byte(m.saved), &specs)
	}

	for _, spec := range specs {
		r, err := parse(spec.Rule)
		if err != nil {
			m.opts.Logger.Warn(
				"a rule of the last run is not valid in this version; if it was removed, delete its subscriptions",
				"rule", spec.Name, "err", err)
			continue
		}

		r.id = cmp.Or(spec.ID, spec.Name)
		r.skipped = spec.Skipped
		if spec.Removed {
			m.removed = append(m.removed, &removal{rule: r, visited: map[edge.TopicName]bool{}})
		} else {
			known = append(known, r)
		}
	}

	m.current.Store(newRuleSet(known))
	m.lastRun.Store(m.current.Load())

	return err
}

// replaceLocked makes all the current rules, and schedules the removal of the others.
func (m *Manager) replaceLocked(all []*rule) {
	var replaced []*removal
	for _, r := range m.current.Load().all {
		replaced = append(replaced, &removal{rule: r, visited: map[edge.TopicName]bool{}})
	}

	m.removed = append(replaced, m.removed...) // first, so that assignIDs prefers them
	assignIDs(all, m.removalsLocked())
	m.skipStored(all, m.current.Load())
	next := newRuleSet(all)
	m.removed = slices.DeleteFunc(m.removed, func(old *removal) bool {
		r := next.byID[old.id]
		return r != nil && r.from == old.from && r.MQTTSources == old.MQTTSources
	})
	m.saveKnownLocked(all) // before a subscription can be created
	m.current.Store(next)
}

// removals returns the earlier rules that may still have subscriptions.
func (m *Manager) removals() []*rule {
	m.reloadMu.Lock()
	defer m.reloadMu.Unlock()

	return m.removalsLocked()
}

func (m *Manager) removalsLocked() (all []*rule) {
	for _, r := range m.removed {
		all = append(all, r.rule)
	}

	return all
}

// saveKnownLocked writes keyRules if it has changed. A failure does not stop the rules, because the
// store may be full; the next scan retries.
func (m *Manager) saveKnownLocked(current []*rule) {
	var specs []knownRule
	for _, r := range current {
		specs = append(specs, knownRule{Rule: r.Rule, ID: r.id, Skipped: r.skipped})
	}

	for _, r := range m.removed {
		specs = append(specs, knownRule{Rule: r.Rule, ID: r.id, Removed: true})
	}

	value, err := json.Marshal(specs)
	if err == nil && string(value) != m.saved {
		err = async.Wait(context.Background(), func(done func(error)) { m.opts.Store.PutValue(keyRules, value, done) })
	}

	if err != nil {
		m.opts.Logger.Warn(
			"failed to save the list of rules; a rule that is removed while the broker is stopped would keep its subscriptions",
			"err", err)
		return
	}

	m.saved = string(value)
}

// Start starts the rules on b. The caller keeps ownership of b, and must close it after Close.
func (m *Manager) Start(b *broker.Broker) {
	m.broker = b
	m.maxOutput = min(b.Options().MaxMessageSize, maxOutputSize)
	m.largeWork = b.Memory().NewOverdraft(memory.PoolPublish)
	m.lastRun.Store(nil)
	m.wg.Go(m.watch)
}

// replace replaces the rules. It waits for one commit, but not until the workers have applied the change.
//
// A changed or renamed rule keeps its position. A removed rule processes its backlog, closes its windows
// and deletes its subscriptions. See [Manager.Effects].
func (m *Manager) replace(all []*rule) {
	m.reloadMu.Lock()
	former := m.current.Load().all
	m.replaceLocked(all)
	m.resetEditedStreaks(former, m.current.Load())
	m.reloadMu.Unlock()
	m.wakeWorkers()
	async.Signal(m.rescan)
}

// resetEditedStreaks ends the streaks of the rules that have changed, because they may no longer read the same keys.
func (m *Manager) resetEditedStreaks(former []*rule, current *ruleSet) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, old := range former {
		r := current.byID[old.id]
		unchanged := r != nil && reflect.DeepEqual(r.Rule, old.Rule)
		if c := m.counters[old.id]; c != nil && !unchanged {
			c.streaks.reset()
		}
	}
}

// ClockChanged is a callback for broker.Options.OnClockStep. It makes the rules recompute when their
// windows are due. It does not block.
func (m *Manager) ClockChanged() { m.wakeWorkers() }

func (m *Manager) wakeWorkers() {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, w := range m.workers {
		async.Signal(w.changed)
	}
}

// InitialSubscriptions returns the subscriptions that the broker must create with a new topic, so
// that its first messages are retained for the rules. It is for broker.Options.OnCreate.
func (m *Manager) InitialSubscriptions(name edge.TopicName) (subscriptions []string) {
	for _, r := range m.current.Load().mayRead(name, "") {
		if r.matches(name) {
			subscriptions = append(subscriptions, r.subscription())
		}
	}

	return subscriptions
}

// shortGrace is the grace below which a message that lingers for a second may come too late for its window.
const shortGrace = 2 * time.Second

// ReactsTo reports whether a rule selects the messages of source with the given key, and has no window or one with a
// short grace. It does not block.
func (m *Manager) ReactsTo(source edge.TopicName, key string) bool {
	return slices.ContainsFunc(m.current.Load().mayRead(source, filter.List(key)), func(r *rule) bool {
		isUrgent := r.Window == nil || r.Window.Grace < shortGrace
		return isUrgent && Selects(&r.Rule, key) && r.matches(source)
	})
}

// WritesTo reports whether a rule could write results or rejected messages to a topic. It does not block.
func (m *Manager) WritesTo(name edge.TopicName) bool {
	return slices.ContainsFunc(m.current.Load().all, func(r *rule) bool {
		return r.targets[results].Glob("", &r.from).Contains(name) ||
			r.targets[rejections].Glob("", &r.from).Contains(name)
	})
}

// SystemSubscription describes the subscriptions that start with api.SubscriptionPrefix, and returns
// the zero value for all others. It is for broker.Options.SystemSubscription.
func (m *Manager) SystemSubscription(topic edge.TopicName, subscription string) edge.SystemSubscription {
	id, ok := strings.CutPrefix(subscription, api.SubscriptionPrefix)
	if !ok {
		return edge.SystemSubscription{}
	}

	return edge.SystemSubscription{
		Protected: true,
		TrackGaps: true,
		Active:    m.lookup(workerKey{id, topic}) != nil,
		Owner:     "rule " + m.Name(id),
	}
}

// Name returns the name of the current rule whose subscription ends with id, or else id. It does not block.
func (m *Manager) Name(id string) string {
	if r := m.current.Load().byID[id]; r != nil {
		return r.Name
	}

	return id
}

// lookup returns the current rule of a worker, or nil if it no longer reads that source.
func (m *Manager) lookup(key workerKey) *rule {
	if r := m.current.Load().byID[key.rule]; r != nil && r.matches(key.source) {
		return r
	}

	return nil
}

// watch starts workers for new topics and rules until the manager stops.
func (m *Manager) watch() {
	watcher := m.broker.WatchAll()
	defer watcher.Stop()

	var retained map[workerKey]bool
	for {
		var retry <-chan time.Time
		deferred, complete := m.scan()
		retained = m.retain(deferred, retained)
		m.countDeferredDrops(deferred)
		if !complete { // nothing signals that memory is free
			retry = time.After(m.opts.RetryInterval)
		}

		select {
		case <-retry:
		case <-watcher.Wake():
		case <-m.rescan:
		case <-m.run.Done():
			return
		}
	}
}

// retain creates the subscriptions of deferred sources, so that their messages wait for the rule. It
// skips those in known, and returns those that have a subscription.
func (m *Manager) retain(deferred []workerKey, known map[workerKey]bool) map[workerKey]bool {
	retained := map[workerKey]bool{}
	for _, key := range deferred {
		if known[key] {
			retained[key] = true
			continue
		}

		r := m.lookup(key)
		if m.run.Err() != nil || r == nil {
			continue
		}

		t, err := m.broker.Open(m.run, key.source, broker.MustExist)
		if err == nil {
			err = t.Subscriptions().Create(m.run, r.subscription(), r.firstEntry(key.source))
		}

		switch {
		case err == nil, errors.Is(err, edge.ErrExists):
			retained[key] = true
		case m.run.Err() == nil && !errors.Is(err, edge.ErrUnloaded) && !errors.Is(err, edge.ErrTopicNotFound):
			m.opts.Logger.Error("failed to create a rule's subscription; retrying",
				"rule", key.rule, "topic", key.source.String(), "err", err)
		}
	}

	return retained
}

// fits reports whether the workers may take n more bytes. They leave a part of the account that
// they share with the uplink, which could otherwise not forward their results.
func (m *Manager) fits(n int64) bool {
	limiter := m.broker.Memory()
	return m.charged.Load()+n <= limiter.Budget().Rules && limiter.FitsForwarding(n)
}

// scan starts the missing workers and forgets the removals that are finished. It returns the sources
// of current rules for which there was no memory. complete is true if no removal lacks memory either.
func (m *Manager) scan() (deferred []workerKey, complete bool) {
	m.reloadMu.Lock()
	defer m.reloadMu.Unlock()

	current := m.current.Load()
	if len(current.all)+len(m.removed) == 0 {
		return nil, true
	}

	defer m.saveKnownLocked(current.all)

	topics := newTopicSet(m.broker.Names(""))
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.run.Err() != nil {
		return nil, true // a worker that is gone may have been stopped before it finished a removal
	}

	m.deferred = map[string]int{}
	for _, r := range current.all {
		for _, name := range topics.sourcesOf(r) {
			if !m.startLocked(r, name, workerBytes) {
				m.deferred[r.id]++
				deferred = append(deferred, workerKey{r.id, name})
			}
		}
	}

	complete = len(deferred) == 0
	busy := map[string]bool{} // IDs of the rules that have a worker to finish

	for _, r := range m.removed {
		r.started = r.started || m.startRemovalLocked(r, topics)
		complete = complete && r.started
	}

	for key := range m.workers {
		busy[key.rule] = busy[key.rule] || m.lookup(key) == nil
	}

	m.removed = slices.DeleteFunc(m.removed, func(r *removal) bool { return r.started && !busy[r.id] })
	for id := range m.counters {
		if _, found := busy[id]; !found && current.byID[id] == nil {
			delete(m.counters, id)
		}
	}

	return deferred, complete
}

// startRemovalLocked starts a worker for each source of r that has not had one. It reports whether
// there was memory for all of them. The last may exceed the limit, which current rules may have reached.
func (m *Manager) startRemovalLocked(r *removal, topics topicSet) bool {
	for _, name := range topics.sourcesOf(r.rule) {
		if r.visited[name] {
			continue
		}

		if !m.startLocked(r.rule, name, 0) {
			return false
		}

		r.visited[name] = true
	}

	return true
}

// startLocked starts the worker of r for a source unless it is running. It returns false if that
// needs more than the free memory.
func (m *Manager) startLocked(r *rule, source edge.TopicName, needs int64) bool {
	key := workerKey{r.id, source}
	if m.workers[key] != nil {
		return true
	}

	if !m.fits(needs) {
		return false
	}

	w := newWorker(m, key, r, m.countersLocked(r))
	m.workers[key] = w
	m.wg.Go(func() {
		w.run()
		m.mu.Lock()
		defer m.mu.Unlock()

		delete(m.workers, key)

		for other, w := range m.workers {
			if other.source == key.source { // it may wait for this one; see errPredecessor
				async.Signal(w.changed)
			}
		}

		async.Signal(m.rescan) // the topic or the rule may exist again
	})

	return true
}

// countersLocked returns the counters of r, which it creates if necessary.
func (m *Manager) countersLocked(r *rule) *counters {
	m.counters[r.id] = cmp.Or(m.counters[r.id], &counters{rejectionLog: rate.Sometimes{Interval: time.Minute}})
	return m.counters[r.id]
}

// Close stops the rules and waits until they have saved their checkpoints. Open windows stay open
// for the next start. If ctx ends first, it returns an error, and the next start replays the input
// since the previous checkpoints. The broker must still be open.
func (m *Manager) Close(ctx context.Context) error {
	defer m.abort()

	inTime := context.AfterFunc(ctx, m.abort)
	m.stop()
	m.wg.Wait()
	m.batches.Close()
	if !inTime() {
		return fmt.Errorf("rules: close: %w", ctx.Err())
	}

	return nil
}
