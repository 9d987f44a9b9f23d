package wire

import (
	"fmt"

	"wayside/wire/pulsarpb"
)

// Redeliver is a REDELIVER_UNACKNOWLEDGED_MESSAGES command. Without IDs it refers to all of the
// consumer's unacknowledged messages. Its slices are reused by the next ParseRedeliver.
type Redeliver struct {
	ConsumerID       uint64
	IDs              []MessageID
	ConsumerEpoch    int64
	HasConsumerEpoch bool

	words []int64
}

// ParseRedeliver parses a serialized BaseCommand into r, with the same limits and errors as
// ParseAck.
func ParseRedeliver(cmd []byte, r *Redeliver) error {
	const typ = pulsarpb.BaseCommand_REDELIVER_UNACKNOWLEDGED_MESSAGES
	sub, err := subCommand(cmd, typ)
	if err != nil {
		return err
	}
	*r = Redeliver{IDs: r.IDs[:0], words: r.words[:0]}
	if r.IDs, err = growForIDs(r.IDs, sub, 2, typ); err != nil {
		return err
	}
	var f field
	var consumer bool
	for all := fields(sub); ; {
		ok, bad := all.next(&f)
		if bad {
			return malformed(typ, "invalid protobuf")
		}
		if !ok {
			break
		}
		switch {
		case f.varint(1):
			r.ConsumerID, consumer = f.v, true
		case f.bytes(2):
			var id MessageID
			if id, r.words, err = parseID(f.b, r.words); err != nil {
				return fmt.Errorf("wire: %s: message_id %d: %w", typ, len(r.IDs), err)
			}
			r.IDs = append(r.IDs, id)
		case f.varint(3):
			r.ConsumerEpoch, r.HasConsumerEpoch = int64(f.v), true
		}
	}
	if !consumer {
		return malformed(typ, "consumer_id missing")
	}
	return nil
}

// Shrink drops slices that a large command has grown.
func (r *Redeliver) Shrink() {
	if cap(r.IDs) > retainedIDs {
		r.IDs = nil
	}
	if cap(r.words) > retainedWords {
		r.words = nil
	}
}
