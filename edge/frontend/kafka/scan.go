package kafka

import (
	"encoding/binary"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/varint"
)

// scan checks the structure of a frame before kmsg decodes it into req, whose version must be set. It
// returns the client ID, the body after the header, and the number of elements. It allocates nothing.
//
// kmsg checks each count against the remaining bytes, but an element of a few bytes becomes a struct, a
// tagged field becomes a map, and the response repeats both. Unchecked, a request could take a
// hundred times its size.
func scan(req kmsg.Request, frame []byte) (clientID, body []byte, elements int, ok bool) {
	s := scanner{Decoder: varint.Decoder{Rest: frame}, version: req.GetVersion()}
	clientID = s.header(req.IsFlexible())
	body = s.Rest
	fields, known := requestFields[kmsg.Key(req.Key())]
	s.fields(fields)
	s.tags()

	return clientID, body, s.elements, known && !s.Failed() // Kafka ignores trailing bytes, and librdkafka sends some
}

// header passes over the rest of a request's header, and returns the client ID.
func (s *scanner) header(flexible bool) (clientID []byte) {
	clientID = s.text() // never in the compact form
	s.flexible = flexible
	s.tags()
	return clientID
}

// fields passes over those fields of a request or of a struct that exist in its version.
func (s *scanner) fields(fields []field) {
	for i := range fields {
		switch f := &fields[i]; {
		case s.version < f.first || (f.end > 0 && s.version >= f.end):
		case f.kind == kindFixed:
			s.Take(f.size)
		case f.kind == kindBytes:
			s.Take(s.length(f.size))
		default:
			s.array(f)
		}
	}
}

// scanner passes over the protocol's primitive types. After a failure it has no input left.
type scanner struct {
	varint.Decoder
	version  int16
	flexible bool // lengths are compact, and structs end with tagged fields (KIP-482)
	elements int
}

// uvarint reads a number that must fit into an int32.
func (s *scanner) uvarint() int { return int(s.UintUpTo(math.MaxInt32)) }

// integer reads a signed number of 2 or 4 bytes.
func (s *scanner) integer(size int) int {
	switch b := s.Take(size); len(b) {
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
		s.Fail()
	}

	return max(n, 0)
}

func (s *scanner) text() []byte { return s.Take(s.length(2)) }

// array passes over an array. Each element has at least one byte, so a false count ends with the input.
func (s *scanner) array(f *field) {
	for n := s.length(4); n > 0 && !s.Failed(); n-- {
		s.elements++
		s.fields(f.element)
		if f.kind == kindStructs {
			s.tags()
		}
	}
}

// tags passes over tagged fields. Each counts for its map, and for the further fields that its content
// could hold.
func (s *scanner) tags() {
	if !s.flexible {
		return
	}

	for n := s.uvarint(); n > 0 && !s.Failed(); n-- {
		s.uvarint()
		s.elements += 2 + len(s.Take(s.uvarint()))/8
	}
}

// field is the type of a field of a request, and the versions that have it.
type field struct {
	kind       fieldKind
	size       int     // bytes of a fixed field, or of the length that precedes a text or a blob
	element    []field // the fields of each element of an array
	first, end int16   // end is the first version without the field, or 0
}

type fieldKind byte

const (
	kindFixed fieldKind = iota
	kindBytes
	kindArray
	kindStructs // an array whose elements end with tagged fields
)

// The primitive types. A boolean is an i8.
var (
	i8, i16, i32, i64, uuid = field{size: 1}, field{size: 2}, field{size: 4}, field{size: 8}, field{size: 16}
	text, blob              = field{kind: kindBytes, size: 2}, field{kind: kindBytes, size: 4}
)

func arrayOf(element field) field { return field{kind: kindArray, element: []field{element}} }

func structs(fields ...field) field { return field{kind: kindStructs, element: fields} }

func (f field) since(first int16) field { return field{f.kind, f.size, f.element, first, 0} }

func (f field) between(first, last int16) field {
	return field{f.kind, f.size, f.element, first, last + 1}
}

