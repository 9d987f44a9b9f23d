package kvlog

import (
	"encoding/binary"
	"slices"

	"wayside/edge/memory"
	"wayside/edge/varint"
)

// The kinds of record.
const (
	kindPut    = 1
	kindDelete = 2 // a tombstone, which has no value
)

// record is the data of one log entry: the kind, the key's length as a uvarint, the key and the
// value. It is immutable.
type record []byte

// entryOverhead estimates the bytes that the store adds to a record.
const entryOverhead = 40

func newRecord(kind byte, key string, value []byte) record {
	size := 1 + binary.MaxVarintLen32 + len(key) + len(value)
	memory.MakeRoom(size)
	r := append(make([]byte, 0, size), kind)
	r = binary.AppendUvarint(r, uint64(len(key)))

	return append(append(r, key...), value...)
}

// parse returns the parts of r, which alias it. ok is false if r is malformed.
func (r record) parse() (key, value []byte, ok bool) {
	if len(r) == 0 || (r[0] != kindPut && r[0] != kindDelete) {
		return nil, nil, false
	}

	d := varint.Decoder{Rest: r[1:]}
	key = d.Bytes()

	return key, slices.Clip(d.Rest), !d.Failed()
}

// isTombstone reports whether r, which must be well-formed, deletes its key.
func (r record) isTombstone() bool { return r[0] == kindDelete }

// value returns the value of a well-formed record.
func (r record) value() []byte {
	_, value, _ := r.parse()
	return value
}

// diskBytes estimates the space that a record takes in the log.
func diskBytes(keySize, valueSize int) int64 {
	var buf [binary.MaxVarintLen64]byte
	return int64(entryOverhead + 1 + binary.PutUvarint(buf[:], uint64(keySize)) + keySize + valueSize)
}
