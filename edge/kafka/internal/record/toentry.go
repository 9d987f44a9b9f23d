package record

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/binary"
	"math/bits"
	"strconv"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// The property names that carry what Pulsar cannot express. See the package documentation.
const (
	nullSuffix        = ";null"
	base64Suffix      = ";base64"
	timestampProperty = "kafka.timestamp"
)

// maxEntryKey is the longest key, in bytes, that is repeated in the metadata of an entry.
const maxEntryKey = 1 << 10

// Converter encodes batches as entries. It creates its decoders on first use and reuses them. The
// zero value is ready to use. It is not safe for concurrent use.
type Converter struct {
	gzip *gzip.Reader
	zstd *zstd.Decoder
}

// Close frees the decoders. The Converter remains usable.
func (c *Converter) Close() {
	if c.zstd != nil {
		c.zstd.Close()
	}
	*c = Converter{}
}

// Origin holds the metadata of an entry that does not come from its batch.
type Origin struct {
	Producer string
	Sequence int64 // ID of the first message
	Received int64 // Unix milliseconds; the publish time if no record has a positive timestamp
}

// Entry verifies the records of b and encodes them as one batch entry, which does not refer to b.
// If b is compressed, so is the entry, with LZ4, unless that does not make it smaller.
//
// limit bounds the uncompressed records in both formats, in bytes. Before each allocation, lease
// grows to cover it, to little more than twice the limit. The caller releases the lease, also after
// an error. The errors are ErrCorrupt and ErrTooLarge.
func (c *Converter) Entry(b *Batch, from Origin, limit int, lease *memory.Lease) ([]byte, error) {
	mem := budget{limit, lease}
	plain, err := c.decompress(b, mem)
	if err != nil {
		return nil, err
	}
	meta, size, err := describe(b, plain, from, mem)
	if err != nil {
		return nil, err
	}
	head, err := wire.Build(meta, nil)
	if err != nil {
		return nil, err
	}
	var scratch []byte
	if b.codec != codecNone {
		scratch = plain
	}
	entry := append(mem.alloc(len(head)+size, cap(scratch)), head...)
	err = b.walk(plain, func(r record) error {
		entry = r.appendMessage(entry)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if scratch != nil {
		// The records are no longer needed, so their buffer takes the output. Compression fails if
		// that is too small.
		if n, err := lz4.CompressBlock(entry[len(head):], scratch, nil); err == nil && 0 < n && n < size {
			meta.Compression = pulsarpb.CompressionType_LZ4.Enum()
			if head, err = wire.Build(meta, nil); err != nil {
				return nil, err
			}
			entry = append(append(mem.alloc(len(head)+n, cap(scratch)), head...), scratch[:n]...)
		}
	}
	wire.UpdateChecksum(entry)
	return entry, nil
}

// describe verifies the records, and returns the metadata of their entry and the size of its
// uncompressed payload.
func describe(b *Batch, plain []byte, from Origin, mem budget) (meta *pulsarpb.MessageMetadata, size int, err error) {
	var (
		key     []byte
		highest int64
	)
	err = b.walk(plain, func(r record) error {
		if size == 0 {
			key = r.key
		}
		n := 4 + r.metadataSize() + len(r.value)
		if n > mem.limit-size {
			return mem.exceeded()
		}
		size, highest = size+n, max(highest, r.timestamp)
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	if highest == 0 {
		highest = max(from.Received, 0)
	}
	meta = &pulsarpb.MessageMetadata{
		ProducerName:       &from.Producer,
		SequenceId:         new(uint64(from.Sequence)),
		HighestSequenceId:  new(uint64(from.Sequence) + uint64(b.Count) - 1),
		PublishTime:        new(uint64(highest)),
		NumMessagesInBatch: new(b.Count),
		UncompressedSize:   new(uint32(size)),
	}
	// As with Pulsar's clients, Key_Shared dispatches a batch by the key of its first message.
	switch {
	case key == nil || len(key) > maxEntryKey:
	case utf8.Valid(key):
		meta.PartitionKey = new(string(key))
	default:
		meta.PartitionKey, meta.PartitionKeyB64Encoded = new(base64.StdEncoding.EncodeToString(key)), new(true)
	}
	return meta, size, nil
}

// The protobuf tags of SingleMessageMetadata and KeyValue. Messages are encoded by hand because
// generated code allocates several objects for each, which cannot be charged in advance.
const (
	tagProperty    = 1<<3 | 2
	tagKey         = 2<<3 | 2
	tagPayloadSize = 3 << 3
	tagEventTime   = 5 << 3
	tagKeyBase64   = 6 << 3
	tagNullValue   = 9 << 3

	tagPropertyName  = 1<<3 | 2
	tagPropertyValue = 2<<3 | 2
)

// appendMessage appends r as one message of a Pulsar batch.
func (r record) appendMessage(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0) // the size of the metadata
	if r.timestamp > 0 {
		dst = binary.AppendUvarint(append(dst, tagEventTime), uint64(r.timestamp))
	} else {
		dst = r.timestampProperty().append(dst)
	}
	for range r.headerCount {
		dst = newProperty(r.headers.bytes(), r.headers.bytes()).append(dst)
	}
	if r.key != nil {
		key := newText(r.key)
		if dst = key.append(append(dst, tagKey)); key.base64 {
			dst = append(dst, tagKeyBase64, 1)
		}
	}
	dst = binary.AppendUvarint(append(dst, tagPayloadSize), uint64(len(r.value)))
	if r.value == nil {
		dst = append(dst, tagNullValue, 1)
	}
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-4))
	return append(dst, r.value...)
}

// metadataSize returns the size of the metadata that appendMessage writes.
func (r record) metadataSize() int {
	size := 1 + uvarintSize(uint64(len(r.value)))
	if r.timestamp > 0 {
		size += 1 + uvarintSize(uint64(r.timestamp))
	} else {
		size += fieldSize(r.timestampProperty().size())
	}
	for range r.headerCount {
		size += fieldSize(newProperty(r.headers.bytes(), r.headers.bytes()).size())
	}
	if r.key != nil {
		key := newText(r.key)
		if size += fieldSize(key.size()); key.base64 {
			size += 2
		}
	}
	if r.value == nil {
		size += 2
	}
	return size
}

func (r record) timestampProperty() property {
	return property{name: []byte(timestampProperty), value: text{data: strconv.AppendInt(nil, r.timestamp, 10)}}
}

// property is a header in its stored form.
type property struct {
	name   []byte
	suffix string
	value  text
}

func newProperty(name, value []byte) property {
	switch {
	case value == nil:
		return property{name: name, suffix: nullSuffix}
	case !utf8.Valid(value), string(name) == timestampProperty,
		bytes.HasSuffix(name, []byte(nullSuffix)), bytes.HasSuffix(name, []byte(base64Suffix)):
		return property{name, base64Suffix, text{value, true}}
	}
	return property{name: name, value: text{data: value}}
}

func (p property) size() int {
	return fieldSize(len(p.name)+len(p.suffix)) + fieldSize(p.value.size())
}

func (p property) append(dst []byte) []byte {
	dst = binary.AppendUvarint(append(dst, tagProperty), uint64(p.size()))
	dst = binary.AppendUvarint(append(dst, tagPropertyName), uint64(len(p.name)+len(p.suffix)))
	dst = append(append(dst, p.name...), p.suffix...)
	return p.value.append(append(dst, tagPropertyValue))
}

// text is data for a protobuf string, which must be UTF-8.
type text struct {
	data   []byte
	base64 bool // data is written in base64
}

func newText(data []byte) text { return text{data, !utf8.Valid(data)} }

func (t text) size() int {
	if t.base64 {
		return base64.StdEncoding.EncodedLen(len(t.data))
	}
	return len(t.data)
}

// append appends the length and the content.
func (t text) append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(t.size()))
	if t.base64 {
		return base64.StdEncoding.AppendEncode(dst, t.data)
	}
	return append(dst, t.data...)
}

// fieldSize returns the size of a protobuf field with n bytes of content.
func fieldSize(n int) int { return 1 + uvarintSize(uint64(n)) + n }

func uvarintSize(v uint64) int { return (bits.Len64(v|1) + 6) / 7 }
