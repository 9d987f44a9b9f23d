package pulsar

import "testing"

// A buffer has the requested length and at most 25% spare capacity.
func TestEntryBuffersFit(t *testing.T) {
	var e entryPool
	for size := range 300 << 10 {
		if size > 1<<maxClassShift+1 && size%1021 != 0 {
			continue // these sizes are allocated exactly, which is slow; a sample is enough
		}
		b := e.get(size)
		if len(b.data) != size || size > 1<<minClassShift && cap(b.data) > size+size/4 {
			t.Fatalf("get(%d) has len %d, cap %d", size, len(b.data), cap(b.data))
		}
		e.put(b)
	}
}
