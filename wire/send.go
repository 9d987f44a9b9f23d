package wire

import "wayside/wire/pulsarpb"

// Send is a SEND command without its entry.
type Send struct {
	ProducerID uint64
	SequenceID int64 // the ID of the entry's first message
	// HighestSequenceID is the sequence ID of the last message. Of the official clients only Java
	// sends it, and only for batches.
	HighestSequenceID int64
	HasMessageID      bool // shadow topics only
	TxnLeast, TxnMost uint64
	HasTxn            bool // both transaction fields are present
}

// ParseSend parses a serialized BaseCommand into s. producer_id and sequence_id are required, and
// unknown fields are skipped.
func ParseSend(cmd []byte, s *Send) error {
	const typ = pulsarpb.BaseCommand_SEND
	sub, err := subCommand(cmd, typ)
	if err != nil {
		return err
	}

	*s = Send{}
	var has uint32
	f := scanner{rest: sub}
	for f.next() {
		s.set(&f, &has)
	}

	if f.bad {
		return malformed(typ, "not protobuf")
	}

	s.HasTxn = has&(1<<4) != 0 && has&(1<<5) != 0
	if has&(1<<1) == 0 || has&(1<<2) == 0 {
		return malformed(typ, "producer_id or sequence_id missing")
	}

	return nil
}

// set stores one field and sets the bit for its number in has.
func (s *Send) set(f *scanner, has *uint32) {
	switch {
	case f.varint(1):
		s.ProducerID = f.v
	case f.varint(2):
		s.SequenceID = int64(f.v)
	case f.varint(4):
		s.TxnLeast = f.v
	case f.varint(5):
		s.TxnMost = f.v
	case f.varint(6):
		s.HighestSequenceID = int64(f.v)
	case f.bytes(9):
		s.HasMessageID = true
	default:
		return
	}

	*has |= 1 << f.num
}
