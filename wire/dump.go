package wire

import (
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire/pulsarpb"
)

const (
	dumpLength  = 4 << 10 // approximate maximum length of a dump
	dumpPreview = 48      // bytes shown of a payload
	dumpString  = 256     // bytes shown of a string field
	dumpHex     = 48      // bytes shown of malformed data
	dumpSingles = 12      // messages shown of a batch
)

// Dump formats a frame, including its size field, as one line: the command's fields in wire order
// and, for SEND and MESSAGE, the entry's metadata, checksum state and the start of its payload. It
// shows as much as possible of a malformed frame, omits credentials, and limits its length.
func Dump(frame []byte) string {
	f, err := SplitFrame(frame)
	if err != nil {
		return string(appendBroken(nil, frame, err))
	}
	var d dumper
	d.command(f)
	if f.Payload() > 0 {
		d.entry(f.Entry)
	}
	return string(d.out)
}

func appendBroken(dst, b []byte, err error) []byte {
	dst = append(dst, "? "...)
	dst = append(dst, err.Error()...)
	dst = append(dst, ": "...)
	dst = hex.AppendEncode(dst, b[:min(len(b), dumpHex)])
	if len(b) > dumpHex {
		dst = append(dst, "..."...)
	}
	return dst
}

// dumper writes fields in protobuf text format on one line.
type dumper struct {
	out []byte
}

// command writes the frame's type and the fields of its command.
func (d *dumper) command(f Frame) {
	num, sub, ok := namedCommand(f.CommandBytes)
	if !ok {
		d.out = appendBroken(d.out, f.CommandBytes, ErrMalformed)
		return
	}
	d.out = append(d.out, pulsarpb.BaseCommand_Type(num).String()...)
	d.out = append(d.out, " {"...)
	base := (*pulsarpb.BaseCommand)(nil).ProtoReflect().Descriptor()
	if desc := base.Fields().ByNumber(num); desc != nil && desc.Message() != nil {
		d.message(desc.Message(), sub)
	}
	d.out = append(d.out, '}')
}

// namedCommand returns the type of a serialized BaseCommand and the command of that type.
func namedCommand(cmd []byte) (num protowire.Number, sub []byte, ok bool) {
	var f field
	var subs [128][]byte // by field number; all known types are below 128
	for all := fields(cmd); ; {
		more, bad := all.next(&f)
		if bad {
			return 0, nil, false
		}
		if !more {
			break
		}
		switch {
		case f.varint(1):
			num = protowire.Number(f.v)
		case f.typ == protowire.BytesType && int(f.num) < len(subs):
			subs[f.num] = f.b
		}
	}
	if num > 0 && int(num) < len(subs) {
		sub = subs[num]
	}
	return num, sub, num != 0
}

// entry writes the entry of a SEND or MESSAGE.
func (d *dumper) entry(b []byte) {
	b, ok := d.brokerEntry(b)
	if !ok {
		return
	}
	checksum := "absent"
	if len(b) >= checksumLength && binary.BigEndian.Uint16(b) == magicChecksum {
		checksum = "ok"
		if crc32c(b[checksumLength:]) != binary.BigEndian.Uint32(b[magicLength:]) {
			checksum = "BAD"
		}
		b = b[checksumLength:]
	}
	m, err := ParseMessage(b) // the checksum has been stripped
	if err != nil {
		d.out = append(append(d.out, " crc="...), checksum...)
		d.out = appendBroken(append(d.out, ' '), b, err)
		return
	}
	d.out = append(d.out, " meta{"...)
	d.message((*pulsarpb.MessageMetadata)(nil).ProtoReflect().Descriptor(), m.Metadata)
	d.out = append(append(d.out, "} crc="...), checksum...)
	d.out = strconv.AppendInt(append(d.out, " payload="...), int64(len(m.Payload)), 10)
	d.payload(&m)
}

// brokerEntry writes the broker entry metadata, if present, and returns the rest of b.
func (d *dumper) brokerEntry(b []byte) ([]byte, bool) {
	meta, rest, err := SplitBrokerEntry(b)
	if err != nil {
		d.out = appendBroken(append(d.out, ' '), b, err)
		return nil, false
	}
	if meta != nil {
		d.out = append(d.out, " entry{"...)
		d.message((*pulsarpb.BrokerEntryMetadata)(nil).ProtoReflect().Descriptor(), meta)
		d.out = append(d.out, '}')
	}
	return rest, true
}

// payload writes the start of the payload, or of each message in a batch. Compressed and encrypted
// payloads are omitted.
func (d *dumper) payload(m *Message) {
	if m.Compression != pulsarpb.CompressionType_NONE || m.EncryptionKeys > 0 {
		return
	}
	if !m.Batch {
		d.preview(m.Payload)
		return
	}
	var s SingleMessage
	for b, i := m.Payload, 0; len(b) > 0; i++ {
		if i == dumpSingles {
			d.out = append(d.out, " ..."...)
			return
		}
		rest, err := cutSingle(b, &s)
		if err != nil {
			d.out = appendBroken(append(d.out, ' '), b, err)
			return
		}
		d.out = strconv.AppendInt(append(d.out, " ["...), int64(i), 10)
		d.out = append(d.out, "]{"...)
		size := binary.BigEndian.Uint32(b)
		d.message((*pulsarpb.SingleMessageMetadata)(nil).ProtoReflect().Descriptor(), b[sizeField:sizeField+size])
		d.out = append(d.out, '}')
		d.preview(s.Payload)
		b = rest
	}
}

func (d *dumper) preview(b []byte) {
	if len(b) > 0 {
		d.quote(append(d.out, ' '), b, dumpPreview)
	}
}

// message writes the fields of a serialized message, unknown ones by number.
func (d *dumper) message(desc protoreflect.MessageDescriptor, b []byte) {
	var f field
	for all, first := fields(b), true; ; first = false {
		ok, bad := all.next(&f)
		if bad {
			d.out = appendBroken(append(d.out, ' '), all, ErrMalformed)
			return
		}
		if !ok {
			return
		}
		if !first {
			d.out = append(d.out, ' ')
		}
		if len(d.out) > dumpLength {
			d.out = append(d.out, "..."...)
			return
		}
		d.field(desc.Fields().ByNumber(f.num), &f)
	}
}
