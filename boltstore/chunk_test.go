package boltstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

func TestChunkSurvives(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var entries []edge.Entry
		p := edge.Position{Ledger: rapid.Int64Min(1).Draw(t, "ledger"), Entry: rapid.Int64Range(0, 1<<40).Draw(t, "entry")}
		index := rapid.Uint64Max(1<<60).Draw(t, "index")
		next := index
		for i := range rapid.IntRange(1, 70).Draw(t, "n") {
			f := edge.EntryMetadata{Messages: rapid.Int32Range(1, 1000).Draw(t, "messages"), Producer: "p", PublishTime: int64(i)}
			if i%7 == 0 {
				f = drawEntryMeta(t)
				f.Messages = 1
			}
			entries = append(entries, edge.Entry{
				Position: edge.Position{Ledger: p.Ledger, Entry: p.Entry + int64(i)}, Index: next, Meta: f,
				Data: rapid.SliceOfN(rapid.Byte(), 0, 100).Draw(t, "data"),
			})
			next += uint64(f.Messages)
		}
		v := appendBlock([]byte("before"), p, index, len(entries), func(i int) (*edge.EntryMetadata, []byte) { return &entries[i].Meta, entries[i].Data })[6:]
		c, err := openBlock(p.Ledger, p.Entry, mmapValue(v))
		if err != nil || c.lastEntry() != entries[len(entries)-1].Position.Entry || c.messages != next-index {
			t.Fatalf("opened as %+v (%v)", c, err)
		}
		from := rapid.IntRange(0, len(entries)-1).Draw(t, "from")
		walk := c.framesFrom(p.Entry + int64(from))
		for _, want := range entries[from:] {
			f, ok := walk.readFrame()
			got, err := c.decode(f)
			if !ok || err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("entry %+v came back as %+v (%v)", want, got, err)
			}
		}
		if walk.more() {
			t.Fatal("there are more")
		}
		if _, err := openBlock(p.Ledger, p.Entry+1, mmapValue(v)); err == nil {
			t.Fatal("a chunk in a wrong place is not seen")
		}
	})
}

// TestDamagedChunk damages each byte of a chunk: it costs at most the entries up to
// the next mark, and none comes back changed.
func TestDamagedChunk(t *testing.T) {
	t.Run("read by strides", func(t *testing.T) { damageChunk(t, 0) })
	t.Run("read by frames", func(t *testing.T) { damageChunk(t, maxStrideRead/blockStride) })
}

func damageChunk(t *testing.T, padding int) {
	const n = 40
	entry := func(i int) (*edge.EntryMetadata, []byte) {
		return &edge.EntryMetadata{Messages: 1, Producer: "p", SequenceID: int64(i)}, fmt.Appendf(nil, "data %d%*s", i, padding, "")
	}
	clean := appendBlock(nil, edge.Position{Ledger: 3, Entry: 10}, 100, n, entry)
	head := blockHeaderSize + 2*offsetSize + 4
	for i := range clean {
		if bytes.HasPrefix(clean[i:], []byte("   ")) { // of padding the end will do
			continue
		}
		v := bytes.Clone(clean)
		v[i] ^= 0xff
		c, err := openBlock(3, 10, mmapValue(v))
		if (err != nil) != (i < head) {
			t.Fatalf("byte %d: open says %v", i, err)
		}
		if err != nil {
			continue
		}
		good := 0
		for walk := c.framesFrom(10); walk.more(); {
			f, ok := walk.readFrame()
			if !ok {
				continue
			}
			if e, err := c.decode(f); err == nil {
				k := int(e.Position.Entry - 10)
				if want, data := entry(k); e.Index != uint64(100+k) || e.Meta.SequenceID != want.SequenceID || !bytes.Equal(e.Data, data) {
					t.Fatalf("byte %d: entry %d came back as %+v", i, k, e)
				}
				good++
			}
		}
		if good < n-blockStride || good == n {
			t.Fatalf("byte %d: %d of %d entries are left", i, good, n)
		}
	}
}