// requestFields has the fields of each request other than Produce, in the versions up to Kafka 2.8; see "The
// Messages" in Kafka's protocol guide.
var requestFields = map[kmsg.Key][]field{
	kmsg.ApiVersions: {
		text.since(3), // client_software_name
		text.since(3), // client_software_version
	},
	kmsg.SASLHandshake: {
		text, // mechanism
	},
	kmsg.SASLAuthenticate: {
		blob, // auth_bytes
	},
	kmsg.Metadata: {
		structs( // topics
			uuid.since(10), // topic_id
			text,           // name
		),
		i8.since(4),       // allow_auto_topic_creation
		i8.between(8, 10), // include_cluster_authorized_operations
		i8.since(8),       // include_topic_authorized_operations
	},
	kmsg.CreateTopics: {
		structs( // topics
			text, // name
			i32,  // num_partitions
			i16,  // replication_factor
			structs( // assignments
				i32,          // partition_index
				arrayOf(i32), // broker_ids
			),
			structs( // configs
				text, // name
				text, // value
			),
		),
		i32,         // timeout_ms
		i8.since(1), // validate_only
	},
	kmsg.DeleteTopics: {
		arrayOf(text).between(0, 5), // topic_names
		structs( // topics
			text, // name
			uuid, // topic_id
		).since(6),
		i32, // timeout_ms
	},
	kmsg.DescribeConfigs: {
		structs( // resources
			i8,            // resource_type
			text,          // resource_name
			arrayOf(text), // configuration_keys
		),
		i8.since(1), // include_synonyms
		i8.since(3), // include_documentation
	},
	kmsg.InitProducerID: {
		text,         // transactional_id
		i32,          // transaction_timeout_ms
		i64.since(3), // producer_id
		i16.since(3), // producer_epoch
	},
	kmsg.Fetch: {
		i32,          // replica_id
		i32,          // max_wait_ms
		i32,          // min_bytes
		i32.since(3), // max_bytes
		i8.since(4),  // isolation_level
		i32.since(7), // session_id
		i32.since(7), // session_epoch
		structs( // topics
			text, // topic
			structs( // partitions
				i32,           // partition
				i32.since(9),  // current_leader_epoch
				i64,           // fetch_offset
				i32.since(12), // last_fetched_epoch
				i64.since(5),  // log_start_offset
				i32,           // partition_max_bytes
			),
		),
		structs( // forgotten_topics_data
			text,         // topic
			arrayOf(i32), // partitions
		).since(7),
		text.since(11), // rack_id
	},
	kmsg.ListOffsets: {
		i32,         // replica_id
		i8.since(2), // isolation_level
		structs( // topics
			text, // name
			structs( // partitions
				i32,               // partition_index
				i32.since(4),      // current_leader_epoch
				i64,               // timestamp
				i32.between(0, 0), // max_num_offsets
			),
		),
	},
	kmsg.FindCoordinator: {
		text,        // key
		i8.since(1), // key_type
	},
	kmsg.JoinGroup: {
		text,          // group_id
		i32,           // session_timeout_ms
		i32.since(1),  // rebalance_timeout_ms
		text,          // member_id
		text.since(5), // group_instance_id
		text,          // protocol_type
		structs( // protocols
			text, // name
			blob, // metadata
		),
	},
	kmsg.SyncGroup: {
		text,          // group_id
		i32,           // generation_id
		text,          // member_id
		text.since(3), // group_instance_id
		text.since(5), // protocol_type
		text.since(5), // protocol_name
		structs( // assignments
			text, // member_id
			blob, // assignment
		),
	},
	kmsg.Heartbeat: {
		text,          // group_id
		i32,           // generation_id
		text,          // member_id
		text.since(3), // group_instance_id
	},
	kmsg.LeaveGroup: {
		text,               // group_id
		text.between(0, 2), // member_id
		structs( // members
			text, // member_id
			text, // group_instance_id
		).since(3),
	},
	kmsg.OffsetCommit: {
		text,              // group_id
		i32.since(1),      // generation_id
		text.since(1),     // member_id
		text.since(7),     // group_instance_id
		i64.between(2, 4), // retention_time_ms
		structs( // topics
			text, // name
			structs( // partitions
				i32,               // partition_index
				i64,               // committed_offset
				i64.between(1, 1), // commit_timestamp
				i32.since(6),      // committed_leader_epoch
				text,              // committed_metadata
			),
		),
	},
	kmsg.OffsetFetch: {
		text, // group_id
		structs( // topics
			text,         // name
			arrayOf(i32), // partition_indexes
		),
		i8.since(7), // require_stable
	},
	kmsg.DescribeGroups: {
		arrayOf(text), // groups
		i8.since(3),   // include_authorized_operations
	},
	kmsg.ListGroups: {
		arrayOf(text).since(4), // states_filter
	},
	kmsg.DeleteGroups: {
		arrayOf(text), // groups_names
	},
}
