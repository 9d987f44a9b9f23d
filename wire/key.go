package wire

import (
	"bytes"
	"encoding/base64"
	"math"
	"strconv"

	"github.com/twmb/murmur3"
)

const (
	// Slots is the size of the ring on which Key_Shared ranges are cut.
	Slots = 1 << 16
	// noKey stands for a key that cannot be told.
	noKey = "NONE_KEY"
)

// StickyKey appends to dst what decides where Key_Shared sends the entry: its
// ordering key, else its partition key, else producer name and sequence. A batch
// has the keys of its header. (As in the reference broker, a key whose base64 is
// broken counts as none.)
func (m *Message) StickyKey(dst []byte) []byte {
	switch {
	case m.HasOrderingKey:
		return append(dst, m.OrderingKey...)
	case m.HasPartitionKey && m.PartitionKeyB64:
		return appendDecoded(dst, m.PartitionKey)
	case m.HasPartitionKey:
		return append(dst, m.PartitionKey...)
	}
	dst = append(dst, m.ProducerName...)
	dst = append(dst, '-')
	return strconv.AppendInt(dst, m.SequenceID, 10)
}

// Slot returns the slot of the entry's sticky key.
func (m *Message) Slot() uint16 {
	var room [128]byte
	return Slot(m.StickyKey(room[:0]))
}

// Slot returns the place of a key on the Key_Shared ring, 1 to 65535: the lower 16
// bits of its Murmur3 hash, where 0 counts as 1.
func Slot(key []byte) uint16 {
	hash := murmur3.Sum32(key) & math.MaxInt32 % Slots
	return uint16(max(hash, 1))
}

// appendDecoded appends the bytes that key has in base64, padded or not.
func appendDecoded(dst, key []byte) []byte {
	key = bytes.TrimRight(key, "=")
	from := len(dst)
	dst = append(dst, make([]byte, base64.RawStdEncoding.DecodedLen(len(key)))...)
	n, err := base64.RawStdEncoding.Decode(dst[from:], key)
	if err != nil {
		return append(dst[:from], noKey...)
	}
	return dst[:from+n]
}
