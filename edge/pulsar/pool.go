package pulsar

import (
	"math/bits"
	"sync"

	"wayside/edge/memory"
)

// bufferSize is the size of a pooled read or write buffer.
const bufferSize = 64 << 10

// bufferPool shares a fixed number of write buffers among the connections that are currently
// writing. Buffers are allocated on first use.
type bufferPool struct {
	mu          sync.Mutex
	free        [][]byte
	unallocated int
}

func newBufferPool(count int) *bufferPool { return &bufferPool{unallocated: count} }

// get returns an empty buffer with capacity bufferSize, or nil if all are in use. The caller then
// falls back to a small private buffer.
func (b *bufferPool) get() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n := len(b.free); n > 0 {
		buf := b.free[n-1]
		b.free = b.free[:n-1]
		return buf[:0]
	}
	if b.unallocated <= 0 {
		return nil
	}
	b.unallocated--
	return make([]byte, 0, bufferSize)
}

// put returns a buffer obtained from get.
func (b *bufferPool) put(buf []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.free = append(b.free, buf)
}

// entryPool recycles the buffers that SEND payloads are read into, by size class. A buffer is
// returned only if the core did not retain the entry.
type entryPool [numClasses]sync.Pool // of *entryBuffer

type entryBuffer struct {
	class int
	data  []byte
}

// There are four size classes per power of two, which wastes at most 20%.
const (
	minClassShift = 8  // log2 of the smallest buffer
	maxClassShift = 17 // log2 of the largest pooled buffer
	numClasses    = 1 + 4*(maxClassShift-minClassShift)
)

// get returns a buffer whose data has length size and undefined content.
func (e *entryPool) get(size int) *entryBuffer {
	class, capacity := classOf(size)
	if class == numClasses {
		memory.MakeRoom(size)
		return &entryBuffer{class, make([]byte, size)}
	}
	b, _ := e[class].Get().(*entryBuffer)
	if b == nil {
		b = &entryBuffer{class, make([]byte, capacity)}
	}
	b.data = b.data[:size]
	return b
}

// put returns a buffer that is no longer referenced.
func (e *entryPool) put(b *entryBuffer) {
	if b.class < numClasses {
		e[b.class].Put(b)
	}
}

// classOf returns the size class for size and the capacity of its buffers.
func classOf(size int) (class, capacity int) {
	power := bits.Len(uint(max(size-1, 0))) - 1 // size is in (1<<power, 2<<power]
	if power < minClassShift {
		return 0, 1 << minClassShift
	}
	if power >= maxClassShift {
		return numClasses, size
	}
	quarter := (size - 1) >> (power - 2) & 3
	return 1 + 4*(power-minClassShift) + quarter, (5 + quarter) << (power - 2)
}
