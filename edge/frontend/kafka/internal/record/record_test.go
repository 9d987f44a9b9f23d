package record

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"wayside/edge"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const testLimit = 1 << 20

// fataler is what *testing.T and *rapid.T have in common.
type fataler interface {
	Helper()
	Fatalf(format string, args ...any)
}

// testRecord is a record as a client sees it.
type testRecord struct {
	Delta      int32 // from the offset of the batch
	Timestamp  int64
	Key, Value []byte
	Headers    []kmsg.Header
}

// compressor is one way in which clients compress records.
type compressor struct {
	name     string
	codec    codec
	compress func([]byte) []byte
}

func compressors() []compressor {
	stream := func(open func(io.Writer) io.WriteCloser) func([]byte) []byte {
		return func(plain []byte) []byte {
			var out bytes.Buffer
			w := open(&out)
			w.Write(plain)
			w.Close()

			return out.Bytes()
		}
	}
	gzipWriter, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed)
	gzipped := stream(func(w io.Writer) io.WriteCloser { gzipWriter.Reset(w); return gzipWriter })
	lz4Frame := func(opts ...lz4.Option) func([]byte) []byte {
		return stream(func(w io.Writer) io.WriteCloser {
			zw := lz4.NewWriter(w)
			zw.Apply(opts...)
			return zw
		})
	}
	zstdWriter, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(1<<18))

	return []compressor{
		{"none", codecNone, slices.Clone[[]byte]},
		{"gzip", codecGzip, gzipped},
		{
			"gzip with two members",
			codecGzip,
			func(b []byte) []byte { return append(gzipped(b[:len(b)-1]), gzipped(b[len(b)-1:])...) },
		},
		{"snappy", codecSnappy, func(b []byte) []byte { return snappy.Encode(nil, b) }},
		{"snappy-java", codecSnappy, func(b []byte) []byte {
			out := []byte("\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01")
			for part := range slices.Chunk(b, 32<<10) {
				block := snappy.Encode(nil, part)
				out = append(binary.BigEndian.AppendUint32(out, uint32(len(block))), block...)
			}

			return out
		}},
		{"lz4", codecLZ4, lz4Frame(lz4.BlockSizeOption(lz4.Block64Kb), lz4.ChecksumOption(false))},
		{"lz4 with all options", codecLZ4, func(b []byte) []byte {
			return lz4Frame(lz4.BlockSizeOption(lz4.Block256Kb), lz4.BlockChecksumOption(true),
				lz4.SizeOption(uint64(len(b))))(b)
		}},
		{"zstd", codecZstd, func(b []byte) []byte { return zstdWriter.EncodeAll(b, nil) }},
		{"zstd without a size", codecZstd, func(b []byte) []byte {
			var out bytes.Buffer
			zstdWriter.Reset(&out)
			zstdWriter.Write(b)
			zstdWriter.Flush()
			zstdWriter.Close()

			return out.Bytes()
		}},
	}
}

// encodeRecords encodes records with franz-go, for a base timestamp of 0.
func encodeRecords(records ...testRecord) (out []byte) {
	for i, r := range records {
		k := kmsg.Record{
			TimestampDelta64: r.Timestamp,
			OffsetDelta:      int32(i),
			Key:              r.Key,
			Value:            r.Value,
			Headers:          r.Headers,
		}
		k.Length = int32(len(k.AppendTo(nil)) - 1)
		out = k.AppendTo(out)
	}

	return out
}

// encodeBatch returns a batch with a correct length and checksum.
func encodeBatch(c codec, count int, records []byte, changes ...func(*kmsg.RecordBatch)) []byte {
	b := kmsg.RecordBatch{
		Magic:           2,
		Attributes:      int16(c),
		ProducerID:      -1,
		NumRecords:      int32(count),
		LastOffsetDelta: int32(count - 1),
		Records:         records,
	}
	for _, change := range changes {
		change(&b)
	}

	b.Length = int32(49 + len(b.Records))
	out := b.AppendTo(nil)
	binary.BigEndian.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))

	return out
}

