package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"wayside/edge"
)

// Partitions returns the partition count of a topic and whether it is partitioned.
func (c *Catalog) Partitions(base edge.TopicName) (int, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	n, ok := c.partitionCounts[base]

	return n, ok
}

// PartitionedTopics returns the sorted base names of the partitioned topics in a namespace.
func (c *Catalog) PartitionedTopics(namespace string) []edge.TopicName {
	c.mu.RLock()
	defer c.mu.RUnlock()

	var names []edge.TopicName
	for n := range c.partitionCounts {
		if n.NamespaceName() == namespace {
			names = append(names, n)
		}
	}

	slices.SortFunc(names, edge.TopicName.Compare)

	return names
}

// keyPartitionProperties is followed by the base name of a partitioned topic.
const keyPartitionProperties = "catalog/properties/"

// maxPartitionProperties is the size limit of the properties as JSON, the same as for a plain topic.
const maxPartitionProperties = edge.MaxProperties / 2

// PartitionProperties reads the properties of a partitioned topic from the store. It returns nil if
// none were ever set.
func (c *Catalog) PartitionProperties(base edge.TopicName) (properties map[string]string, err error) {
	value, err := edge.GetValue(c.store, keyPartitionProperties+base.String())
	if value != nil {
		err = json.Unmarshal(value, &properties)
	}

	if err != nil {
		return nil, fmt.Errorf("%w: read properties of %s: %w", edge.ErrStorage, base, err)
	}

	return properties, nil
}

// UpdatePartitionProperties applies change to the properties of a partitioned topic and saves them.
// If they become too large, it returns an error wrapping edge.ErrLimit and changes nothing.
func (c *Catalog) UpdatePartitionProperties(
	ctx context.Context, base edge.TopicName, change func(map[string]string),
) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()

	if _, ok := c.Partitions(base); !ok {
		return fmt.Errorf("%w: Partitioned Topic %s not found", edge.ErrTopicNotFound, base)
	}

	next, err := c.PartitionProperties(base)
	if err != nil {
		return err
	}

	if next == nil {
		next = map[string]string{}
	}

	change(next)
	raw, _ := json.Marshal(next) // cannot fail
	if len(raw) > maxPartitionProperties {
		return fmt.Errorf("%w: the properties of topic %s are %d bytes, but the maximum is %d",
			edge.ErrLimit, base, len(raw), maxPartitionProperties)
	}

	return c.put(ctx, keyPartitionProperties+base.String(), raw, func() {})
}

// deletePartitionProperties runs before the topic is deleted, so that a new topic with the same
// name does not inherit the properties. The caller must hold c.writeMu.
func (c *Catalog) deletePartitionProperties(ctx context.Context, base edge.TopicName) error {
	if have, err := c.PartitionProperties(base); err == nil && have == nil {
		return nil
	}

	return c.put(ctx, keyPartitionProperties+base.String(), nil, func() {})
}

// AddPartitioned records a new partitioned topic with n partitions. The caller must make sure that
// no plain topic has the name. It blocks until the record is durable.
func (c *Catalog) AddPartitioned(ctx context.Context, base edge.TopicName, n int) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()

	if _, ok := c.Partitions(base); ok {
		return fmt.Errorf("%w: %s", edge.ErrExists, base)
	}

	c.mu.RLock()
	count := len(c.partitionCounts)
	c.mu.RUnlock()
	if count >= maxPartitioned {
		return fmt.Errorf("%w: at most %d partitioned topics are allowed", edge.ErrLimit, count)
	}

	return c.setPartitions(ctx, base, n)
}

// CheckPartitioned returns an error if base cannot name a new topic with n partitions.
func CheckPartitioned(base edge.TopicName, n int) error {
	if n < 1 || n > maxPartitions {
		return fmt.Errorf("%w: number of partitions must be between 1 and %d", edge.ErrBadRequest, maxPartitions)
	}

	if _, i := base.Partition(); i >= 0 {
		return fmt.Errorf("%w: %s is the name of a partition", edge.ErrInvalidTopicName, base)
	}

	if len(keyPartitions)+len(base.String()) > edge.MaxValueKey {
		return fmt.Errorf("%w: a name of %d bytes is too long for a partitioned topic",
			edge.ErrInvalidTopicName, len(base.String()))
	}

	return nil
}

// GrowPartitioned raises the partition count of a topic to n. It blocks until that is durable.
func (c *Catalog) GrowPartitioned(ctx context.Context, base edge.TopicName, n int) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()

	if have, _ := c.Partitions(base); n < have {
		return errFewerPartitions(n, have)
	}

	return c.setPartitions(ctx, base, n)
}

// CheckGrowth returns the partition count of a topic, or an error if it cannot be raised to n.
func (c *Catalog) CheckGrowth(base edge.TopicName, n int) (have int, err error) {
	c.writeMu.Lock() // waits for a change that is being committed
	defer c.writeMu.Unlock()

	have, ok := c.Partitions(base)
	switch {
	case !ok:
		return 0, fmt.Errorf("%w: Topic %s is not the partitioned topic", edge.ErrNotAllowed, base)
	case n < have:
		return 0, errFewerPartitions(n, have)
	case n > maxPartitions:
		return 0, fmt.Errorf("%w: at most %d partitions", edge.ErrBadRequest, maxPartitions)
	}

	return have, nil
}

func errFewerPartitions(n, have int) error {
	return fmt.Errorf("%w: Desired partitions %d can't be less than the current partitions %d",
		edge.ErrBadRequest, n, have)
}

func (c *Catalog) setPartitions(ctx context.Context, base edge.TopicName, n int) error {
	return c.put(ctx, keyPartitions+base.String(), strconv.AppendInt(nil, int64(n), 10),
		func() { c.partitionCounts[base] = n })
}

// DeletePartitioned removes the partition count and the properties of a topic. It blocks until that
// is durable.
func (c *Catalog) DeletePartitioned(ctx context.Context, base edge.TopicName) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()

	if err := c.deletePartitionProperties(ctx, base); err != nil {
		return err
	}

	return c.put(ctx, keyPartitions+base.String(), nil, func() { delete(c.partitionCounts, base) })
}
