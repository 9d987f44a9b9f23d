package wire

import (
	"bytes"
	"encoding/base64"
	"math"
	"strconv"
	"unicode/utf16"

	"github.com/twmb/murmur3"
)

const (
	// hashRangeSize is the size of the Key_Shared hash space.
	hashRangeSize = 1 << 16
	// noKey is Pulsar's substitute for an undecodable key.
	noKey = "NONE_KEY"
)

// StickyKey appends the key by which Key_Shared dispatches the entry: its ordering key, else its
// partition key, else its producer name and sequence ID. For a batch, the keys of the entry's
// metadata apply. As in Pulsar, a key with invalid base64 is replaced by a constant.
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

// KeyHash returns the Key_Shared hash of the entry's sticky key.
func (m *Message) KeyHash() uint16 {
	var buf [128]byte
	return KeyHash(m.StickyKey(buf[:0]))
}

// KeyHash returns the Key_Shared hash of key, from 1 to 65535: the low 16 bits of its Murmur3 hash,
// with 0 mapped to 1.
func KeyHash(key []byte) uint16 {
	hash := murmur3.Sum32(key) % hashRangeSize
	return uint16(max(hash, 1))
}

// appendDecoded appends the base64 decoding of key, with or without padding.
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

// JavaStringHash returns the hash by which the Java client assigns a key to a partition by default:
// String.hashCode, which is defined on UTF-16 code units, with the sign bit cleared. The partition
// is the hash modulo the number of partitions.
func JavaStringHash(key string) int {
	var hash uint32
	for _, unit := range utf16.Encode([]rune(key)) {
		hash = 31*hash + uint32(unit)
	}

	return int(hash & math.MaxInt32)
}
