package record

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"wayside/edge/memory"
)

// codec is a compression type, numbered as in the attributes of a batch.
type codec uint8

const (
	codecNone codec = iota
	codecGzip
	codecSnappy
	codecLZ4
	codecZstd
)

func (c codec) String() string { return [...]string{"none", "gzip", "snappy", "lz4", "zstd"}[c] }

var errFraming = errors.New("invalid framing")

// budget limits and accounts for the buffers of one conversion.
type budget struct {
	limit int // bytes of uncompressed records
	lease *memory.Lease
}

// alloc returns an empty buffer with a capacity of n bytes. It first grows the lease to cover the
// buffer and the given bytes of earlier buffers that are still in use.
func (b budget) alloc(n, inUse int) []byte {
	b.lease.GrowTo(int64(n) + int64(inUse))
	memory.MakeRoom(n)
	return make([]byte, 0, n)
}

// decompress returns the uncompressed records of a batch. The libraries' stream readers for LZ4 and
// zstd would allocate as much as a frame header asks for, so both are decoded directly into the result.
func (c *Converter) decompress(b *Batch, mem budget) (plain []byte, err error) {
	switch b.codec {
	case codecNone:
		plain = b.records
	case codecGzip:
		plain, err = c.decodeGzip(b.records, mem)
	case codecSnappy:
		plain, err = decodeSnappy(b.records, mem)
	case codecLZ4:
		plain, err = decodeLZ4(b.records, mem)
	case codecZstd:
		plain, err = c.decodeZstd(b.records, mem)
	}

	switch {
	case len(plain) > mem.limit || errors.Is(err, ErrTooLarge):
		return nil, TooLarge(mem.limit)
	case err != nil:
		return nil, fmt.Errorf("%w: %s: %w", ErrCorrupt, b.codec, err)
	}

	return plain, nil
}

// decodeGrowing calls decode with ever larger buffers, from guess to most bytes, until it does not
// return ErrTooLarge.
func decodeGrowing(guess uint64, most int, mem budget, decode func(dst []byte) ([]byte, error)) ([]byte, error) {
	for size := guess; ; size = max(4*size, 4<<10) {
		size = min(size, uint64(most))
		plain, err := decode(mem.alloc(int(size), 0))
		if !errors.Is(err, ErrTooLarge) || size == uint64(most) {
			return plain, err
		}
	}
}

// decodeGzip decodes one or more members (RFC 1952). The input ends with the size of the last one.
func (c *Converter) decodeGzip(src []byte, mem budget) ([]byte, error) {
	const maxRatio = 1032 // 258 bytes for two bits
	if len(src) < 4 {
		return nil, errFraming
	}

	if c.gzip == nil {
		c.gzip = new(gzip.Reader)
	}

	var in bytes.Reader
	defer in.Reset(nil) // c.gzip must not keep the request in memory

	size := min(uint64(binary.LittleEndian.Uint32(src[len(src)-4:])), maxRatio*uint64(len(src)))
	// The additional byte lets the reader reach the end of the input and verify the checksum.
	return decodeGrowing(size+1, mem.limit+1, mem, func(dst []byte) ([]byte, error) {
		in.Reset(src)
		if err := c.gzip.Reset(&in); err != nil {
			return nil, err
		}

		for len(dst) < cap(dst) {
			n, err := c.gzip.Read(dst[len(dst):cap(dst)])
			dst = dst[:len(dst)+n]
			if err == io.EOF {
				return dst, nil
			} else if err != nil {
				return nil, err
			}
		}

		return nil, ErrTooLarge
	})
}

// decodeZstd decodes one or more frames (RFC 8878). The Java client's do not declare their size.
func (c *Converter) decodeZstd(src []byte, mem budget) ([]byte, error) {
	const maxBlock = 128 << 10
	var header zstd.Header
	if err := header.Decode(src); err != nil {
		return nil, err
	}

	guess := 8 * uint64(len(src))
	if header.HasFCS {
		guess = header.FrameContentSize
		if guess > uint64(mem.limit) {
			return nil, ErrTooLarge
		}
	}

	if c.zstd == nil {
		d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecodeAllCapLimit(true))
		if err != nil {
			return nil, err
		}

		c.zstd = d
	}

	return decodeGrowing(guess, mem.limit+maxBlock, mem, func(dst []byte) ([]byte, error) {
		plain, err := c.zstd.DecodeAll(src, dst)
		// The decoder has no distinct error for a block that does not fit.
		if errors.Is(err, zstd.ErrDecoderSizeExceeded) || (err != nil && len(plain)+maxBlock > cap(dst)) {
			return nil, ErrTooLarge
		}

		return plain, err
	})
}

