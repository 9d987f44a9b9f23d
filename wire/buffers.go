package wire

import "sync"

// BufferPool shares a fixed number of large buffers among the connections that are currently busy.
// Buffers are allocated on first use. It is safe for concurrent use.
type Buffers struct {
	size int

	mu     sync.Mutex
	free   [][]byte
	unmade int
}

// NewBufferPool returns a pool of up to count buffers of size bytes each. size is raised to 1 KiB,
// below which a Reader gains nothing over its inline buffer.
func NewBuffers(count, size int) *Buffers {
	return &Buffers{size: max(size, 2*idleBuffer), unmade: count}
}

// Get returns a buffer of the pool's size with undefined content, or nil if all are in use or b is
// nil.
func (b *Buffers) get() []byte {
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
	if b.unmade <= 0 {
		return nil
	}
	b.unmade--
	return make([]byte, b.size)
}

// Put returns a buffer obtained from Get.
func (b *Buffers) put(buf []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.free = append(b.free, buf)
}
