package wire

import (
	"encoding/binary"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire/pulsarpb"
)

// Decode decodes a serialized BaseCommand of any type. It returns ErrMalformed if the type is
// unknown or its command or a required field is missing. Unknown fields are dropped. The result
// does not refer to cmd.
func Decode(cmd []byte) (*pulsarpb.BaseCommand, error) {
	var c pulsarpb.BaseCommand
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(cmd, &c); err != nil {
		return nil, fmt.Errorf("wire: command: %w: %w", ErrMalformed, err)
	}

	if err := checkCommand(&c); err != nil {
		return nil, err
	}

	return &c, nil
}

// Wrap returns the BaseCommand that contains sub, which must be one of the Command messages. For
// anything else the result is empty, and [AppendCommand] rejects it.
func Wrap(sub proto.Message) *pulsarpb.BaseCommand {
	var c pulsarpb.BaseCommand
	if sub == nil || !sub.ProtoReflect().IsValid() {
		return &c
	}

	m := sub.ProtoReflect()
	want := m.Descriptor().FullName()
	all := c.ProtoReflect().Descriptor().Fields()
	for i := range all.Len() {
		f := all.Get(i)
		if f.Kind() == protoreflect.MessageKind && f.Message().FullName() == want {
			c.ProtoReflect().Set(f, protoreflect.ValueOfMessage(m))
			c.Type = pulsarpb.BaseCommand_Type(f.Number()).Enum()
			break
		}
	}

	return &c
}

// AppendCommand appends the frame of a command without payload. On error it returns dst unchanged.
func AppendCommand(dst []byte, c *pulsarpb.BaseCommand) ([]byte, error) {
	return AppendPayloadCommand(dst, c, nil)
}

// AppendPayloadCommand appends the frame of a SEND or MESSAGE with its entry.
func AppendPayloadCommand(dst []byte, c *pulsarpb.BaseCommand, entry []byte) ([]byte, error) {
	if err := checkCommand(c); err != nil {
		return dst, err
	}

	out, err := proto.MarshalOptions{}.MarshalAppend(append(dst, make([]byte, prefixLength)...), c)
	if err != nil {
		return dst, fmt.Errorf("wire: encode %s: %w", c.GetType(), err)
	}

	command := len(out) - len(dst) - prefixLength
	if uint64(command)+uint64(len(entry))+sizeField > math.MaxUint32 {
		return dst, fmt.Errorf("wire: encode %s: %w", c.GetType(), ErrTooLarge)
	}

	putPrefix(out[len(dst):], command, len(entry))

	return append(out, entry...), nil
}

// putPrefix writes the two size fields of a frame.
func putPrefix(b []byte, command, entry int) {
	binary.BigEndian.PutUint32(b, uint32(sizeField+command+entry))
	binary.BigEndian.PutUint32(b[sizeField:], uint32(command))
}

// checkCommand verifies that c contains the command for its type. Each command's field number
// equals its type's value.
func checkCommand(c *pulsarpb.BaseCommand) error {
	m := c.ProtoReflect()
	f := m.Descriptor().Fields().ByNumber(protoreflect.FieldNumber(c.GetType()))
	knownType := c != nil && c.Type != nil && f != nil
	if !knownType || f.Kind() != protoreflect.MessageKind || !m.Has(f) {
		return malformed(c.GetType(), "unknown type or missing command")
	}

	return nil
}

// maxCommandDepth limits the nesting of messages in a command. Clients use four levels, but
// MessageIdData is recursive.
const maxCommandDepth = 16

// CountElements returns the number of nested messages and repeated values in a serialized
// BaseCommand, without allocating. Each of them takes far more memory decoded than serialized. A
// packed field counts one element per byte. The error wraps ErrTooLarge if messages are nested too
// deeply. Malformed input is counted up to the first error; Decode rejects it.
func CountElements(cmd []byte) (int, error) {
	return countElements(cmd, (*pulsarpb.BaseCommand)(nil).ProtoReflect().Descriptor(), maxCommandDepth)
}

func countElements(b []byte, message protoreflect.MessageDescriptor, depth int) (count int, err error) {
	if depth == 0 {
		return 0, fmt.Errorf("wire: command nested deeper than %d levels: %w", maxCommandDepth, ErrTooLarge)
	}

	for len(b) > 0 {
		number, typ, tagLength := protowire.ConsumeTag(b)
		if tagLength < 0 {
			break
		}

		if typ == protowire.StartGroupType { // skipping nested groups needs a deep stack
			return 0, fmt.Errorf("wire: command with a protobuf group: %w", ErrMalformed)
		}

		b = b[tagLength:]
		length := protowire.ConsumeFieldValue(number, typ, b)
		if length < 0 {
			break
		}

		var value []byte
		if typ == protowire.BytesType {
			value, _ = protowire.ConsumeBytes(b)
		}

		b = b[length:]

		switch field := message.Fields().ByNumber(number); {
		case field == nil:
		case field.Message() != nil:
			nested, err := countElements(value, field.Message(), depth-1)
			if err != nil {
				return 0, err
			}

			count += 1 + nested
		case !field.IsList():
		case field.Kind() == protoreflect.StringKind || field.Kind() == protoreflect.BytesKind:
			count++
		default:
			count += max(len(value), 1)
		}
	}

	return count, nil
}

// MQTTNamespace, followed by an MQTT name or filter, is the namespace of a GET_TOPICS_OF_NAMESPACE request for the
// topics that store those messages. It is an extension of Wayside. If the name is also a valid topic name, the
// response's field filtered reports whether its namespace exists. Its field changed reports whether some of the
// messages are excluded from storage.
const MQTTNamespace = "mqtt://"

// OwnUplink is the message of the ERROR with which a Wayside refuses a CONNECT of its own uplink.
const OwnUplink = "the uplink has connected to its own broker"
