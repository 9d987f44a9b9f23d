package format

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

// drawEntryMeta generates arbitrary entry metadata.
func drawEntryMeta(t *rapid.T) edge.EntryMetadata {
	text := rapid.StringN(0, 20, 60)
	raw := rapid.SliceOfN(rapid.Byte(), 0, 300)
	maybe := func(name string) []byte {
		if rapid.Bool().Draw(t, name) {
			return raw.Draw(t, name)
		}

		return nil
	}
	n := rapid.Int64()
	meta := edge.EntryMetadata{
		Producer: text.Draw(t, "producer"), SequenceID: n.Draw(t, "sequence"), HighestSequenceID: n.Draw(t, "highest"),
		Messages: rapid.Int32Range(1, 1<<31-1).Draw(t, "messages"), Batch: rapid.Bool().Draw(t, "batch"),
		KeyHash: rapid.Uint16().Draw(t, "slot"), Encrypted: rapid.Bool().Draw(t, "encrypted"),
		Marker: rapid.Int32().Draw(t, "marker"), InTxn: rapid.Bool().Draw(t, "txn"),
		Txn:         edge.TxnID{Most: rapid.Uint64().Draw(t, "most"), Least: rapid.Uint64().Draw(t, "least")},
		PublishTime: n.Draw(t, "publish"), DeliverAt: n.Draw(t, "deliver"),
		ReceiveTime: n.Draw(t, "receive"), ReceiveMono: n.Draw(t, "mono"), Boot: rapid.Uint64().Draw(t, "boot"),
		Schema: maybe("schema"),
	}
	if rapid.Bool().Draw(t, "chunk") {
		meta.Chunk = edge.Chunk{
			UUID:  text.Draw(t, "uuid"),
			ID:    rapid.Int32().Draw(t, "id"),
			Total: rapid.Int32Min(1).Draw(t, "of"),
		}
	}

	if rapid.Bool().Draw(t, "copy") {
		meta.Source = &edge.SourcePosition{
			Position: edge.Position{Ledger: n.Draw(t, "ledger"), Entry: n.Draw(t, "entry")},
			Index:    rapid.Uint64().Draw(t, "index"),
		}
	}

	return meta
}

func TestEntryMetaRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		meta := drawEntryMeta(t)
		b := appendEntryMeta(nil, &meta)
		var got edge.EntryMetadata
		if err := decodeEntryMeta(&got, b); err != nil || !reflect.DeepEqual(got, meta) {
			t.Fatalf("%+v\ndecoded as %+v, %v", meta, got, err)
		}

		if again := appendEntryMeta(nil, &got); !bytes.Equal(again, b) {
			t.Fatalf("re-encoded as %x, want %x", again, b)
		}
	})
}

// TestEntryMetaEncoding pins the encoding: a change needs a new format number.
func TestEntryMetaEncoding(t *testing.T) {
	meta := edge.EntryMetadata{
		Producer: "p", SequenceID: 1, HighestSequenceID: 3, Messages: 3, Batch: true, KeyHash: 300,
		PublishTime: 1000, ReceiveTime: 1001, ReceiveMono: 5, Boot: 7, Chunk: edge.Chunk{UUID: "u", ID: 1, Total: 2},
		Marker: 4, InTxn: true, Txn: edge.TxnID{Most: 1, Least: 2}, DeliverAt: 8, Schema: []byte{9},
		Source: &edge.SourcePosition{Position: edge.Position{Ledger: 10, Entry: 11}, Index: 12},
	}
	const want = "0501700204" + "03ac02d00f02" + "0a0700000000000000" +
		"0103020475" + "020108" + "031001000000000000000200000000000000" + "040110" + "050109" + "060314160c"
	got := fmt.Sprintf("%x", appendEntryMeta(nil, &meta))
	if got != want {
		t.Fatalf("encoding is\n%s, want\n%s", got, want)
	}
}

func TestCursorPagesAreStable(t *testing.T) {
	s := edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: 5}}
	for i := range int64(60_000) {
		s.IndividuallyAcked = append(s.IndividuallyAcked,
			edge.EntryRange{Ledger: 7, First: 10 + i*3, Last: 10 + i*3 + i%2})
	}

	before := map[string]string{}
	for _, p := range encodePages(&s, cursorLists) {
		before[string(p.key)] = string(p.value)
	}

	if len(before) < 4 {
		t.Fatalf("got %d pages, want at least 4", len(before))
	}

	s.IndividuallyAcked = append(append([]edge.EntryRange(nil), s.IndividuallyAcked[:30_000]...),
		s.IndividuallyAcked[30_002:]...)
	changed := 0
	for _, p := range encodePages(&s, cursorLists) {
		if before[string(p.key)] != string(p.value) {
			changed++
		}
	}

	if changed == 0 || changed > 2 {
		t.Fatalf("removing two ranges changed %d of %d pages, want 1 or 2", changed, len(before))
	}
}

