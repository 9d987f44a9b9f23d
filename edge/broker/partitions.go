package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"wayside/edge"
	"wayside/edge/catalog"
)

// CreatePartitions makes a partitioned topic with all its partitions. It may wait.
func (b *Broker) CreatePartitions(ctx context.Context, base edge.TopicName, n int) error {
	if err := catalog.CheckPartitioned(base, n); err != nil {
		return err
	}
	if err := b.namespaceFor(base); err != nil {
		return err
	}
	if err := cmp.Or(b.roleQuota.CheckTopics(ctx, n), b.roomForPartitions(ctx, base, n)); err != nil {
		return err
	}
	b.mu.Lock()
	err := b.roomLocked(base, n)
	b.mu.Unlock()
	if err != nil {
		return err
	}
	if err := b.declare(ctx, base, n); err != nil {
		return err
	}
	return b.createPartitions(ctx, base, 0, n)
}

// roomForPartitions refuses n new partitions that would not all fit into memory.
func (b *Broker) roomForPartitions(ctx context.Context, base edge.TopicName, n int) error {
	used, limit := b.limiter.Metadata().Usage() // loaded topics do not count: they can be unloaded
	if n == 0 || catalog.IsSystemTopic(ctx) || used+int64(n)*recordBytes(base.WithPartition(n)) <= limit {
		return nil
	}
	return b.pressure.Refuse(b.limiter.Metadata(), fmt.Sprintf("%d partitions", n))
}

// declare notes a partition count for a name that nothing has. Meanwhile nobody can
// open a plain topic of that name.
func (b *Broker) declare(ctx context.Context, base edge.TopicName, n int) error {
	s, err := b.take(ctx, base, true)
	if err != nil {
		return err
	}
	if s.topic != nil {
		b.putBack(base, s)
		return fmt.Errorf("%w: %s", edge.ErrExists, base)
	}
	defer b.release(base, s)
	if b.Exists(base) {
		return fmt.Errorf("%w: %s", edge.ErrExists, base)
	}
	return b.catalog.AddPartitioned(ctx, base, n)
}

// createPartitions opens, and thereby creates, partitions from … n−1.
func (b *Broker) createPartitions(ctx context.Context, base edge.TopicName, from, n int) error {
	for i := from; i < n; i++ {
		if _, err := b.Open(ctx, base.WithPartition(i), true); err != nil {
			return err
		}
	}
	return nil
}

// UpdatePartitions raises the number of partitions; the same number is fine. New
// partitions get the subscriptions of the first one, at the earliest message, so that
// nothing published before a consumer notices is missed. It may wait.
func (b *Broker) UpdatePartitions(ctx context.Context, base edge.TopicName, n int) error {
	have, err := b.catalog.CheckGrowth(base, n)
	if err == nil {
		err = cmp.Or(b.roleQuota.CheckTopics(ctx, n-have), b.roomForPartitions(ctx, base, n-have))
	}
	if err != nil {
		return err
	}
	subs, err := b.subscriptionsOf(ctx, base.WithPartition(0))
	if err != nil {
		return err
	}
	if err := b.catalog.GrowPartitioned(ctx, base, n); err != nil {
		return err
	}
	for i := have; i < n; i++ {
		err := b.createWith(ctx, base.WithPartition(i), subs)
		for errors.Is(err, edge.ErrUnloaded) { // to make room
			err = b.createWith(ctx, base.WithPartition(i), subs)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *Broker) subscriptionsOf(ctx context.Context, name edge.TopicName) ([]string, error) {
	t, err := b.Open(ctx, name, true)
	if err != nil {
		return nil, err
	}
	return t.Subscriptions(), nil
}

func (b *Broker) createWith(ctx context.Context, name edge.TopicName, subs []string) error {
	t, err := b.Open(ctx, name, true)
	if err != nil {
		return err
	}
	for _, s := range subs { // they are not of whoever adds partitions, and no limit of that role may leave one out
		if err := t.EnsureSubscription(catalog.WithRole(ctx, ""), s); err != nil {
			return err
		}
	}
	return nil
}

// DeletePartitions removes a partitioned topic. It may wait.
func (b *Broker) DeletePartitions(ctx context.Context, base edge.TopicName, force bool) error {
	n, ok := b.catalog.Partitions(base)
	if !ok {
		return fmt.Errorf("%w: Partitioned Topic %s not found", edge.ErrTopicNotFound, base)
	}
	return b.tasks.RunDetached(ctx, func(ctx context.Context) error { return b.removePartitions(ctx, base, n, force) })
}

func (b *Broker) removePartitions(ctx context.Context, base edge.TopicName, n int, force bool) error {
	names := make([]edge.TopicName, n)
	for i := range names {
		names[i] = base.WithPartition(i)
	}
	slots, err := b.sealAll(ctx, names, force)
	if err != nil {
		return err
	}
	err = b.catalog.DeletePartitioned(ctx, base)
	for i, s := range slots {
		if err == nil {
			err = b.removeSealed(ctx, names[i], s)
		} else {
			b.unseal(names[i], s)
		}
	}
	if err != nil {
		return err
	}
	return b.forgetTopic(ctx, base)
}
