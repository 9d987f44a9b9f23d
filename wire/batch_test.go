package wire_test

import (
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// compress compresses b as the official clients do.
func compress(t testing.TB, kind pulsarpb.CompressionType, b []byte) []byte {
	t.Helper()

	switch kind {
	case pulsarpb.CompressionType_LZ4:
		out := make([]byte, lz4.CompressBlockBound(len(b)))
		var c lz4.Compressor
		n, err := c.CompressBlock(b, out)
		if err != nil || n == 0 {
			t.Fatalf("lz4: %d, %v", n, err)
		}

		return out[:n]
	case pulsarpb.CompressionType_ZLIB:
		var out bytes.Buffer
		w := zlib.NewWriter(&out)
		if _, err := w.Write(b); err != nil {
			t.Fatal(err)
		}

		if err := w.Close(); err != nil {
			t.Fatal(err)
		}

		return out.Bytes()
	case pulsarpb.CompressionType_ZSTD:
		e, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()

		return e.EncodeAll(b, nil)
	case pulsarpb.CompressionType_SNAPPY:
		return snappy.Encode(nil, b)
	}

	return b
}

// zstdStream compresses b into a frame without a content size.
func zstdStream(t testing.TB, b []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	e, err := zstd.NewWriter(&out, zstd.WithEncoderConcurrency(1))
	if err != nil {
		t.Fatal(err)
	}

	if _, err := io.Copy(e, bytes.NewReader(b)); err != nil {
		t.Fatal(err)
	}

	if err := e.Close(); err != nil {
		t.Fatal(err)
	}

	return out.Bytes()
}

var kinds = []pulsarpb.CompressionType{
	pulsarpb.CompressionType_NONE, pulsarpb.CompressionType_LZ4, pulsarpb.CompressionType_ZLIB,
	pulsarpb.CompressionType_ZSTD, pulsarpb.CompressionType_SNAPPY,
}

// batch returns the payload of a batch of n messages. The odd ones set every metadata field.
func batch(t testing.TB, n int) []byte {
	t.Helper()
	var out []byte
	for i := range n {
		meta := &pulsarpb.SingleMessageMetadata{EventTime: proto.Uint64(uint64(100 + i))}
		if i%2 == 1 {
			meta.Properties = []*pulsarpb.KeyValue{{Key: proto.String("i"), Value: proto.String(fmt.Sprint(i))}}
			meta.PartitionKey = proto.String("key")
			meta.PartitionKeyB64Encoded = proto.Bool(true)
			meta.OrderingKey = []byte("o")
			meta.SequenceId = proto.Uint64(uint64(1000 + i))
			meta.NullValue = proto.Bool(true)
			meta.NullPartitionKey = proto.Bool(true)
			meta.CompactedOut = proto.Bool(true)
		}

		var err error
		if out, err = wire.AppendSingle(out, meta, []byte(strings.Repeat(fmt.Sprint("message ", i), i))); err != nil {
			t.Fatal(err)
		}
	}

	return out
}

func batchMetadata(n int, kind pulsarpb.CompressionType, size int64) *pulsarpb.MessageMetadata {
	meta := metadata()
	meta.NumMessagesInBatch = proto.Int32(int32(n))
	if kind != pulsarpb.CompressionType_NONE {
		meta.Compression = &kind
		meta.UncompressedSize = proto.Uint32(uint32(size))
	}

	return meta
}

func TestUnpackBatch(t *testing.T) {
	const n = 20
	plain := batch(t, n)
	var br wire.BatchReader
	defer br.Close()

	for _, kind := range append(kinds, kinds...) { // the second round reuses the decoders
		entry := build(t, batchMetadata(n, kind, int64(len(plain))), string(compress(t, kind, plain)))
		i := 0
		err := br.Unpack(entry, len(plain), func(s wire.SingleMessage) error {
			checkSingle(t, kind, i, s)
			i++
			return nil
		})
		if err != nil || i != n {
			t.Errorf("%s: %d messages, %v", kind, i, err)
		}

		if err := br.Unpack(entry, len(plain)-1, nil); !errors.Is(err, wire.ErrTooLarge) {
			t.Errorf("%s above the limit: %v", kind, err)
		}
	}
}

func checkSingle(t *testing.T, kind pulsarpb.CompressionType, i int, s wire.SingleMessage) {
	t.Helper()
	odd := i%2 == 1
	sequence := int64(3 + i) // derived from the batch's sequence ID
	if odd {
		sequence = int64(1000 + i)
	}

	if s.Index != i || s.SequenceID != sequence || s.EventTime != int64(100+i) ||
		string(s.Payload) != strings.Repeat(fmt.Sprint("message ", i), i) ||
		s.HasKey != odd || s.KeyB64 != odd || s.NullKey != odd || s.NullValue != odd || s.CompactedOut != odd ||
		s.HasOrderingKey != odd {
		t.Errorf("%s: message %d: %+v", kind, i, s)
	}

	hasProperty := len(s.Properties) == 1 && string(s.Properties[0].Key) == "i" &&
		string(s.Properties[0].Value) == fmt.Sprint(i)
	hasKeys := string(s.Key) == "key" && string(s.OrderingKey) == "o"
	lacksFields := odd && (!hasProperty || !hasKeys)
	if lacksFields || (!odd && len(s.Properties) > 0) {
		t.Errorf("%s: message %d: %+v", kind, i, s)
	}
}

func TestUnpackSingleMessage(t *testing.T) {
	for _, kind := range kinds {
		for _, payload := range []string{"", "x", strings.Repeat("a payload that can be compressed ", 100)} {
			meta := metadata()
			meta.PartitionKey = proto.String("k")
			meta.OrderingKey = []byte("o")
			meta.Properties = []*pulsarpb.KeyValue{
				{Key: proto.String("a"), Value: proto.String("1")},
				{Key: proto.String("a"), Value: proto.String("2")},
			}
			compressed := []byte(payload)
			if kind != pulsarpb.CompressionType_NONE && payload != "" {
				meta.Compression = &kind
				meta.UncompressedSize = proto.Uint32(uint32(len(payload)))
				if kind != pulsarpb.CompressionType_LZ4 || len(payload) > 1 { // lz4 does not compress a single byte
					compressed = compress(t, kind, compressed)
				} else {
					compressed = []byte{0x10, 'x'}
				}
			}

			visits := 0
			err := wire.Unpack(build(t, meta, string(compressed)), 1<<20, func(s wire.SingleMessage) error {
				visits++
				if string(s.Payload) != payload || string(s.Key) != "k" || !s.HasKey || string(s.OrderingKey) != "o" ||
					s.SequenceID != 3 || len(s.Properties) != 2 || string(s.Properties[1].Value) != "2" {
					t.Errorf("%s: %+v", kind, s)
				}

				return nil
			})
			if err != nil || visits != 1 {
				t.Errorf("%s, %d bytes: %d visits, %v", kind, len(payload), visits, err)
			}
		}
	}
}

// An empty payload may or may not be compressed.
func TestUnpackEmpty(t *testing.T) {
	for _, kind := range kinds {
		for name, payload := range map[string][]byte{"": nil, "compressed": emptyOf(t, kind)} {
			meta := metadata()
			meta.Compression = &kind
			meta.UncompressedSize = proto.Uint32(0)
			err := wire.Unpack(build(t, meta, string(payload)), 1<<20, func(s wire.SingleMessage) error {
				if len(s.Payload) > 0 {
					t.Errorf("%s: %q", kind, s.Payload)
				}

				return nil
			})
			if err != nil {
				t.Errorf("%s %s: %v", kind, name, err)
			}
		}
	}
}

func emptyOf(t *testing.T, kind pulsarpb.CompressionType) []byte {
	if kind == pulsarpb.CompressionType_LZ4 {
		return []byte{0} // what the Go client writes
	}

	return compress(t, kind, nil)
}

func TestUnpackZstdStream(t *testing.T) {
	plain := batch(t, 10)
	entry := build(t, batchMetadata(10, pulsarpb.CompressionType_ZSTD, int64(len(plain))), string(zstdStream(t, plain)))
	n := 0
	if err := wire.Unpack(entry, 1<<20, func(wire.SingleMessage) error { n++; return nil }); err != nil || n != 10 {
		t.Errorf("%d, %v", n, err)
	}
}

// No message of an invalid entry is visited.
func TestUnpackRefuses(t *testing.T) {
	const n = 3
	plain := batch(t, n)
	encrypted := batchMetadata(n, 0, 0)
	encrypted.EncryptionKeys = []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte{1}}}
	cases := []struct {
		name    string
		meta    *pulsarpb.MessageMetadata
		payload []byte
		want    error
	}{
		{"too few messages", batchMetadata(n+1, 0, 0), plain, wire.ErrCount},
		{"too many messages", batchMetadata(n-1, 0, 0), plain, wire.ErrCount},
		{"count 0", batchMetadata(0, 0, 0), plain, wire.ErrCount},
		{"count -1", batchMetadata(-1, 0, 0), plain, wire.ErrCount},
		{"count 2^31-1", batchMetadata(1<<31-1, 0, 0), []byte("ten bytes "), wire.ErrMetadata},
		{"truncated payload", batchMetadata(n, 0, 0), plain[:len(plain)-1], wire.ErrMetadata},
		{"single size beyond", batchMetadata(1, 0, 0), []byte{0, 0, 0, 9, 1}, wire.ErrMetadata},
		{"no payload size", batchMetadata(1, 0, 0), []byte{0, 0, 0, 2, 0x28, 1}, wire.ErrMetadata},
		{
			"negative payload size", batchMetadata(1, 0, 0),
			unhex(t, "0000000b 18ffffffffffffffffff01"), wire.ErrMetadata,
		},
		{"payload size beyond", batchMetadata(1, 0, 0), []byte{0, 0, 0, 2, 0x18, 1}, wire.ErrMetadata},
		{"single garbage", batchMetadata(1, 0, 0), []byte{0, 0, 0, 1, 0xff}, wire.ErrMetadata},
		{"half a property", batchMetadata(1, 0, 0), unhex(t, "00000007 1800 0a03 0a0161"), wire.ErrMetadata},
		{"encrypted", encrypted, plain, wire.ErrEncrypted},
		{"unknown compression", batchMetadata(n, 77, int64(len(plain))), plain, wire.ErrCompression},
	}
	size := int64(len(plain))
	for _, kind := range kinds[1:] {
		compressed := compress(t, kind, plain)
		for name, c := range map[string]struct {
			size    int64
			payload []byte
			want    error
		}{
			"claims less":   {size - 1, compressed, wire.ErrCompression},
			"claims more":   {size + 1, compressed, wire.ErrCompression},
			"claims 4 GiB":  {1<<32 - 1, compressed, wire.ErrTooLarge},
			"claims zero":   {0, compressed, wire.ErrCompression},
			"truncated":     {size, compressed[:len(compressed)-10], wire.ErrCompression},
			"empty payload": {size, nil, wire.ErrCompression},
			"garbage":       {size, []byte{0xff, 0x13, 0x37, 0, 0xff}, wire.ErrCompression},
		} {
			cases = append(cases, struct {
				name    string
				meta    *pulsarpb.MessageMetadata
				payload []byte
				want    error
			}{kind.String() + " " + name, batchMetadata(n, kind, c.size), c.payload, c.want})
		}
	}

	for _, c := range cases {
		err := wire.Unpack(build(t, c.meta, string(c.payload)), 1<<20, func(wire.SingleMessage) error {
			t.Errorf("%s: visited", c.name)
			return nil
		})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestUnpackStops(t *testing.T) {
	stop := errors.New("stop")
	visits := 0
	err := wire.Unpack(build(t, batchMetadata(5, 0, 0), string(batch(t, 5))), 1<<20, func(wire.SingleMessage) error {
		if visits++; visits == 2 {
			return stop
		}

		return nil
	})
	if err != stop || visits != 2 {
		t.Errorf("%d visits, %v", visits, err)
	}
}

func TestBatchReaderIsConcurrencySafe(t *testing.T) {
	plain := batch(t, 50)
	var br wire.BatchReader
	defer br.Close()

	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			kind := kinds[1+i%4]
			entry := build(t, batchMetadata(50, kind, int64(len(plain))), string(compress(t, kind, plain)))
			for range 50 {
				n := 0
				err := br.Unpack(entry, 1<<20, func(wire.SingleMessage) error { n++; return nil })
				if err != nil || n != 50 {
					t.Errorf("%s: %d, %v", kind, n, err)
					return
				}
			}
		})
	}

	all.Wait()
}

