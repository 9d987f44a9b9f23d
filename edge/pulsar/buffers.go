package pulsar

import "sync"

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
