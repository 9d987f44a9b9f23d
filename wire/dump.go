package wire

import (
	"encoding/binary"
	"fmt"
	"math"
	"strconv"
	"strings"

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
	var d dumper
	if err != nil {
		return string(d.appendBroken(nil, frame, err))
	}

	d.command(f)
	if f.Payload() > 0 {
		d.entry(f.Entry)
	}

	return string(d.out)
}

func (d *dumper) appendBroken(dst, b []byte, err error) []byte {
	if d.hideUnparsed {
		return fmt.Appendf(dst, "? malformed <%d bytes>", len(b))
	}

	dst = fmt.Appendf(dst, "? %v: %x", err, b[:min(len(b), dumpHex)])
	if len(b) > dumpHex {
		dst = append(dst, "..."...)
	}

	return dst
}

// dumper writes fields in protobuf text format on one line.
type dumper struct {
	out          []byte
	hideUnparsed bool // show only the length of malformed data and unknown fields
	hideContent  bool // omit payloads, and show only the length of keys and property values
}

// command writes the frame's type and the fields of its command.
func (d *dumper) command(f Frame) {
	num, sub, ok := namedCommand(f.CommandBytes)
	if !ok {
		d.out = d.appendBroken(d.out, f.CommandBytes, ErrMalformed)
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
	var subs [128][]byte // the index is the field number; all known types are below 128
	f := scanner{rest: cmd}
	for f.next() {
		switch {
		case f.varint(1):
			num = protowire.Number(f.v)
		case f.typ == protowire.BytesType && int(f.num) < len(subs):
			subs[f.num] = f.b
		}
	}

	if f.bad {
		return 0, nil, false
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
	if HasChecksum(b) {
		checksum = "ok"
		if crc32c(b[checksumLength:]) != binary.BigEndian.Uint32(b[magicLength:]) {
			checksum = "BAD"
		}

		b = b[checksumLength:]
	}

	m, err := ParseMessage(b) // the checksum has been stripped
	if err != nil {
		d.out = append(append(d.out, " crc="...), checksum...)
		d.out = d.appendBroken(append(d.out, ' '), b, err)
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
		d.out = d.appendBroken(append(d.out, ' '), b, err)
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
			d.out = d.appendBroken(append(d.out, ' '), b, err)
			return
		}

		d.out = strconv.AppendInt(append(d.out, " ["...), int64(i), 10)
		d.out = append(d.out, "]{"...)
		metadata, _, _ := cutSized(b)
		d.message((*pulsarpb.SingleMessageMetadata)(nil).ProtoReflect().Descriptor(), metadata)
		d.out = append(d.out, '}')
		d.preview(s.Payload)
		b = rest
	}
}

func (d *dumper) preview(b []byte) {
	if len(b) > 0 && !d.hideContent {
		d.quote(append(d.out, ' '), b, dumpPreview)
	}
}

// message writes the fields of a serialized message, unknown ones by number.
func (d *dumper) message(desc protoreflect.MessageDescriptor, b []byte) {
	f := scanner{rest: b}
	for first := true; f.next(); first = false {
		if !first {
			d.out = append(d.out, ' ')
		}

		if len(d.out) > dumpLength {
			d.out = append(d.out, "..."...)
			return
		}

		d.field(desc.Fields().ByNumber(f.num), &f)
	}

	if f.bad {
		d.out = d.appendBroken(append(d.out, ' '), f.rest, ErrMalformed)
	}
}

// field writes one field. desc is nil for an unknown field.
func (d *dumper) field(desc protoreflect.FieldDescriptor, f *scanner) {
	if desc == nil {
		d.out = strconv.AppendInt(d.out, int64(f.num), 10)
	} else {
		d.out = append(d.out, desc.Name()...)
	}

	switch f.typ {
	case protowire.VarintType:
		d.out = append(d.out, ':')
		d.number(desc, f.v)
	case protowire.Fixed64Type:
		d.out = strconv.AppendFloat(append(d.out, ':'), math.Float64frombits(f.v), 'g', -1, 64)
	case protowire.BytesType:
		d.bytes(desc, f.b)
	default:
		d.out = append(d.out, ":?"...)
	}
}

func (d *dumper) number(desc protoreflect.FieldDescriptor, v uint64) {
	kind := protoreflect.Uint64Kind
	if desc != nil {
		kind = desc.Kind()
	}

	switch kind {
	case protoreflect.EnumKind:
		if e := desc.Enum().Values().ByNumber(protoreflect.EnumNumber(v)); e != nil {
			d.out = append(d.out, e.Name()...)
			return
		}
	case protoreflect.BoolKind:
		d.out = strconv.AppendBool(d.out, v != 0)
		return
	case protoreflect.Int32Kind, protoreflect.Int64Kind:
		d.out = strconv.AppendInt(d.out, int64(v), 10)
		return
	}

	d.out = strconv.AppendUint(d.out, v, 10)
}

// bytes writes a string, a message, a packed list, or the length of a secret.
func (d *dumper) bytes(desc protoreflect.FieldDescriptor, b []byte) {
	kind := protoreflect.BytesKind
	if desc != nil {
		kind = desc.Kind()
	}

	switch {
	case kind == protoreflect.MessageKind:
		d.out = append(d.out, " {"...)
		d.message(desc.Message(), b)
		d.out = append(d.out, '}')
	case len(b) > 0 && d.hides(desc):
		d.out = strconv.AppendInt(append(d.out, ":<"...), int64(len(b)), 10)
		d.out = append(d.out, " bytes>"...)
	case kind == protoreflect.BytesKind || kind == protoreflect.StringKind:
		d.quote(append(d.out, ':'), b, dumpString)
	default:
		d.packed(desc, b)
	}
}

// hides reports whether only the length of a field is shown. desc is nil for an unknown field.
func (d *dumper) hides(desc protoreflect.FieldDescriptor) bool {
	if desc == nil {
		return d.hideUnparsed
	}

	switch name := string(desc.Name()); name {
	case "value", "partition_key", "ordering_key", "encryption_param":
		return d.hideContent
	case "key":
		return d.hideContent && desc.Parent().Name() == "EncryptionKeys"
	default:
		return strings.HasSuffix(name, "auth_data") // a token or password
	}
}

func (d *dumper) packed(desc protoreflect.FieldDescriptor, b []byte) {
	d.out = append(d.out, ":["...)
	for first := true; len(b) > 0 && len(d.out) < dumpLength; first = false {
		v, n := protowire.ConsumeVarint(b)
		if n < 0 {
			d.out = append(d.out, " ?"...)
			break
		}

		if !first {
			d.out = append(d.out, ", "...)
		}

		d.number(desc, v)
		b = b[n:]
	}

	d.out = append(d.out, ']')
}

// quote sets d.out to dst plus up to limit bytes of b, quoted, with non-printable bytes as \xHH.
func (d *dumper) quote(dst, b []byte, limit int) {
	const hexDigits = "0123456789abcdef"
	dst = append(dst, '"')
	for _, c := range b[:min(len(b), limit)] {
		switch {
		case c == '"' || c == '\\':
			dst = append(dst, '\\', c)
		case c < ' ' || c > '~':
			dst = append(dst, '\\', 'x', hexDigits[c>>4], hexDigits[c&15])
		default:
			dst = append(dst, c)
		}
	}

	dst = append(dst, '"')
	if len(b) > limit {
		dst = append(dst, "..."...)
	}

	d.out = dst
}