// convert returns the entry for a batch, and the bytes that were charged for it.
func convert(c *Converter, data []byte, limit int) (entry []byte, charged int64, err error) {
	b, err := Parse(data)
	if err != nil {
		return nil, 0, err
	}

	lease := memory.NewLimiter(32<<20).ForceAcquire(memory.PoolPublish, 0)
	defer lease.Release()

	entries, err := c.Entries(&b, Origin{Producer: "p", Sequence: 7, Received: 99}, Limits{limit, limit, limit}, &lease)
	if len(entries) > 0 {
		entry = entries[0]
	}

	return entry, lease.Bytes(), err
}

func stored(t fataler, data []byte) *edge.Entry {
	t.Helper()
	m, err := wire.ParseMessage(data)
	if err != nil {
		t.Fatalf("parse entry: %v", err)
	}

	return &edge.Entry{Index: 1000, Meta: inproc.EntryMetadata(&m), Data: data}
}

// fetch converts an entry and decodes the batch with franz-go.
func fetch(t fataler, data []byte) (records []testRecord) {
	t.Helper()
	var batches wire.BatchReader
	defer batches.Close()

	e := stored(t, data)
	out, err := AppendBatch([]byte("x"), e, &batches, testLimit)
	if err != nil {
		t.Fatalf("AppendBatch: %v", err)
	}

	out = out[1:]
	if most, _ := Sizes(e, testLimit); len(out) > most {
		t.Fatalf("the batch has %d bytes, but Sizes allows %d", len(out), most)
	}

	var b kmsg.RecordBatch
	if err := b.ReadFrom(out); err != nil {
		t.Fatalf("decode batch: %v", err)
	}

	if b.FirstOffset != 1000 || b.LastOffsetDelta != e.Meta.Messages-1 || int(b.Length) != len(out)-12 ||
		b.Magic != 2 || b.ProducerID != -1 ||
		uint32(b.CRC) != crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)) {
		t.Fatalf("wrong header: %x", out[:HeaderSize])
	}

	highest := int64(-1)
	for rest := b.Records; len(rest) > 0; {
		size, n := binary.Varint(rest)
		var r kmsg.Record
		if err := r.ReadFrom(rest[:n+int(size)]); err != nil {
			t.Fatalf("decode record: %v", err)
		}

		if len(r.Headers) == 0 {
			r.Headers = nil
		}

		records = append(records, testRecord{
			r.OffsetDelta, b.FirstTimestamp + r.TimestampDelta64, r.Key, r.Value, r.Headers,
		})
		rest = rest[n+int(size):]
		highest = max(highest, b.FirstTimestamp+r.TimestampDelta64)
	}

	if int(b.NumRecords) != len(records) || b.MaxTimestamp != highest {
		t.Fatalf("the header has %d records up to time %d, the batch %d up to %d",
			b.NumRecords, b.MaxTimestamp, len(records), highest)
	}

	return records
}

