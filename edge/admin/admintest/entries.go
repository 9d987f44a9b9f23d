package admintest

import (
	"bytes"
	"compress/zlib"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Entry returns an entry as a producer sends it. If change is not nil, it edits the metadata.
func Entry(t *testing.T, payload []byte, change func(*pulsarpb.MessageMetadata)) string {
	t.Helper()
	meta := &pulsarpb.MessageMetadata{
		ProducerName: proto.String("maker"), SequenceId: proto.Uint64(7), PublishTime: proto.Uint64(1_700_000_000_000),
	}
	if change != nil {
		change(meta)
	}

	data, err := wire.Build(meta, payload)
	if err != nil {
		t.Fatal(err)
	}

	return string(data)
}

// Property returns a message property.
func Property(k, v string) *pulsarpb.KeyValue {
	return &pulsarpb.KeyValue{Key: proto.String(k), Value: proto.String(v)}
}

// Zlib compresses plain.
func Zlib(t *testing.T, plain []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w := zlib.NewWriter(&b)
	if _, err := w.Write(plain); err != nil {
		t.Fatal(err)
	}

	if err := w.Close(); err != nil {
		t.Fatal(err)
	}

	return b.Bytes()
}

// Batch returns the payload of a batch of the two messages "first" and "second".
func Batch(t *testing.T) []byte {
	t.Helper()
	var batch []byte
	for i, text := range []string{"first", "second"} {
		var err error
		meta := &pulsarpb.SingleMessageMetadata{Properties: []*pulsarpb.KeyValue{Property("n", fmt.Sprint(i))}}
		if batch, err = wire.AppendSingle(batch, meta, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}

	return batch
}

// ZlibEntry returns an entry that decompresses to size bytes.
func ZlibEntry(t *testing.T, size int) string {
	return Entry(t, Zlib(t, bytes.Repeat([]byte("x"), size)), func(m *pulsarpb.MessageMetadata) {
		m.Compression = pulsarpb.CompressionType_ZLIB.Enum()
		m.UncompressedSize = proto.Uint32(uint32(size))
	})
}
