package wire

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire/pulsarpb"
)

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