// A payload that decompresses to far more than it claims allocates only the claimed size.
func TestUnpackBomb(t *testing.T) {
	bomb := make([]byte, 8<<20)
	for _, kind := range kinds[1:] {
		compressed := compress(t, kind, bomb)
		entry := build(t, batchMetadata(1, kind, 1000), string(compressed))
		var br wire.BatchReader
		var before, after runtime.MemStats
		for i := range 2 { // the first call creates the decoders
			runtime.ReadMemStats(&before)
			if err := br.Unpack(entry, 1<<20, nil); !errors.Is(err, wire.ErrCompression) {
				t.Errorf("%s: %v", kind, err)
			}

			runtime.ReadMemStats(&after)
			if got := after.TotalAlloc - before.TotalAlloc; i == 1 && got > 64<<10 {
				t.Errorf("%s: %d bytes allocated", kind, got)
			}
		}

		br.Close()
	}
}

const unpackLimit = 1 << 20

// keyedBatch returns a batch of five messages, one without a key and one empty.
func keyedBatch(t testing.TB, kind pulsarpb.CompressionType) []byte {
	t.Helper()
	var payload []byte
	var err error
	for i, key := range []string{"a", "", "b", "a", "c"} {
		s := &pulsarpb.SingleMessageMetadata{SequenceId: proto.Uint64(uint64(i))}
		if key != "" {
			s.PartitionKey = proto.String(key)
		}

		content := fmt.Sprintf("content %d", i)
		if key == "c" {
			content = ""
		}

		if payload, err = wire.AppendSingle(payload, s, []byte(content)); err != nil {
			t.Fatal(err)
		}
	}

	meta := &pulsarpb.MessageMetadata{
		ProducerName:       proto.String("p"),
		SequenceId:         proto.Uint64(0),
		PublishTime:        proto.Uint64(7),
		NumMessagesInBatch: proto.Int32(5),
		Compression:        kind.Enum(),
		UncompressedSize:   proto.Uint32(uint32(len(payload))),
	}
	meta.ProtoReflect().SetUnknown([]byte("\xc2\x3e\x02hi")) // field 1000
	entry, err := wire.Build(meta, compress(t, kind, payload))
	if err != nil {
		t.Fatal(err)
	}

	return entry
}

