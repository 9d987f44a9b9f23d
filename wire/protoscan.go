package wire

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"wayside/wire/pulsarpb"
)

// field is one field of a protobuf message. v holds a varint or fixed64, and b a string, bytes or
// message. Values of other wire types are skipped.
type field struct {
	num protowire.Number
	typ protowire.Type
	v   uint64
	b   []byte
}

// fields iterates over the fields of a serialized protobuf message. As in generated code, callers
// treat a field with an unexpected wire type as unknown.
type fields []byte

// next parses the next field into out. ok is false at the end and for invalid protobuf, in which
// case bad is true.
func (f *fields) next(out *field) (ok, bad bool) {
	if len(*f) == 0 {
		return false, false
	}
	num, typ, n := protowire.ConsumeTag(*f)
	if n < 0 || num > protowire.MaxValidNumber {
		return false, true
	}
	b := (*f)[n:]
	*out = field{num: num, typ: typ}
	switch typ {
	case protowire.VarintType:
		out.v, n = protowire.ConsumeVarint(b)
	case protowire.BytesType:
		out.b, n = protowire.ConsumeBytes(b)
	case protowire.Fixed64Type:
		out.v, n = protowire.ConsumeFixed64(b)
	default:
		n = protowire.ConsumeFieldValue(num, typ, b)
	}
	if n < 0 {
		return false, true
	}
	*f = b[n:]
	return true, false
}

// varint reports whether f is a varint with number num.
func (f *field) varint(num protowire.Number) bool {
	return f.num == num && f.typ == protowire.VarintType
}

func (f *field) bytes(num protowire.Number) bool {
	return f.num == num && f.typ == protowire.BytesType
}

// countBytes counts the length-delimited fields with number num, so that the caller can check a
// limit and allocate once.
func countBytes(b []byte, num protowire.Number) (count int) {
	var f field
	for all := fields(b); ; {
		if ok, _ := all.next(&f); !ok {
			return count
		}
		if f.bytes(num) {
			count++
		}
	}
}

// subCommand returns the command of type want from a serialized BaseCommand.
func subCommand(cmd []byte, want pulsarpb.BaseCommand_Type) ([]byte, error) {
	var (
		f     field
		typ   pulsarpb.BaseCommand_Type
		sub   []byte
		found int
	)
	for all := fields(cmd); ; {
		ok, bad := all.next(&f)
		if bad {
			return nil, malformed(want, "invalid protobuf")
		}
		if !ok {
			break
		}
		switch {
		case f.varint(1):
			typ = pulsarpb.BaseCommand_Type(int32(f.v))
		case f.bytes(protowire.Number(want)):
			sub = f.b
			found++
		}
	}
	if typ != want || found != 1 {
		return nil, malformed(want, "type or command missing")
	}
	return sub, nil
}

func malformed(typ pulsarpb.BaseCommand_Type, what string) error {
	return fmt.Errorf("wire: %s: %s: %w", typ, what, ErrMalformed)
}
