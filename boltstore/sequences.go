package boltstore

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// A producer's stored sequence has a flag byte, the highest sequence, the store's
// uptime when the name was last used, and the chunked message under way.
const producerGenerated = 1

// evictionBatch names are forgotten together when a topic knows too many.
const evictionBatch = 100

// producerState is a sequence with the uptime at its last use, in seconds.
type producerState struct {
	edge.SequenceState
	lastUsed int64
}

func (q *producerState) encode() []byte {
	b := append(make([]byte, 0, 32), byte(bit(q.Generated, producerGenerated)))
	b = binary.AppendVarint(b, q.Highest)
	b = binary.AppendVarint(b, q.lastUsed)
	b = appendBytes(b, q.ChunkUUID)
	return appendCRC(binary.AppendVarint(b, int64(q.ChunkID)))
}

func decodeProducer(v []byte) (producerState, error) {
	b, err := checkCRC(v)
	if err != nil || len(b) == 0 {
		return producerState{}, fmt.Errorf("sequence: %w", edge.ErrCorrupt)
	}
	d := decoder{b: b[1:]}
	q := producerState{}
	q.Generated = b[0]&producerGenerated != 0
	q.Highest, q.lastUsed = d.varint(), d.varint()
	q.ChunkUUID, q.ChunkID = string(d.bytes()), int32(d.varint())
	return q, d.err()
}

// eachProducer visits the producers in the bucket of a topic. A corrupt one comes with an error.
func eachProducer[B bucketReader[B]](b B, topic uint64, visit func(name string, q producerState, err error)) error {
	return forEach(lookupBucket(b, bucketProducers), func(k, v []byte) {
		q, err := decodeProducer(unkeyCRC(topic, k, v))
		visit(string(k), q, err)
	})
}

// addSequenced remembers the appends of each producer, to write their last state once.
func (w *topicDelta) addSequenced(op *appendOp) {
	if w.sequenced == nil {
		w.sequenced = map[string][]*appendOp{}
	}
	name := op.msg.Meta.Producer
	w.sequenced[name] = append(w.sequenced[name], op)
}

// subBucket is a bucket in a topic's bucket, made if an older state lacks it.
func (g *commitBatch) subBucket(t *topic, key []byte) (*bbolt.Bucket, error) {
	b, err := g.bucket(t)
	if err != nil {
		return nil, err
	}
	return ensureBucket(b, key)
}

// evictProducers forgets names of a topic that has too many.
func (g *commitBatch) evictProducers(w *topicDelta, b *bbolt.Bucket) error {
	var all []namedProducer
	err := b.ForEach(func(k, v []byte) error {
		q, err := decodeProducer(unkeyCRC(w.topic.number, k, v))
		if err != nil {
			q.lastUsed, q.Generated = 0, true
		}
		all = append(all, namedProducer{string(k), q})
		return nil
	})
	if err != nil {
		return err
	}
	gone := producersToEvict(all)
	for _, q := range gone {
		if err := deleteKey(b, []byte(q.name)); err != nil {
			return err
		}
	}
	w.meta.producers = len(all) - len(gone)
	return nil
}

type namedProducer struct {
	name string
	producerState
}

// producersToEvict are those that go of too many: the names longest unused, generated ones
// first.
func producersToEvict(all []namedProducer) []namedProducer {
	slices.SortFunc(all, func(a, b namedProducer) int {
		return cmp.Or(cmp.Compare(bit(b.Generated, 1), bit(a.Generated, 1)), cmp.Compare(a.lastUsed, b.lastUsed), strings.Compare(a.name, b.name))
	})
	return all[:min(len(all), len(all)-edge.MaxSequences+evictionBatch)]
}

// Sequences implements edge.Log.
func (l *topicLog) Sequences() (map[string]edge.SequenceState, error) {
	newer := l.store.table.dirtyProducers(l.topic) // before the file is read
	stored := map[string]producerState{}
	damaged := 0
	err := l.store.table.viewTopic(l.topic, func(b *bbolt.Bucket) error {
		return eachProducer(b, l.topic.number, func(name string, q producerState, err error) {
			if err != nil {
				damaged++
				return
			}
			stored[name] = q
		})
	})
	if err != nil {
		return nil, fmt.Errorf("sequences of %s: %w", l.topic.name, err)
	}
	if damaged > 0 {
		l.store.loss.addMetadata(l.topic.name.String() + " producer sequences")
		l.store.logger().Error("sequences of producers are damaged, what these send again is not known as such", "topic", l.topic.name.String(), "count", damaged)
	}
	newer.applyProducers(stored)
	now := l.store.uptime()
	states := make(map[string]edge.SequenceState, len(stored))
	for name, q := range stored {
		q.Idle = max(0, now-q.lastUsed)
		states[name] = q.SequenceState
	}
	return states, nil
}

// dropProducersOp forgets producer names.
type dropProducersOp struct {
	topicLog *topicLog
	all      bool
	names    []string
	done     func(error)
}

// DropSequences implements edge.Log.
func (l *topicLog) DropSequences(names []string, done func(error)) {
	l.store.queue.put(&dropProducersOp{l, names == nil, slices.Clone(names), done})
}

func (op *dropProducersOp) log() *topicLog   { return op.topicLog }
func (op *dropProducersOp) size() int        { return 0 }
func (op *dropProducersOp) finish(err error) { callDone(op.done, err) }

func (op *dropProducersOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("drop sequences")
}

func (op *dropProducersOp) apply(g *commitBatch) error {
	w := g.delta(op.topicLog.topic)
	if op.all {
		w.sequenced = nil
	}
	for _, name := range op.names {
		delete(w.sequenced, name)
	}
	g.journalDropProducers(w, op.names)
	return nil
}

// dropAllProducers forgets all names of a topic.
func (g *commitBatch) dropAllProducers(w *topicDelta) error {
	w.meta.producers = 0
	b, err := g.bucket(w.topic)
	if err != nil || b.Bucket(bucketProducers) == nil {
		return err
	}
	return b.DeleteBucket(bucketProducers)
}

// dropProducers forgets some.
func dropProducers(w *topicDelta, b *bbolt.Bucket, names iter.Seq[string]) error {
	for name := range names {
		if b.Get([]byte(name)) == nil {
			continue
		}
		w.meta.producers--
		if err := deleteKey(b, []byte(name)); err != nil {
			return err
		}
	}
	return nil
}
