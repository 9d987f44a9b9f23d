package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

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

func (op *propertiesOp) log() *topicLog   { return op.topicLog }
func (op *propertiesOp) size() int        { return len(op.value) }
func (op *propertiesOp) finish(err error) { callDone(op.done, err) }

func (op *propertiesOp) prepare(g *commitBatch) error {
	if len(op.value) > edge.MaxProperties {
		return fmt.Errorf("properties of %s, %d bytes: %w", op.topicLog.topic.name, len(op.value), edge.ErrBadRequest)
	}
	g.needsCommit = true
	return op.topicLog.checkUsable("set properties")
}

func (op *propertiesOp) apply(g *commitBatch) error {
	g.delta(op.topicLog.topic)
	b, err := g.subBucket(op.topicLog.topic, bucketProperties)
	if err != nil {
		return err
	}
	if k, _ := b.Cursor().First(); k != nil && string(k) != string(keyValue) { // a corrupt key
		if err := deleteKey(b, k); err != nil {
			return err
		}
	}
	return putKeyed(b, op.topicLog.topic.number, keyValue, appendCRC(slices.Clone(op.value)))
}

// Properties implements edge.Log.
func (l *topicLog) Properties() (value []byte, err error) {
	err = l.store.table.viewTopic(l.topic, func(b *bbolt.Bucket) error {
		value, err = readProperties(b, l.topic.number)
		return err
	})
	if err = l.store.table.retrier.classify(err); errors.Is(err, edge.ErrCorrupt) {
		l.store.lostMetadata(l.topic, "properties")
	}
	if err != nil {
		return nil, fmt.Errorf("properties of %s: %w", l.topic.name, err)
	}
	return value, nil
}

// readProperties returns the properties in the bucket of a topic, or nil if there are none. It
// finds them under a corrupt key too.
func readProperties[B bucketReader[B]](b B, topic uint64) ([]byte, error) {
	var sealed []byte
	found := false
	err := forEach(lookupBucket(b, bucketProperties), func(_, v []byte) {
		if !found {
			sealed, found = v, true
		}
	})
	if !found {
		return nil, err
	}
	return checkCRC(unkeyCRC(topic, keyValue, sealed))
}
