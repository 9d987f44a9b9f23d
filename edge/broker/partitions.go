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
	if err := b.checkNamespace(base); err != nil {
		return err
	}
	if err := cmp.Or(b.roleQuota.CheckTopics(ctx, n), b.checkPartitionMemory(ctx, base, n)); err != nil {
		return err
	}
	b.topics.mu.Lock()
	err := b.topics.checkNamespaceLimitLocked(base, n)
	b.topics.mu.Unlock()
	if err != nil {
		return err
	}
	if err := b.declarePartitioned(ctx, base, n); err != nil {
		return err
	}
	return b.createPartitions(ctx, base, 0, n)
}

// checkPartitionMemory refuses n new partitions that would not all fit into memory.
func (b *Broker) checkPartitionMemory(ctx context.Context, base edge.TopicName, n int) error {
	used, limit := b.limiter.Metadata().Usage() // loaded topics do not count: they can be unloaded
	if n == 0 || catalog.IsSystemTopic(ctx) || used+int64(n)*recordBytes(base.WithPartition(n)) <= limit {
		return nil
	}
	return b.pressure.Refuse(b.limiter.Metadata(), fmt.Sprintf("%d partitions", n))
}

// declarePartitioned notes a partition count for a name that nothing has. Meanwhile nobody can
// open a plain topic of that name.
func (b *Broker) declarePartitioned(ctx context.Context, base edge.TopicName, n int) error {
	h, err := b.topics.beginClose(ctx, base, true)
	if err != nil {
		return err
	}
	if h.topic != nil {
		b.topics.cancelClose(base, h)
		return fmt.Errorf("%w: %s", edge.ErrExists, base)
	}
	defer b.topics.release(base, h)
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
		err = cmp.Or(b.roleQuota.CheckTopics(ctx, n-have), b.checkPartitionMemory(ctx, base, n-have))
	}
	if err != nil {
		return err
	}
	first, err := b.Open(ctx, base.WithPartition(0), true)
	if err != nil {
		return err
	}
	subs := first.Subscriptions().Names()
	if err := b.catalog.GrowPartitioned(ctx, base, n); err != nil {
		return err
	}
	for i := have; i < n; i++ {
		err := b.createWithSubscriptions(ctx, base.WithPartition(i), subs)
		for errors.Is(err, edge.ErrUnloaded) { // to make room
			err = b.createWithSubscriptions(ctx, base.WithPartition(i), subs)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *Broker) createWithSubscriptions(ctx context.Context, name edge.TopicName, subs []string) error {
	t, err := b.Open(ctx, name, true)
	if err != nil {
		return err
	}
	for _, s := range subs { // they are not of whoever adds partitions, and no limit of that role may leave one out
		if err := t.Subscriptions().Ensure(catalog.WithRole(ctx, edge.SystemPrincipal), s); err != nil {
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
	handles, err := b.sealAll(ctx, names, force)
	if err != nil {
		return err
	}
	err = b.catalog.DeletePartitioned(ctx, base)
	for i, h := range handles {
		if err == nil {
			err = b.removeSealed(ctx, names[i], h)
		} else {
			b.topics.unseal(names[i], h)
		}
	}
	if err != nil {
		return err
	}
	return b.deleteTopicMetadata(ctx, base)
}
