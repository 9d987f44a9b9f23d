package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/listener"
	"wayside/edge/memory"
)

// Broker holds the topics by name, open or not. It opens and unloads them, lets
// others watch which exist, and takes snapshots for stats.
type Broker struct {
	opts      Options
	store     edge.Store
	limiter   *memory.Limiter
	times     *timekeeper
	arrival   func(*edge.EntryMetadata) int64 // see DueTime
	catalog   *Catalog
	makers    *makers
	txns      *Coordinator
	tails     *tails
	compactor compactor
	reads     chan struct{} // semaphore of dispatchers' disk reads
	sampling  chan struct{} // semaphore of disk reads for statistics
	run       context.Context
	stop      context.CancelFunc
	wg        sync.WaitGroup // housekeeper, and what goes on without its caller
	housekept time.Time      // since when the housekeeper goes its rounds
	born      int64          // boot counter of this store, in generated producer names
	stopping  atomic.Bool    // its front ends are about to close
	names     atomic.Int64   // number of generated producer names
	joins     atomic.Uint64  // order in which consumers joined
	counts    counters
	archive   totalsArchive
	// readMu serializes reads while memory is tight; see Subscription.read.
	readMu sync.Mutex
	// largeEntries is set once an entry of more than a quarter of PoolRead was stored or read.
	largeEntries atomic.Bool
	// duplicates are messages that deduplication has dropped.
	duplicates atomic.Int64
	forms      map[edge.TopicName]bool // names of the compacted ledgers that existed at startup; read-only
	shortage   shortage
	untrimmed  atomic.Int64  // bytes stored since acknowledged data was last looked at
	trimDue    chan struct{} // capacity one
	allowance  atomic.Int64  // bytes that may be stored until the quota is looked at
	quotaDue   chan struct{} // capacity one
	holding    holdRoom
	// aged are quiet topics that were opened up to that entry to let all expire: what they hold
	// still is for the patient. The housekeeper's alone.
	aged  map[edge.TopicName]edge.Position
	alone map[edge.TopicName]*lonely // topics under a policy of inactive.go. The housekeeper's alone.

	loadMu         sync.Mutex    // lets one stored topic at a time be read before it is charged
	reclaimMu      sync.Mutex    // serializes reclaim
	reclaimFailed  time.Time     // when reclaim last ran out of idle topics; guarded by reclaimMu
	reclaimDue     chan struct{} // capacity one
	started        time.Time     // monotonic
	evictedNames   atomic.Int64  // see BrokerStats.EvictedProducerNames
	memoryRefusals atomic.Int64
	lastRefusal    atomic.Pointer[refusalRecord] // the latest of memoryRefusals
	refusedAcks    listener.LogLimiter
	droppedNames   listener.LogLimiter
	pauses         [edge.PauseReasons]atomic.Int64

	mu       sync.Mutex
	known    map[edge.TopicName]struct{} // that exist in the store
	open     map[edge.TopicName]*slot    // open, opening or going
	making   int                         // of these, not known yet
	watchers map[*watcher]struct{}
	closed   bool
}

// NewBroker reads catalog and topic records and starts the housekeeper. The store
// stays its caller's, who closes it after the broker.
func NewBroker(store edge.Store, o Options) (*Broker, error) {
	if o.Memory == nil {
		o.Memory = memory.NewLimiter(32 << 20)
	}
	if o.SinceBoot == nil {
		began := o.Clock()
		o.SinceBoot = func() time.Duration { return o.Clock().Sub(began) }
	}
	run, stop := context.WithCancel(context.Background())
	b := &Broker{
		opts: o, store: store, limiter: o.Memory, tails: newTails(o.Memory),
		reads: make(chan struct{}, max(o.ConcurrentReads, 1)), trimDue: make(chan struct{}, 1), quotaDue: make(chan struct{}, 1),
		run: run, stop: stop, started: time.Now(), reclaimDue: make(chan struct{}, 1), refusedAcks: listener.LogLimiter{Log: o.Logger},
		droppedNames: listener.LogLimiter{Log: o.Logger},
		sampling:     make(chan struct{}, 1),
		known:        map[edge.TopicName]struct{}{},
		open:         map[edge.TopicName]*slot{},
		watchers:     map[*watcher]struct{}{}, aged: map[edge.TopicName]edge.Position{},
	}
	if o.RelativeDelays {
		b.arrival = b.ReceivedAt
	}
	_, publish := b.limiter.Usage(memory.PoolPublish)
	b.holding.limit = publish / 4
	unsaved, err := b.replaceDamagedValues()
	if err != nil {
		stop()
		return nil, err
	}
	if b.catalog, err = loadCatalog(store, unsaved, o.Clock); err != nil {
		stop()
		return nil, fmt.Errorf("read catalog: %w", err)
	}
	b.catalog.chargeTo(b)
	if err := b.catalog.fix(run, o.Namespaces); err != nil { // a full disk keeps nobody from reading
		o.Logger.Error("the namespaces of the configuration cannot be stored; the next start tries again", "error", err)
	}
	if b.times, err = loadTimekeeper(store, &b.opts); err != nil {
		stop()
		return nil, fmt.Errorf("read the times noted: %w", err)
	}
	if b.born, err = b.catalog.countBoot(run); errors.Is(err, edge.ErrStoreFull) {
		b.born = o.Clock().UnixMilli() // a full disk keeps nobody from reading, and the names differ still
	} else if err != nil {
		stop()
		return nil, fmt.Errorf("note start: %w", err)
	}
	store.Retain(b.retains)
	for _, r := range store.Summaries() {
		if !r.Name.IsCompactedLog() {
			b.known[r.Name] = struct{}{}
			b.limiter.Metadata().Add(recordBytes(r.Name))
		}
	}
	if b.makers, err = loadMakers(b); err != nil {
		stop()
		return nil, fmt.Errorf("read which role has made what: %w", err)
	}
	b.dropOrphans()
	if err = b.reclaimGaps(); err != nil {
		stop()
		return nil, fmt.Errorf("read what deleted topics have left: %w", err)
	}
	if b.txns, err = loadCoordinator(b, unsaved); err != nil {
		stop()
		return nil, fmt.Errorf("read transactions: %w", err)
	}
	b.txns.resume()
	b.housekept = time.Now()
	b.allow()
	b.wg.Go(b.keepHouse)
	return b, nil
}

