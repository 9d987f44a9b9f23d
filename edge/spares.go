package edge

import (
	"math/bits"
	"sync"
	"unsafe"

	"wayside/edge/memory"
)

// Spares is memory for the bytes of entries that is used again and again, so that a reader of a long backlog does not
// leave all of it to the collector. What lies here unused is gone after two collections. The zero value is ready, nil
// keeps nothing, and anybody may call it at any time.
type Spares struct {
	sizes [spareSteps * spareOctaves]sync.Pool // of the first bytes: a slice would have to be allocated
}

// Sizes that are kept go up by eighths, from above spareLeast to 256 KiB.
const (
	spareLeast   = 64
	spareSteps   = 8
	spareOctaves = 12
)

// spareFor is the smallest size that holds n bytes, and its number, which is negative if that is not kept.
func spareFor(n int) (size, number int) {
	if n <= spareLeast || n > spareLeast<<spareOctaves {
		return n, -1
	}
	shift := bits.Len(uint(n-1)/spareSteps) - 1
	steps := (n-1)>>shift + 1
	return steps << shift, (shift-bits.Len(spareLeast/spareSteps))*spareSteps + steps - 1
}

// Copy returns a copy of b, which is the caller's alone. It takes up to an eighth more than its length.
func (s *Spares) Copy(b []byte) []byte {
	if size, number := spareFor(len(b)); s != nil && number >= 0 {
		if first, ok := s.sizes[number].Get().(*byte); ok {
			return append(unsafe.Slice(first, size)[:0], b...)
		}
		return append(make([]byte, 0, size), b...)
	}
	memory.MakeRoom(len(b))
	data := make([]byte, len(b)) // unlike slices.Clone this clears nothing
	copy(data, b)
	return data
}

// Keep takes bytes that nobody looks at any more, up to their capacity. One that Copy would not have given is left to
// the collector.
func (s *Spares) Keep(b []byte) {
	if size, number := spareFor(cap(b)); s != nil && number >= 0 && size == cap(b) {
		s.sizes[number].Put(unsafe.SliceData(b))
	}
}