// decodeSnappy decodes a raw block, or the blocks of a snappy-java stream.
func decodeSnappy(src []byte, mem budget) ([]byte, error) {
	size := 0
	err := walkSnappy(src, func(block []byte) error {
		const maxRatio = 22 // 64 bytes for three
		n, err := snappy.DecodedLen(block)
		switch {
		case err != nil || n/maxRatio > len(block):
			return snappy.ErrCorrupt
		case n > mem.limit-size:
			return ErrTooLarge
		}

		size += n

		return nil
	})
	if err != nil {
		return nil, err
	}

	plain := mem.alloc(size, 0)
	err = walkSnappy(src, func(block []byte) error {
		out, err := snappy.Decode(plain[len(plain):size], block)
		plain = plain[:len(plain)+len(out)]
		return err
	})

	return plain, err
}

// walkSnappy calls visit for each block. A snappy-java stream has a magic number and two version
// numbers, and then a length before each block.
func walkSnappy(src []byte, visit func(block []byte) error) error {
	rest, framed := bytes.CutPrefix(src, []byte("\x82SNAPPY\x00"))
	if !framed {
		return visit(src)
	}

	in := newReader(rest)
	in.Take(8)

	for len(in.Rest) > 0 {
		block := in.Take(int(in.uint32(binary.BigEndian)))
		if in.Failed() {
			return errFraming
		}

		if err := visit(block); err != nil {
			return err
		}
	}

	return nil
}

// decodeLZ4 decodes one frame. It skips the optional checksums of blocks and content, because the
// batch's checksum covers the frame.
func decodeLZ4(src []byte, mem budget) ([]byte, error) {
	var size int64
	err := walkLZ4(src, func(block []byte, compressed bool) error {
		n := int64(len(block))
		ok := true
		if compressed {
			n, ok = lz4BlockSize(block)
		}

		if !ok {
			return lz4.ErrInvalidSourceShortBuffer
		}

		size += n

		return nil
	})
	if err != nil {
		return nil, err
	}

	if size > int64(mem.limit) {
		return nil, ErrTooLarge
	}

	plain := mem.alloc(int(size), 0)
	err = walkLZ4(src, func(block []byte, compressed bool) error {
		if !compressed {
			plain = append(plain, block...)
			return nil
		}

		n, err := lz4.UncompressBlockWithDict(block, plain[len(plain):cap(plain)], plain) // blocks may be linked
		plain = plain[:len(plain)+n]

		return err
	})

	return plain, err
}

// walkLZ4 calls visit for each block of a frame, as in the "LZ4 Frame Format Description".
func walkLZ4(src []byte, visit func(block []byte, compressed bool) error) error {
	const (
		frameMagic      = "\x04\x22\x4d\x18"
		dictionary      = 1 << 0
		contentChecksum = 1 << 2
		contentSize     = 1 << 3
		blockChecksum   = 1 << 4
		uncompressed    = 1 << 31
	)
	if ok, _ := lz4.ValidFrameHeader(src); !ok || !bytes.HasPrefix(src, []byte(frameMagic)) {
		return errFraming
	}

	in := newReader(src)
	flags := src[len(frameMagic)]
	skipIf := func(flag byte, n int) {
		if flags&flag != 0 {
			in.Take(n)
		}
	}
	in.Take(len(frameMagic) + 3) // the flags, the block size and the header's checksum follow
	skipIf(contentSize, 8)

	for {
		size := in.uint32(binary.LittleEndian)
		block := in.Take(int(size &^ uncompressed))
		if size == 0 || in.Failed() {
			break
		}

		if err := visit(block, size&uncompressed == 0); err != nil {
			return err
		}

		skipIf(blockChecksum, 4)
	}

	skipIf(contentChecksum, 4)
	if in.Failed() || len(in.Rest) > 0 || flags&dictionary != 0 {
		return errFraming
	}

	return nil
}

// lz4BlockSize returns the decoded size of a block, which a frame does not declare. It adds up the
// lengths of the literals and matches, as in the "LZ4 Block Format Description".
func lz4BlockSize(block []byte) (size int64, ok bool) {
	const minMatch = 4
	in := newReader(block)
	length := func(nibble byte) int64 {
		n := int64(nibble)
		for more := nibble == 15; more; {
			b := in.Take(1)
			if b == nil {
				break
			}

			n = n + int64(b[0])
			more = b[0] == 255
		}

		return n
	}
	for len(in.Rest) > 0 && !in.Failed() {
		token := in.Take(1)[0]
		size += int64(len(in.Take(int(min(length(token>>4), math.MaxInt32)))))
		if len(in.Rest) > 0 { // the last sequence has no match
			in.Take(2) // the offset
			size += minMatch + length(token&15)
		}
	}

	return size, !in.Failed()
}
