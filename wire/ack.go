package wire

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"wayside/wire/pulsarpb"
)

const (
	// MaxIDs limits the message IDs in one ACK or REDELIVER_UNACKNOWLEDGED_MESSAGES. After a long
	// disconnection a client may send all its unacknowledged IDs at once, and Pulsar allows 50,000
	// of those by default.
	MaxIDs = 1 << 16
	// MaxAckWords limits the ack_set words of one command over all its IDs. A thousand batches of a
	// thousand messages need 16,000.
	MaxAckWords = 1 << 16
	// retainedAckIDs is the capacity that Ack.Shrink retains.
	retainedAckIDs = 256
)

// MessageID is a decoded MessageIdData.
type MessageID struct {
	Ledger, Entry int64
	BatchSize     int32 // 0 when absent
	// AckSet has one bit per message of the batch, least significant first. A set bit means
	// unacknowledged. If it is empty, the ID refers to the whole entry.
	AckSet []int64
}

// Ack is an ACK command. Its slices are reused by the next ParseAck.
type Ack struct {
	ConsumerID         uint64
	Cumulative         bool
	IDs                []MessageID
	ValidationError    pulsarpb.CommandAck_ValidationError
	HasValidationError bool // the client discarded an unreadable message
	TxnLeast, TxnMost  uint64
	HasTxn             bool // both transaction fields are present
	RequestID          uint64
	HasRequestID       bool // the client expects an ACK_RESPONSE

	words []int64 // backing array of all AckSets
}

// ParseAck parses a serialized BaseCommand into a. It returns ErrMalformed if a required field is
// missing, and ErrTooLarge above MaxIDs or MaxAckWords.
func ParseAck(cmd []byte, a *Ack) error {
	const typ = pulsarpb.BaseCommand_ACK
	sub, err := subCommand(cmd, typ)
	if err != nil {
		return err
	}

	*a = Ack{IDs: a.IDs[:0], words: a.words[:0]}
	if a.IDs, err = growForIDs(a.IDs, sub, 3, typ); err != nil {
		return err
	}

	var has uint32
	f := scanner{rest: sub}
	for f.next() {
		if err := a.set(&f, &has); err != nil {
			return fmt.Errorf("wire: %s: message_id %d: %w", typ, len(a.IDs), err)
		}
	}

	if f.bad {
		return malformed(typ, "invalid protobuf")
	}

	a.HasValidationError = has&(1<<4) != 0
	a.HasTxn = has&(1<<6) != 0 && has&(1<<7) != 0
	a.HasRequestID = has&(1<<8) != 0
	if has&(1<<1) == 0 || has&(1<<2) == 0 {
		return malformed(typ, "consumer_id or ack_type missing")
	}

	return nil
}

// Shrink drops slices that a large command has grown.
func (a *Ack) Shrink() {
	if cap(a.IDs) > retainedAckIDs {
		a.IDs = nil
	}

	if cap(a.words) > retainedAckIDs {
		a.words = nil
	}
}

func (a *Ack) set(f *scanner, has *uint32) (err error) {
	switch {
	case f.varint(1):
		a.ConsumerID = f.v
	case f.varint(2):
		a.Cumulative = pulsarpb.CommandAck_AckType(int32(f.v)) == pulsarpb.CommandAck_Cumulative
	case f.bytes(3):
		var id MessageID
		id, a.words, err = parseID(f.b, a.words)
		a.IDs = append(a.IDs, id)
	case f.varint(4):
		a.ValidationError = pulsarpb.CommandAck_ValidationError(int32(f.v))
	case f.varint(6):
		a.TxnLeast = f.v
	case f.varint(7):
		a.TxnMost = f.v
	case f.varint(8):
		a.RequestID = f.v
	default:
		return nil
	}

	*has |= 1 << f.num

	return err
}

// growForIDs counts the message IDs in a command, checks the limit and grows ids to fit them.
func growForIDs(ids []MessageID, sub []byte, num protowire.Number, typ pulsarpb.BaseCommand_Type) ([]MessageID, error) {
	n := countBytes(sub, num)
	if n > MaxIDs {
		return ids, fmt.Errorf("wire: %s with %d message IDs, limit %d: %w", typ, n, MaxIDs, ErrTooLarge)
	}

	return slices.Grow(ids, n), nil
}

// parseID parses a MessageIdData and appends its ack_set to words. If words is reallocated, earlier
// AckSets keep the old array and stay valid.
func parseID(b []byte, words []int64) (MessageID, []int64, error) {
	var id MessageID
	from := len(words)
	var ledger, entry bool
	f := scanner{rest: b}
	for f.next() {
		switch {
		case f.varint(1):
			id.Ledger = int64(f.v)
			ledger = true
		case f.varint(2):
			id.Entry = int64(f.v)
			entry = true
		case f.varint(6):
			id.BatchSize = int32(f.v)
		case f.num == 5:
			var err error
			if words, err = appendWords(words, &f); err != nil {
				return id, words, err
			}
		}
	}

	if f.bad || !ledger || !entry {
		return id, words, ErrMalformed
	}

	if from < len(words) {
		id.AckSet = words[from:len(words):len(words)]
	}

	return id, words, nil
}

// appendWords appends ack_set words in packed or unpacked encoding.
func appendWords(words []int64, f *scanner) ([]int64, error) {
	switch f.typ {
	case protowire.VarintType:
		if len(words) == MaxAckWords {
			return words, ErrTooLarge
		}

		return append(words, int64(f.v)), nil
	case protowire.BytesType:
		for b := f.b; len(b) > 0; {
			v, n := protowire.ConsumeVarint(b)
			if n < 0 {
				return words, ErrMalformed
			}

			if len(words) == MaxAckWords {
				return words, ErrTooLarge
			}

			words = append(words, int64(v))
			b = b[n:]
		}
	}

	return words, nil
}

// Redeliver is a REDELIVER_UNACKNOWLEDGED_MESSAGES command. Without IDs it refers to all of the
// consumer's unacknowledged messages.
type Redeliver struct {
	ConsumerID       uint64
	IDs              []MessageID
	ConsumerEpoch    int64
	HasConsumerEpoch bool
}

// ParseRedeliver parses a serialized BaseCommand into r, with the same limits and errors as
// ParseAck.
func ParseRedeliver(cmd []byte, r *Redeliver) error {
	const typ = pulsarpb.BaseCommand_REDELIVER_UNACKNOWLEDGED_MESSAGES
	sub, err := subCommand(cmd, typ)
	if err != nil {
		return err
	}

	*r = Redeliver{}
	if r.IDs, err = growForIDs(r.IDs, sub, 2, typ); err != nil {
		return err
	}

	var consumer bool
	var words []int64
	f := scanner{rest: sub}
	for f.next() {
		switch {
		case f.varint(1):
			r.ConsumerID = f.v
			consumer = true
		case f.bytes(2):
			var id MessageID
			if id, words, err = parseID(f.b, words); err != nil {
				return fmt.Errorf("wire: %s: message_id %d: %w", typ, len(r.IDs), err)
			}

			r.IDs = append(r.IDs, id)
		case f.varint(3):
			r.ConsumerEpoch = int64(f.v)
			r.HasConsumerEpoch = true
		}
	}

	if f.bad {
		return malformed(typ, "invalid protobuf")
	}

	if !consumer {
		return malformed(typ, "consumer_id missing")
	}

	return nil
}
