package broker

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/async"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// slot is the place of a topic that is open, being opened, or being closed. Its
// fields are set before ready closes; gone closes when the place is free again.
type slot struct {
	ready   chan struct{}
	topic   *topic.Topic
	err     error
	creates bool // the topic was not known before
	going   bool // guarded by Broker.mu: closing or being deleted
	gone    chan struct{}
}

// Open returns a topic, ready for producers and consumers. A missing one is created if
// create is set, which front ends set by Options.AutoCreate and by what the client asks.
// It may wait for the disk.
func (b *Broker) Open(ctx context.Context, name edge.TopicName, create bool) (*topic.Topic, error) {
	for {
		s, mine, wait, err := b.place(name, create)
		switch {
		case err != nil:
			return nil, err
		case mine:
			b.fill(ctx, name, s)
			return s.topic, s.err
		case wait == nil:
			s.topic.MarkOpened()
			return s.topic, nil
		}
		select {
		case <-wait:
		case <-ctx.Done():
			return nil, fmt.Errorf("open topic %s: %w", name, ctx.Err())
		}
	}
}

// place finds the slot of a topic that is open, or makes one that the caller has to
// fill (mine), or says on what to wait before looking again.
func (b *Broker) place(name edge.TopicName, create bool) (s *slot, mine bool, wait <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, false, nil, edge.ErrClosing
	}
	if s, ok := b.open[name]; ok {
		if s.going {
			return s, false, s.gone, nil
		}
		select {
		case <-s.ready:
			return s, false, nil, nil
		default:
			return s, false, s.ready, nil
		}
	}
	_, known := b.known[name]
	if !known {
		if err := b.mayCreateLocked(name, create); err != nil {
			return nil, false, nil, err
		}
	}
	s = &slot{ready: make(chan struct{}), gone: make(chan struct{}), creates: !known}
	if s.creates {
		b.making++
	}
	b.open[name] = s
	return s, true, nil, nil
}

// mayCreateLocked says why a missing topic is not created now.
func (b *Broker) mayCreateLocked(name edge.TopicName, create bool) error {
	if err := b.namespaceFor(name); err != nil {
		return err
	}
	base, index := name.Partition()
	promised := false
	if n, ok := b.catalog.Partitions(base); ok && index >= 0 {
		if index >= n {
			return fmt.Errorf("%w: Topic not found %s", edge.ErrTopicNotFound, name)
		}
		create, promised = true, true // a partition that metadata promises comes into being on demand
	}
	if _, ok := b.catalog.Partitions(name); ok {
		return fmt.Errorf("%w: %s is partitioned: name one of its partitions", edge.ErrNotAllowed, name)
	}
	if !create {
		return fmt.Errorf("%w: Topic not found %s", edge.ErrTopicNotFound, name)
	}
	if len(b.known)+b.making >= b.opts.Topics {
		return fmt.Errorf("%w: %d topics exist", edge.ErrLimit, b.opts.Topics)
	}
	if promised {
		return nil
	}
	return b.roomLocked(name, 1)
}

// namespaceFor reports whether a topic's namespace exists or may come into being.
func (b *Broker) namespaceFor(name edge.TopicName) error {
	if b.catalog.HasNamespace(name.NamespaceName()) || b.opts.AutoCreateNamespaces {
		return nil
	}
	return fmt.Errorf("%w: Namespace not found %s", edge.ErrNamespaceNotFound, name.NamespaceName())
}

