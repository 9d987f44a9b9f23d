package pulsar

import "testing"

// A buffer has room for what is asked of it and for little more, whichever one it is.
func TestEntryBuffersFit(t *testing.T) {
	var e entryPool
	for size := range 300 << 10 {
		if size > 1<<maxClassShift+1 && size%1021 != 0 {
			continue // these sizes are allocated exactly, which is slow; a sample is enough
		}
		b := e.get(size)
		if len(b.data) != size || size > 1<<minClassShift && cap(b.data) > size+size/4 {
			t.Fatalf("%d bytes: %d of %d", size, len(b.data), cap(b.data))
		}
		e.put(b)
	}
}
