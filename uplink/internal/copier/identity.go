package copier

import (
	"encoding/binary"

	"wayside/edge"
	"wayside/wire"
)

// A message is identified by the edge.Serial that it has in the source. Its index in a queue cannot do that: an edit or
// a repair can queue the message again, and the copies of a store can fill their queues differently.
//
// The annotation of a copy holds the serial number at which its original begins. Each message has the next number after
// those that wire.SingleMessage.Skipped counts.

// The annotation consists of serialTag and the serial number, little-endian.
const (
	serialTag       = 1
	annotationBytes = 1 + 8
)

// annotationOf returns the annotation for a copy of an entry of the source.
func (w *writer) annotationOf(e *edge.Entry) []byte {
	serial := edge.Serial(w.source.IncarnationID(), e.Meta.Run, e.Index)
	return binary.LittleEndian.AppendUint64(append(make([]byte, 0, annotationBytes), serialTag), serial)
}

// Serials yields the serial numbers of the messages in an entry of a queue.
type Serials struct {
	next uint64
}

// SerialsOf returns the serial numbers for an entry of a queue. ok is false if the entry has none. Its messages are
// then identified by their place in the queue.
func SerialsOf(meta *edge.EntryMetadata) (s Serials, ok bool) {
	if len(meta.Annotation) != annotationBytes || meta.Annotation[0] != serialTag {
		return s, false
	}

	return Serials{binary.LittleEndian.Uint64(meta.Annotation[1:])}, true
}

// Next returns the serial number of m. It must be called once for each message of the entry, in order.
func (s *Serials) Next(m *wire.SingleMessage) uint64 {
	serial := s.next + m.Skipped
	s.next = serial + 1

	return serial
}

// add makes m the next message of the entry, with a serial number.
func (s *Serials) add(m *wire.SingleMessage, serial uint64) {
	m.Skipped = serial - s.next
	s.next = serial + 1
}
