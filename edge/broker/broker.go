package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/catalog"
	"wayside/edge/clock"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/pressure"
	"wayside/edge/memory"
	"wayside/edge/schema"
	"wayside/edge/space"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

// Broker owns all topics of one store. It creates, loads, unloads and deletes them, and runs their
// periodic maintenance. It is safe for concurrent use.
type Broker struct {
	opts     Options
	store    edge.Store
	limiter  *memory.Limiter
	pressure *pressure.Monitor
	tasks    *async.Group
	ctx      context.Context // canceled by Close

	clock     *clock.Monitor
	catalog   *catalog.Catalog
	auth      *catalog.Authorizer
	roleQuota *catalog.RoleQuota
	schemas   *schema.Registry
	txns      *txn.Coordinator
	env       *topic.Env

	topics    registry
	monitor   monitor
	quota     storeQuota
	reclaimer reclaimer
	backlogs  savedBacklogs

	mayHaveOrphans  atomic.Bool  // the store has had OrphanedGaps since the start
	orphanedLetters atomic.Int64 // see OrphanedDeadLetters

	// loadMu serializes the loading of stored topics, whose size is unknown until they are read.
	loadMu      sync.Mutex
	loadedBytes int64 // of the topics that were loaded since a load last waited for memory
}

// New loads the broker's metadata from store and starts periodic maintenance. The caller keeps
// ownership of the store and must close it after the broker.
func New(store edge.Store, o Options) (*Broker, error) {
	if o.Memory == nil {
		o.Memory = memory.NewLimiter(64 << 20)
	}

	tasks := async.NewGroup()
	b := &Broker{
		opts:     o,
		store:    store,
		limiter:  o.Memory,
		pressure: pressure.NewMonitor(o.Memory),
		tasks:    tasks,
		ctx:      tasks.Context(),
	}
	b.topics = registry{
		broker: b, known: map[edge.TopicName]*memory.Charge{}, handles: map[edge.TopicName]*topicHandle{},
		watchers: map[*TopicWatcher]struct{}{},
	}
	b.monitor = monitor{
		broker:         b,
		trimDue:        make(chan struct{}, 1),
		calls:          make(chan func()),
		ttlAppliedUpTo: map[edge.TopicName]edge.Position{},
	}
	b.quota = storeQuota{broker: b, checkDue: make(chan struct{}, 1), filling: make(chan struct{})}
	b.quota.deadLetters.broker = b
	b.quota.deadLetters.find()
	b.quota.delayedAcks.Store(space.Unlimited)
	b.reclaimer = reclaimer{broker: b}
	if err := b.loadMetadata(); err != nil {
		_ = tasks.Close(context.Background()) // nothing runs yet
		return nil, err
	}

	b.txns.Resume()
	b.monitor.started = time.Now()
	b.monitor.scheduleTrim(b.quota.measure())
	b.tasks.Go(b.monitor.loop)

	return b, nil
}

