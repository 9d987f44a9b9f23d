package broker

import (
	"context"
	"errors"
	"strings"

	"wayside/edge"
	"wayside/edge/catalog"
)

// AutoCreates reports whether a missing topic is created when a client uses it.
func (b *Broker) AutoCreates(name edge.TopicName) bool {
	if rule := b.catalog.Effective(name).AutoTopics; rule != nil {
		return rule.Allow
	}

	return b.opts.AutoCreate
}

// AutoPartitions returns the number of partitions of an automatically created topic, or 0 for a
// non-partitioned one. Partitions, the topics that the broker itself writes to, and clients' retry
// and dead letter topics are never partitioned.
func (b *Broker) AutoPartitions(name edge.TopicName) int {
	holdsFailures := strings.HasSuffix(name.Local, "-DLQ") || strings.HasSuffix(name.Local, "-RETRY")
	isOwn := b.auth.IsInternalTopic(name) || (b.opts.WritesTo != nil && b.opts.WritesTo(name))
	if _, i := name.Partition(); i >= 0 || holdsFailures || isOwn {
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

// PartitionMetadata returns the number of partitions of a topic, or 0 if it is not partitioned. If
// create is set and auto-creation applies, it creates a missing partitioned topic, and may block. A
// non-partitioned topic is created only by its first client.
func (b *Broker) PartitionMetadata(ctx context.Context, name edge.TopicName, create bool) (int, error) {
	n, known, err := b.Describe(name)
	if known || err != nil {
		return n, err
	}

	if !create || !b.AutoCreates(name) {
		return 0, edge.ErrTopicNotFound
	}

	n = b.AutoPartitions(name)
	if n == 0 {
		return 0, nil
	}

	if err := b.CreatePartitions(ctx, name, n); !errors.Is(err, edge.ErrExists) {
		return n, err
	}

	n, _, err = b.Describe(name) // created concurrently

	return n, err
}

// Describe reports whether a topic exists and how many partitions it has. It returns an error if
// the partition index is out of range or the namespace does not exist.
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
