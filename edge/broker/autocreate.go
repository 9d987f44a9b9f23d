package broker

import (
	"context"
	"errors"
	"strings"

	"wayside/edge"
	"wayside/edge/catalog"
)

// AutoCreates reports whether a missing topic comes into being when a client names it.
func (b *Broker) AutoCreates(name edge.TopicName) bool {
	if rule := b.catalog.Effective(name).AutoTopics; rule != nil {
		return rule.Allow
	}
	return b.opts.AutoCreate
}

// AutoPartitions is with how many partitions it does, 0 for a plain topic. Single
// partitions, and the topics that clients make for messages to retry or give up, stay
// plain (protocol 2.6).
func (b *Broker) AutoPartitions(name edge.TopicName) int {
	if _, i := name.Partition(); i >= 0 || strings.HasSuffix(name.Local, "-DLQ") || strings.HasSuffix(name.Local, "-RETRY") || b.auth.IsInternalTopic(name) {
		return 0
	}
	n := b.opts.AutoPartitions
	if rule := b.catalog.Effective(name).AutoTopics; rule != nil && rule.Type != "" {
		n = 0
		if rule.Type == catalog.AutoPartitioned {
			n = int(rule.Partitions)
		}
	}
	return n
}

// PartitionMetadata answers how many partitions a name has (protocol 2.6): 0 for a plain topic.
// With create a missing one that comes into being by itself does so where it becomes
// partitioned, for which it may wait; a plain one waits for its first client.
func (b *Broker) PartitionMetadata(ctx context.Context, name edge.TopicName, create bool) (int, error) {
	n, known, err := b.Describe(name)
	if known || err != nil {
		return n, err
	}
	if !create || !b.AutoCreates(name) {
		return 0, edge.ErrTopicNotFound
	}
	if n = b.AutoPartitions(name); n == 0 {
		return 0, nil
	}
	if err := b.CreatePartitions(ctx, name, n); !errors.Is(err, edge.ErrExists) {
		return n, err
	}
	n, _, err = b.Describe(name) // somebody else was quicker
	return n, err
}

// Describe tells whether a topic exists, and how many partitions it has. A name beyond the
// partitions of its topic, or in a namespace that there is not, is an error.
func (b *Broker) Describe(name edge.TopicName) (partitions int, known bool, err error) {
	if name.IsCoordinator() {
		return 1, true, nil
	}
	if n, ok := b.catalog.Partitions(name); ok {
		return n, true, nil
	}
	if b.Exists(name) {
		return 0, true, nil
	}
	if base, i := name.Partition(); i >= 0 {
		if n, ok := b.catalog.Partitions(base); ok {
			if i >= n {
				return 0, false, edge.ErrTopicNotFound
			}
			return 0, true, nil
		}
	}
	return 0, false, b.checkNamespace(name)
}