func TestRecordsAreFetchedAsTheyWereProduced(t *testing.T) {
	data := rapid.OneOf(
		rapid.Just([]byte(nil)), rapid.Just([]byte{}), rapid.Just([]byte("0")),
		rapid.Map(rapid.String(), func(s string) []byte { return []byte(s) }),
		rapid.SliceOfN(rapid.Byte(), 1, 20),
		rapid.Map(rapid.IntRange(1, 9000), func(n int) []byte { return bytes.Repeat([]byte{byte(n)}, n) }),
	)
	namePart := rapid.SampledFrom([]string{"a", "ü", ";", nullSuffix, base64Suffix, timestampProperty})
	header := rapid.Custom(func(t *rapid.T) kmsg.Header {
		return kmsg.Header{
			Key:   strings.Join(rapid.SliceOfN(namePart, 0, 3).Draw(t, "name"), ""),
			Value: data.Draw(t, "value"),
		}
	})
	one := rapid.Custom(func(t *rapid.T) (r testRecord) {
		r.Timestamp = rapid.Int64().Draw(t, "timestamp")
		r.Key = data.Draw(t, "key")
		r.Value = data.Draw(t, "value")
		r.Headers = append(r.Headers, rapid.SliceOfN(header, 0, 4).Draw(t, "headers")...)

		return r
	})
	var c Converter
	defer c.Close()

	all := compressors()
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOfN(one, 1, 10).Draw(t, "records")
		with := all[rapid.IntRange(0, len(all)-1).Draw(t, "compressor")]

		for i := range want {
			want[i].Delta = int32(i)
		}

		entry, charged, err := convert(&c,
			encodeBatch(with.codec, len(want), with.compress(encodeRecords(want...))), testLimit)
		if err != nil {
			t.Fatalf("%s: %v", with.name, err)
		}

		if cap(entry) != len(entry) || charged < int64(len(entry)) {
			t.Fatalf("the entry has %d bytes in a buffer of %d, and %d were charged", len(entry), cap(entry), charged)
		}

		if got := fetch(t, entry); !reflect.DeepEqual(got, want) {
			t.Fatalf("%s:\ngot  %v\nwant %v", with.name, got, want)
		}

		wire.Unpack(entry, testLimit, func(s wire.SingleMessage) error {
			if !utf8.Valid(s.Key) || slices.ContainsFunc(s.Properties, func(p wire.Property) bool {
				return !utf8.Valid(p.Value)
			}) {
				t.Fatalf("a key or property is not UTF-8: %+v", s)
			}

			return nil
		})
	})
}

func keyValue(key, value string) *pulsarpb.KeyValue {
	return &pulsarpb.KeyValue{Key: &key, Value: &value}
}

func TestPulsarClientsSeeKeysTimesAndProperties(t *testing.T) {
	headers := []kmsg.Header{
		{Key: "a", Value: []byte("1")},
		{Key: "a"},
		{Key: "b", Value: []byte{0xff}},
		{Key: "c;null", Value: []byte("x")},
	}
	records := encodeRecords(testRecord{Timestamp: 500, Key: []byte{0xfe}, Value: []byte("v"), Headers: headers},
		testRecord{Timestamp: -1})
	entry, _, err := convert(&Converter{}, encodeBatch(codecNone, 2, records), testLimit)
	if err != nil {
		t.Fatal(err)
	}

	m, _ := wire.ParseMessage(entry)
	if string(m.ProducerName) != "p" || m.SequenceID != 7 || m.HighestSequenceID != 8 || m.PublishTime != 500 ||
		string(m.PartitionKey) != "/g==" || !m.PartitionKeyB64 {
		t.Errorf("wrong metadata: %+v", m)
	}

	rest := m.Payload
	for _, want := range []*pulsarpb.SingleMessageMetadata{
		{
			PayloadSize:            new(int32(1)),
			EventTime:              new(uint64(500)),
			PartitionKey:           new("/g=="),
			PartitionKeyB64Encoded: new(true),
			Properties: []*pulsarpb.KeyValue{
				keyValue("a", "1"), keyValue("a;null", ""), keyValue("b;base64", "/w=="),
				keyValue("c;null;base64", "eA=="),
			},
		},
		{
			PayloadSize: new(int32(0)),
			NullValue:   new(true),
			Properties:  []*pulsarpb.KeyValue{keyValue("kafka.timestamp", "-1")},
		},
	} {
		var got pulsarpb.SingleMessageMetadata
		end := 4 + binary.BigEndian.Uint32(rest)
		if err := proto.Unmarshal(rest[4:end], &got); err != nil || !proto.Equal(&got, want) {
			t.Fatalf("got %v and error %v, want %v", &got, err, want)
		}

		rest = rest[end+uint32(got.GetPayloadSize()):]
	}
}

