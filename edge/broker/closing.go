package broker

import (
	"context"
	"errors"
	"fmt"

	"wayside/edge"
	"wayside/edge/internal/async"
)

// Unload closes a topic: its clients are told ErrUnloaded and come back. It may wait.
func (b *Broker) Unload(ctx context.Context, name edge.TopicName) error {
	if !b.Exists(name) {
		return fmt.Errorf("%w: %s", edge.ErrTopicNotFound, name)
	}
	return b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		s, err := b.take(ctx, name, false)
		if err != nil || s == nil {
			return err
		}
		defer b.release(name, s)
		return s.topic.Close(ctx, edge.ErrUnloaded)
	})
}

// Delete removes a topic with its subscriptions, backlog and schema. Without force a
// topic with clients is left, and one that holds what has to leave the device. It may wait.
func (b *Broker) Delete(ctx context.Context, name edge.TopicName, force bool) error {
	if !b.Exists(name) {
		return fmt.Errorf("%w: %s", edge.ErrTopicNotFound, name)
	}
	return b.tasks.RunDetached(ctx, func(ctx context.Context) error { return b.remove(ctx, name, force) })
}

func (b *Broker) remove(ctx context.Context, name edge.TopicName, force bool) error {
	slots, err := b.sealAll(ctx, []edge.TopicName{name}, force)
	if err != nil {
		return err
	}
	return b.removeSealed(ctx, name, slots[0])
}

// sealAll takes the slots of the topics and closes them to new clients, either all or none.
// Without force it fails if a topic has clients or a backlog for the uplink, or if it cannot
// be opened to find that out. The caller passes each slot to removeSealed or to unseal.
func (b *Broker) sealAll(ctx context.Context, names []edge.TopicName, force bool) (slots []*slot, err error) {
	mustOpen := func(name edge.TopicName) bool { return b.opts.Reserved != nil && name.IsPersistent() && b.Exists(name) }
	for _, name := range names { // first, so that no topic is unavailable while others load
		if mustOpen(name) {
			_, _ = b.Open(ctx, name, false) // a failure is handled below
		}
	}
	unreadable := -1 // index of the last topic that force deletes without having opened it
	for len(slots) < len(names) && err == nil {
		name := names[len(slots)]
		var s *slot
		if s, err = b.take(ctx, name, true); err != nil {
			break
		}
		if s.topic == nil && unreadable != len(slots) && mustOpen(name) { // it may have been unloaded meanwhile
			b.release(name, s)
			if _, err = b.Open(ctx, name, false); err != nil && force {
				unreadable, err = len(slots), nil
			}
			continue
		}
		slots = append(slots, s)
		if s.topic != nil {
			err = s.topic.Seal(force)
		}
	}
	if err != nil {
		for i, s := range slots {
			b.unseal(names[i], s)
		}
		return nil, err
	}
	return slots, nil
}

// unseal undoes sealAll for one topic.
func (b *Broker) unseal(name edge.TopicName, s *slot) {
	if s.topic == nil {
		b.release(name, s)
		return
	}
	s.topic.Unseal()
	b.putBack(name, s)
}

// removeSealed deletes a topic whose slot sealAll has returned, and releases the slot.
func (b *Broker) removeSealed(ctx context.Context, name edge.TopicName, s *slot) error {
	defer b.release(name, s)
	if s.topic != nil {
		s.topic.DropSystemBacklogs()
		if err := s.topic.Close(ctx, edge.ErrUnloaded); err != nil {
			return err
		}
		b.leaveGaps(ctx, s.topic)
	}
	if name.IsPersistent() {
		if err := async.Wait(ctx, func(done func(error)) { b.store.DeleteLog(name, done) }); err != nil {
			return fmt.Errorf("delete topic %s: %w", name, err)
		}
		b.env.Compaction.DeleteLedgers(name)
	}
	if b.opts.OnDelete != nil {
		b.opts.OnDelete(name, b.Totals(name))
	}
	b.env.ForgetTotals(name)
	b.mu.Lock()
	b.noteLocked(name, false)
	b.mu.Unlock()
	if base, i := name.Partition(); i < 0 {
		return b.forgetTopic(ctx, base)
	}
	return nil
}

// Terminate ends a topic: nothing more can be published. It returns the last entry's
// position, entry −1 on an empty topic. It may wait.
func (b *Broker) Terminate(ctx context.Context, name edge.TopicName) (last edge.Position, err error) {
	err = b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		for {
			t, err := b.Open(ctx, name, false)
			if err != nil {
				return err
			}
			if last, err = t.Terminate(ctx); !errors.Is(err, edge.ErrUnloaded) {
				return err
			}
		}
	})
	if err != nil {
		return edge.Position{}, err // the work may go on and still write last
	}
	return last, nil
}

// CreateTopic makes a plain topic. It may wait.
func (b *Broker) CreateTopic(ctx context.Context, name edge.TopicName) error {
	if err := b.namespaceFor(name); err != nil {
		return err
	}
	if _, ok := b.catalog.Partitions(name); ok || b.Exists(name) {
		return fmt.Errorf("%w: %s", edge.ErrExists, name)
	}
	_, err := b.Open(ctx, name, true)
	return err
}

// Lookup says whether a client may go on with a topic; the topic need not exist.
func (b *Broker) Lookup(name edge.TopicName) error {
	if name.IsCoordinator() {
		return nil
	}
	return b.namespaceFor(name)
}

// DeleteNamespace removes a namespace, with all its topics if force. It may wait.
func (b *Broker) DeleteNamespace(ctx context.Context, ns string, force bool) error {
	if !b.catalog.HasNamespace(ns) {
		return fmt.Errorf("%w: %s", edge.ErrNamespaceNotFound, ns)
	}
	if b.catalog.IsStatic(ns) {
		return edge.WithHint(edge.ErrNotAllowed, "Namespace %s is named in the configuration file: take it out there first", ns)
	}
	names := b.Names(ns)
	if len(names) > 0 && !force {
		return fmt.Errorf("%w: namespace %s has %d topics", edge.ErrNotEmpty, ns, len(names))
	}
	for _, base := range b.Catalog().PartitionedTopics(ns) {
		if err := b.DeletePartitions(ctx, base, force); err != nil && !errors.Is(err, edge.ErrTopicNotFound) {
			return err
		}
	}
	for _, n := range b.Names(ns) {
		if !force { // created since the check above
			return fmt.Errorf("%w: namespace %s has topic %s", edge.ErrNotEmpty, ns, n)
		}
		if err := b.Delete(ctx, n, true); err != nil && !errors.Is(err, edge.ErrTopicNotFound) {
			return err
		}
	}
	if err := b.catalog.DeletePolicies(ctx, ns); err != nil {
		return err
	}
	return b.catalog.DeleteNamespace(ctx, ns)
}

// forgetTopic deletes the policies and schemas of a deleted topic, so that a new topic of the same
// name starts without them.
func (b *Broker) forgetTopic(ctx context.Context, base edge.TopicName) error {
	if err := b.catalog.DeletePolicies(ctx, base.String()); err != nil {
		return err
	}
	return b.schemas.Purge(ctx, base)
}
