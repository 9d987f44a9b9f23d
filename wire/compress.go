package wire

import (
	"bytes"
	"compress/zlib"
	"fmt"

	"github.com/klauspost/compress/snappy"
	"github.com/pierrec/lz4/v4"

	"wayside/wire/pulsarpb"
)

// Compress compresses a payload into a new slice, or returns it for CompressionType_NONE. It creates a zlib or zstd
// encoder for each call; see NewZstdEncoder.
func Compress(kind pulsarpb.CompressionType, plain []byte) ([]byte, error) {
	switch kind {
	case pulsarpb.CompressionType_NONE:
		return plain, nil
	case pulsarpb.CompressionType_LZ4:
		out := make([]byte, lz4.CompressBlockBound(len(plain)))
		n, err := lz4.CompressBlock(plain, out, nil)
		return out[:n], err
	case pulsarpb.CompressionType_ZLIB:
		return encodeZlib(plain)
	case pulsarpb.CompressionType_ZSTD:
		return encodeZstd(plain)
	case pulsarpb.CompressionType_SNAPPY:
		return snappy.Encode(nil, plain), nil
	}

	return nil, fmt.Errorf("%w: %w %d", ErrCompression, errUnknownCompression, kind)
}

func encodeZlib(plain []byte) ([]byte, error) {
	var out bytes.Buffer
	w := zlib.NewWriter(&out)
	if _, err := w.Write(plain); err != nil {
		return nil, err
	}

	err := w.Close()

	return out.Bytes(), err
}

// zstdWindow keeps the encoder small; batches are rarely larger.
const zstdWindow = 128 << 10

func encodeZstd(plain []byte) ([]byte, error) {
	w, err := NewZstdEncoder(zstdWindow)
	if err != nil {
		return nil, err
	}

	out := w.EncodeAll(plain, nil)

	return out, w.Close()
}
