package format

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

func TestBlockRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var entries []edge.Entry
		p := edge.Position{
			Ledger: rapid.Int64Min(1).Draw(t, "ledger"),
			Entry:  rapid.Int64Range(0, 1<<40).Draw(t, "entry"),
		}
		index := rapid.Uint64Max(1<<60).Draw(t, "index")
		next := index
		for i := range rapid.IntRange(1, 70).Draw(t, "n") {
			meta := edge.EntryMetadata{
				Messages:    rapid.Int32Range(1, 1000).Draw(t, "messages"),
				Producer:    "p",
				PublishTime: int64(i),
			}
			if i%7 == 0 {
				meta = drawEntryMeta(t)
				meta.Messages = 1
			}

			entries = append(entries, edge.Entry{
				Position: edge.Position{Ledger: p.Ledger, Entry: p.Entry + int64(i)}, Index: next, Meta: meta,
				Data: rapid.SliceOfN(rapid.Byte(), 0, 100).Draw(t, "data"),
			})
			next += uint64(meta.Messages)
		}

		v := AppendBlock([]byte("before"), 1, p, index, len(entries), func(i int) (*edge.EntryMetadata, []byte) {
			return &entries[i].Meta, entries[i].Data
		})[6:]
		blk, err := OpenBlock(p.Ledger, p.Entry, BytesValue(v))
		if err != nil || blk.LastEntry() != entries[len(entries)-1].Position.Entry || blk.Messages != next-index {
			t.Fatalf("OpenBlock = %+v, %v", blk, err)
		}

		from := rapid.IntRange(0, len(entries)-1).Draw(t, "from")
		frames := blk.FramesFrom(p.Entry + int64(from))
		for _, want := range entries[from:] {
			f, ok := frames.ReadFrame()
			got, err := blk.Decode(f)
			if !ok || err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("entry %+v decoded as %+v, %v", want, got, err)
			}
		}

		if frames.More() {
			t.Fatal("More = true after the last entry")
		}

		if _, err := OpenBlock(p.Ledger, p.Entry+1, BytesValue(v)); err == nil {
			t.Fatal("OpenBlock accepted a block at the wrong position")
		}
	})
}

// Corrupting any byte loses one entry, and never yields an altered entry.
func TestCorruptBlockLosesOneEntry(t *testing.T) {
	t.Run("read by strides", func(t *testing.T) { corruptEachByte(t, 0) })
	t.Run("read by frames", func(t *testing.T) { corruptEachByte(t, MaxStrideRead/blockStride) })
}

func corruptEachByte(t *testing.T, padding int) {
	const n = 40
	entry := func(i int) (*edge.EntryMetadata, []byte) {
		return &edge.EntryMetadata{Messages: 1, Producer: "p", SequenceID: int64(i)}, fmt.Appendf(nil, "data %d%*s",
			i, padding, "")
	}
	clean := AppendBlock(nil, 1, edge.Position{Ledger: 3, Entry: 10}, 100, n, entry)
	head := BlockHeaderSize + 2*offsetSize + 4
	for i := range clean {
		if bytes.HasPrefix(clean[i:], []byte("   ")) { // test only the end of the padding
			continue
		}

		v := bytes.Clone(clean)
		v[i] ^= 0xff
		blk, err := OpenBlock(3, 10, BytesValue(v))
		if (err != nil) != (i < head) {
			t.Fatalf("byte %d: OpenBlock error = %v, want an error only for header bytes", i, err)
		}

		if err != nil {
			continue
		}

		good := 0
		for frames := blk.FramesFrom(10); frames.More(); {
			f, ok := frames.ReadFrame()
			if !ok {
				continue
			}

			if e, err := blk.Decode(f); err == nil {
				k := int(e.Position.Entry - 10)
				want, data := entry(k)
				if e.Index != uint64(100+k) || e.Meta.SequenceID != want.SequenceID || !bytes.Equal(e.Data, data) {
					t.Fatalf("byte %d: entry %d decoded as %+v", i, k, e)
				}

				good++
			}
		}

		if good != n-1 {
			t.Fatalf("byte %d: %d of %d entries are readable", i, good, n)
		}
	}
}

// countingValue counts the bytes that are read from it.
type countingValue struct {
	BytesValue
	bytes int
}

func (v *countingValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	v.bytes += n
	return v.BytesValue.Slice(buf, offset, n)
}

func TestLargeEntryIsReadWithoutNeighbors(t *testing.T) {
	const n, size = 20, 50_000
	entry := func(i int) (*edge.EntryMetadata, []byte) {
		return &edge.EntryMetadata{Messages: 1}, bytes.Repeat([]byte{byte(i)}, size)
	}
	all := AppendBlock(nil, 1, edge.Position{Ledger: 3}, 0, n, entry)
	for i := range n {
		v := &countingValue{BytesValue: all}
		blk, err := OpenBlock(3, 0, v)
		if err != nil {
			t.Fatal(err)
		}

		frames := blk.FramesFrom(int64(i))
		f, _ := frames.ReadFrame()
		e, err := blk.Decode(f)
		if _, want := entry(i); err != nil || !bytes.Equal(e.Data, want) || v.bytes > size+1000 {
			t.Errorf("entry %d: %d bytes read, %v", i, v.bytes, err)
		}
	}
}

// Existing data directories depend on these checksums.
func TestPositionCRCCoversPositionAndBytes(t *testing.T) {
	for _, p := range [][2]int64{{0, 0}, {1, 2}, {0x0102030405060708, -1}} {
		all := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, uint64(p[0])), uint64(p[1]))
		got := PositionCRC(p[0], p[1], []byte("entry"))
		want := crc32.Checksum(append(all, "entry"...), castagnoli)
		if got != want {
			t.Errorf("at %v: %08x, want %08x", p, got, want)
		}
	}
}
