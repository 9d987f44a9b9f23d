package format

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/varint"
)

// producerGenerated is the flag for ProducerState.Generated in the first encoded byte.
const producerGenerated = 1

// evictionBatch is the number of additional producers to evict when a topic exceeds the limit.
const evictionBatch = 100

// ProducerState is the deduplication state of a producer. LastUsed is the store's uptime in
// seconds.
type ProducerState struct {
	edge.SequenceState
	LastUsed int64
}

// Encode returns the encoded state with a checksum.
func (p *ProducerState) Encode() []byte {
	b := append(make([]byte, 0, 32), byte(bit(p.Generated, producerGenerated)))
	b = binary.AppendVarint(b, p.Highest)
	b = binary.AppendVarint(b, p.LastUsed)
	b = varint.AppendBytes(b, p.ChunkUUID)

	return AppendCRC(binary.AppendVarint(b, int64(p.ChunkID)))
}

// DecodeProducer is the inverse of ProducerState.Encode.
func DecodeProducer(v []byte) (ProducerState, error) {
	b, err := CheckCRC(v)
	if err != nil || len(b) == 0 {
		return ProducerState{}, fmt.Errorf("producer state: %w", edge.ErrCorrupt)
	}

	d := newDecoder(b[1:])
	p := ProducerState{}
	p.Generated = b[0]&producerGenerated != 0
	p.Highest = d.Int()
	p.LastUsed = d.Int()
	p.ChunkUUID = string(d.bytes())
	p.ChunkID = int32(d.Int())

	return p, d.err()
}

// EachProducer visits the producers in the bucket of a topic. A corrupt one comes with an error.
func EachProducer[B BucketReader[B]](b B, topic uint64, visit func(name string, p ProducerState, err error)) error {
	return ForEach(LookupBucket(b, BucketProducers), func(k, v []byte) {
		p, err := DecodeProducer(UnkeyCRC(topic, k, v))
		visit(string(k), p, err)
	})
}

// NamedProducer is a producer's name and state.
type NamedProducer struct {
	Name string
	ProducerState
}

// ProducersToEvict sorts all, which must exceed edge.MaxSequences, and returns the producers to
// evict: those with generated names first, then the least recently used. The broker's own
// producers come last.
func ProducersToEvict(all []NamedProducer) []NamedProducer {
	slices.SortFunc(all, func(a, b NamedProducer) int {
		return cmp.Or(cmp.Compare(bit(edge.IsInternalProducer(a.Name), 1), bit(edge.IsInternalProducer(b.Name), 1)),
			cmp.Compare(bit(b.Generated, 1), bit(a.Generated, 1)), cmp.Compare(a.LastUsed, b.LastUsed),
			strings.Compare(a.Name, b.Name))
	})

	return all[:min(len(all), len(all)-edge.MaxSequences+evictionBatch)]
}
