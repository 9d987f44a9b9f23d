package format

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math/bits"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/varint"
)

// castagnoli is the CRC-32C table. Most target CPUs compute this checksum in hardware.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// maxBytesField is the maximum length of a decoded string or bytes field.
const maxBytesField = 1 << 20

// AppendCRC appends the checksum of b to b.
func AppendCRC(b []byte) []byte {
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// CheckCRC verifies the checksum that AppendCRC appended, and returns b without it.
func CheckCRC(b []byte) ([]byte, error) {
	n := len(b) - 4
	if n < 0 || binary.LittleEndian.Uint32(b[n:]) != crc32.Checksum(b[:n], castagnoli) {
		return nil, edge.ErrCorrupt
	}

	return b[:n], nil
}

// KeyCRC returns a copy of a checksummed value whose checksum also covers a topic number and a key.
// This detects a value on a page of another topic or under a corrupt key. Values that belong to no
// topic use number 0.
func KeyCRC(topic uint64, key, value []byte) []byte {
	b := bytes.Clone(value)
	at := b[len(b)-4:]
	binary.LittleEndian.PutUint32(at,
		binary.LittleEndian.Uint32(at)^crc32.Checksum(append(NumberKey(topic), key...), castagnoli))

	return b
}

// PutKeyed writes a checksummed value after applying KeyCRC.
func PutKeyed(b *bbolt.Bucket, topic uint64, key, value []byte) error {
	return PutValue(b, key, KeyCRC(topic, key, value))
}

// TopicOfKeyed returns the topic number with which KeyCRC has produced v, or 0 if that is implausibly high.
// The checksum can then no longer verify v.
func TopicOfKeyed(key, v []byte) uint64 {
	n := len(v) - 4
	if n < 0 {
		return 0
	}

	sum := binary.LittleEndian.Uint32(v[n:]) ^ crc32.Checksum(v[:n], castagnoli)
	zero := make([]byte, 4)
	topic := bits.ReverseBytes32(undoCRC(undoCRC(sum, key), zero) ^ crc32.Checksum(zero, castagnoli))
	if topic < 1<<20 {
		return uint64(topic)
	}

	return 0
}

// UnkeyCRC is the inverse of KeyCRC. If v belongs to another topic or key, the result fails
// CheckCRC.
func UnkeyCRC(topic uint64, key, v []byte) []byte {
	if len(v) < 4 {
		return v
	}

	return KeyCRC(topic, key, v)
}

// decoder reads the fields of a value.
type decoder struct{ varint.Decoder }

func newDecoder(b []byte) decoder { return decoder{varint.Decoder{Rest: b}} }

// bytes reads a length-prefixed field of at most maxBytesField bytes. The result aliases the input.
func (d *decoder) bytes() []byte { return d.Take(int(d.UintUpTo(maxBytesField))) }

// err returns edge.ErrCorrupt if a field was invalid or input remains.
func (d *decoder) err() error {
	if !d.Done() {
		return edge.ErrCorrupt
	}

	return nil
}
