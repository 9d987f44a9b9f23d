package wire

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"wayside/wire/pulsarpb"
)

// scan parses MessageMetadata. Consumers must be able to parse every stored entry, so required
// fields are checked at every depth.
func (m *Message) scan() error {
	m.NumMessages = 1
	var f field
	var has uint64
	for all := fields(m.Metadata); ; {
		ok, bad := all.next(&f)
		if bad {
			return fmt.Errorf("wire: %w: invalid protobuf", ErrMetadata)
		}
		if !ok {
			break
		}
		good := true
		switch f.typ {
		case protowire.VarintType:
			m.setNumber(&f)
		case protowire.BytesType:
			good = m.setBytes(&f)
		default:
			continue
		}
		if !good {
			return fmt.Errorf("wire: %w: field %d", ErrMetadata, f.num)
		}
		if f.num < 64 {
			has |= present(&f)
		}
	}
	m.setPresence(has)
	const required = 1<<1 | 1<<2 | 1<<3
	if has&required != required {
		return fmt.Errorf("wire: %w: producer_name, sequence_id or publish_time missing", ErrMetadata)
	}
	return nil
}

// present returns the presence bit of a field numbered below 64, or 0 if it has the wrong wire
// type.
func present(f *field) uint64 {
	const byteFields = 1<<1 | 1<<4 | 1<<5 | 1<<6 | 1<<7 | 1<<13 | 1<<14 | 1<<15 | 1<<16 | 1<<18 | 1<<26
	bit := uint64(1) << f.num
	if (bit&byteFields != 0) == (f.typ == protowire.BytesType) {
		return bit
	}
	return 0
}

func (m *Message) setPresence(has uint64) {
	m.HasReplicatedFrom = has&(1<<5) != 0
	m.HasPartitionKey = has&(1<<6) != 0
	m.Batch = has&(1<<11) != 0
	m.HasSchemaVersion = has&(1<<16) != 0
	m.HasOrderingKey = has&(1<<18) != 0
	m.HasDeliverAt = has&(1<<19) != 0
	m.HasMarker = has&(1<<20) != 0
	m.HasTxn = has&(1<<22) != 0 && has&(1<<23) != 0
	m.HasHighest = has&(1<<24) != 0
}

func (m *Message) setNumber(f *field) {
	switch f.num {
	case 2:
		m.SequenceID = int64(f.v)
	case 3:
		m.PublishTime = int64(f.v)
	case 8:
		m.Compression = pulsarpb.CompressionType(int32(f.v))
	case 9:
		m.UncompressedSize = uint32(f.v)
	case 11:
		m.NumMessages = int32(f.v)
	case 12:
		m.EventTime = int64(f.v)
	case 17:
		m.PartitionKeyB64 = f.v != 0
	case 19:
		m.DeliverAt = int64(f.v)
	case 20:
		m.Marker = int32(f.v)
	case 22:
		m.TxnLeast = f.v
	case 23:
		m.TxnMost = f.v
	case 24:
		m.HighestSequenceID = int64(f.v)
	case 25:
		m.NullValue = f.v != 0
	case 27:
		m.NumChunks = int32(f.v)
	case 28:
		m.TotalChunkSize = int32(f.v)
	case 29:
		m.ChunkID = int32(f.v)
	case 30:
		m.NullPartitionKey = f.v != 0
	}
}

// setBytes returns false if a list element is malformed.
func (m *Message) setBytes(f *field) bool {
	switch f.num {
	case 1:
		m.ProducerName = f.b
	case 4:
		_, ok := parseProperty(f.b)
		m.ListItems++
		return ok
	case 6:
		m.PartitionKey = f.b
	case 7:
		m.ListItems++
		m.LocalOnly = string(f.b) == localCluster && (m.LocalOnly || !m.HasReplicateTo)
		m.HasReplicateTo = true
	case 13:
		m.ListItems++
		m.EncryptionKeys++
		return m.scanEncryptionKey(f.b)
	case 16:
		m.SchemaVersion = f.b
	case 18:
		m.OrderingKey = f.b
	case 26:
		m.UUID = f.b
	}
	return true
}

// ReplicateTo returns the clusters that the producer restricted replication to, or nil.
// The caller should check ListItems first.
func (m *Message) ReplicateTo() (clusters []string) {
	if !m.HasReplicateTo {
		return nil
	}
	var f field
	for all := fields(m.Metadata); ; {
		if ok, _ := all.next(&f); !ok {
			return clusters
		}
		if f.bytes(7) {
			clusters = append(clusters, string(f.b))
		}
	}
}

// Property is a key-value pair that a producer attached to a message.
type Property struct {
	Key, Value []byte
}

// parseProperty parses a KeyValue. Both fields are required.
func parseProperty(b []byte) (p Property, ok bool) {
	var f field
	var key, value bool
	for all := fields(b); ; {
		ok, bad := all.next(&f)
		if bad {
			return p, false
		}
		if !ok {
			return p, key && value
		}
		switch {
		case f.bytes(1):
			p.Key, key = f.b, true
		case f.bytes(2):
			p.Value, value = f.b, true
		}
	}
}

// scanEncryptionKey validates an EncryptionKeys message. Its key and value are required.
func (m *Message) scanEncryptionKey(b []byte) bool {
	var f field
	var key, value bool
	for all := fields(b); ; {
		ok, bad := all.next(&f)
		if bad {
			return false
		}
		if !ok {
			return key && value
		}
		switch {
		case f.bytes(1):
			key = true
		case f.bytes(2):
			value = true
		case f.bytes(3):
			m.ListItems++
			if _, ok := parseProperty(f.b); !ok {
				return false
			}
		}
	}
}
