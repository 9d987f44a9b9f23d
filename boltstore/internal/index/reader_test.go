package index

import (
	"bytes"
	"reflect"
	"testing"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

func TestReadAfterCorruptFrameReportsLostRange(t *testing.T) {
	at := func(entry int64) edge.Position { return edge.Position{Ledger: 3, Entry: entry} }
	v := format.AppendBlock(nil, 1, at(0), 0, 40, func(int) (*edge.EntryMetadata, []byte) {
		return &edge.EntryMetadata{Messages: 1}, []byte("m")
	})
	blk, err := format.OpenBlock(3, 0, format.BytesValue(v))
	if err != nil {
		t.Fatal(err)
	}

	first, _ := new(blk.FramesFrom(0)).ReadFrame()
	clear(v[len(v)-40*(8+len(first.Body)):][:16*(8+len(first.Body))]) // the first stride
	r := readState{maxEntries: 100, maxBytes: 1 << 20}
	next := at(7)
	if err := r.readBlock(&blk, &next, at(17)); err != nil {
		t.Fatal(err)
	}

	res := r.result
	if !reflect.DeepEqual(res.Lost, []edge.Range{{First: at(7), Last: at(15)}}) || len(res.Entries) != 2 ||
		res.Entries[0].Position != at(16) {
		t.Errorf("got %d entries and lost %v, want entries 16-17 and lost 7-15", len(res.Entries), res.Lost)
	}
}

// copyingValue copies on every read, like blocks in volumes and in the journal.
type copyingValue struct{ format.BytesValue }

func (v copyingValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	b, err := v.BytesValue.Slice(nil, offset, n)
	return append(vfs.ReadBuffer(buf, len(b))[:0], b...), err
}

// Returned entries must alias neither the reused read buffer nor the memory map.
func TestEntriesDoNotAliasTheReadBuffer(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: reads 132 large blocks")
	}

	sizes := []int{100, format.MaxStrideRead / 4} // strides that are read whole, and frame by frame
	for short := range 64 {
		sizes = append(sizes, format.MaxStrideRead-short) // frames just below and just above the buffer size
	}

	for k, size := range append(sizes, sizes...) {
		entry := func(i int) (*edge.EntryMetadata, []byte) {
			return &edge.EntryMetadata{Messages: 1, Producer: "p", Schema: []byte{byte(i)}},
				bytes.Repeat([]byte{byte(i)}, size)
		}
		next := edge.Position{Ledger: 3}
		stored := format.BytesValue(format.AppendBlock(nil, 1, next, 0, 40, entry))
		value := format.BlockValue(stored)
		if k < len(sizes) {
			value = copyingValue{stored}
		}

		blk, err := format.OpenBlock(3, 0, value)
		r := readState{maxEntries: 100, maxBytes: 4 << 20, buffer: make([]byte, format.MaxStrideRead)}
		if err == nil {
			err = r.readBlock(&blk, &next, edge.Position{Ledger: 3, Entry: 39})
		}

		if err != nil || len(r.result.Entries) != 40 {
			t.Fatalf("got %d entries, %v; want 40", len(r.result.Entries), err)
		}

		clear(r.buffer)
		clear(stored)

		for i, e := range r.result.Entries {
			if meta, data := entry(i); !reflect.DeepEqual(&e.Meta, meta) || !bytes.Equal(e.Data, data) {
				t.Errorf("entry %d of %d bytes has changed", i, size)
			}
		}
	}
}
