package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// propertiesOp sets a topic's own small state.
type propertiesOp struct {
	topicLog *topicLog
	value    []byte
	done     func(error)
}

// SetProperties implements edge.Log.
func (l *topicLog) SetProperties(value []byte, done func(error)) {
	l.store.queue.put(&propertiesOp{l, slices.Clone(value), done})
}

func (op *propertiesOp) log() *topicLog { return op.topicLog }

func (op *propertiesOp) size() int { return len(op.value) }

func (op *propertiesOp) finish(err error) { callDone(op.done, err) }

func (op *propertiesOp) prepare(g *commitBatch) error {
	if len(op.value) > edge.MaxProperties {
		return fmt.Errorf("properties of %s, %d bytes: %w", op.topicLog.Topic.Name, len(op.value), edge.ErrBadRequest)
	}
	g.needsCommit = true
	return op.topicLog.checkUsable("set properties")
}

func (op *propertiesOp) apply(g *commitBatch) error {
	g.delta(op.topicLog.Topic)
	b, err := g.subBucket(op.topicLog.Topic, format.BucketProperties)
	if err != nil {
		return err
	}
	if k, _ := b.Cursor().First(); k != nil && string(k) != string(format.KeyValue) { // a corrupt key
		if err := format.DeleteKey(b, k); err != nil {
			return err
		}
	}
	return format.PutKeyed(b, op.topicLog.Topic.Number, format.KeyValue, format.AppendCRC(slices.Clone(op.value)))
}

// Properties implements edge.Log.
func (l *topicLog) Properties() (value []byte, err error) {
	err = l.store.table.ViewTopic(l.Topic, func(b *bbolt.Bucket) error {
		value, err = format.ReadProperties(b, l.Topic.Number)
		return err
	})
	if err = l.store.table.Retrier.Classify(err); errors.Is(err, edge.ErrCorrupt) {
		l.store.lostMetadata(l.Topic, "properties")
	}
	if err != nil {
		return nil, fmt.Errorf("properties of %s: %w", l.Topic.Name, err)
	}
	return value, nil
}
