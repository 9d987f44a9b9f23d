// Package varint decodes the stored formats that consist of varints and length-prefixed fields.
// Their encoders use the append functions of encoding/binary, and [AppendBytes].
package varint

import "encoding/binary"

// AppendBytes appends the length of s as an unsigned varint, and then s.
func AppendBytes[S string | []byte](b []byte, s S) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// Decoder reads fields from untrusted input. Its error is sticky: after the first missing or invalid
// field, Rest is empty and every read returns a zero value. The caller therefore checks Failed or Done
// once at the end, and in any loop whose count is not bounded. Returned slices alias the input.
type Decoder struct {
	Rest   []byte // the input that has not been read
	failed bool
}

// Fail marks the input as invalid.
func (d *Decoder) Fail() {
	d.Rest = nil
	d.failed = true
}

// Failed reports whether a field was missing or invalid.
func (d *Decoder) Failed() bool { return d.failed }

// Done reports whether all fields were valid and no input remains.
func (d *Decoder) Done() bool { return !d.failed && len(d.Rest) == 0 }

// Uint reads an unsigned varint.
func (d *Decoder) Uint() uint64 {
	v, n := binary.Uvarint(d.Rest)
	if n <= 0 {
		d.Fail()
		return 0
	}

	d.Rest = d.Rest[n:]

	return v
}

// Int reads a signed varint.
func (d *Decoder) Int() int64 {
	zigzag := d.Uint()
	return int64(zigzag>>1) ^ -int64(zigzag&1)
}

// UintUpTo reads an unsigned varint, and fails if it exceeds high.
func (d *Decoder) UintUpTo(high uint64) uint64 {
	v := d.Uint()
	if v > high {
		d.Fail()
		return 0
	}

	return v
}

// IntBetween reads a signed varint, and fails unless it is in [low, high].
func (d *Decoder) IntBetween(low, high int64) int64 {
	v := d.Int()
	if v < low || v > high {
		d.Fail()
		return 0
	}

	return v
}

// Count reads the unsigned length of a list whose items take at least size bytes each. It fails if
// the remaining input is too short for them, so the result is safe to allocate.
func (d *Decoder) Count(size int) int {
	n := d.Uint()
	if n > uint64(len(d.Rest)/size) {
		d.Fail()
		return 0
	}

	return int(n)
}

// Take reads n bytes.
func (d *Decoder) Take(n int) []byte {
	if n < 0 || n > len(d.Rest) {
		d.Fail()
		return nil
	}

	b := d.Rest[:n]
	d.Rest = d.Rest[n:]

	return b
}

// Bytes reads a field that AppendBytes wrote.
func (d *Decoder) Bytes() []byte { return d.Take(d.Count(1)) }

// Text is like Bytes, but returns a copy as a string.
func (d *Decoder) Text() string { return string(d.Bytes()) }

// Fixed64 reads 8 bytes as a little-endian number.
func (d *Decoder) Fixed64() uint64 {
	b := d.Take(8)
	if b == nil {
		return 0
	}

	return binary.LittleEndian.Uint64(b)
}
