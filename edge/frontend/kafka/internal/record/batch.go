package record

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"

	"wayside/edge"
	"wayside/edge/varint"
	"wayside/wire"
)

// Errors for invalid input. This package wraps them with details.
var (
	// ErrCorrupt means that a batch has a wrong checksum, length or record count, or broken compression.
	ErrCorrupt = errors.New("corrupt record batch")
	// ErrInvalid means that a batch is well-formed, but not one that a producer may send.
	ErrInvalid = errors.New("invalid record batch")
	// ErrTransactional means that a batch belongs to a transaction.
	ErrTransactional = errors.New("transactions are not supported")
	// ErrTooLarge means that a batch exceeds a limit.
	ErrTooLarge = errors.New("record batch is too large")
	// ErrUnreadable means that an entry cannot be expressed as records.
	ErrUnreadable = errors.New("entry cannot be converted to Kafka records")
)

// TooLarge returns ErrTooLarge for a batch of more than limit bytes.
func TooLarge(limit int) error {
	return fmt.Errorf("%w: more than %d bytes uncompressed; lower the client's batch size or raise limits.memory",
		ErrTooLarge, limit)
}

// The offsets of the fields in the header of a batch.
const (
	baseOffsetAt      = 0
	lengthAt          = 8 // counts the bytes from leaderEpochAt
	leaderEpochAt     = 12
	magicAt           = 16
	crcAt             = 17 // covers the bytes from attributesAt
	attributesAt      = 21
	lastOffsetDeltaAt = 23
	baseTimestampAt   = 27
	maxTimestampAt    = 35
	producerIDAt      = 43
	producerEpochAt   = 51
	baseSequenceAt    = 53
	countAt           = 57

	// HeaderSize is the size in bytes of a batch without records.
	HeaderSize = 61
)

const (
	magic = 2

	// The attributes of a batch.
	codecMask         = 0x07
	logAppendTimeFlag = 0x08
	transactionalFlag = 0x10
	controlFlag       = 0x20

	// maxHeaders leaves room for timestampProperty in a message that the broker can still decode.
	maxHeaders = wire.MaxListItems - 1
)

// Batch is a produced record batch with a valid header and checksum. It refers to the bytes that
// it was parsed from.
type Batch struct {
	ProducerID    int64 // negative unless the producer is idempotent
	ProducerEpoch int16
	BaseSequence  int32 // the first record's; not negative if the producer is idempotent
	Count         int32 // the number of records, from 1 to edge.MaxBatchMessages

	codec         codec
	baseTimestamp int64
	records       []byte // compressed with codec
}

// PeekSequence returns a Batch with only the producer ID, epoch and base sequence in the header of
// data, without verifying them. It reports false if they are missing or negative.
func PeekSequence(data []byte) (Batch, bool) {
	if len(data) < HeaderSize {
		return Batch{}, false
	}

	be := binary.BigEndian
	b := Batch{
		ProducerID:    int64(be.Uint64(data[producerIDAt:])),
		ProducerEpoch: int16(be.Uint16(data[producerEpochAt:])),
		BaseSequence:  int32(be.Uint32(data[baseSequenceAt:])),
	}

	return b, b.ProducerID >= 0 && b.ProducerEpoch >= 0 && b.BaseSequence >= 0
}

