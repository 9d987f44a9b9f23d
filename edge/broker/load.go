package broker

import (
	"context"
	"errors"
	"fmt"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// The values of the parameter create of Open, WithTopic and PartitionMetadata.
const (
	MustExist       = false
	CreateIfMissing = true
)

// Open returns a topic, loading it if necessary, and may block on the store. If create is set, it
// creates a missing topic. Front ends derive create from AutoCreates and the client's request.
func (b *Broker) Open(ctx context.Context, name edge.TopicName, create bool) (*topic.Topic, error) {
	for {
		h, reserved, wait, err := b.topics.lookupOrReserve(name, create)
		if err == nil && ctx.Value(storeWaitsKey{}) != nil {
			async.Signal(h.urgent)
		}

		switch {
		case err != nil:
			return nil, err
		case reserved:
			b.loadOrCreate(ctx, name, h)
			return h.topic, h.err
		case wait == nil:
			h.topic.MarkOpened()
			return h.topic, nil
		}

		select {
		case <-wait:
		case <-ctx.Done():
			return nil, fmt.Errorf("open topic %s: %w", name, ctx.Err())
		}
	}
}

// maxAttempts bounds the calls that WithTopic and Attach make, in case a topic keeps being unloaded or
// one dead client follows another.
const maxAttempts = 16

// WithTopic opens a topic as Open does and returns the result of fn. If fn returns edge.ErrUnloaded,
// WithTopic opens the topic again and repeats the call. It returns that error only if ctx has ended or
// after 16 attempts.
func (b *Broker) WithTopic(ctx context.Context, name edge.TopicName, create bool, fn func(*topic.Topic) error) error {
	for attempt := 1; ; attempt++ {
		t, err := b.Open(ctx, name, create)
		if err == nil {
			err = fn(t)
		}

		if !errors.Is(err, edge.ErrUnloaded) || attempt == maxAttempts || ctx.Err() != nil {
			return err
		}
	}
}

// Attach is WithTopic for a function that adds a producer or a consumer. If another client holds the
// name or exclusive access, Attach blocks to check whether that client is alive. A dead client is
// disconnected by the check, and add is called again.
func (b *Broker) Attach(
	ctx context.Context, name edge.TopicName, create bool, add func(*topic.Topic) error,
) (err error) {
	for range maxAttempts {
		if ctx.Err() != nil {
			return ctx.Err()
		}

		err = b.WithTopic(ctx, name, create, add)
		inUse, ok := errors.AsType[*edge.InUseError](err)
		if !ok || inUse.Holder == nil || inUse.Holder.Alive(ctx) {
			break
		}
	}

	return err
}

// checkNamespace returns an error unless the topic's namespace exists or is created automatically.
func (b *Broker) checkNamespace(name edge.TopicName) error {
	if b.catalog.HasNamespace(name.NamespaceName()) || b.opts.AutoCreateNamespaces {
		return nil
	}

	return edge.WithHint(edge.ErrNamespaceNotFound, "Namespace not found: %s", name.NamespaceName())
}

type storeWaitsKey struct{}

// whileStoreWaits marks the context of an edge.ReleaseFunc. The loads that it needs do not wait for memory, whoever has
// begun them, because unloading a topic needs the store. The monitor unloads topics afterwards.
func whileStoreWaits(ctx context.Context) context.Context {
	return context.WithValue(ctx, storeWaitsKey{}, true)
}

// loadOrCreate fills a reserved handle. Canceling ctx does not stop the load, because other callers
// may be waiting for the same handle.
func (b *Broker) loadOrCreate(ctx context.Context, name edge.TopicName, h *topicHandle) {
	record := b.limiter.Metadata().NewOwnedCharge(memory.OwnerFrom(ctx), memory.KindTopics)
	defer record.Release() // finishLoad makes the permanent charge

	b.backlogs.remove(name)

	if h.creating {
		h.topic, h.err = b.create(ctx, name, &record)
	} else {
		h.topic, h.err = b.load(b.ctx, name, true, h.urgent)
	}

	b.topics.finishLoad(name, h, record.Owner())
}

// create creates a topic on behalf of the context's role, and charges its memory to record.
func (b *Broker) create(ctx context.Context, name edge.TopicName, record *memory.Charge) (*topic.Topic, error) {
	b.reclaimer.reclaim(recordBytes(name)+topic.BaseBytes, nil)
	if !catalog.IsSystemTopic(ctx) {
		// A topic that gets a system subscription stays loaded, which must leave memory for clients.
		forwarding := b.limiter.Forwarding()
		if !forwarding.HasRoomFor(record.Owner(), memory.KindTopics) && b.opts.OnCreate != nil &&
			len(b.opts.OnCreate(name)) > 0 {
			return nil, b.pressure.Refuse(forwarding, "a new topic with an uplink route or another built-in consumer")
		}

		if err := b.pressure.Refuse(record.TrySet(recordBytes(name)), "a new topic"); err != nil {
			return nil, err
		}
	}

	if err := b.roleQuota.Acquire(ctx, catalog.Resource{Topic: name}); err != nil {
		return nil, err
	}

	run := b.ctx
	if catalog.IsSystemTopic(ctx) {
		run = catalog.WithSystemTopic(run)
	}

	t, err := b.load(run, name, false, nil)
	if err != nil {
		b.roleQuota.Release(catalog.Resource{Topic: name})
		return nil, err
	}

	t.MarkCreated()

	return t, nil
}

// load opens a topic's log and loads the topic from it. A signal on urgent ends its wait for memory.
func (b *Broker) load(
	ctx context.Context, name edge.TopicName, exists bool, urgent <-chan struct{},
) (*topic.Topic, error) {
	if !exists && b.opts.AutoCreateNamespaces {
		if err := b.catalog.EnsureNamespace(ctx, name.Tenant, name.NamespaceName()); err != nil {
			return nil, fmt.Errorf("create namespace of %s: %w", name, err)
		}
	}

	if !name.IsPersistent() {
		return topic.NewNonPersistent(b.env, name)
	}

	var subscriptions []string
	if !exists && b.opts.OnCreate != nil {
		subscriptions = b.opts.OnCreate(name)
	}

	log, err := b.store.OpenLog(name, subscriptions)
	if err != nil {
		return nil, fmt.Errorf("open topic %s: %w: %w", name, edge.ErrStorage, err)
	}

	size := make(chan int64, 1)
	defer close(size)

	if exists && len(urgent) == 0 { // its size is unknown until it is read
		b.awaitMemory(size, urgent)
	}

	t, err := topic.Load(b.env, name, log)
	if err != nil {
		_ = async.Wait(context.Background(), log.Close) // the log must be closed before it is opened again
		return nil, fmt.Errorf("open topic %s: %w: %w", name, edge.ErrStorage, err)
	}

	bytes, _ := t.MemoryUse()
	size <- bytes

	if len(subscriptions) > 0 { // the uplink is about to subscribe
		t.Pin()
	}

	return t, nil
}

// awaitMemory waits until a stored topic may be loaded, or until urgent is signaled. Other loads then wait until the
// caller sends the size of that topic in bytes, or closes the channel.
func (b *Broker) awaitMemory(size <-chan int64, urgent <-chan struct{}) {
	mayLoad := make(chan struct{})
	started := b.tasks.Go(func() {
		b.loadMu.Lock()
		defer b.loadMu.Unlock()

		// Small topics share a wait, because it takes a commit whenever clients keep the memory full.
		if b.loadedBytes >= b.limiter.Budget().LoadsPerReclaim {
			b.reclaimer.reclaim(topic.BaseBytes, nil)
			b.loadedBytes = 0
		}

		close(mayLoad)
		b.loadedBytes += <-size
	})
	if !started {
		return // the broker is closing
	}

	select {
	case <-mayLoad:
	case <-urgent:
	}
}

// CreateTopic creates a non-partitioned topic, or returns edge.ErrExists. It blocks on the store.
func (b *Broker) CreateTopic(ctx context.Context, name edge.TopicName) error {
	if err := b.checkNamespace(name); err != nil {
		return err
	}

	if _, ok := b.catalog.Partitions(name); ok || b.Exists(name) {
		return fmt.Errorf("%w: %s", edge.ErrExists, name)
	}

	_, err := b.Open(ctx, name, CreateIfMissing)

	return err
}

// Lookup returns an error unless the topic's namespace exists or is created automatically. The topic
// itself need not exist. The transaction coordinator's topic can always be looked up.
func (b *Broker) Lookup(name edge.TopicName) error {
	if name.IsCoordinator() {
		return nil
	}

	return b.checkNamespace(name)
}