// decoders must handle arbitrary input without panicking or allocating more than its size. Accepted
// input must survive a round trip.
var decoders = map[string]func(b []byte) error{
	"entry metadata": func(b []byte) error {
		var f, g edge.EntryMetadata
		if err := decodeEntryMeta(&f, b); err != nil {
			return err
		}

		err := decodeEntryMeta(&g, appendEntryMeta(nil, &f))

		return mustEqual(f, g, err)
	},
	"cursor": func(b []byte) error {
		s, err := DecodeCursor(AppendCRC(b))
		if err != nil {
			return err
		}

		v, fits := EncodeCursor(&s)
		if !fits {
			return nil
		}

		u, err := DecodeCursor(v)

		return mustEqual(s, u, err)
	},
	"head": func(b []byte) error {
		var s edge.CursorState
		return cursorPart{value: AppendCRC(b)}.decode(&s, pendingLists, func(d *decoder) { d.cursorHeader(&s) })
	},
	"page":            func(b []byte) error { return decodePage(b) },
	"topic metadata":  func(b []byte) error { _, _, err := DecodeTopicMeta(AppendCRC(b)); return err },
	"ledger metadata": func(b []byte) error { _, err := decodeLedgerMeta(AppendCRC(b)); return err },
	"producer":        func(b []byte) error { _, err := DecodeProducer(AppendCRC(b)); return err },
	"volume":          func(b []byte) error { _, err := decodeVolume(1, AppendCRC(b)); return err },
	"block":           func(b []byte) error { return walkBlock(b) },
}

func mustEqual(a, b any, err error) error {
	if err != nil || !reflect.DeepEqual(a, b) {
		panic(fmt.Sprintf("%+v decoded as %+v, %v", a, b, err))
	}

	return nil
}

func decodePage(b []byte) error {
	if len(b) == 0 {
		return edge.ErrCorrupt
	}

	s := edge.CursorState{}
	d := newDecoder(b[1:])
	d.items(b[0], &s)

	return d.err()
}

// walkBlock decodes b as a block, bypassing the checksums so that the fuzzer reaches the frames.
func walkBlock(b []byte) error {
	blk := Block{Ledger: 1, FirstEntry: 5}
	if len(b) < 2 {
		return edge.ErrCorrupt
	}

	blk.Count = 1 + int(b[0])
	offsets := min((blk.Count-1)/blockStride*offsetSize, len(b)-1)
	if offsets < (blk.Count-1)/blockStride*offsetSize {
		_, err := OpenBlock(1, 5, BytesValue(b))
		return err
	}

	blk.offsets = b[1 : 1+offsets]
	v := append(make([]byte, blk.framesOffset()), b[1+offsets:]...)
	blk.Value = BytesValue(v)
	blk.length = len(v) - blk.framesOffset()
	for frames := blk.FramesFrom(5 + int64(b[1])%int64(blk.Count)); frames.More(); {
		before := frames.next
		f, ok := frames.ReadFrame()
		if !ok && frames.next == before { // the search has found the entry at another offset
			f, ok = frames.ReadFrame()
		}

		if ok {
			f.crc = PositionCRC(1, f.Entry, f.Body)
			_, _ = blk.Decode(f)
		}

		if frames.next <= before {
			panic("ReadFrame made no progress")
		}
	}

	return nil
}

func FuzzDecoders(f *testing.F) {
	meta := edge.EntryMetadata{Messages: 1, Schema: []byte("s"), Chunk: edge.Chunk{UUID: "u", Total: 2}}
	f.Add(appendEntryMeta(nil, &meta))
	v, _ := EncodeCursor(&edge.CursorState{
		IndividuallyAcked: []edge.EntryRange{{Ledger: 1, First: 2, Last: 3}},
		AckSets:           []edge.BatchAckSet{{Words: []uint64{1}}},
		RedeliveryCounts:  []edge.RedeliveryCount{{Count: 1}},
		Properties:        map[string]string{"a": "b"},
	})
	f.Add(v[:len(v)-4])
	rec := TopicMeta{}
	enc := rec.Encode(edge.TopicName{Local: "x"})
	f.Add(enc[:len(enc)-4])
	p := ProducerState{}
	f.Add(p.Encode())
	f.Add(append([]byte{3}, AppendBlock(nil, 1, edge.Position{Ledger: 1, Entry: 5}, 0, 3,
		func(int) (*edge.EntryMetadata, []byte) { return &meta, []byte("d") })...))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, decode := range decoders {
			_ = decode(b) // only panics fail the test
		}
	})
}