// Parse verifies the header and the checksum of the one batch that data must hold. It does not examine
// the records. The errors are ErrCorrupt, ErrInvalid, ErrTransactional and ErrTooLarge.
func Parse(data []byte) (Batch, error) {
	be := binary.BigEndian
	if len(data) > magicAt && data[magicAt] < magic {
		return Batch{},
			fmt.Errorf("%w: message format %d is not supported; configure the client for Kafka 0.11 or later",
				ErrInvalid, data[magicAt])
	}

	if len(data) < HeaderSize || data[magicAt] != magic {
		return Batch{}, fmt.Errorf("%w: %d bytes without a valid header", ErrCorrupt, len(data))
	}

	size := leaderEpochAt + int64(be.Uint32(data[lengthAt:]))
	switch {
	case size < HeaderSize || size > int64(len(data)):
		return Batch{}, fmt.Errorf("%w: it claims %d bytes and has %d", ErrCorrupt, size, len(data))
	case checksum(data[:size]) != be.Uint32(data[crcAt:]):
		return Batch{}, fmt.Errorf("%w: checksum mismatch", ErrCorrupt)
	case size < int64(len(data)):
		return Batch{}, fmt.Errorf("%w: a request may have only one batch per partition", ErrInvalid)
	}

	attributes := be.Uint16(data[attributesAt:])
	lastOffsetDelta := int32(be.Uint32(data[lastOffsetDeltaAt:]))
	b, sequenced := PeekSequence(data)
	b.Count = int32(be.Uint32(data[countAt:]))
	b.baseTimestamp = int64(be.Uint64(data[baseTimestampAt:]))
	b.codec = codec(attributes & codecMask)
	b.records = data[HeaderSize:]
	switch {
	case attributes&controlFlag != 0:
		return Batch{}, fmt.Errorf("%w: clients may not write control records", ErrInvalid)
	case attributes&transactionalFlag != 0:
		return Batch{}, ErrTransactional
	case attributes&logAppendTimeFlag != 0:
		return Batch{}, fmt.Errorf("%w: clients may not set the timestamp type to LogAppendTime", ErrInvalid)
	case b.codec > codecZstd:
		return Batch{}, fmt.Errorf("%w: unknown compression type %d", ErrCorrupt, b.codec)
	case b.Count < 1 || b.Count-1 != lastOffsetDelta:
		return Batch{}, fmt.Errorf("%w: it claims %d records and a last offset delta of %d",
			ErrCorrupt, b.Count, lastOffsetDelta)
	case b.Count > edge.MaxBatchMessages:
		return Batch{}, fmt.Errorf("%w: %d records, and the limit is %d; lower the client's batch size",
			ErrTooLarge, b.Count, edge.MaxBatchMessages)
	case b.ProducerID >= 0 && !sequenced:
		return Batch{}, fmt.Errorf("%w: producer %d has epoch %d and sequence %d",
			ErrInvalid, b.ProducerID, b.ProducerEpoch, b.BaseSequence)
	}

	return b, nil
}

func checksum(batch []byte) uint32 {
	return crc32.Checksum(batch[attributesAt:], crc32.MakeTable(crc32.Castagnoli))
}

// record is one record of a batch. A nil key or value is null.
type record struct {
	timestamp   int64 // Unix milliseconds
	key, value  []byte
	headerCount int
	headers     reader // valid pairs of name and value
}

// walk calls visit for each record in plain, which holds the uncompressed records of b, except for the
// first omit ones. It may visit some records before it finds an error.
func (b *Batch) walk(plain []byte, omit int64, visit func(record) error) error {
	all := newReader(plain)
	for i := range b.Count {
		in := newReader(all.bytes())
		in.Take(1) // attributes, which are unused
		r := record{timestamp: b.baseTimestamp + in.Int()}
		in.Int() // the offset delta; offsets follow from the order
		r.key = in.bytes()
		r.value = in.bytes()
		headers := in.Int()
		r.headers = in
		for n := headers; n > 0 && !in.Failed(); n-- {
			if name, _ := in.bytes(), in.bytes(); name == nil {
				in.Fail()
			}
		}

		switch {
		case in.Failed() || headers < 0 || len(in.Rest) > 0:
			return fmt.Errorf("%w: record %d of %d is missing or malformed", ErrCorrupt, i+1, b.Count)
		case headers > maxHeaders:
			return fmt.Errorf("%w: a record has %d headers, and the limit is %d", ErrTooLarge, headers, maxHeaders)
		case int64(i) < omit:
			continue
		}

		r.headerCount = int(headers)
		if err := visit(r); err != nil {
			return err
		}
	}

	if len(all.Rest) > 0 {
		return fmt.Errorf("%w: %d bytes follow the last of %d records", ErrCorrupt, len(all.Rest), b.Count)
	}

	return nil
}

// reader consumes fields in place.
type reader struct{ varint.Decoder }

func newReader(b []byte) reader { return reader{varint.Decoder{Rest: b}} }

// bytes reads a length and that many bytes. It returns nil for null.
func (r *reader) bytes() []byte {
	if n := r.IntBetween(-1, math.MaxInt32); n >= 0 {
		return r.Take(int(n))
	}

	return nil
}

// uint32 reads an integer of four bytes.
func (r *reader) uint32(order binary.ByteOrder) uint32 {
	if b := r.Take(4); b != nil {
		return order.Uint32(b)
	}

	return 0
}
