package pulsar

import "sync"

// bufferSize is the size of a pooled read or write buffer.
const bufferSize = 64 << 10

// bufferPool shares a fixed number of write buffers among the connections that are currently
// writing. Buffers are allocated on first use.
type buffers struct {
	mu     sync.Mutex
	free   [][]byte
	unmade int
}

func newBuffers(count int) *buffers { return &buffers{unmade: count} }

// get returns an empty buffer with capacity bufferSize, or nil if all are in use. The caller then
// falls back to a small private buffer.
func (b *buffers) get() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n := len(b.free); n > 0 {
		buf := b.free[n-1]
		b.free = b.free[:n-1]
		return buf[:0]
	}
	if b.unmade <= 0 {
		return nil
	}
	b.unmade--
	return make([]byte, 0, bufferSize)
}

// put returns a buffer obtained from get.
func (b *buffers) put(buf []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.free = append(b.free, buf)
}