// loadMetadata reads everything but the topics' logs from the store.
func (b *Broker) loadMetadata() error {
	o := &b.opts
	values, err := b.replaceCorruptValues()
	if err != nil {
		return err
	}

	if b.catalog, err = catalog.Load(values, b.pressure); err != nil {
		return fmt.Errorf("read catalog: %w", err)
	}

	if err := b.catalog.ApplyStatic(b.ctx, o.Namespaces); err != nil { // a full disk must not prevent consuming
		o.Logger.Error("failed to save the configured namespaces; retrying at the next start", "err", err)
	}

	b.auth = catalog.NewAuthorizer(b.catalog, catalog.AuthorizerConfig{
		Enabled: o.Authorize, Superusers: o.Superusers, Users: o.Users,
		InternalTopic: o.InternalTopic, SystemSubscription: o.SystemSubscription,
	})
	b.schemas = schema.NewRegistry(schema.Config{
		Store: b.store, Catalog: b.catalog, Checker: o.SchemaChecker, Now: o.Clock, Pressure: b.pressure,
		Defaults: schema.Policy{Strategy: o.SchemaStrategy, AutoUpdate: o.SchemaAutoUpdate, Enforced: o.SchemaEnforced},
	})
	b.clock, err = clock.Load(b.store, clock.Config{
		Now: o.Clock, Logger: o.Logger, Boot: o.Boot, SinceBoot: o.SinceBoot,
		Synchronized: o.Synchronized, Mode: o.ClockMode, EarliestTime: o.EarliestTime, OnStep: o.OnClockStep,
		LacksHardwareTime: o.LacksHardwareTime,
	})
	if err != nil {
		return fmt.Errorf("read clock history: %w", err)
	}

	startCount, err := b.countStart()
	if errors.Is(err, edge.ErrStoreFull) {
		startCount = o.Clock().UnixMilli() // a full disk must not prevent consuming; producer names stay unique
	} else if err != nil {
		return fmt.Errorf("save start count: %w", err)
	}

	for _, summary := range b.SummariesWithQueues() {
		b.topics.addLocked(summary.Name, nil) // nothing else runs yet
	}

	limits := catalog.RoleLimits{Topics: o.TopicsPerRole, Subscriptions: o.SubscriptionsPerRole}
	if b.roleQuota, err = catalog.LoadRoleQuota(b.auth, limits, b.Exists); err != nil {
		return fmt.Errorf("read role quota usage: %w", err)
	}

	for name, record := range b.topics.known {
		record.SetOwner(b.roleQuota.Owner(catalog.Resource{Topic: name}))
	}

	b.env = topic.NewEnv(o.Config, topic.Services{
		Host: topicHost{b}, Store: b.store, Pressure: b.pressure, Tasks: b.tasks, Clock: b.clock,
		Catalog: b.catalog, Auth: b.auth, Schemas: b.schemas, RoleQuota: b.roleQuota, StartCount: startCount,
		Compaction: compaction.NewService(compaction.Config{
			Store: b.store, Memory: b.limiter, Codec: o.BatchCodec, Tasks: b.tasks, Logger: o.Logger, Now: o.Clock,
		}, b.Exists),
	})
	b.store.Retain(b.monitor.retains)
	if err = b.deleteStaleGaps(); err != nil {
		return fmt.Errorf("read gaps of deleted topics: %w", err)
	}

	st := b.store.Stats()
	b.txns, err = txn.Load(txn.Config{
		Enabled:      o.Transactions,
		Store:        values,
		StoreDamaged: len(st.RecoveryNotes)+len(st.Damage.Values) > 0,
		Topics:       txnParticipants{b},
		IsSuperuser:  b.auth.IsSuperuser,
		Pressure:     b.pressure,
		Tasks:        b.tasks,
		Now:          o.Clock,
		Logger:       o.Logger,
	})
	if err != nil {
		return fmt.Errorf("read transactions: %w", err)
	}

	b.env.Txns = b.txns

	return nil
}

// countStart increments the stored count of broker starts and returns its previous value.
func (b *Broker) countStart() (n int64, err error) {
	const key = "catalog/boots"
	value, err := edge.GetValue(b.store, key)
	if err != nil {
		return 0, err
	}

	n, _ = strconv.ParseInt(string(value), 10, 64)

	return n, async.Wait(b.ctx, func(done func(error)) { b.store.PutValue(key, strconv.AppendInt(nil, n+1, 10), done) })
}

// Authorizer returns the authorizer, which checks the permissions of roles.
func (b *Broker) Authorizer() *catalog.Authorizer { return b.auth }

// Schemas returns the schema registry.
func (b *Broker) Schemas() *schema.Registry { return b.schemas }

// Clock returns the monitor of the machine's clocks.
func (b *Broker) Clock() *clock.Monitor { return b.clock }

// Catalog returns the catalog of tenants, namespaces and policies.
func (b *Broker) Catalog() *catalog.Catalog { return b.catalog }

// Coordinator returns the transaction coordinator.
func (b *Broker) Coordinator() *txn.Coordinator { return b.txns }

// Memory returns the broker's memory limiter.
func (b *Broker) Memory() *memory.Limiter { return b.limiter }

// StoreFull reports whether the store holds up the producers of topics with a backlog. It does not block.
func (b *Broker) StoreFull() bool { return b.quota.budget().Full() }

// Commit is [edge.Store.Commit]. It does not block.
func (b *Broker) Commit(done func(error)) { b.store.Commit(done) }

// Refuses reports whether a full store or a backlog quota holds or refuses the messages with a key that clients publish
// to a topic. It does not block.
func (b *Broker) Refuses(name edge.TopicName, key string) bool { return b.env.Refuses(name, key) }

// Options returns the options that the broker was created with.
func (b *Broker) Options() Options { return b.opts }

// Summaries returns a summary of every stored topic, loaded or not, except the queues of routes.
func (b *Broker) Summaries() []edge.TopicSummary {
	return slices.DeleteFunc(b.SummariesWithQueues(), func(summary edge.TopicSummary) bool {
		return summary.Name.IsRouteQueue()
	})
}

// SummariesWithQueues is like Summaries, but includes the queues of routes.
func (b *Broker) SummariesWithQueues() []edge.TopicSummary {
	return slices.DeleteFunc(b.store.Summaries(), func(summary edge.TopicSummary) bool {
		return !summary.Name.IsTopic()
	})
}

