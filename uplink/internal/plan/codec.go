package plan

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"

	"wayside/edge/varint"
)

// A stored plan has the following fields. Unless noted, numbers are unsigned varints and strings
// have a length prefix.
//
//	version (1 byte), Epoch, Next, edgeID, Target
//	number of producers; for each: Name, Topic, BatchSize
//	number of segments; for each: gap after the previous one, last-first, producer<<1 | batch
//	foundBelow<<1 | contested, incarnation
//	LastContact (Wall and Up in seconds, Boot in 8 bytes), lastConfirmed (ledger, entry)
//	uncertainEpoch, uncertainBelow, Reordered, Repeated
//	only if one is not 0: a bit for each producer that is Shared, confirmedName
//	CRC-32C of all of the above (4 bytes)
//
// Fixed-size numbers are little-endian.
const planVersion = 3

// Limits of a stored plan. A plan has one segment per batch in the window, and one producer for
// each change of settings that still has open segments.
const (
	maxSegments    = 4096
	maxProducers   = 64
	maxNameSize    = 4096    // bytes
	maxSegmentSize = 1 << 30 // messages
)

var errCorrupt = errors.New("uplink plan is damaged")

// Encode returns the stored form of the plan.
func (p *Plan) Encode() []byte {
	ids, producerIndex := p.producers()
	size := 64 + len(p.edgeID) + len(p.Target) + len(p.incarnation) + len(p.segments)*6
	for _, id := range ids {
		size += len(id.Name) + len(id.Topic)
	}
	b := make([]byte, 0, size)
	b = append(b, planVersion)
	b = binary.AppendUvarint(b, p.Epoch)
	b = binary.AppendUvarint(b, p.Next)
	b = varint.AppendBytes(b, p.edgeID)
	b = varint.AppendBytes(b, p.Target)
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		b = varint.AppendBytes(b, id.Name)
		b = varint.AppendBytes(b, id.Topic)
		b = binary.AppendUvarint(b, uint64(id.BatchSize))
	}
	b = binary.AppendUvarint(b, uint64(len(p.segments)))
	from := uint64(0)
	for i, s := range p.segments {
		b = binary.AppendUvarint(b, s.first-from)
		b = binary.AppendUvarint(b, s.last-s.first)
		b = binary.AppendUvarint(b, producerIndex[i]<<1|bit(s.batch))
		from = s.last + 1
	}
	b = binary.AppendUvarint(b, p.foundBelow<<1|bit(p.contested))
	b = varint.AppendBytes(b, p.incarnation)
	b = binary.AppendUvarint(b, uint64(max(p.LastContact.Wall, 0)/1000))
	b = binary.AppendUvarint(b, uint64(max(p.LastContact.Up, 0)/1000))
	b = binary.LittleEndian.AppendUint64(b, p.LastContact.Boot)
	b = binary.AppendUvarint(b, uint64(p.lastConfirmed.Ledger))
	for _, n := range []uint64{uint64(p.lastConfirmed.Entry), p.uncertainEpoch, p.uncertainBelow, p.Reordered, p.Repeated} {
		b = binary.AppendUvarint(b, n)
	}
	shared := uint64(0)
	for i, id := range ids {
		shared |= bit(id.Shared) << i
	}
	if shared != 0 || p.confirmedName != 0 {
		b = binary.AppendUvarint(binary.AppendUvarint(b, shared), uint64(p.confirmedName))
	}
	return appendCRC(b)
}

func appendCRC(b []byte) []byte {
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli()))
}

// producers returns the distinct producers of the segments, and each segment's index into them.
func (p *Plan) producers() (ids []ProducerSpec, producerIndex []uint64) {
	producerIndex = make([]uint64, len(p.segments))
	for i := range p.segments {
		n := 0
		for n < len(ids) && ids[n] != p.segments[i].producer {
			n++
		}
		if n == len(ids) {
			ids = append(ids, p.segments[i].producer)
		}
		producerIndex[i] = uint64(n)
	}
	return ids, producerIndex
}

func bit(set bool) uint64 {
	if set {
		return 1
	}
	return 0
}

func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

