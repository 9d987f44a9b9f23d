package broker

import (
	"cmp"
	"context"
	"fmt"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// CreatePartitions creates a partitioned topic with n partitions. It blocks on the store.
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

	err = b.declarePartitioned(ctx, base, n)
	for i := 0; i < n && err == nil; i++ {
		_, err = b.Open(ctx, base.WithPartition(i), CreateIfMissing)
	}

	return err
}

// checkPartitionMemory refuses n new partitions that would not all fit into memory.
func (b *Broker) checkPartitionMemory(ctx context.Context, base edge.TopicName, n int) error {
	if n == 0 || catalog.IsSystemTopic(ctx) {
		return nil
	}

	bytes := int64(n) * recordBytes(base.WithPartition(n)) // without their loaded state, which can be unloaded
	b.reclaimer.reclaim(bytes, nil)
	full := b.limiter.Metadata().Admit(memory.OwnerFrom(ctx), memory.KindTopics, bytes)

	return b.pressure.Refuse(full, fmt.Sprintf("%d partitions", n))
}

// declarePartitioned records the partition count of an unused name. It holds the name's handle, so
// that no non-partitioned topic can take the name concurrently.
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

// UpdatePartitions raises the number of partitions to n, which may equal the current number. New
// partitions get the first partition's subscriptions at their earliest message, so that consumers
// miss nothing before they discover them. It blocks on the store.
func (b *Broker) UpdatePartitions(ctx context.Context, base edge.TopicName, n int) error {
	current, err := b.catalog.CheckGrowth(base, n)
	if err == nil {
		err = cmp.Or(b.roleQuota.CheckTopics(ctx, n-current), b.checkPartitionMemory(ctx, base, n-current))
	}

	if err != nil {
		return err
	}

	first, err := b.Open(ctx, base.WithPartition(0), CreateIfMissing)
	if err != nil {
		return err
	}

	subs := first.Subscriptions().Names()
	if err := b.catalog.GrowPartitioned(ctx, base, n); err != nil {
		return err
	}

	for i := current; i < n; i++ {
		err := b.WithTopic(ctx, base.WithPartition(i), CreateIfMissing, func(t *topic.Topic) error {
			return ensureSubscriptions(ctx, t, subs)
		})
		if err != nil {
			return err
		}
	}

	return nil
}

func ensureSubscriptions(ctx context.Context, t *topic.Topic, subs []string) error {
	for _, s := range subs { // exempt from the caller's role quota, so that none is skipped
		if err := t.Subscriptions().Ensure(catalog.WithRole(ctx, edge.SystemPrincipal), s); err != nil {
			return err
		}
	}

	return nil
}

// DeletePartitions deletes a partitioned topic, with force as in Delete. It blocks on the store.
func (b *Broker) DeletePartitions(ctx context.Context, base edge.TopicName, force bool) error {
	n, ok := b.catalog.Partitions(base)
	if !ok {
		return fmt.Errorf("%w: Partitioned Topic %s not found", edge.ErrTopicNotFound, base)
	}

	names := make([]edge.TopicName, n)
	for i := range names {
		names[i] = base.WithPartition(i)
	}

	return b.tasks.RunDetached(ctx, func(ctx context.Context) error {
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
	})
}