func seenKeys(t testing.TB, entry []byte) (all []string) {
	t.Helper()
	var br wire.BatchReader
	defer br.Close()

	err := br.Keys(entry, unpackLimit, func(k wire.MessageKey) {
		all = append(all, fmt.Sprintf("%d %s has:%t null:%t", k.Index, k.Key, k.HasKey, k.Tombstone))
	})
	if err != nil {
		t.Fatal(err)
	}

	return all
}

func TestFilterBatch(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind.String(), func(t *testing.T) {
			var br wire.BatchReader
			defer br.Close()

			entry := keyedBatch(t, kind)
			want := []string{"0 a has:true null:false", "1  has:false null:false", "2 b has:true null:false",
				"3 a has:true null:false", "4 c has:true null:true"}
			if got := seenKeys(t, entry); !slices.Equal(got, want) {
				t.Fatalf("keys %q, want %q", got, want)
			}

			filtered, err := br.FilterBatch(entry, unpackLimit, func(i int) bool { return i == 2 || i == 3 })
			if err != nil {
				t.Fatal(err)
			}

			filtered, err = br.FilterBatch(filtered, unpackLimit, func(i int) bool { return i != 3 })
			if err != nil { // filter a filtered batch
				t.Fatal(err)
			}

			if got := seenKeys(t, filtered); !slices.Equal(got, want[2:3]) {
				t.Errorf("keys of the rest %q, want %q", got, want[2:3])
			}

			checkFiltered(t, entry, filtered)
		})
	}
}

