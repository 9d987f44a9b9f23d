package boltstore

import (
	"fmt"
	"iter"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/edge"
)

// subBucket returns a bucket nested in the bucket of t, creating it if necessary.
func (cb *commitBatch) subBucket(t *index.Topic, key []byte) (*bbolt.Bucket, error) {
	b, err := cb.bucket(t)
	if err != nil {
		return nil, err
	}

	return format.EnsureBucket(b, key)
}

// evictProducers evicts deduplication state from a topic that has too many producers.
func (cb *commitBatch) evictProducers(td *topicDelta, b *bbolt.Bucket) error {
	var all []format.NamedProducer
	err := b.ForEach(func(k, v []byte) error {
		p, err := format.DecodeProducer(format.UnkeyCRC(td.topic.Number, k, v))
		if err != nil {
			p.LastUsed = 0
			p.Generated = true
		}

		all = append(all, format.NamedProducer{Name: string(k), ProducerState: p})

		return nil
	})
	if err != nil {
		return err
	}

	evicted := format.ProducersToEvict(all)
	for _, p := range evicted {
		if err := format.DeleteKey(b, []byte(p.Name)); err != nil {
			return err
		}
	}

	td.meta.Producers = len(all) - len(evicted)

	return nil
}

// Sequences implements edge.Log.
func (l *topicLog) Sequences() (map[string]edge.SequenceState, error) {
	newer := l.store.table.DirtyProducers(l.Topic) // must precede the read, which a checkpoint may overlap
	stored := map[string]format.ProducerState{}
	damaged := 0
	err := l.store.table.ViewTopic(l.Topic, func(b *bbolt.Bucket) error {
		return format.EachProducer(b, l.Topic.Number, func(name string, p format.ProducerState, err error) {
			if err != nil {
				damaged++
				return
			}

			stored[name] = p
		})
	})
	if err != nil {
		return nil, fmt.Errorf("sequences of %s: %w", l.Topic.Name, err)
	}

	if damaged > 0 {
		l.store.loss.addMetadata(l.Topic.Name.String() + " producer sequences")
		l.store.logger().Error("producer sequences are damaged; resent messages may be duplicated",
			"topic", l.Topic.Name.String(), "count", damaged)
	}

	newer.ApplyProducers(stored)
	now := l.store.uptime()
	states := make(map[string]edge.SequenceState, len(stored))
	for name, p := range stored {
		p.Idle = max(0, now-p.LastUsed)
		states[name] = p.SequenceState
	}

	return states, nil
}

// dropProducersOp deletes the deduplication state of producers.
type dropProducersOp struct {
	baseOp
	names []string // nil means all producers
}

// DropSequences implements edge.Log.
func (l *topicLog) DropSequences(names []string, done func(error)) {
	l.store.queue.put(&dropProducersOp{baseOp{l, done}, slices.Clone(names)})
}

func (op *dropProducersOp) prepare(cb *commitBatch) error {
	cb.needsCommit = true
	return op.topicLog.checkUsable("drop sequences")
}

func (op *dropProducersOp) apply(cb *commitBatch) error {
	td := cb.delta(op.topicLog.Topic)
	td.sequenced = slices.DeleteFunc(td.sequenced, func(a *appendOp) bool {
		return op.names == nil || slices.Contains(op.names, a.msg.Meta.Producer)
	})
	cb.journalDropProducers(td, op.names)

	return nil
}

// dropAllProducers deletes the deduplication state of all producers of a topic.
func (cb *commitBatch) dropAllProducers(td *topicDelta) error {
	td.meta.Producers = 0
	b, err := cb.bucket(td.topic)
	if err != nil || b.Bucket(format.BucketProducers) == nil {
		return err
	}

	return b.DeleteBucket(format.BucketProducers)
}

// dropProducers deletes the named producers from the producers bucket b.
func dropProducers(td *topicDelta, b *bbolt.Bucket, names iter.Seq[string]) error {
	for name := range names {
		if b.Get([]byte(name)) == nil {
			continue
		}

		td.meta.Producers--
		if err := format.DeleteKey(b, []byte(name)); err != nil {
			return err
		}
	}

	return nil
}
