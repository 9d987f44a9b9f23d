package record

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"encoding/binary"
	"fmt"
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

// Origin holds the metadata of entries that does not come from their batch.
type Origin struct {
	Producer string
	Sequence int64 // ID of the first record of the batch
	Stored   int64 // how many records at the start of the batch to omit; less than its count
	Received int64 // Unix milliseconds; the publish time if no record has a positive timestamp
}

// Limits are sizes of uncompressed records, in bytes.
type Limits struct {
	Batch  int // bounds all records, in both formats
	Record int // bounds one record in Pulsar's format
	Entry  int // bounds the records of an entry that has several
}

// entryOverhead is what each further entry of a batch counts against Limits.Batch, in bytes.
const entryOverhead = 1 << 10

// part is a run of records that becomes one entry.
type part struct {
	count   int32
	size    int    // bytes of the uncompressed payload
	key     []byte // the key of the first record
	highest int64  // the highest timestamp
	meta    *pulsarpb.MessageMetadata
}

// Entries verifies the records of b and encodes them as batch entries, as few as limits allow. They do
// not refer to b. If b is compressed, so is each entry, with LZ4, unless that does not make it smaller.
//
// Before each allocation, lease grows to cover it, to little more than twice limits.Batch. The caller
// releases the lease, also after an error. The errors are ErrCorrupt and ErrTooLarge.
func (c *Converter) Entries(b *Batch, from Origin, limits Limits, lease *memory.Lease) ([][]byte, error) {
	mem := budget{limits.Batch, lease}
	plain, err := c.decompress(b, mem)
	if err != nil {
		return nil, err
	}

	parts, err := divide(b, plain, from.Stored, limits)
	if err != nil {
		return nil, err
	}

	var scratch []byte
	if b.codec != codecNone {
		scratch = plain
	}

	entries := make([][]byte, len(parts))
	inUse := cap(scratch)
	sequence := from.Sequence + from.Stored
	for i := range parts {
		p := &parts[i]
		p.meta = p.describe(from, sequence)
		sequence = sequence + int64(p.count)
		head, err := wire.Build(p.meta, nil)
		if err != nil {
			return nil, err
		}

		entries[i] = append(mem.alloc(len(head)+p.size, inUse), head...)
		inUse += cap(entries[i])
	}

	i := 0
	err = b.walk(plain, from.Stored, func(r record) error {
		entries[i] = r.appendMessage(entries[i])
		if len(entries[i]) == cap(entries[i]) {
			i++
		}

		return nil
	})
	if err != nil {
		return nil, err
	}

	for i, p := range parts {
		// The records are no longer needed, so their buffer takes the output. Compression fails if
		// that is too small.
		if n := compress(entries[i][len(entries[i])-p.size:], scratch); 0 < n && n < p.size {
			p.meta.Compression = pulsarpb.CompressionType_LZ4.Enum()
			head, err := wire.Build(p.meta, nil)
			if err != nil {
				return nil, err
			}

			entries[i] = append(append(mem.alloc(len(head)+n, inUse-cap(entries[i])), head...), scratch[:n]...)
		}

		wire.UpdateChecksum(entries[i])
	}

	return entries, nil
}

// compress writes src to dst as an LZ4 block and returns its size, or 0 if it does not fit.
func compress(src, dst []byte) int {
	if dst == nil {
		return 0
	}

	n, _ := lz4.CompressBlock(src, dst, nil) // n is 0 after an error

	return n
}

// divide verifies the records, and assigns all but the first omit ones to entries.
func divide(b *Batch, plain []byte, omit int64, limits Limits) (parts []part, err error) {
	total := -entryOverhead
	err = b.walk(plain, omit, func(r record) error {
		n := 4 + r.metadataSize() + len(r.value)
		if len(parts) == 0 || parts[len(parts)-1].size+n > limits.Entry {
			parts = append(parts, part{key: r.key})
			total = total + entryOverhead
		}

		total += n
		switch {
		case n > limits.Record:
			return fmt.Errorf("%w: a record needs %d bytes, and limits.message_size is %d; send less or raise it",
				ErrTooLarge, n, limits.Record)
		case total > limits.Batch:
			return TooLarge(limits.Batch)
		}

		p := &parts[len(parts)-1]
		p.count = p.count + 1
		p.size = p.size + n
		p.highest = max(p.highest, r.timestamp)

		return nil
	})

	return parts, err
}

// describe returns the metadata of the entry, whose first message has the ID sequence.
func (p *part) describe(from Origin, sequence int64) *pulsarpb.MessageMetadata {
	meta := &pulsarpb.MessageMetadata{
		ProducerName:       &from.Producer,
		SequenceId:         new(uint64(sequence)),
		HighestSequenceId:  new(uint64(sequence) + uint64(p.count) - 1),
		PublishTime:        new(uint64(cmp.Or(p.highest, max(from.Received, 0)))),
		NumMessagesInBatch: new(p.count),
		UncompressedSize:   new(uint32(p.size)),
	}
	// As with Pulsar's clients, Key_Shared dispatches a batch by the key of its first message.
	switch key := p.key; {
	case key == nil || len(key) > maxEntryKey:
	case utf8.Valid(key):
		meta.PartitionKey = new(string(key))
	default:
		meta.PartitionKey = new(base64.StdEncoding.EncodeToString(key))
		meta.PartitionKeyB64Encoded = new(true)
	}

	return meta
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
		dst = key.append(append(dst, tagKey))
		if key.base64 {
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
		size += fieldSize(key.size())
		if key.base64 {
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
