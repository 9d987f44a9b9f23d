package wire

import (
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"wayside/wire/pulsarpb"
)

// BatchReader decompresses entries and splits them into messages. It reuses its zstd and zlib
// decoders between calls. The zero value is ready to use. It is safe for concurrent use and must
// not be copied.
type BatchReader struct {
	zlib sync.Pool

	mu   sync.Mutex // guards zstd
	zstd *zstd.Decoder
}

// Close frees the decoders. The BatchReader remains usable.
func (br *BatchReader) Close() {
	br.mu.Lock()
	defer br.mu.Unlock()

	if br.zstd != nil {
		br.zstd.Close()
		br.zstd = nil
	}
}

var (
	errSizeMismatch       = errors.New("size differs from uncompressed_size")
	errUnknownCompression = errors.New("unknown compression type")
)

// decode decompresses src to exactly size bytes. Clients use a raw LZ4 block, a zlib stream, a zstd
// frame or a raw snappy block. Some do not compress an empty payload.
func (br *BatchReader) decode(kind pulsarpb.CompressionType, src []byte, size int) (plain []byte, err error) {
	if size == 0 && len(src) == 0 {
		return nil, nil
	}

	if uint64(size) > maxDecodedSize(kind, src) {
		return nil, errSizeMismatch
	}

	switch kind {
	case pulsarpb.CompressionType_LZ4:
		plain = make([]byte, size)
		var n int
		n, err = lz4.UncompressBlock(src, plain)
		plain = plain[:n]
	case pulsarpb.CompressionType_ZLIB:
		plain, err = br.decodeZlib(src, size)
	case pulsarpb.CompressionType_ZSTD:
		plain, err = br.decodeZstd(src, size)
	case pulsarpb.CompressionType_SNAPPY:
		plain, err = decodeSnappy(src, size)
	default:
		err = fmt.Errorf("%w %d", errUnknownCompression, kind)
	}

	if err == nil && len(plain) != size {
		err = errSizeMismatch
	}

	return plain, err
}

// maxDecodedSize returns the most bytes that src can decompress to, so that a short entry cannot
// cause a large allocation by overstating its size.
func maxDecodedSize(kind pulsarpb.CompressionType, src []byte) uint64 {
	n := uint64(len(src))
	switch kind {
	case pulsarpb.CompressionType_LZ4:
		return n * 255 // each length byte adds at most 255
	case pulsarpb.CompressionType_ZLIB:
		return n * 1032 // 258 bytes for two bits
	case pulsarpb.CompressionType_SNAPPY:
		return n * 22 // 64 bytes for three
	case pulsarpb.CompressionType_ZSTD:
		var h zstd.Header
		if h.Decode(src) != nil {
			return 0
		}

		if h.HasFCS { // Pulsar clients write exactly one frame
			return min(h.FrameContentSize, n<<15)
		}

		return n << 15 // a block of 128 KiB for four bytes
	}

	return math.MaxUint64
}

func decodeSnappy(src []byte, size int) ([]byte, error) {
	if n, err := snappy.DecodedLen(src); err != nil || n != size {
		return nil, errors.Join(errSizeMismatch, err)
	}

	return snappy.Decode(make([]byte, size), src)
}

// decodeZlib decompresses exactly size bytes and verifies the checksum if there is one. The Java
// client flushes its stream without finishing it, so its entries have neither a final block nor a
// checksum.
func (br *BatchReader) decodeZlib(src []byte, size int) ([]byte, error) {
	r, err := br.zlibReader(src)
	if err != nil {
		return nil, err
	}
	defer br.zlib.Put(r)

	dst := make([]byte, size)
	if _, err := io.ReadFull(r, dst); err != nil {
		return nil, err
	}

	var more [1]byte
	if _, err := io.ReadFull(r, more[:]); err != io.EOF && err != io.ErrUnexpectedEOF {
		return nil, errors.Join(errSizeMismatch, err)
	}

	return dst, nil
}

func (br *BatchReader) zlibReader(src []byte) (io.ReadCloser, error) {
	if r, ok := br.zlib.Get().(io.ReadCloser); ok {
		return r, r.(zlib.Resetter).Reset(bytes.NewReader(src), nil)
	}

	return zlib.NewReader(bytes.NewReader(src))
}

func (br *BatchReader) decodeZstd(src []byte, size int) ([]byte, error) {
	d, err := br.zstdDecoder()
	if err != nil {
		return nil, err
	}

	return d.DecodeAll(src, make([]byte, 0, size))
}

// zstdDecoder returns the shared decoder. It starts no goroutines and never exceeds the capacity of
// its destination.
func (br *BatchReader) zstdDecoder() (d *zstd.Decoder, err error) {
	br.mu.Lock()
	defer br.mu.Unlock()

	if br.zstd == nil {
		br.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecodeAllCapLimit(true))
	}

	return br.zstd, err
}

// ZstdEncoder compresses payloads with zstd. It is safe for concurrent calls of EncodeAll.
type ZstdEncoder = zstd.Encoder

// NewZstdEncoder returns an encoder with a window of the given size, a power of two. It has memory
// for one payload at a time, so concurrent callers are serialized. On sensor readings, its level
// compresses as well as the default, which needs 1 MiB more and up to twice the time.
func NewZstdEncoder(window int) (*ZstdEncoder, error) {
	return zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(window), zstd.WithLowerEncoderMem(true))
}
