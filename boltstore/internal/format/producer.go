package format

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
)

// A producer's stored sequence has a flag byte, the highest sequence, the store's
// uptime when the name was last used, and the chunked message under way.
const producerGenerated = 1

// evictionBatch names are forgotten together when a topic knows too many.
const evictionBatch = 100

// ProducerState is a sequence with the uptime at its last use, in seconds.
type ProducerState struct {
	edge.SequenceState
	LastUsed int64
}

func (q *ProducerState) Encode() []byte {
	b := append(make([]byte, 0, 32), byte(bit(q.Generated, producerGenerated)))
	b = binary.AppendVarint(b, q.Highest)
	b = binary.AppendVarint(b, q.LastUsed)
	b = appendBytes(b, q.ChunkUUID)
	return AppendCRC(binary.AppendVarint(b, int64(q.ChunkID)))
}

func DecodeProducer(v []byte) (ProducerState, error) {
	b, err := CheckCRC(v)
	if err != nil || len(b) == 0 {
		return ProducerState{}, fmt.Errorf("sequence: %w", edge.ErrCorrupt)
	}
	d := decoder{b: b[1:]}
	q := ProducerState{}
	q.Generated = b[0]&producerGenerated != 0
	q.Highest, q.LastUsed = d.varint(), d.varint()
	q.ChunkUUID, q.ChunkID = string(d.bytes()), int32(d.varint())
	return q, d.err()
}

// EachProducer visits the producers in the bucket of a topic. A corrupt one comes with an error.
func EachProducer[B BucketReader[B]](b B, topic uint64, visit func(name string, q ProducerState, err error)) error {
	return ForEach(LookupBucket(b, BucketProducers), func(k, v []byte) {
		q, err := DecodeProducer(UnkeyCRC(topic, k, v))
		visit(string(k), q, err)
	})
}

type NamedProducer struct {
	Name string
	ProducerState
}

// ProducersToEvict are those that go of too many: the names longest unused, generated ones
// first.
func ProducersToEvict(all []NamedProducer) []NamedProducer {
	slices.SortFunc(all, func(a, b NamedProducer) int {
		return cmp.Or(cmp.Compare(bit(b.Generated, 1), bit(a.Generated, 1)), cmp.Compare(a.LastUsed, b.LastUsed), strings.Compare(a.Name, b.Name))
	})
	return all[:min(len(all), len(all)-edge.MaxSequences+evictionBatch)]
}
