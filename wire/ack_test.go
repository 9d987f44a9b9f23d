package wire_test

import (
	"errors"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// ackOf returns an ACK with one message ID per ack set.
func ackOf(sets ...[]int64) *pulsarpb.CommandAck {
	a := &pulsarpb.CommandAck{ConsumerId: proto.Uint64(1), AckType: pulsarpb.CommandAck_Individual.Enum()}
	for i, set := range sets {
		a.MessageId = append(a.MessageId, &pulsarpb.MessageIdData{
			LedgerId: proto.Uint64(7), EntryId: proto.Uint64(uint64(i)), AckSet: set,
		})
	}

	return a
}

func TestParseAckReuse(t *testing.T) {
	many := make([][]int64, 300)
	for i := range many {
		many[i] = slices.Repeat([]int64{int64(i)}, i%5)
	}

	var a wire.Ack
	for _, c := range []*pulsarpb.CommandAck{ackOf(many...), ackOf(), ackOf([]int64{-1}, nil, []int64{1, 2})} {
		if err := wire.ParseAck(commandBytes(t, c), &a); err != nil {
			t.Fatal(err)
		}

		compareIDs(t, a.IDs, c.MessageId)
	}

	if cap(a.IDs) < 300 {
		t.Error("the IDs slice was not reused")
	}

	a.Shrink()
	if cap(a.IDs) > 8 {
		t.Errorf("cap(IDs) = %d after Shrink", cap(a.IDs))
	}
}

func TestParseAckPacked(t *testing.T) {
	set := []int64{-1, 0, 1 << 40, 5}
	var words []byte
	for _, w := range set {
		words = protowire.AppendVarint(words, uint64(w))
	}

	cmd := packedAck(words, 5<<3, 9) // followed by one unpacked word
	var a wire.Ack
	if err := wire.ParseAck(cmd, &a); err != nil {
		t.Fatal(err)
	}

	if want := append(set, 9); !slices.Equal(a.IDs[0].AckSet, want) {
		t.Errorf("%v, want %v", a.IDs[0].AckSet, want)
	}

	compareParsers(t, cmd)
}

// packedAck returns an ACK for one ID with a packed ack_set, followed by the bytes in more.
func packedAck(words []byte, more ...byte) []byte {
	id := protowire.AppendBytes([]byte{8, 1, 16, 2, 5<<3 | 2}, words)
	body := protowire.AppendBytes([]byte{8, 1, 16, 0, 3<<3 | 2}, append(id, more...))
	return protowire.AppendBytes([]byte{8, 10, 10<<3 | 2}, body)
}

func TestTxnNeedsBothFields(t *testing.T) {
	for _, both := range []bool{false, true} {
		ack := ackOf(nil)
		send := &pulsarpb.CommandSend{
			ProducerId:     proto.Uint64(1),
			SequenceId:     proto.Uint64(2),
			TxnidLeastBits: proto.Uint64(3),
		}
		ack.TxnidLeastBits = proto.Uint64(3)
		if both {
			ack.TxnidMostBits = proto.Uint64(0)
			send.TxnidMostBits = proto.Uint64(0)
		}

		var a wire.Ack
		var s wire.Send
		err := errors.Join(wire.ParseAck(commandBytes(t, ack), &a), wire.ParseSend(commandBytes(t, send), &s))
		if err != nil || a.HasTxn != both || s.HasTxn != both {
			t.Errorf("both %t: %t, %t, %v", both, a.HasTxn, s.HasTxn, err)
		}
	}
}

// IDs are counted before anything is allocated for them.
func TestParseAckLimits(t *testing.T) {
	var a wire.Ack
	ids := make([][]int64, wire.MaxIDs)
	if err := wire.ParseAck(commandBytes(t, ackOf(ids...)), &a); err != nil || len(a.IDs) != wire.MaxIDs {
		t.Errorf("at the limit: %d IDs, error %v", len(a.IDs), err)
	}

	a = wire.Ack{}
	tooMany := commandBytes(t, ackOf(append(ids, nil)...))
	if err := wire.ParseAck(tooMany, &a); !errors.Is(err, wire.ErrTooLarge) || cap(a.IDs) != 0 {
		t.Errorf("over the limit: error %v, cap(IDs) = %d", err, cap(a.IDs))
	}

	words := make([]int64, wire.MaxAckWords)
	if err := wire.ParseAck(commandBytes(t, ackOf(words)), &a); err != nil {
		t.Errorf("words: %v", err)
	}

	if err := wire.ParseAck(commandBytes(t, ackOf(words, []int64{1})), &a); !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("one word over the limit, in another ID: %v", err)
	}

	packed := make([]byte, wire.MaxAckWords+1)
	if err := wire.ParseAck(packedAck(packed[1:]), &a); err != nil || len(a.IDs[0].AckSet) != wire.MaxAckWords {
		t.Errorf("packed words: %v", err)
	}

	if err := wire.ParseAck(packedAck(packed), &a); !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("one packed word over the limit: %v", err)
	}

	many := commandBytes(t, ackOf(make([]int64, 1000)))
	for range wire.MaxAckWords/1000 + 1 { // the limit applies per command
		if err := wire.ParseAck(many, &a); err != nil {
			t.Fatal(err)
		}
	}

	r := wire.Redeliver{IDs: make([]wire.MessageID, 100)}
	redeliver := &pulsarpb.CommandRedeliverUnacknowledgedMessages{
		ConsumerId: proto.Uint64(1),
		MessageIds: ackOf(append(ids, nil)...).MessageId,
	}
	if err := wire.ParseRedeliver(commandBytes(t, redeliver), &r); !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("redeliver: %v", err)
	}
}