func TestCompressedBatchIsStoredWithLZ4IfThatIsSmaller(t *testing.T) {
	noise := make([]byte, 300<<10) // several blocks of each codec
	rand.NewChaCha8([32]byte{}).Read(noise)
	var c Converter
	defer c.Close()

	for _, with := range compressors() {
		for _, value := range [][]byte{noise, bytes.Repeat(noise[:300], 1<<10)} {
			entry, _, err := convert(&c, encodeBatch(with.codec, 1,
				with.compress(encodeRecords(testRecord{Timestamp: 1, Value: value}))), testLimit)
			if err != nil {
				t.Fatalf("%s: %v", with.name, err)
			}

			small := len(entry) < len(value)/10
			want := with.codec != codecNone && &value[0] != &noise[0]
			if small != want {
				t.Errorf("%s: %d bytes became an entry of %d", with.name, len(value), len(entry))
			}

			if !bytes.Equal(fetch(t, entry)[0].Value, value) {
				t.Errorf("%s: the value has changed", with.name)
			}
		}
	}
}

func TestLZ4BlocksMayReferToEarlierOnes(t *testing.T) {
	const frame = "\x04\x22\x4d\x18\x40\x40\xc0" + // linked blocks
		"\x04\x00\x00\x80abcd" + // uncompressed
		"\x09\x00\x00\x00\x00\x04\x00\x50efghi" + // four bytes from four bytes back, and five literals
		"\x00\x00\x00\x00"
	got, err := decodeLZ4([]byte(frame), budget{testLimit, new(memory.Lease)})
	if string(got) != "abcdabcdefghi" || err != nil {
		t.Errorf("got %q and error %v", got, err)
	}
}

