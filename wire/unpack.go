package wire

import (
	"fmt"
	"runtime"

	"wayside/wire/pulsarpb"
)

// Unpack is [BatchReader.Unpack] with temporary decoders. Use a BatchReader for many entries.
func Unpack(data []byte, limit int, visit func(SingleMessage) error) error {
	var u BatchReader
	defer u.Close()
	return u.Unpack(data, limit, visit)
}

// Unpack calls visit for each message of an entry, in order. It validates the whole entry first, so
// either all messages are visited or none. An error from visit stops the iteration and is returned.
//
// If the uncompressed payload exceeds limit bytes, Unpack returns ErrTooLarge before allocating it.
// The same applies to a message with more than MaxListItems properties. The other errors are
// ErrEncrypted, ErrCompression, ErrCount and those of ParseMessage.
func (u *BatchReader) Unpack(data []byte, limit int, visit func(SingleMessage) error) error {
	m, err := ParseMessage(data)
	if err != nil {
		return err
	}
	return u.UnpackParsed(&m, limit, visit)
}

// UnpackParsed is like Unpack for an entry that has already been parsed.
func (u *BatchReader) UnpackParsed(m *Message, limit int, visit func(SingleMessage) error) error {
	it, err := u.Iterate(m, limit)
	for err == nil && it.Next() {
		err = visit(it.Message)
	}
	return err
}

// Iterator yields the messages of a validated entry one at a time, so that the caller can process a
// large batch in steps. It refers to the entry's bytes.
type Iterator struct {
	// Payload is the entry's whole uncompressed payload, including a batch's framing.
	Payload []byte
	// Message is the current message. Its Properties are valid until the next call of Next.
	Message SingleMessage

	rest        []byte
	next, count int
	sequence    int64 // of the batch
	batch       bool
}

// Iterate decompresses and validates an entry. limit and the errors are those of
// [BatchReader.Unpack].
func (u *BatchReader) Iterate(m *Message, limit int) (it Iterator, err error) {
	if m.EncryptionKeys > 0 {
		return Iterator{}, fmt.Errorf("wire: unpack entry: %w", ErrEncrypted)
	}
	if it.Payload, err = u.decompress(m, limit); err != nil {
		return Iterator{}, err
	}
	if m.Batch {
		it.rest, it.count, it.sequence, it.batch = it.Payload, int(m.NumMessages), m.SequenceID, true
		err = m.checkBatch(it.Payload)
	} else {
		it.Message, err = m.AsSingle()
		it.Message.Payload, it.count = it.Payload, 1
	}
	if err != nil {
		return Iterator{}, err
	}
	return it, nil
}

// Remaining returns the number of messages that Next has yet to yield.
func (it *Iterator) Remaining() int { return it.count - it.next }

// Next advances Message to the next message and reports whether there was one.
func (it *Iterator) Next() bool {
	if it.next == it.count {
		return false
	}
	if s := &it.Message; it.batch {
		s.Index = it.next
		it.rest, _ = cutSingle(it.rest, s) // validated by Iterate
		if !s.hasOwnSequence {
			s.SequenceID = it.sequence + int64(it.next)
		}
	}
	it.next++
	return true
}

// checkBatch verifies that payload holds exactly the messages that the metadata claims.
func (m *Message) checkBatch(payload []byte) (err error) {
	if m.NumMessages < 1 {
		return fmt.Errorf("wire: batch claims %d messages: %w", m.NumMessages, ErrCount)
	}
	var s SingleMessage
	for i := range int(m.NumMessages) {
		if payload, err = cutSingle(payload, &s); err != nil {
			return fmt.Errorf("wire: message %d of %d: %w", i, m.NumMessages, err)
		}
	}
	if len(payload) > 0 {
		return fmt.Errorf("wire: %d bytes after the last of %d messages: %w", len(payload), m.NumMessages, ErrCount)
	}
	return nil
}

// collectAbove is the uncompressed size from which garbage is collected before the buffer is
// allocated. The concurrent collector would free the previous buffer only after the next exists,
// and two or three of them exceed a small memory limit.
const collectAbove = 4 << 20

// decompress returns the uncompressed payload, which is m.Payload itself if there is no
// compression. In that case uncompressed_size is ignored; official clients omit it or set it to the
// payload's length.
func (u *BatchReader) decompress(m *Message, limit int) ([]byte, error) {
	size := uint64(len(m.Payload))
	if m.Compression != pulsarpb.CompressionType_NONE {
		size = uint64(m.UncompressedSize)
	}
	if size > uint64(max(limit, 0)) {
		return nil, fmt.Errorf("wire: uncompressed payload of %d bytes, limit %d: %w", size, limit, ErrTooLarge)
	}
	if m.Compression == pulsarpb.CompressionType_NONE {
		return m.Payload, nil
	}
	if size >= collectAbove {
		runtime.GC()
	}
	plain, err := u.decode(m.Compression, m.Payload, int(size))
	if err != nil {
		return nil, fmt.Errorf("wire: %s: %w: %w", m.Compression, ErrCompression, err)
	}
	return plain, nil
}