// fill opens the ledger for a placed slot. No client's context ends it, since others
// may wait for the same slot.
func (b *Broker) fill(ctx context.Context, name edge.TopicName, s *slot) {
	record := b.limiter.Metadata().NewCharge()
	defer record.Release() // noteLocked charges it for good
	if s.creates {
		s.topic, s.err = b.create(ctx, name, &record)
	} else {
		s.topic, s.err = b.load(b.run, name, true)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.creates {
		b.making--
	}
	if s.err != nil {
		delete(b.open, name)
	} else {
		s.topic.InitPolicies()
		b.noteLocked(name, true)
	}
	close(s.ready)
}

// create makes a topic for the context's role, and charges its memory to record.
func (b *Broker) create(ctx context.Context, name edge.TopicName, record *memory.Charge) (*topic.Topic, error) {
	b.reclaim(recordBytes(name)+topic.BaseBytes, nil)
	if !catalog.IsSystemTopic(ctx) {
		if err := b.roomForRouted(name); err != nil {
			return nil, err
		}
		if err := b.pressure.Refuse(record.TrySet(recordBytes(name)), "a new topic"); err != nil {
			return nil, err
		}
	}
	if err := b.roleQuota.Acquire(ctx, catalog.Resource{Topic: name}); err != nil {
		return nil, err
	}
	run := b.run
	if catalog.IsSystemTopic(ctx) {
		run = catalog.WithSystemTopic(run)
	}
	t, err := b.load(run, name, false)
	if err != nil {
		b.roleQuota.Release(catalog.Resource{Topic: name})
		return nil, err
	}
	t.MarkCreated()
	return t, nil
}

// load opens a topic's ledger and all its cursors.
func (b *Broker) load(ctx context.Context, name edge.TopicName, existed bool) (*topic.Topic, error) {
	if !existed && b.opts.AutoCreateNamespaces {
		if err := b.catalog.EnsureNamespace(ctx, name.Tenant, name.NamespaceName()); err != nil {
			return nil, fmt.Errorf("create namespace of %s: %w", name, err)
		}
	}
	if !name.IsPersistent() {
		return topic.NewNonPersistent(b.env, name)
	}
	var reserved []string
	if !existed && b.opts.OnCreate != nil {
		reserved = b.opts.OnCreate(name)
	}
	ledger, err := b.store.OpenLog(name, reserved)
	if err != nil {
		return nil, fmt.Errorf("open topic %s: %w: %w", name, edge.ErrStorage, err)
	}
	if existed { // its size is unknown until it is read
		b.loadMu.Lock()
		defer b.loadMu.Unlock()
		b.reclaim(topic.BaseBytes, nil)
	}
	t, err := topic.Load(b.env, name, ledger)
	if err != nil {
		_ = async.Wait(context.Background(), ledger.Close) // the next one to open it comes behind
		return nil, fmt.Errorf("open topic %s: %w: %w", name, edge.ErrStorage, err)
	}
	if len(reserved) > 0 { // the uplink is about to subscribe
		t.Pin()
	}
	return t, nil
}

// take marks an open topic's slot as going, so that nobody is given it any more.
// Without an open topic it makes such a slot, when hold is set.
func (b *Broker) take(ctx context.Context, name edge.TopicName, hold bool) (*slot, error) {
	for {
		b.mu.Lock()
		s, ok := b.open[name]
		switch {
		case !ok && !hold:
			b.mu.Unlock()
			return nil, nil
		case !ok && b.closed:
			b.mu.Unlock()
			return nil, edge.ErrClosing
		case !ok:
			s = &slot{ready: make(chan struct{}), gone: make(chan struct{}), going: true}
			close(s.ready)
			b.open[name] = s
			b.mu.Unlock()
			return s, nil
		}
		wait := s.ready
		if s.going {
			wait = s.gone
		}
		select {
		case <-wait:
			if !s.going {
				s.going = true
				b.mu.Unlock()
				return s, nil
			}
		default:
		}
		b.mu.Unlock()
		select {
		case <-wait:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// release frees the place of a slot that take returned.
func (b *Broker) release(name edge.TopicName, s *slot) {
	b.mu.Lock()
	delete(b.open, name)
	if !name.IsPersistent() {
		b.noteLocked(name, false)
	}
	close(s.gone)
	b.mu.Unlock()
}

// putBack makes a taken topic available again.
func (b *Broker) putBack(name edge.TopicName, s *slot) {
	b.mu.Lock()
	b.open[name] = &slot{ready: s.ready, topic: s.topic, gone: make(chan struct{})}
	close(s.gone)
	b.mu.Unlock()
	s.topic.ApplyPolicies() // a change of policies skips topics that are taken
}

// openTopics is a snapshot of the topics that are open now.
func (b *Broker) openTopics() []*topic.Topic {
	b.mu.Lock()
	defer b.mu.Unlock()
	ts := make([]*topic.Topic, 0, len(b.open))
	for _, s := range b.open {
		select {
		case <-s.ready:
			if s.topic != nil && !s.going {
				ts = append(ts, s.topic)
			}
		default:
		}
	}
	return ts
}

// places are the names of all topics that are open, opening or going.
func (b *Broker) places() []edge.TopicName {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.open))
}

func (b *Broker) isOpen(name edge.TopicName) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.open[name] != nil
}
