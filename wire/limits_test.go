package wire_test

import (
	"bytes"
	"compress/zlib"
	"errors"
	"runtime"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// allocated returns the number of bytes that fn allocates.
func allocated(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// The Java client flushes its zlib stream but never finishes it.
func TestUnpackAcceptsUnfinishedZlibStream(t *testing.T) {
	const n = 20
	plain := batch(t, n)
	var stream bytes.Buffer
	w := zlib.NewWriter(&stream)
	if _, err := w.Write(plain); err != nil {
		t.Fatal(err)
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	for extra, want := range map[int]error{0: nil, -1: wire.ErrCompression, 1: wire.ErrCompression} {
		entry := build(t, batchMetadata(n, pulsarpb.CompressionType_ZLIB, int64(len(plain)+extra)), stream.String())
		seen := 0
		err := wire.Unpack(entry, 1<<20, func(wire.SingleMessage) error { seen++; return nil })
		if !errors.Is(err, want) || err == nil && seen != n {
			t.Errorf("size off by %d: %d messages, error %v, want %v", extra, seen, err, want)
		}
	}
}

func TestUnpackDoesNotAllocateForImpossibleSize(t *testing.T) {
	const claimed = 8 << 20
	for _, kind := range kinds[1:] {
		payload := compress(t, kind, batch(t, 3))
		if kind == pulsarpb.CompressionType_SNAPPY {
			payload = []byte{0x80, 0x80, 0x80, 0x04, 0, 'x'} // the block's own header repeats the claim
		}
		entry := build(t, batchMetadata(3, kind, claimed), string(payload))
		var err error
		n := allocated(func() { err = wire.Unpack(entry, claimed, nil) })
		if !errors.Is(err, wire.ErrCompression) || n > claimed/8 {
			t.Errorf("%s: allocated %d bytes for an entry of %d, error %v", kind, n, len(entry), err)
		}
	}
}

func TestUnpackAcceptsHighestCompressionRatios(t *testing.T) {
	zeros := make([]byte, 4<<20)
	for _, kind := range kinds[1:] {
		meta := metadata()
		meta.Compression, meta.UncompressedSize = &kind, proto.Uint32(uint32(len(zeros)))
		if err := wire.Unpack(build(t, meta, string(compress(t, kind, zeros))), len(zeros), func(wire.SingleMessage) error { return nil }); err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

func TestUnpackLimitsProperties(t *testing.T) {
	properties := make([]*pulsarpb.KeyValue, 100_000)
	for i := range properties {
		properties[i] = &pulsarpb.KeyValue{Key: new(""), Value: new("")}
	}
	single, err := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{Properties: properties}, nil)
	if err != nil {
		t.Fatal(err)
	}
	meta := metadata()
	meta.Properties = properties
	for name, entry := range map[string][]byte{
		"batched":   build(t, batchMetadata(1, pulsarpb.CompressionType_NONE, 0), string(single)),
		"unbatched": build(t, meta, ""),
	} {
		n := allocated(func() { err = wire.Unpack(entry, 1<<20, func(wire.SingleMessage) error { return nil }) })
		if !errors.Is(err, wire.ErrTooLarge) || n > 4<<20 {
			t.Errorf("%s: allocated %d bytes, error %v", name, n, err)
		}
	}
}

// A batch that fit into a frame when compressed must still fit after compaction.
func TestThinKeepsBatchCompressed(t *testing.T) {
	var plain []byte
	for range 2 {
		var err error
		if plain, err = wire.AppendSingle(plain, &pulsarpb.SingleMessageMetadata{}, []byte(strings.Repeat("reading ", 20_000))); err != nil {
			t.Fatal(err)
		}
	}
	var u wire.BatchReader
	defer u.Close()
	for _, kind := range kinds[1:] {
		entry := build(t, batchMetadata(2, kind, int64(len(plain))), string(compress(t, kind, plain)))
		thin, err := u.FilterBatch(entry, len(plain), func(i int) bool { return i == 1 })
		if err != nil || len(thin) > len(plain)/10 {
			t.Errorf("%s: %d bytes became %d, error %v", kind, len(entry), len(thin), err)
		}
	}
}

// The placeholder for a removed message is longer than an empty message.
func TestThinOfEmptyMessagesKeepsTheOthers(t *testing.T) {
	var plain []byte
	for _, payload := range []string{"", "", "kept", "", "removed, and long enough", "also kept"} {
		plain, _ = wire.AppendSingle(plain, &pulsarpb.SingleMessageMetadata{}, []byte(payload))
	}
	var u wire.BatchReader
	defer u.Close()
	entry := build(t, batchMetadata(6, pulsarpb.CompressionType_ZLIB, int64(len(plain))), string(compress(t, pulsarpb.CompressionType_ZLIB, plain)))
	thin, err := u.FilterBatch(entry, 1<<20, func(i int) bool { return i == 2 || i == 5 })
	got := ""
	if err == nil {
		err = u.Unpack(thin, 1<<20, func(s wire.SingleMessage) error { got += string(s.Payload) + ";"; return nil })
	}
	if want := ";;kept;;;also kept;"; err != nil || got != want {
		t.Errorf("got %q, error %v, want %q", got, err, want)
	}
}
