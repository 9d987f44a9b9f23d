package wire

import "sync"

// BufferPool shares a fixed number of large buffers among the connections that are currently busy.
// Buffers are allocated on first use. It is safe for concurrent use.
type BufferPool struct {
	size int

	mu          sync.Mutex
	free        [][]byte
	unallocated int
}

// NewBufferPool returns a pool of up to count buffers of size bytes each. size is raised to 1 KiB,
// below which a Reader gains nothing over its inline buffer.
func NewBufferPool(count, size int) *BufferPool {
	return &BufferPool{size: max(size, 2*inlineBufferSize), unallocated: count}
}

// Get returns a buffer of the pool's size with undefined content, or nil if all are in use or b is
// nil.
func (b *BufferPool) Get() []byte {
	if b == nil {
		return nil
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	if n := len(b.free); n > 0 {
		buf := b.free[n-1]
		b.free = b.free[:n-1]
		return buf
	}

	if b.unallocated <= 0 {
		return nil
	}

	b.unallocated--

	return make([]byte, b.size)
}

// Put returns a buffer obtained from Get. It may have been shortened.
func (b *BufferPool) Put(buf []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.free = append(b.free, buf[:b.size])
}
