package format

import (
	"encoding/binary"
	"sync"

	"github.com/klauspost/compress/zstd"

	"wayside/edge"
)

// Only blocks within these sizes are compressed. A smaller one rarely saves a page. The upper limit is part of the
// format: it bounds the memory and the time that reading one entry takes.
const (
	minCompressedBlock = 1 << 10
	maxCompressedBlock = 128 << 10
)

// Compressor compresses blocks for the journal. A compressed block keeps its header, and one zstd frame replaces its
// frames. It is recognized by being shorter than its header says.
//
// The zero value is ready for use. Only one goroutine may call Compress. Value is safe for concurrent use.
type Compressor struct {
	encoder  *zstd.Encoder
	buf      []byte    // reused for the output of the encoder
	decoders sync.Pool // of *zstd.Decoder, so that readers do not wait for each other
}

// Compress compresses a block in place if that shrinks it, and returns its new size.
func (c *Compressor) Compress(block []byte) int {
	if len(block) < minCompressedBlock || len(block) > maxCompressedBlock {
		return len(block)
	}

	if c.encoder == nil {
		// The options are valid. Each entry has a checksum of its own.
		c.encoder, _ = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
			zstd.WithWindowSize(maxCompressedBlock), zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false))
	}

	header := headerSize(block)
	c.buf = c.encoder.EncodeAll(block[header:], c.buf[:0])
	if header+len(c.buf) >= len(block) {
		return len(block)
	}

	return header + copy(block[header:], c.buf)
}

// headerSize returns the size of a block's header, including the offsets and the checksum.
func headerSize(block []byte) int {
	return (&Block{Count: int(binary.LittleEndian.Uint32(block[4:]))}).framesOffset()
}

// Value returns the uncompressed form of a block from the journal. The result aliases stored, and is not safe for
// concurrent use.
func (c *Compressor) Value(stored []byte) BlockValue {
	if len(stored) < BlockHeaderSize {
		return BytesValue(stored)
	}

	size := BlockSize(stored)
	if size <= len(stored) || size > maxCompressedBlock || headerSize(stored) > len(stored) {
		return BytesValue(stored) // it is not compressed, or OpenBlock rejects it
	}

	return &compressedValue{compressor: c, stored: stored, size: size}
}

// decompress fills frames from a zstd frame. What cannot be decoded is left for the checksums of the entries to detect,
// like any other damage in a block.
func (c *Compressor) decompress(frames, compressed []byte) {
	decoder, ok := c.decoders.Get().(*zstd.Decoder)
	if !ok {
		// The options are valid. This decoder starts no goroutine, so it needs no Close.
		decoder, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true),
			zstd.WithDecoderMaxMemory(maxCompressedBlock))
	}

	defer c.decoders.Put(decoder)

	decoded, _ := decoder.DecodeAll(compressed, frames[:0])
	copy(frames, decoded) // in case the decoder has used another buffer
}

// compressedValue is a compressed block. Reading only its header does not decompress it.
type compressedValue struct {
	compressor *Compressor
	stored     []byte
	size       int
	block      []byte // nil until it has been decompressed
}

func (v *compressedValue) Size() int { return v.size }

func (v *compressedValue) Slice(_ []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > v.size {
		return nil, edge.ErrCorrupt
	}

	header := headerSize(v.stored)
	if offset+n <= header {
		return v.stored[offset : offset+n], nil
	}

	if v.block == nil {
		v.block = make([]byte, v.size)
		copy(v.block, v.stored[:header])
		v.compressor.decompress(v.block[header:], v.stored[header:])
	}

	return v.block[offset : offset+n], nil
}