func TestBadBatchesAreRefused(t *testing.T) {
	one := encodeRecords(testRecord{Value: []byte("value")})
	valid := encodeBatch(codecNone, 1, one)
	changed := func(change func(*kmsg.RecordBatch)) []byte { return encodeBatch(codecNone, 1, one, change) }
	type test struct {
		data []byte
		want error
	}
	tests := map[string]test{
		"empty":              {nil, ErrCorrupt},
		"truncated":          {valid[:len(valid)-1], ErrCorrupt},
		"wrong checksum":     {bytes.Replace(valid, []byte("value"), []byte("VALUE"), 1), ErrCorrupt},
		"two batches":        {slices.Concat(valid, valid), ErrInvalid},
		"old format":         {changed(func(b *kmsg.RecordBatch) { b.Magic = 1 }), ErrInvalid},
		"control":            {changed(func(b *kmsg.RecordBatch) { b.Attributes = 0x30 }), ErrInvalid},
		"transactional":      {changed(func(b *kmsg.RecordBatch) { b.Attributes = 0x10 }), ErrTransactional},
		"log append time":    {changed(func(b *kmsg.RecordBatch) { b.Attributes = 0x08 }), ErrInvalid},
		"unknown codec":      {changed(func(b *kmsg.RecordBatch) { b.Attributes = 5 }), ErrCorrupt},
		"wrong offset delta": {changed(func(b *kmsg.RecordBatch) { b.LastOffsetDelta = 1 }), ErrCorrupt},
		"negative sequence": {changed(func(b *kmsg.RecordBatch) {
			b.ProducerID = 1
			b.FirstSequence = -1
		}), ErrInvalid},
		"no records":             {encodeBatch(codecNone, 0, nil), ErrCorrupt},
		"fewer records":          {encodeBatch(codecNone, 2, one), ErrCorrupt},
		"more records":           {encodeBatch(codecNone, 1, slices.Concat(one, one)), ErrCorrupt},
		"null header name":       {encodeBatch(codecNone, 1, []byte{16, 0, 0, 0, 1, 1, 2, 1, 1}), ErrCorrupt},
		"negative header count":  {encodeBatch(codecNone, 1, []byte{12, 0, 0, 0, 1, 1, 1}), ErrCorrupt},
		"bytes after the record": {encodeBatch(codecNone, 1, []byte{14, 0, 0, 0, 1, 1, 0, 0}), ErrCorrupt},
		"too many records":       {encodeBatch(codecNone, edge.MaxBatchMessages+1, one), ErrTooLarge},
		"too many headers": {
			encodeBatch(codecNone, 1, encodeRecords(testRecord{Headers: make([]kmsg.Header, wire.MaxListItems)})),
			ErrTooLarge,
		},
		"too large as an entry": {
			encodeBatch(codecNone, 1, encodeRecords(testRecord{Key: bytes.Repeat([]byte{0xff}, testLimit-100)})),
			ErrTooLarge,
		},
	}

	for _, with := range compressors()[1:] {
		packed := with.compress(one)
		tests["truncated "+with.name] = test{encodeBatch(with.codec, 1, packed[:len(packed)-1]), ErrCorrupt}
		tests["missing "+with.name] = test{encodeBatch(with.codec, 1, nil), ErrCorrupt}
		tests["not "+with.name] = test{encodeBatch(with.codec, 1, one), ErrCorrupt}
	}

	var c Converter
	defer c.Close()

	for name, test := range tests {
		if _, _, err := convert(&c, test.data, testLimit); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
}

func TestDecompressionStopsAtTheLimit(t *testing.T) {
	const limit = 64 << 10
	bomb := encodeRecords(testRecord{Value: make([]byte, 4<<20)})
	var c Converter
	defer c.Close()

	for _, with := range compressors()[1:] {
		data := encodeBatch(with.codec, 1, with.compress(bomb))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, charged, err := convert(&c, data, limit)
		runtime.ReadMemStats(&after)
		allocated := after.TotalAlloc - before.TotalAlloc
		if !errors.Is(err, ErrTooLarge) || charged > 3*limit || allocated > 2<<20 {
			t.Errorf("%s: got %v after charging %d bytes and allocating %d", with.name, err, charged, allocated)
		}

		fits := encodeRecords(testRecord{Timestamp: 1, Value: make([]byte, limit-11)})
		if _, _, err := convert(&c, encodeBatch(with.codec, 1, with.compress(fits)), limit); err != nil ||
			len(fits) != limit {
			t.Errorf("%s: %d bytes: %v", with.name, len(fits), err)
		}
	}
}

func TestLargestRecordCountCanBeRead(t *testing.T) {
	const limit = wire.DefaultMaxMessageSize
	records := bytes.Repeat(encodeRecords(testRecord{Timestamp: 1, Value: []byte("x")}), edge.MaxBatchMessages)
	entry, _, err := convert(&Converter{},
		encodeBatch(codecSnappy, edge.MaxBatchMessages, snappy.Encode(nil, records)), limit)
	if err != nil {
		t.Fatal(err)
	}

	var batches wire.BatchReader
	m, _ := wire.ParseMessage(entry)
	it, err := batches.Iterate(&m, limit)
	err = errors.Join(err, m.CheckBatchCount(edge.MaxBatchMessages))
	if err != nil || it.Remaining() != edge.MaxBatchMessages {
		t.Errorf("got %d messages and error %v", it.Remaining(), err)
	}
}

// build returns an entry that was published at time 42.
func build(t *testing.T, meta *pulsarpb.MessageMetadata, payload []byte) []byte {
	t.Helper()
	meta.ProducerName = new("p")
	meta.SequenceId = new(uint64(0))
	meta.PublishTime = new(uint64(42))
	entry, err := wire.Build(meta, payload)
	if err != nil {
		t.Fatal(err)
	}

	return entry
}

func TestMessagesOfOtherClientsBecomeRecords(t *testing.T) {
	for name, test := range map[string]struct {
		meta *pulsarpb.MessageMetadata
		want testRecord
	}{
		"plain": {&pulsarpb.MessageMetadata{}, testRecord{Timestamp: 42, Value: []byte{}}},
		"null value": {
			&pulsarpb.MessageMetadata{NullValue: new(true), EventTime: new(uint64(7))},
			testRecord{Timestamp: 7},
		},
		"negative event time": {
			&pulsarpb.MessageMetadata{EventTime: new(uint64(math.MaxUint64 - 5))},
			testRecord{Timestamp: 42, Value: []byte{}},
		},
		"empty key": {
			&pulsarpb.MessageMetadata{PartitionKey: new("")},
			testRecord{Timestamp: 42, Key: []byte{}, Value: []byte{}},
		},
		"null key": {
			&pulsarpb.MessageMetadata{PartitionKey: new("k"), NullPartitionKey: new(true)},
			testRecord{Timestamp: 42, Value: []byte{}},
		},
		"binary key": {
			&pulsarpb.MessageMetadata{PartitionKey: new("/w"), PartitionKeyB64Encoded: new(true)},
			testRecord{Timestamp: 42, Key: []byte{0xff}, Value: []byte{}},
		},
		"invalid binary key": {
			&pulsarpb.MessageMetadata{PartitionKey: new("?"), PartitionKeyB64Encoded: new(true)},
			testRecord{Timestamp: 42, Key: []byte("?"), Value: []byte{}},
		},
		"properties": {
			&pulsarpb.MessageMetadata{Properties: []*pulsarpb.KeyValue{
				keyValue("kafka.timestamp", "soon"), keyValue("mqtt.qos", "1"), keyValue("a;null", "x"),
				keyValue("a;base64", "?"), keyValue("a;null", ""),
			}},
			testRecord{Timestamp: 42, Value: []byte{}, Headers: []kmsg.Header{
				{Key: "kafka.timestamp", Value: []byte("soon")},
				{Key: "mqtt.qos", Value: []byte("1")},
				{Key: "a;null", Value: []byte("x")},
				{Key: "a;base64", Value: []byte("?")},
				{Key: "a"},
			}},
		},
	} {
		if got := fetch(t, build(t, test.meta, nil)); !reflect.DeepEqual(got, []testRecord{test.want}) {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}

func TestPulsarCompressionAndCompactionKeepOffsets(t *testing.T) {
	var payload []byte
	var want []testRecord
	for i := range 3 {
		key := fmt.Sprint("key", i)
		payload, _ = wire.AppendSingle(payload, &pulsarpb.SingleMessageMetadata{PartitionKey: &key}, []byte("value"))
		want = append(want, testRecord{Delta: int32(i), Timestamp: 42, Key: []byte(key), Value: []byte("value")})
	}

	var deflated bytes.Buffer
	w := zlib.NewWriter(&deflated)
	w.Write(payload)
	w.Close()
	block := make([]byte, lz4.CompressBlockBound(len(payload)))
	n, _ := lz4.CompressBlock(payload, block, nil)
	var batches wire.BatchReader
	defer batches.Close()

	for kind, packed := range map[pulsarpb.CompressionType][]byte{
		pulsarpb.CompressionType_NONE:   payload,
		pulsarpb.CompressionType_LZ4:    block[:n],
		pulsarpb.CompressionType_ZLIB:   deflated.Bytes(),
		pulsarpb.CompressionType_ZSTD:   zstd.EncodeTo(nil, payload),
		pulsarpb.CompressionType_SNAPPY: snappy.Encode(nil, payload),
	} {
		single := build(t, &pulsarpb.MessageMetadata{
			Compression:      &kind,
			UncompressedSize: new(uint32(len(payload))),
		}, packed)
		if got := fetch(t, single); !reflect.DeepEqual(got, []testRecord{{Timestamp: 42, Value: payload}}) {
			t.Errorf("%v: got %+v for a single message", kind, got)
		}

		batch := build(t, &pulsarpb.MessageMetadata{
			Compression:        &kind,
			UncompressedSize:   new(uint32(len(payload))),
			NumMessagesInBatch: new(int32(3)),
		}, packed)
		for _, kept := range [][]testRecord{want, want[1:2], nil} {
			compacted, err := batches.FilterBatch(batch, testLimit, func(i int) bool {
				return slices.ContainsFunc(kept, func(r testRecord) bool { return int(r.Delta) == i })
			})
			if err != nil {
				t.Fatal(err)
			}

			if kept == nil {
				out, err := AppendBatch(nil, stored(t, compacted), &batches, testLimit)
				if len(out) > 0 || !errors.Is(err, ErrUnreadable) {
					t.Errorf("%v: got %x and error %v for an entry without messages", kind, out, err)
				}
			} else if got := fetch(t, compacted); !reflect.DeepEqual(got, kept) {
				t.Errorf("%v: got %+v, want %+v", kind, got, kept)
			}
		}
	}
}

func TestUnreadableEntriesAppendNothing(t *testing.T) {
	lz4Type := pulsarpb.CompressionType_LZ4.Enum()
	for name, meta := range map[string]*pulsarpb.MessageMetadata{
		"chunk":              {Uuid: new("u"), NumChunksFromMsg: new(int32(2))},
		"encrypted":          {EncryptionKeys: []*pulsarpb.EncryptionKeys{{Key: new("k"), Value: []byte("v")}}},
		"malformed batch":    {NumMessagesInBatch: new(int32(1))},
		"broken compression": {Compression: lz4Type, UncompressedSize: new(uint32(100))},
		"above the limit":    {Compression: lz4Type, UncompressedSize: new(uint32(math.MaxUint32))},
	} {
		e := stored(t, build(t, meta, []byte("payload")))
		out, err := AppendBatch([]byte("x"), e, new(wire.BatchReader), testLimit)
		if string(out) != "x" || !errors.Is(err, ErrUnreadable) {
			t.Errorf("%s: got %q and error %v", name, out, err)
		}

		if batch, scratch := Sizes(e, testLimit); batch < 0 || batch+scratch > testLimit {
			t.Errorf("%s: Sizes returned %d and %d", name, batch, scratch)
		}
	}
}

func TestGapHasOneRecordBeforeItsOffsets(t *testing.T) {
	var b kmsg.RecordBatch
	out := AppendGap(nil, 5, 9)
	err := b.ReadFrom(out)
	if err != nil || len(out) != GapSize || b.FirstOffset != 4 || b.LastOffsetDelta != 5 || b.NumRecords != 1 ||
		uint32(b.CRC) != checksum(out) {
		t.Errorf("got %+v and error %v", b, err)
	}

	var r kmsg.Record
	err = r.ReadFrom(b.Records)
	if err != nil || b.Attributes != controlFlag || string(r.Key) != "\x00\x00\x00\x01" || len(r.Value) != 6 {
		t.Errorf("got the attributes %#x, the record %+v and error %v, want a commit marker", b.Attributes, r, err)
	}
}

// FuzzProducedBatch checks that a batch is either refused, or stored so that it can be fetched and
// produced again with the same result.
func FuzzProducedBatch(f *testing.F) {
	const limit = 16 << 10
	records := encodeRecords(
		testRecord{
			Timestamp: 5,
			Key:       []byte{0xff},
			Value:     bytes.Repeat([]byte("ab"), 40),
			Headers:   []kmsg.Header{{Key: "a;null", Value: []byte("x")}, {Key: "b"}},
		},
		testRecord{Key: []byte("k")},
	)

	for _, with := range compressors() {
		f.Add(uint8(with.codec), uint8(2), with.compress(records))
	}

	f.Add(uint8(0), uint8(0), encodeBatch(codecNone, 2, records))
	var c Converter
	defer c.Close()

	f.Fuzz(func(t *testing.T, attributes, count uint8, data []byte) {
		if count > 0 { // otherwise data is the whole batch
			data = encodeBatch(codec(attributes), int(count), data)
		}

		entry, charged, err := convert(&c, data, limit)
		if charged > 2*limit+132<<10 {
			t.Fatalf("charged %d bytes", charged)
		}

		if err != nil {
			if !slices.ContainsFunc([]error{ErrCorrupt, ErrInvalid, ErrTransactional, ErrTooLarge}, func(e error) bool {
				return errors.Is(err, e)
			}) {
				t.Fatalf("unexpected error: %v", err)
			}

			return
		}

		first := fetch(t, entry)
		entry, _, err = convert(&c, encodeBatch(codecNone, len(first), encodeRecords(first...)), 2*limit)
		if err != nil {
			t.Fatal(err)
		}

		if second := fetch(t, entry); !reflect.DeepEqual(first, second) {
			t.Fatalf("got %v, then %v", first, second)
		}
	})
}
