package wire

import (
	"bytes"
	"io"
	"testing"
)

// bursts returns its parts in separate reads, and records for each read whether the pool's buffer
// was borrowed.
type bursts struct {
	t        *testing.T
	parts    [][]byte
	pool     *BufferPool
	reads    []int // bytes returned by each read
	borrowed []bool
}

func (b *bursts) Read(p []byte) (int, error) {
	b.pool.mu.Lock()
	b.borrowed = append(b.borrowed, b.pool.unallocated == 0 && len(b.pool.free) == 0)
	b.pool.mu.Unlock()
	if len(b.parts) == 0 {
		return 0, io.EOF
	}

	n := copy(p, b.parts[0])
	b.reads = append(b.reads, n)
	if b.parts[0] = b.parts[0][n:]; len(b.parts[0]) == 0 {
		b.parts = b.parts[1:]
	}

	return n, nil
}

func readAll(t *testing.T, src *bursts) (frames int) {
	t.Helper()
	r := NewReader(src, 1<<20)
	r.SetBufferPool(src.pool)

	for {
		h, err := r.Next()
		if err == io.EOF {
			if r.pooled() {
				t.Error("a drained reader keeps a borrowed buffer")
			}

			return frames
		}

		if err != nil {
			t.Fatal(err)
		}

		if err := r.ReadBody(make([]byte, h.Body())); err != nil {
			t.Fatal(err)
		}

		frames++
	}
}

// Pipelined small frames need few reads, and the buffer is returned before the Reader blocks.
func TestReaderBorrowsBufferForBurst(t *testing.T) {
	burst := bytes.Repeat([]byte(PingFrame), 2000) // 26,000 bytes
	src := &bursts{t: t, parts: [][]byte{burst, burst}, pool: NewBufferPool(1, 32<<10)}
	if frames := readAll(t, src); frames != 4000 {
		t.Errorf("%d frames", frames)
	}

	if len(src.reads) > 4 {
		t.Errorf("%d reads for two bursts: %v", len(src.reads), src.reads)
	}

	if src.borrowed[len(src.borrowed)-1] {
		t.Error("the last read waited with a borrowed buffer")
	}
}

func TestReaderDoesNotBorrowForSingleFrames(t *testing.T) {
	src := &bursts{t: t, pool: NewBufferPool(1, 32<<10)}
	for range 100 {
		src.parts = append(src.parts, []byte(PingFrame))
	}

	if frames := readAll(t, src); frames != 100 {
		t.Errorf("%d frames", frames)
	}

	if src.pool.unallocated != 1 {
		t.Error("a buffer was allocated for single small frames")
	}
}

// With an exhausted pool the Reader needs more reads, but still reads a large body directly.
func TestReaderWithExhaustedPool(t *testing.T) {
	large := make([]byte, 100<<10)
	putPrefix(large, 2, len(large)-prefixLength-2)
	burst := append(bytes.Repeat([]byte(PingFrame), 100), large...)
	src := &bursts{t: t, parts: [][]byte{burst}, pool: NewBufferPool(0, 32<<10)}
	if frames := readAll(t, src); frames != 101 {
		t.Errorf("%d frames", frames)
	}

	if len(src.reads) > 5 {
		t.Errorf("%d reads: %v", len(src.reads), src.reads)
	}
}

func TestLargeBodyBypassesBuffer(t *testing.T) {
	large := make([]byte, 1<<20)
	putPrefix(large, 2, len(large)-prefixLength-2)
	src := &bursts{t: t, parts: [][]byte{large, []byte(PingFrame)}, pool: NewBufferPool(1, 32<<10)}
	if frames := readAll(t, src); frames != 2 {
		t.Errorf("%d frames", frames)
	}

	if len(src.reads) != 3 {
		t.Errorf("reads of %v", src.reads)
	}

	for i, borrowed := range src.borrowed {
		if borrowed {
			t.Errorf("read %d of %d waited with a borrowed buffer", i, len(src.borrowed))
		}
	}
}

// When a burst ends inside a frame, the partial frame moves to the inline buffer.
func TestPartialFrameDoesNotHoldBuffer(t *testing.T) {
	burst := bytes.Repeat([]byte(PingFrame), 1000)
	for cut := 1; cut < len(PingFrame); cut++ {
		src := &bursts{
			t:     t,
			parts: [][]byte{burst[:len(burst)-cut], burst[len(burst)-cut:]},
			pool:  NewBufferPool(1, 32<<10),
		}
		if frames := readAll(t, src); frames != 1000 {
			t.Errorf("cut %d: %d frames", cut, frames)
		}

		if len(src.reads) != 3 || src.borrowed[2] {
			t.Errorf("cut %d: reads of %v, lent in %v", cut, src.reads, src.borrowed)
		}
	}
}

// Bodies larger than the inline buffer are read through the pooled one while more data is
// available.
func TestMediumBodiesUsePooledBuffer(t *testing.T) {
	frame := make([]byte, 1<<10)
	putPrefix(frame, 2, len(frame)-prefixLength-2)
	src := &bursts{t: t, parts: [][]byte{bytes.Repeat(frame, 60)}, pool: NewBufferPool(1, 32<<10)}
	if frames := readAll(t, src); frames != 60 {
		t.Errorf("%d frames", frames)
	}

	if len(src.reads) > 6 {
		t.Errorf("%d reads for 60 KiB: %v", len(src.reads), src.reads)
	}
}

func TestBufferIsReturnedWithLastFrame(t *testing.T) {
	src := &bursts{t: t, parts: [][]byte{bytes.Repeat([]byte(PingFrame), 1000)}, pool: NewBufferPool(1, 32<<10)}
	r := NewReader(src, 1<<20)
	r.SetBufferPool(src.pool)

	for i := range 1000 {
		h, err := r.Next()
		if err == nil {
			err = r.ReadBody(make([]byte, h.Body()))
		}

		if err != nil {
			t.Fatal(err)
		}

		if i == 500 && !r.pooled() {
			t.Error("no buffer is borrowed during the burst")
		}
	}

	if r.pooled() || len(src.pool.free) != 1 {
		t.Error("the buffer was not returned")
	}
}

func TestBufferPoolIsBounded(t *testing.T) {
	pool := NewBufferPool(2, 4<<10)
	a := pool.Get()
	b := pool.Get()
	if len(a) != 4<<10 || len(b) != 4<<10 || pool.Get() != nil {
		t.Error("want exactly two buffers")
	}

	pool.Put(a)
	if again := pool.Get(); again == nil || &again[0] != &a[0] || pool.Get() != nil {
		t.Error("a returned buffer is not reused")
	}
}

func TestReleaseReturnsBuffer(t *testing.T) {
	pool := NewBufferPool(1, 4<<10)
	burst := bytes.Repeat([]byte(PingFrame), 1000)
	src := &bursts{t: t, parts: [][]byte{burst}, pool: pool}
	r := NewReader(src, 1<<20)
	r.SetBufferPool(pool)

	for range 100 {
		if _, err := r.Next(); err != nil {
			t.Fatal(err)
		}
	}

	if !r.pooled() {
		t.Fatal("no buffer is borrowed during the burst")
	}

	r.Release()
	if len(pool.free) != 1 {
		t.Error("Release did not return the buffer")
	}
}