// Exists reports whether a topic exists, loaded or not.
func (b *Broker) Exists(name edge.TopicName) bool {
	b.topics.mu.Lock()
	defer b.topics.mu.Unlock()

	_, ok := b.topics.known[name]

	return ok
}

// Names returns the sorted topics of a namespace, or all topics if namespace is empty. Each
// partition is listed separately.
func (b *Broker) Names(namespace string) []edge.TopicName {
	b.topics.mu.Lock()
	names := b.topics.namesLocked(namespace)
	b.topics.mu.Unlock()
	return sortedNames(names)
}

// RouteQueues returns the sorted queues of routes, which Names leaves out. See edge.TopicName.RouteQueue.
func (b *Broker) RouteQueues() []edge.TopicName {
	b.topics.mu.Lock()
	defer b.topics.mu.Unlock()

	return sortedNames(slices.Clone(b.topics.queues))
}

// Close closes all topics and hands their final cursor states to the store. The front ends must be
// closed first. If ctx ends, unfinished work continues in the background.
func (b *Broker) Close(ctx context.Context) error {
	if !b.topics.close() {
		return nil
	}

	b.txns.Stop()
	if err := b.tasks.Close(ctx); err != nil {
		return err
	}

	var errs []error
	for _, name := range b.topics.handleNames() {
		h, err := b.topics.beginClose(ctx, name, false)
		if err == nil && h != nil {
			err = h.topic.Close(ctx, edge.ErrClosing)
			b.topics.release(name, h)
		}

		errs = append(errs, err)
	}

	b.env.ClearCache()

	return errors.Join(errs...)
}

// RunDetached runs work to completion even if ctx ends, in which case it returns ctx.Err()
// early. Close waits for work. Callers with a deadline use it for changes of the Catalog,
// which wait for their commit regardless of their context.
func (b *Broker) RunDetached(ctx context.Context, work func(context.Context) error) error {
	return b.tasks.RunDetached(ctx, work)
}

// TopicStats loads a topic if necessary and returns its statistics.
func (b *Broker) TopicStats(ctx context.Context, name edge.TopicName) (edge.TopicStats, error) {
	t, err := b.Open(ctx, name, MustExist)
	if err != nil {
		return edge.TopicStats{}, err
	}

	return t.Stats(), nil
}

// BeginShutdown announces that the front ends are about to close. From then on, consumers that
// disconnect keep their redelivery counts. Throttled messages are published, and publish rates no
// longer apply.
func (b *Broker) BeginShutdown() {
	if !b.env.BeginShutdown() {
		return
	}

	for _, t := range b.topics.snapshot() {
		t.FlushThrottled()
	}
}

// ShuttingDown reports whether BeginShutdown has been called. It takes no lock.
func (b *Broker) ShuttingDown() bool { return b.env.ShuttingDown() }

// topicHost implements topic.Host.
type topicHost struct{ b *Broker }

func (h topicHost) Reclaim(n int64, keep *topic.Topic) { h.b.reclaimer.reclaim(n, keep) }

func (h topicHost) StoreHasRoom(size int64) bool { return h.b.quota.hasRoom(size) }

func (h topicHost) Loaded(name edge.TopicName) *topic.Topic { return h.b.Loaded(name) }

func (h topicHost) Queues(source edge.TopicName, key string, hasKey bool) []edge.TopicName {
	if h.b.opts.Queues == nil {
		return nil
	}

	return h.b.opts.Queues(source, key, hasKey)
}

func (h topicHost) CheckStoreQuota(size int64, describe func(time.Time) space.Demand) error {
	return h.b.quota.check(size, describe)
}

func (h topicHost) ExemptsDeadLetters(stored int64) bool {
	return h.b.opts.WhenFull == FullDropOldest || h.b.quota.budget().ExemptsDeadLetters(stored)
}

func (h topicHost) NearsStoreQuota(backlog int64) bool { return backlog > h.b.quota.delayedAcks.Load() }

func (h topicHost) CheckDiskFull() error {
	if h.b.env.DiskFullBackoff() {
		return h.b.quota.err(noRoom(space.New(h.b.store.Stats())), false)
	}

	return nil
}

func (h topicHost) NoteStored(n int64) { h.b.monitor.noteStored(n) }

func (h topicHost) NoteDiskFull() { async.Signal(h.b.quota.checkDue) }

func (h topicHost) NextMaintenance() time.Duration {
	interval := h.b.opts.MaintenanceInterval
	return interval - time.Since(h.b.monitor.started)%interval
}