// Decode parses a stored plan. Its segments count as durable and as possibly sent. Empty input
// yields the plan of a new cursor.
func Decode(b []byte) (Plan, error) {
	if len(b) == 0 {
		return Plan{}, nil
	}
	if len(b) < 5 {
		return Plan{}, fmt.Errorf("%w: %d bytes", errCorrupt, len(b))
	}
	body := b[:len(b)-4]
	if crc32.Checksum(body, castagnoli()) != binary.LittleEndian.Uint32(b[len(b)-4:]) {
		return Plan{}, fmt.Errorf("%w: checksum", errCorrupt)
	}
	if body[0] != planVersion {
		return Plan{}, fmt.Errorf("%w: version %d, this build supports version %d", errCorrupt, body[0], planVersion)
	}
	r := planReader{varint.Decoder{Rest: body[1:]}}
	p, producerIndex := r.plan()
	r.recoveryState(&p)
	r.sharedState(&p, producerIndex)
	if !r.Done() {
		return Plan{}, fmt.Errorf("%w: malformed", errCorrupt)
	}
	return p, nil
}

// planReader decodes the fields of a stored plan.
type planReader struct{ varint.Decoder }

func (r *planReader) text() string { return string(r.Take(int(r.UintUpTo(maxNameSize)))) }

const maxIndex = 1 << 62 // sequence IDs are signed in the cloud

// plan reads the fields up to the segments, and also returns the index of each segment's producer.
func (r *planReader) plan() (p Plan, producerIndex []uint64) {
	p = Plan{Epoch: r.UintUpTo(maxIndex), Next: r.UintUpTo(maxIndex), edgeID: r.text(), Target: r.text()}
	ids := make([]ProducerSpec, r.UintUpTo(maxProducers))
	for i := range ids {
		ids[i] = ProducerSpec{Name: r.text(), Topic: r.text(), BatchSize: int(r.UintUpTo(maxSegmentSize))}
	}
	n := r.UintUpTo(maxSegments)
	from := uint64(0)
	for range n {
		s := segment{first: from + r.UintUpTo(maxIndex)}
		s.last = s.first + r.UintUpTo(maxSegmentSize)
		kind := r.UintUpTo(maxProducers << 1)
		if r.Failed() || kind>>1 >= uint64(len(ids)) || s.last > maxIndex {
			r.Fail()
			return Plan{}, nil
		}
		s.batch, s.producer = kind&1 == 1, ids[kind>>1]
		s.durableBelow, s.sentBelow, s.inheritedBelow = s.last+1, s.last+1, s.last+1
		p.segments, producerIndex = append(p.segments, s), append(producerIndex, kind>>1)
		from = s.last + 1
	}
	return p, producerIndex
}

// recoveryState reads the fields that follow the segments.
func (r *planReader) recoveryState(p *Plan) {
	bits := r.UintUpTo(maxIndex<<1 | 1)
	p.foundBelow, p.contested, p.incarnation = bits>>1, bits&1 == 1, r.text()
	p.LastContact.Wall, p.LastContact.Up = int64(r.UintUpTo(maxIndex/1000))*1000, int64(r.UintUpTo(maxIndex/1000))*1000
	p.LastContact.Boot = r.Fixed64()
	p.lastConfirmed = MessageID{int64(r.UintUpTo(maxIndex)), int64(r.UintUpTo(maxIndex))}
	p.uncertainEpoch, p.uncertainBelow = r.UintUpTo(p.Epoch), r.UintUpTo(maxIndex)
	p.Reordered, p.Repeated = r.UintUpTo(maxIndex), r.UintUpTo(maxIndex)
}

// sharedState reads the optional last fields.
func (r *planReader) sharedState(p *Plan, producerIndex []uint64) {
	if len(r.Rest) == 0 {
		return
	}
	shared := r.UintUpTo(math.MaxUint64)
	p.confirmedName = uint32(r.UintUpTo(math.MaxUint32))
	for i, k := range producerIndex {
		p.segments[i].producer.Shared = shared>>k&1 == 1
	}
}

// EncodeFor returns the stored form of the plan of a topic with the given incarnation ID.
func (p *Plan) EncodeFor(incarnation string) []byte {
	if p.foundBelow == 0 { // otherwise the older ID must survive a restart, as evidence of a conflict
		p.incarnation = incarnation
	}
	return p.Encode()
}
