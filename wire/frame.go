package wire

import (
	"encoding/binary"
	"fmt"

	"wayside/wire/pulsarpb"
)

const (
	// DefaultMaxMessageSize is Pulsar's default maxMessageSize, in bytes.
	DefaultMaxMessageSize = 5 << 20
	// framePadding is how much a frame may exceed the maximum message size.
	framePadding = 10 << 10

	sizeField    = 4 // length of totalSize, commandSize, metadataSize and checksum
	prefixLength = 2 * sizeField
)

// MaxFrame returns the maximum frame length in bytes, including the size field, for a connection
// whose CONNECTED announced maxMessageSize.
func MaxFrame(maxMessageSize int) int { return maxMessageSize + framePadding }

// Header holds the sizes and the type at the start of a frame.
type Header struct {
	Total   int // bytes that follow the totalSize field
	Command int // bytes of the command
	// Type is the command's type, or 0 if that is not its first field. All known clients write it
	// first. It may be a value unknown to pulsarpb.
	Type pulsarpb.BaseCommand_Type
}

// Body returns the length of the command and payload.
func (h Header) Body() int { return h.Total - sizeField }

// Payload returns the number of bytes after the command, which is the entry of a SEND or MESSAGE.
func (h Header) Payload() int { return h.Body() - h.Command }

// Frame is a complete frame. Its slices refer to the input of SplitFrame.
type Frame struct {
	Header
	CommandBytes []byte // the serialized BaseCommand
	Entry        []byte // the bytes after the command
}

// SplitFrame splits b, which must be exactly one frame including its size field.
func SplitFrame(b []byte) (Frame, error) {
	if len(b) < prefixLength {
		return Frame{}, fmt.Errorf("wire: frame of %d bytes: %w", len(b), ErrMalformed)
	}

	total := binary.BigEndian.Uint32(b)
	command := binary.BigEndian.Uint32(b[sizeField:])
	if uint64(total) != uint64(len(b)-sizeField) {
		return Frame{}, fmt.Errorf("wire: frame declares %d bytes, has %d: %w", total, len(b)-sizeField, ErrMalformed)
	}

	if err := checkSizes(total, command, len(b)); err != nil {
		return Frame{}, err
	}

	end := prefixLength + int(command)
	f := Frame{CommandBytes: b[prefixLength:end:end], Entry: b[end:]}
	f.Header = Header{Total: int(total), Command: int(command), Type: peekType(f.CommandBytes)}

	return f, nil
}

// checkTotal checks a frame's totalSize. limit includes the size field itself.
func checkTotal(total uint32, limit int) error {
	if uint64(total)+sizeField > uint64(max(limit, 0)) {
		return fmt.Errorf("wire: frame of %d bytes, limit %d: %w", uint64(total)+sizeField, limit, ErrTooLarge)
	}

	if total < sizeField {
		return fmt.Errorf("wire: frame too short for a command (totalSize %d): %w", total, ErrMalformed)
	}

	return nil
}

func checkSizes(total, command uint32, limit int) error {
	if err := checkTotal(total, limit); err != nil {
		return err
	}

	if command == 0 || command > total-sizeField {
		return fmt.Errorf("wire: command of %d bytes in a frame of %d: %w", command, total, ErrMalformed)
	}

	return nil
}

// typePeek is the number of bytes that hold a command's type: a tag and a varint below 2^14.
const typePeek = 3

// peekType reads the type from the first bytes of a command.
func peekType(b []byte) pulsarpb.BaseCommand_Type {
	const typeTag = 1 << 3
	if len(b) < 2 || b[0] != typeTag {
		return 0
	}

	if b[1] < 0x80 {
		return pulsarpb.BaseCommand_Type(b[1])
	}

	if len(b) < 3 || b[2] >= 0x80 {
		return 0
	}

	return pulsarpb.BaseCommand_Type(int32(b[1]&0x7f) | int32(b[2])<<7)
}

// AppendTo appends the two size fields that start the frame.
func (h Header) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(h.Total))
	return binary.BigEndian.AppendUint32(dst, uint32(h.Command))
}
