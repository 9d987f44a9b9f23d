package wire

import (
	"google.golang.org/protobuf/encoding/protowire"

	"wayside/wire/pulsarpb"
)

// PingFrame and PongFrame are the complete frames of PING and PONG.
const (
	PingFrame = "\x00\x00\x00\x09\x00\x00\x00\x05\x08\x12\x92\x01\x00"
	PongFrame = "\x00\x00\x00\x09\x00\x00\x00\x05\x08\x13\x9a\x01\x00"
)

// Fields are written in field number order, as by all other implementations, so that equal values
// encode to equal bytes.

// AppendSendReceipt appends a SEND_RECEIPT frame. sequence and highest are copied from the SEND;
// highest is 0 if it had none. ledger and entry are -1 for a duplicate.
func AppendSendReceipt(dst []byte, producer uint64, sequence, highest, ledger, entry int64) []byte {
	id := 2 + protowire.SizeVarint(uint64(ledger)) + protowire.SizeVarint(uint64(entry))
	size := 4 + protowire.SizeVarint(producer) + protowire.SizeVarint(uint64(sequence)) +
		protowire.SizeBytes(id) + protowire.SizeVarint(uint64(highest))
	dst = appendFrameHeader(dst, pulsarpb.BaseCommand_SEND_RECEIPT, size, 0)
	dst = appendVarint(dst, 1, producer)
	dst = appendVarint(dst, 2, uint64(sequence))
	dst = appendLength(dst, 3, id)
	dst = appendVarint(dst, 1, uint64(ledger))
	dst = appendVarint(dst, 2, uint64(entry))

	return appendVarint(dst, 4, uint64(highest))
}

// MessageCommand is a MESSAGE command without its entry.
type MessageCommand struct {
	ConsumerID      uint64
	Ledger, Entry   int64
	Partition       int32   // -1 if the topic is not a partition
	RedeliveryCount uint32  // omitted if 0
	AckSet          []int64 // unacknowledged messages of a partly acknowledged batch
	ConsumerEpoch   int64   // omitted unless HasEpoch
	HasEpoch        bool
}

// AppendMessage appends a MESSAGE frame without its entry. The caller must write entryLength bytes
// of entry after it.
func AppendMessage(dst []byte, c *MessageCommand, entryLength int) []byte {
	id := 3 + protowire.SizeVarint(uint64(c.Ledger)) + protowire.SizeVarint(uint64(c.Entry)) +
		protowire.SizeVarint(uint64(c.Partition))
	dst = appendFrameHeader(dst, pulsarpb.BaseCommand_MESSAGE, c.size(id), entryLength)
	dst = appendVarint(dst, 1, c.ConsumerID)
	dst = appendLength(dst, 2, id)
	dst = appendVarint(dst, 1, uint64(c.Ledger))
	dst = appendVarint(dst, 2, uint64(c.Entry))
	dst = appendVarint(dst, 3, uint64(c.Partition))
	if c.RedeliveryCount > 0 {
		dst = appendVarint(dst, 3, uint64(c.RedeliveryCount))
	}

	for _, w := range c.AckSet {
		dst = appendVarint(dst, 4, uint64(w))
	}

	if c.HasEpoch {
		dst = appendVarint(dst, 5, uint64(c.ConsumerEpoch))
	}

	return dst
}

// size returns the encoded size of the CommandMessage, given the size of its message ID.
func (c *MessageCommand) size(id int) int {
	n := 2 + protowire.SizeVarint(c.ConsumerID) + protowire.SizeBytes(id)
	if c.RedeliveryCount > 0 {
		n += 1 + protowire.SizeVarint(uint64(c.RedeliveryCount))
	}

	for _, w := range c.AckSet {
		n += 1 + protowire.SizeVarint(uint64(w))
	}

	if c.HasEpoch {
		n += 1 + protowire.SizeVarint(uint64(c.ConsumerEpoch))
	}

	return n
}

// AppendAckResponse appends an ACK_RESPONSE frame. The Go client detects failure by the presence of
// a message, so code is written only if text is not empty.
func AppendAckResponse(dst []byte, consumer, request uint64, code pulsarpb.ServerError, text string) []byte {
	size := 2 + protowire.SizeVarint(consumer) + protowire.SizeVarint(request)
	if text != "" {
		size += 2 + protowire.SizeVarint(uint64(code)) + protowire.SizeBytes(len(text))
	}

	dst = appendFrameHeader(dst, pulsarpb.BaseCommand_ACK_RESPONSE, size, 0)
	dst = appendVarint(dst, 1, consumer)
	if text != "" {
		dst = appendVarint(dst, 4, uint64(code))
		dst = appendLength(dst, 5, len(text))
		dst = append(dst, text...)
	}

	return appendVarint(dst, 6, request)
}

// appendFrameHeader appends the size fields, the type, and the tag and length of a command of size
// bytes.
func appendFrameHeader(dst []byte, typ pulsarpb.BaseCommand_Type, size, entry int) []byte {
	command := protowire.SizeTag(1) + protowire.SizeVarint(uint64(typ)) +
		protowire.SizeTag(protowire.Number(typ)) + protowire.SizeBytes(size)
	at := len(dst)
	dst = append(dst, 0, 0, 0, 0, 0, 0, 0, 0)
	putPrefix(dst[at:], command, entry)
	dst = appendVarint(dst, 1, uint64(typ))

	return appendLength(dst, protowire.Number(typ), size)
}

func appendVarint(dst []byte, num protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.VarintType), v)
}

func appendLength(dst []byte, num protowire.Number, size int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.BytesType), uint64(size))
}