// A read that begins behind a damaged length names what that hides, and ends where it was to end.
func TestAReadBehindDamageNamesWhatIsLost(t *testing.T) {
	at := func(entry int64) edge.Position { return edge.Position{Ledger: 3, Entry: entry} }
	v := appendBlock(nil, at(0), 0, 40, func(int) (*edge.EntryMetadata, []byte) { return &edge.EntryMetadata{Messages: 1}, []byte("m") })
	c, err := openBlock(3, 0, mmapValue(v))
	if err != nil {
		t.Fatal(err)
	}
	first, _ := new(c.framesFrom(0)).readFrame()
	v[len(v)-40*(8+len(first.body))+3] ^= 0xff // the length in the first frame's 8-byte header
	r, next := readState{maxEntries: 100, maxBytes: 1 << 20}, at(7)
	if err := r.readBlock(&c, &next, at(17)); err != nil {
		t.Fatal(err)
	}
	if b := r.result; !reflect.DeepEqual(b.Lost, []edge.Range{{First: at(7), Last: at(15)}}) || len(b.Entries) != 2 || b.Entries[0].Position != at(16) {
		t.Errorf("%d entries, lost %v", len(b.Entries), b.Lost)
	}
}

// metered is a value that counts what is read of it.
type metered struct {
	mmapValue
	bytes int
}

func (v *metered) slice(buf []byte, offset, n int) ([]byte, error) {
	v.bytes += n
	return v.mmapValue.slice(buf, offset, n)
}

// One of many large entries costs its own bytes, not those of its neighbours.
func TestALargeEntryIsReadAlone(t *testing.T) {
	const n, size = 20, 50_000
	entry := func(i int) (*edge.EntryMetadata, []byte) {
		return &edge.EntryMetadata{Messages: 1}, bytes.Repeat([]byte{byte(i)}, size)
	}
	all := appendBlock(nil, edge.Position{Ledger: 3}, 0, n, entry)
	for i := range n {
		v := &metered{mmapValue: all}
		c, err := openBlock(3, 0, v)
		if err != nil {
			t.Fatal(err)
		}
		walk := c.framesFrom(int64(i))
		f, _ := walk.readFrame()
		e, err := c.decode(f)
		if _, want := entry(i); err != nil || !bytes.Equal(e.Data, want) || v.bytes > size+1000 {
			t.Errorf("entry %d: %d bytes read, %v", i, v.bytes, err)
		}
	}
}

// Stores in the field have these sums.
func TestPlacedSumIsThatOfPlaceAndBytes(t *testing.T) {
	for _, p := range [][2]int64{{0, 0}, {1, 2}, {0x0102030405060708, -1}} {
		all := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, uint64(p[0])), uint64(p[1]))
		if got, want := positionCRC(p[0], p[1], []byte("entry")), crc32.Checksum(append(all, "entry"...), castagnoli); got != want {
			t.Errorf("at %v: %08x, want %08x", p, got, want)
		}
	}
}

// copied is a value that is read as those in volumes and in the journal are.
type copied struct{ mmapValue }

func (v copied) slice(buf []byte, offset, n int) ([]byte, error) {
	b, err := v.mmapValue.slice(nil, offset, n)
	return append(readBuffer(buf, len(b))[:0], b...), err
}

// The room that strides are read into is used again: nothing that a read returns lies in it, nor in the map.
func TestEntriesOutliveTheRoomOfTheirRead(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: reads 132 large chunks")
	}
	sizes := []int{100, maxStrideRead / 4} // strides that are read whole, and frame by frame
	for short := range 64 {
		sizes = append(sizes, maxStrideRead-short) // frames that just fit the room, and just do not
	}
	for k, size := range append(sizes, sizes...) {
		entry := func(i int) (*edge.EntryMetadata, []byte) {
			return &edge.EntryMetadata{Messages: 1, Producer: "p", Schema: []byte{byte(i)}}, bytes.Repeat([]byte{byte(i)}, size)
		}
		next := edge.Position{Ledger: 3}
		stored := mmapValue(appendBlock(nil, next, 0, 40, entry))
		value := blockValue(stored)
		if k < len(sizes) {
			value = copied{stored}
		}
		c, err := openBlock(3, 0, value)
		r := readState{maxEntries: 100, maxBytes: 4 << 20, buffer: make([]byte, maxStrideRead)}
		if err == nil {
			err = r.readBlock(&c, &next, edge.Position{Ledger: 3, Entry: 39})
		}
		if err != nil || len(r.result.Entries) != 40 {
			t.Fatalf("%d entries, %v", len(r.result.Entries), err)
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
