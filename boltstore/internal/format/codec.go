package format

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// castagnoli is computed by the processor on the machines that matter.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// maxBytesField bounds every string and byte field read from a value, before it is used.
const maxBytesField = 1 << 20

func appendBytes[T string | []byte](b []byte, s T) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

// AppendCRC appends the checksum of a value; unseal takes it off again.
func AppendCRC(b []byte) []byte {
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func CheckCRC(b []byte) ([]byte, error) {
	n := len(b) - 4
	if n < 0 || binary.LittleEndian.Uint32(b[n:]) != crc32.Checksum(b[:n], castagnoli) {
		return nil, edge.ErrCorrupt
	}
	return b[:n], nil
}

// KeyCRC makes a sealed value one of a key in a topic's bucket, so that it is seen when it is
// met elsewhere: on a page of another topic, or under a key that is damaged. unbind takes
// that off again; of a value that belongs elsewhere it leaves one whose seal is broken.
// What belongs to no topic is bound to number 0.
func KeyCRC(topic uint64, key, sealed []byte) []byte {
	b := bytes.Clone(sealed)
	at := b[len(b)-4:]
	binary.LittleEndian.PutUint32(at, binary.LittleEndian.Uint32(at)^crc32.Checksum(append(NumberKey(topic), key...), castagnoli))
	return b
}

func PutKeyed(b *bbolt.Bucket, topic uint64, key, sealed []byte) error {
	return PutValue(b, key, KeyCRC(topic, key, sealed))
}

func UnkeyCRC(topic uint64, key, v []byte) []byte {
	if len(v) < 4 {
		return v
	}
	return KeyCRC(topic, key, v)
}

// decoder reads the fields of a value. After the first that does not fit it is bad
// and gives zeros.
type decoder struct {
	b   []byte
	bad bool
}

func (d *decoder) fail() {
	d.bad = true
	d.b = nil
}

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) varint() int64 {
	v, n := binary.Varint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

// count reads a number of things that take at least size bytes each, so that none
// is believed that could not follow.
func (d *decoder) count(size int) int {
	n := d.uvarint()
	if n > uint64(len(d.b)/size) {
		d.fail()
		return 0
	}
	return int(n)
}

// bytes reads a length and that many bytes, which stay shared with the value.
func (d *decoder) bytes() []byte {
	n := d.uvarint()
	if n > maxBytesField || n > uint64(len(d.b)) {
		d.fail()
		return nil
	}
	return d.take(int(n))
}

func (d *decoder) take(n int) []byte {
	if n > len(d.b) {
		d.fail()
		return nil
	}
	v := d.b[:n]
	d.b = d.b[n:]
	return v
}

func (d *decoder) uint64() uint64 {
	v := d.take(8)
	if d.bad {
		return 0
	}
	return binary.LittleEndian.Uint64(v)
}

// err is edge.ErrCorrupt if something did not fit or something is left.
func (d *decoder) err() error {
	if d.bad || len(d.b) > 0 {
		return edge.ErrCorrupt
	}
	return nil
}
