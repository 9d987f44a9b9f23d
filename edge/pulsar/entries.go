package pulsar

import (
	"math/bits"
	"sync"

	"wayside/edge/memory"
)

// entries has buffers for the entries of SENDs. One whose entry nobody has kept is used
// for the next of about its size; the others, and those that are idle, go with the garbage.
type entries [classes]sync.Pool // of *entryBuffer

type entryBuffer struct {
	class int
	data  []byte
}

// Buffers come in four sizes for each power of two, so that a fifth is wasted at most.
const (
	leastClass = 8  // power of two up to which all have the same size, bytes
	mostClass  = 17 // from which each has its own
	classes    = 1 + 4*(mostClass-leastClass)
)

// get returns a buffer whose data has that many bytes, of whatever content.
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

// put takes a buffer back. Nobody reads it any more.
func (e *entries) put(b *entryBuffer) {
	if b.class < classes {
		e[b.class].Put(b)
	}
}

// classOf is the class of a size and the bytes that its buffers have.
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
