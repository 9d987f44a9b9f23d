package kafka

import (
	"encoding/binary"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// scan checks the structure of a frame before kmsg decodes it into req, whose version must be set. It
// returns the client ID, the body after the header, and the number of elements. It allocates nothing.
//
// kmsg checks each count against the remaining bytes, but an element of a few bytes becomes a struct, a
// tagged field becomes a map, and the response repeats both. Unchecked, a request could take a
// hundred times its size.
func scan(req kmsg.Request, frame []byte) (clientID, body []byte, elements int, ok bool) {
	s := scanner{rest: frame, version: req.GetVersion()}
	clientID = s.header(req.IsFlexible())
	body = s.rest
	s.body(kmsg.Key(req.Key()))
	s.tags()
	return clientID, body, s.elements, !s.failed // Kafka ignores trailing bytes, and librdkafka sends some
}

// header passes over the rest of a request's header, and returns the client ID.
func (s *scanner) header(flexible bool) (clientID []byte) {
	clientID = s.text() // never in the compact form
	s.flexible = flexible
	s.tags()
	return clientID
}

// body passes over the fields of a request other than Produce, in the versions up to Kafka 2.8; see "The
// Messages" in Kafka's protocol guide.
func (s *scanner) body(key kmsg.Key) {
	text := func() { s.text() }
	number := func() { s.skip(4) }
	topics := func(partition func()) { s.structs(func() { s.text(); s.structs(partition) }) }
	topicsWithIndexes := func() { s.structs(func() { s.text(); s.array(number) }) }
	member := func(instanceSince int16) { // the group, the generation or session timeout, and the member
		s.text()
		s.skip(4)
		s.text()
		s.textSince(instanceSince)
	}
	switch key {
	case kmsg.ApiVersions:
		s.textSince(3)
		s.textSince(3)
	case kmsg.SASLHandshake:
		s.text()
	case kmsg.SASLAuthenticate:
		s.bytes()
	case kmsg.Metadata:
		s.structs(func() { s.skip(s.since(10, 16)); s.text() })
		s.skip(s.since(4, 1) + s.since(8, 2) - s.since(11, 1))
	case kmsg.CreateTopics:
		s.structs(func() {
			s.text()
			s.skip(6)
			s.structs(func() { s.skip(4); s.array(number) })
			s.structs(func() { s.text(); s.text() })
		})
		s.skip(4 + s.since(1, 1))
	case kmsg.DeleteTopics:
		if s.version < 6 {
			s.array(text)
		} else {
			s.structs(func() { s.text(); s.skip(16) })
		}
		s.skip(4)
	case kmsg.DescribeConfigs:
		s.structs(func() { s.skip(1); s.text(); s.array(text) })
		s.skip(s.since(1, 1) + s.since(3, 1))
	case kmsg.InitProducerID:
		s.text()
		s.skip(4 + s.since(3, 10))
	case kmsg.Fetch:
		s.skip(12 + s.since(3, 4) + s.since(4, 1) + s.since(7, 8))
		topics(func() { s.skip(16 + s.since(5, 8) + s.since(9, 4) + s.since(12, 4)) })
		if s.version >= 7 {
			topicsWithIndexes()
		}
		s.textSince(11)
	case kmsg.ListOffsets:
		s.skip(4 + s.since(2, 1))
		topics(func() { s.skip(16 - s.since(1, 4) + s.since(4, 4)) })
	case kmsg.FindCoordinator:
		s.text()
		s.skip(s.since(1, 1))
	case kmsg.JoinGroup:
		s.text()
		s.skip(4 + s.since(1, 4))
		s.text()
		s.textSince(5)
		s.text()
		s.structs(func() { s.text(); s.bytes() })
	case kmsg.SyncGroup:
		member(3)
		s.textSince(5)
		s.textSince(5)
		s.structs(func() { s.text(); s.bytes() })
	case kmsg.Heartbeat:
		member(3)
	case kmsg.LeaveGroup:
		s.text()
		if s.version < 3 {
			s.text()
		} else {
			s.structs(func() { s.text(); s.text() })
		}
	case kmsg.OffsetCommit:
		if s.version == 0 {
			s.text()
		} else {
			member(7)
		}
		s.skip(s.since(2, 8) - s.since(5, 8))
		topics(func() { s.skip(12 + s.since(1, 8) - s.since(2, 8) + s.since(6, 4)); s.text() })
	case kmsg.OffsetFetch:
		s.text()
		topicsWithIndexes()
		s.skip(s.since(7, 1))
	case kmsg.DescribeGroups:
		s.array(text)
		s.skip(s.since(3, 1))
	case kmsg.ListGroups:
		if s.version >= 4 {
			s.array(text)
		}
	case kmsg.DeleteGroups:
		s.array(text)
	default:
		s.fail()
	}
}

// scanner passes over the protocol's primitive types. After a failure it has no input left.
type scanner struct {
	rest     []byte
	version  int16
	flexible bool // lengths are compact, and structs end with tagged fields (KIP-482)
	elements int
	failed   bool
}

func (s *scanner) fail() { s.rest, s.failed = nil, true }

// since returns the size of a field that exists from the given version on, or 0.
func (s *scanner) since(version int16, size int) int {
	if s.version < version {
		return 0
	}
	return size
}

func (s *scanner) skip(n int) (skipped []byte) {
	if n < 0 || n > len(s.rest) {
		s.fail()
		return nil
	}
	skipped, s.rest = s.rest[:n], s.rest[n:]
	return skipped
}

// uvarint reads a number that must fit into an int32.
func (s *scanner) uvarint() int {
	v, n := binary.Uvarint(s.rest)
	if n <= 0 || n > binary.MaxVarintLen32 || v > math.MaxInt32 {
		s.fail()
		return 0
	}
	s.skip(n)
	return int(v)
}

// integer reads a signed number of 2 or 4 bytes.
func (s *scanner) integer(size int) int {
	switch b := s.skip(size); len(b) {
	case 2:
		return int(int16(binary.BigEndian.Uint16(b)))
	case 4:
		return int(int32(binary.BigEndian.Uint32(b)))
	}
	return 0
}

// length reads a length that has size bytes unless it is compact. Null counts as 0.
func (s *scanner) length(size int) (n int) {
	if s.flexible {
		n = s.uvarint() - 1
	} else {
		n = s.integer(size)
	}
	if n < -1 {
		s.fail()
	}
	return max(n, 0)
}

func (s *scanner) text() []byte { return s.skip(s.length(2)) }

func (s *scanner) textSince(version int16) {
	if s.version >= version {
		s.text()
	}
}

func (s *scanner) bytes() { s.skip(s.length(4)) }

// array passes over an array. element must consume at least one byte.
func (s *scanner) array(element func()) {
	for n := s.length(4); n > 0 && !s.failed; n-- {
		s.elements++
		element()
	}
}

func (s *scanner) structs(fields func()) { s.array(func() { fields(); s.tags() }) }

// tags passes over tagged fields. Each counts for its map, and for the further fields that its content
// could hold.
func (s *scanner) tags() {
	if !s.flexible {
		return
	}
	for n := s.uvarint(); n > 0 && !s.failed; n-- {
		s.uvarint()
		s.elements += 2 + len(s.skip(s.uvarint()))/8
	}
}