// Catalog is what exists besides messages.
func (b *Broker) Catalog() *Catalog { return b.catalog }

// Coordinator is who transactions begin and end with.
func (b *Broker) Coordinator() *Coordinator { return b.txns }

// Memory is the memory that everybody shares.
func (b *Broker) Memory() *memory.Limiter { return b.limiter }

// Options are those that the broker was made with.
func (b *Broker) Options() Options { return b.opts }

// Summaries tells of every topic, open or not.
func (b *Broker) Summaries() []edge.TopicSummary {
	return slices.DeleteFunc(b.store.Summaries(), func(r edge.TopicSummary) bool { return r.Name.IsCompactedLog() })
}

// Exists reports whether a topic is stored.
func (b *Broker) Exists(name edge.TopicName) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, ok := b.known[name]
	return ok
}

// Names lists the topics of a namespace, or all for "", sorted; every partition
// under its own name.
func (b *Broker) Names(namespace string) []edge.TopicName {
	b.mu.Lock()
	names := b.namesLocked(namespace)
	b.mu.Unlock()
	return sortedNames(names)
}

func (b *Broker) namesLocked(namespace string) []edge.TopicName {
	names := make([]edge.TopicName, 0, len(b.known))
	for n := range b.known {
		if namespace == "" || n.NamespaceName() == namespace {
			names = append(names, n)
		}
	}
	return names
}

// sortedNames sorts by the full name.
func sortedNames(names []edge.TopicName) []edge.TopicName {
	slices.SortFunc(names, edge.TopicName.Compare)
	return names
}

// Close lets all clients go, ends dispatch and hands the last cursor states to the
// store. The front ends are closed before. What has not ended with the context goes on
// by itself.
func (b *Broker) Close(ctx context.Context) error {
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return nil
	}
	b.closed = true
	b.mu.Unlock()
	b.txns.stop()
	b.stop()
	ended := make(chan struct{})
	go func() { b.wg.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-ctx.Done():
		return ctx.Err()
	}
	var errs []error
	for _, name := range b.places() {
		s, err := b.take(ctx, name, false)
		if err == nil && s != nil {
			err = s.topic.close(ctx, edge.ErrClosing)
			b.release(name, s)
		}
		errs = append(errs, err)
	}
	b.tails.drop()
	return errors.Join(errs...)
}

// RunDetached runs work to completion even if ctx ends, in which case it returns ctx.Err()
// early. Close waits for work. Callers with a deadline use it for changes of the Catalog,
// which wait for their commit regardless of their context.
func (b *Broker) RunDetached(ctx context.Context, work func(context.Context) error) error {
	return b.see(ctx, work)
}

// see brings work to its end, however long its caller waits.
func (b *Broker) see(ctx context.Context, work func(context.Context) error) error {
	done := make(chan error, 1)
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return edge.ErrClosing
	}
	b.wg.Go(func() { done <- work(context.WithoutCancel(ctx)) })
	b.mu.Unlock()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// spawn works on something that ends with the broker's run. It returns false if that is over.
func (b *Broker) spawn(work func()) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed {
		b.wg.Go(work)
	}
	return !b.closed
}

// wait starts something that answers by a done function, and waits for the answer.
func wait(ctx context.Context, start func(done func(error))) error {
	ch := make(chan error, 1)
	start(func(err error) { ch <- err })
	select {
	case err := <-ch:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// producerName makes up a name that was never given before, in any run of this store.
func (b *Broker) producerName() string {
	return fmt.Sprintf("%s-%d-%d", b.opts.Cluster, b.born, b.names.Add(1)-1)
}

// TopicStats is a snapshot of a topic, which is opened for it. It may wait.
func (b *Broker) TopicStats(ctx context.Context, name edge.TopicName) (edge.TopicStats, error) {
	t, err := b.Open(ctx, name, false)
	if err != nil {
		return edge.TopicStats{}, err
	}
	return t.Stats(), nil
}

// Stopping says that the front ends close next, and then the broker. Consumers that
// leave from now on have not left by their own will: redelivery counts stay. What a
// publish rate holds back is published, and nothing is held back any more.
func (b *Broker) Stopping() {
	if b.stopping.Swap(true) {
		return
	}
	for _, t := range b.openTopics() {
		t.letHeldGo()
	}
}
