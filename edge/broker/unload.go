package broker

import (
	"context"
	"errors"
	"fmt"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/topic"
)

// Unload closes a topic and disconnects its clients with edge.ErrUnloaded, so that they reconnect.
// It blocks on the store.
func (b *Broker) Unload(ctx context.Context, name edge.TopicName) error {
	if !b.Exists(name) {
		return fmt.Errorf("%w: %s", edge.ErrTopicNotFound, name)
	}

	return b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		h, err := b.topics.beginClose(ctx, name, false)
		if err != nil || h == nil {
			return err
		}

		defer b.topics.release(name, h)

		return h.topic.Close(ctx, edge.ErrUnloaded)
	})
}

// Delete deletes a topic with its subscriptions, backlog and schemas. Without force, it fails if
// the topic has clients or a backlog that the uplink has not forwarded. It blocks on the store.
func (b *Broker) Delete(ctx context.Context, name edge.TopicName, force bool) error {
	if !b.Exists(name) {
		return fmt.Errorf("%w: %s", edge.ErrTopicNotFound, name)
	}

	return b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		handles, err := b.sealAll(ctx, []edge.TopicName{name}, force)
		if err != nil {
			return err
		}

		return b.removeSealed(ctx, name, handles[0])
	})
}

// sealAll takes the handles of the topics and closes them to new clients, either all or none.
// Without force it fails if a topic has clients or a backlog for the uplink, or if it cannot be
// opened to check that. The caller passes each handle to removeSealed or to unseal.
func (b *Broker) sealAll(ctx context.Context, names []edge.TopicName, force bool) (handles []*topicHandle, err error) {
	mustOpen := func(name edge.TopicName) bool {
		return b.opts.SystemSubscription != nil && name.IsPersistent() && b.Exists(name)
	}
	for _, name := range names { // first, so that no topic is unavailable while others load
		if mustOpen(name) {
			_, _ = b.Open(ctx, name, MustExist) // a failure is handled below
		}
	}

	unreadable := -1 // index of the last topic that force deletes without having opened it
	for len(handles) < len(names) && err == nil {
		name := names[len(handles)]
		var h *topicHandle
		if h, err = b.topics.beginClose(ctx, name, true); err != nil {
			break
		}

		if h.topic == nil && unreadable != len(handles) && mustOpen(name) { // it may have been unloaded meanwhile
			b.topics.release(name, h)
			if _, err = b.Open(ctx, name, MustExist); err != nil && force {
				unreadable = len(handles)
				err = nil
			}

			continue
		}

		handles = append(handles, h)
		if h.topic != nil {
			err = h.topic.Seal(force)
		}
	}

	if err != nil {
		for i, h := range handles {
			b.topics.unseal(names[i], h)
		}

		return nil, err
	}

	return handles, nil
}

// removeSealed deletes a topic whose handle sealAll has returned, and releases the handle.
func (b *Broker) removeSealed(ctx context.Context, name edge.TopicName, h *topicHandle) error {
	defer b.topics.release(name, h)

	if h.topic != nil {
		h.topic.Subscriptions().DropSystemBacklogs()
		if err := h.topic.Close(ctx, edge.ErrUnloaded); err != nil {
			return err
		}

		b.saveOrphanedGaps(ctx, h.topic)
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
	b.backlogs.remove(name)
	b.topics.markDeleted(name)
	if base, i := name.Partition(); i < 0 && !name.IsRouteQueue() {
		return b.deleteTopicMetadata(ctx, base)
	}

	return nil
}

// Terminate permanently ends publishing on a topic. It returns the last position, whose entry is -1
// if the topic is empty. It blocks on the store.
func (b *Broker) Terminate(ctx context.Context, name edge.TopicName) (edge.Position, error) {
	// last is not a named result: after ctx ends, the detached work may still write it.
	var last edge.Position
	err := b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		return b.WithTopic(ctx, name, MustExist, func(t *topic.Topic) (err error) {
			last, err = t.Terminate(ctx)
			return err
		})
	})
	if err != nil {
		return edge.Position{}, err
	}

	return last, nil
}

// DeleteNamespace deletes a namespace. It fails if the namespace has topics, and blocks on the store.
func (b *Broker) DeleteNamespace(ctx context.Context, ns string) error {
	if !b.catalog.HasNamespace(ns) {
		return fmt.Errorf("%w: %s", edge.ErrNamespaceNotFound, ns)
	}

	if b.catalog.IsStatic(ns) {
		return edge.WithHint(edge.ErrNotAllowed,
			"Namespace %s is defined in the configuration file: remove it there first", ns)
	}

	if names := b.Names(ns); len(names) > 0 {
		return fmt.Errorf("%w: namespace %s has %d topics", edge.ErrNotEmpty, ns, len(names))
	}

	for _, base := range b.Catalog().PartitionedTopics(ns) {
		if err := b.DeletePartitions(ctx, base, false); err != nil && !errors.Is(err, edge.ErrTopicNotFound) {
			return err
		}
	}

	if names := b.Names(ns); len(names) > 0 { // A topic was created since the check above.
		return fmt.Errorf("%w: namespace %s has topic %s", edge.ErrNotEmpty, ns, names[0])
	}

	if err := b.catalog.DeletePolicies(ctx, ns); err != nil {
		return err
	}

	return b.catalog.DeleteNamespace(ctx, ns)
}

// deleteTopicMetadata deletes the policies and schemas of a deleted topic, so that a new topic of the same
// name starts without them.
func (b *Broker) deleteTopicMetadata(ctx context.Context, base edge.TopicName) error {
	if err := b.catalog.DeletePolicies(ctx, base.String()); err != nil {
		return err
	}

	return b.schemas.Purge(ctx, base)
}