// checkFiltered compares a filtered batch with the original.
func checkFiltered(t *testing.T, entry, filtered []byte) {
	t.Helper()
	before, err := wire.ParseMessage(entry)
	if err != nil {
		t.Fatal(err)
	}

	after, err := wire.ParseMessage(filtered)
	if err != nil {
		t.Fatal(err)
	}

	if after.NumMessages != before.NumMessages || after.Compression != before.Compression || !after.HasChecksum {
		t.Errorf("header %+v, before %+v", after, before)
	}

	var m pulsarpb.MessageMetadata
	if err := proto.Unmarshal(after.Metadata, &m); err != nil || len(m.ProtoReflect().GetUnknown()) == 0 {
		t.Errorf("the unknown field is gone: %v", err)
	}

	var got []string
	err = wire.Unpack(filtered, unpackLimit, func(s wire.SingleMessage) error {
		got = append(got, fmt.Sprintf("%d %q out:%t", s.Index, s.Payload, s.CompactedOut))
		return nil
	})
	want := []string{`0 "" out:true`, `1 "" out:true`, `2 "content 2" out:false`, `3 "" out:true`, `4 "" out:true`}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("messages %q, %v", got, err)
	}
}

func TestKeysOfSingleMessage(t *testing.T) {
	type meta = pulsarpb.MessageMetadata
	encryptionKeys := []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte("v")}}

	for _, tc := range []struct {
		name    string
		set     func(*meta)
		payload string
		want    string
	}{
		{"plain", func(m *meta) {}, "x", "0  has:false null:false"},
		{"with a key", func(m *meta) { m.PartitionKey = proto.String("k") }, "x", "0 k has:true null:false"},
		{"empty", func(m *meta) { m.PartitionKey = proto.String("k") }, "", "0 k has:true null:true"},
		{"null", func(m *meta) {
			m.PartitionKey = proto.String("k")
			m.NullValue = proto.Bool(true)
		}, "x", "0 k has:true null:true"},
		{"encrypted", func(m *meta) {
			m.PartitionKey = proto.String("k")
			m.EncryptionKeys = encryptionKeys
		}, "x", "0 k has:true null:false"},
		{"encrypted and empty", func(m *meta) {
			m.PartitionKey = proto.String("k")
			m.EncryptionKeys = encryptionKeys
			m.UncompressedSize = proto.Uint32(0)
		}, "x", "0 k has:true null:true"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := &meta{ProducerName: proto.String("p"), SequenceId: proto.Uint64(0), PublishTime: proto.Uint64(7)}
			tc.set(m)
			entry, err := wire.Build(m, []byte(tc.payload))
			if err != nil {
				t.Fatal(err)
			}

			if got := seenKeys(t, entry); !slices.Equal(got, []string{tc.want}) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func TestFilterBatchErrors(t *testing.T) {
	var br wire.BatchReader
	defer br.Close()

	entry := keyedBatch(t, pulsarpb.CompressionType_LZ4)
	if _, err := br.FilterBatch(entry, 10, func(int) bool { return true }); !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("over the limit: %v", err)
	}

	if err := br.Keys(entry, 10, func(wire.MessageKey) { t.Error("visited") }); !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("Keys over the limit: %v", err)
	}

	unbatched, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName: proto.String("p"), SequenceId: proto.Uint64(0), PublishTime: proto.Uint64(7),
	}, []byte("x"))
	if err != nil {
		t.Fatal(err)
	}

	if _, err := br.FilterBatch(unbatched, unpackLimit, func(int) bool { return true }); err == nil {
		t.Error("FilterBatch accepted a single message")
	}
}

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
		if !errors.Is(err, want) || (err == nil && seen != n) {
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
		meta.Compression = &kind
		meta.UncompressedSize = proto.Uint32(uint32(len(zeros)))
		err := wire.Unpack(build(t, meta, string(compress(t, kind, zeros))), len(zeros),
			func(wire.SingleMessage) error { return nil })
		if err != nil {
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
func TestFilterBatchKeepsCompression(t *testing.T) {
	var plain []byte
	for range 2 {
		var err error
		plain, err = wire.AppendSingle(plain, &pulsarpb.SingleMessageMetadata{},
			[]byte(strings.Repeat("reading ", 20_000)))
		if err != nil {
			t.Fatal(err)
		}
	}

	var br wire.BatchReader
	defer br.Close()

	for _, kind := range kinds[1:] {
		entry := build(t, batchMetadata(2, kind, int64(len(plain))), string(compress(t, kind, plain)))
		filtered, err := br.FilterBatch(entry, len(plain), func(i int) bool { return i == 1 })
		if err != nil || len(filtered) > len(plain)/10 {
			t.Errorf("%s: %d bytes became %d, error %v", kind, len(entry), len(filtered), err)
		}
	}
}

// The placeholder for a removed message is longer than an empty message.
func TestFilterBatchOfEmptyMessages(t *testing.T) {
	var plain []byte
	for _, payload := range []string{"", "", "kept", "", "removed, and long enough", "also kept"} {
		plain, _ = wire.AppendSingle(plain, &pulsarpb.SingleMessageMetadata{}, []byte(payload))
	}

	var br wire.BatchReader
	defer br.Close()

	entry := build(t, batchMetadata(6, pulsarpb.CompressionType_ZLIB, int64(len(plain))),
		string(compress(t, pulsarpb.CompressionType_ZLIB, plain)))
	filtered, err := br.FilterBatch(entry, 1<<20, func(i int) bool { return i == 2 || i == 5 })
	got := ""
	if err == nil {
		err = br.Unpack(filtered, 1<<20, func(s wire.SingleMessage) error {
			got += string(s.Payload) + ";"
			return nil
		})
	}

	if want := ";;kept;;;also kept;"; err != nil || got != want {
		t.Errorf("got %q, error %v, want %q", got, err, want)
	}
}
