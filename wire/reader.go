package wire

import (
	"encoding/binary"
	"fmt"
	"io"
)

const (
	// inlineBufferSize is the size of the buffer that an idle Reader holds. It fits several FLOWs
	// and ACKs, or the start of a SEND.
	inlineBufferSize = 512
	// maxEmptyReads limits consecutive reads that return neither data nor an error.
	maxEmptyReads = 100
)

// Reader reads frames from a connection. It checks sizes before waiting for or allocating anything,
// and reads into the caller's buffers, so the caller can reserve memory first. It is not safe for
// concurrent use.
type Reader struct {
	src   io.Reader
	limit int
	pool  *BufferPool

	buf     []byte // inline, or a buffer from pool
	r, w    int    // unread bytes of buf
	left    int    // unread bytes of the current frame
	full    bool   // the last read filled buf, so more data is likely available
	started bool   // a valid frame has been read
	err     error  // returned by src together with data; reported by the next read
	inline  [inlineBufferSize]byte
}

// NewReader returns a Reader for frames of up to limit bytes, including the size field.
func NewReader(src io.Reader, limit int) *Reader {
	r := &Reader{src: src, limit: limit}
	r.buf = r.inline[:]
	return r
}

// SetLimit changes the limit for subsequent frames. A server starts with a small limit and raises
// it to [MaxFrame] after authentication.
func (r *Reader) SetLimit(limit int) { r.limit = limit }

// SetBufferPool lets the Reader borrow a larger buffer while more data is available than its inline
// buffer holds. The buffer is returned as soon as it is drained.
func (r *Reader) SetBufferPool(pool *BufferPool) { r.pool = pool }

// Release returns a borrowed buffer and discards unread data. The Reader must not be used
// afterwards.
func (r *Reader) Release() {
	r.returnBuffer()
	r.r = 0
	r.w = 0
}

// Next skips the rest of the current frame and reads the header of the next one.
//
// It returns io.EOF if the stream ends between frames and io.ErrUnexpectedEOF if it ends within
// one. Invalid sizes yield ErrTooLarge or ErrMalformed, and another protocol on a new connection a
// *WrongProtocolError. Errors of the connection, such as a timeout, are returned unchanged, and
// Next may be called again after them.
func (r *Reader) Next() (Header, error) {
	if err := r.Skip(); err != nil {
		return Header{}, err
	}

	if err := r.buffer(sizeField); err != nil {
		return Header{}, err
	}

	total := binary.BigEndian.Uint32(r.buf[r.r:])
	if err := checkTotal(total, r.limit); err != nil {
		return Header{}, r.sniff(err)
	}

	if err := r.buffer(prefixLength); err != nil {
		return Header{}, err
	}

	command := binary.BigEndian.Uint32(r.buf[r.r+sizeField:])
	if err := checkSizes(total, command, r.limit); err != nil {
		return Header{}, err
	}

	peek := min(typePeek, int(command))
	if err := r.buffer(prefixLength + peek); err != nil {
		return Header{}, err
	}

	r.r += prefixLength
	h := Header{Total: int(total), Command: int(command), Type: peekType(r.buf[r.r : r.r+peek])}
	r.left = h.Body()
	r.started = true

	return h, nil
}

// ReadBody fills buf with the next bytes of the current frame, which must have that many left. The
// command and the entry may be read separately. After an error, the position in the stream is
// undefined.
func (r *Reader) ReadBody(buf []byte) error {
	if len(buf) > r.left {
		return fmt.Errorf("wire: cannot read %d bytes from a frame with %d left", len(buf), r.left)
	}

	r.left -= len(buf)
	for len(buf) > 0 {
		n, err := r.read(buf)
		if err != nil {
			return noEOF(err)
		}

		buf = buf[n:]
	}

	return nil
}

// Left returns the number of unread bytes of the current frame.
func (r *Reader) Left() int { return r.left }

// Buffered returns the number of bytes that can be read without waiting for the source.
func (r *Reader) Buffered() int { return r.w - r.r }

// Skip discards the rest of the current frame.
func (r *Reader) Skip() error {
	for r.left > 0 {
		if r.r == r.w {
			if err := r.fill(); err != nil {
				return noEOF(err)
			}
		}

		n := min(r.left, r.w-r.r)
		r.consume(n)
		r.left -= n
	}

	return nil
}

// read returns buffered bytes or reads more. A read at least as large as the buffer bypasses it.
func (r *Reader) read(p []byte) (int, error) {
	if r.r == r.w {
		if r.full && !r.pooled() {
			r.borrow(nil)
		}

		if len(p) >= len(r.buf) {
			r.returnBuffer()
			r.full = false
			return r.readSource(p)
		}

		if err := r.fill(); err != nil {
			return 0, err
		}
	}

	n := copy(p, r.buf[r.r:r.w])
	r.consume(n)

	return n, nil
}

// buffer reads until n bytes are buffered. n is at most prefixLength+typePeek.
func (r *Reader) buffer(n int) error {
	for r.w-r.r < n {
		if err := r.fill(); err != nil {
			if r.w > r.r {
				return noEOF(err)
			}

			return err
		}
	}

	return nil
}

// fill reads once, appending to the unread bytes. It is the only place that can block while holding
// a pooled buffer, and only if the previous read filled its buffer, so an idle or slow peer never
// holds one.
func (r *Reader) fill() error {
	if err := r.err; err != nil {
		r.err = nil
		return err
	}

	rest := r.buf[r.r:r.w]
	switch {
	case r.pooled() && !r.full:
		copy(r.inline[:], rest)
		r.returnBuffer()
	case !r.pooled() && r.full && r.borrow(rest):
	default:
		copy(r.buf, rest)
	}

	r.r = 0
	r.w = len(rest)
	n, err := r.readSource(r.buf[r.w:])
	if err != nil {
		return err
	}

	r.w += n
	r.full = r.w == len(r.buf)

	return nil
}

// readSource returns either data or an error.
func (r *Reader) readSource(p []byte) (int, error) {
	if err := r.err; err != nil {
		r.err = nil
		return 0, err
	}

	for range maxEmptyReads {
		n, err := r.src.Read(p)
		if n > 0 {
			r.err = err
			return n, nil
		}

		if err != nil {
			return 0, err
		}
	}

	return 0, io.ErrNoProgress
}

func (r *Reader) consume(n int) {
	r.r += n
	if r.r == r.w && r.pooled() {
		r.returnBuffer()
	}
}

func (r *Reader) pooled() bool { return &r.buf[0] != &r.inline[0] }

// borrow switches to a pooled buffer, if one is available, and copies rest into it.
func (r *Reader) borrow(rest []byte) bool {
	large := r.pool.Get()
	if large == nil {
		return false
	}

	copy(large, rest)
	r.buf = large

	return true
}

// returnBuffer switches back to the inline buffer. It keeps r and w if there are unread bytes.
func (r *Reader) returnBuffer() {
	if r.pooled() {
		r.pool.Put(r.buf)
		r.buf = r.inline[:]
		if r.r == r.w {
			r.r = 0
			r.w = 0
		}
	}
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}

	return err
}
