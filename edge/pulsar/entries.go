package pulsar

import (
	"math/bits"
	"sync"

	"wayside/edge/memory"
)

// entryPool recycles the buffers that SEND payloads are read into, by size class. A buffer is
// returned only if the core did not retain the entry.
type entries [classes]sync.Pool // of *entryBuffer

type entryBuffer struct {
	class int
	data  []byte
}

// There are four size classes per power of two, which wastes at most 20%.
const (
	leastClass = 8  // log2 of the smallest buffer
	mostClass  = 17 // log2 of the largest pooled buffer
	classes    = 1 + 4*(mostClass-leastClass)
)

// get returns a buffer whose data has length size and undefined content.
func (e *entries) get(size int) *entryBuffer {
	class, room := classOf(size)
	if class == classes {
		memory.MakeRoom(size)
		return &entryBuffer{class, make([]byte, size)}
	}
	b, _ := e[class].Get().(*entryBuffer)
	if b == nil {
		b = &entryBuffer{class, make([]byte, room)}
	}
	b.data = b.data[:size]
	return b
}

// put returns a buffer that is no longer referenced.
func (e *entries) put(b *entryBuffer) {
	if b.class < classes {
		e[b.class].Put(b)
	}
}

// classOf returns the size class for size and the capacity of its buffers.
func classOf(size int) (class, room int) {
	power := bits.Len(uint(max(size-1, 0))) - 1 // size is in (1<<power, 2<<power]
	if power < leastClass {
		return 0, 1 << leastClass
	}
	if power >= mostClass {
		return classes, size
	}
	quarter := (size - 1) >> (power - 2) & 3
	return 1 + 4*(power-leastClass) + quarter, (5 + quarter) << (power - 2)
}
