package memory

import (
	"runtime/debug"
	"runtime/metrics"
)

// Large is the size in bytes above which MakeRoom checks an allocation. Smaller ones fit into
// the tolerance of the limit.
const Large = 3 << 19

// MakeRoom is called before n bytes are allocated. If n exceeds Large and four times n would take the
// process past the limit set with debug.SetMemoryLimit, it blocks for one garbage collection
// and returns free pages to the system. It is safe for concurrent use.
//
// The runtime starts a collection only after an allocation has taken the heap past its goal.
// With buffers of several MiB and a limit of a few dozen, the previous buffers would then still
// be resident, although nothing refers to them. The factor leaves room for the pages that the store
// maps while it copies such a buffer, which the runtime does not count.
func MakeRoom(n int) {
	if n > Large && !fits(4*uint64(n)) {
		debug.FreeOSMemory()
	}
}

func fits(n uint64) bool {
	s := []metrics.Sample{
		{Name: "/gc/gomemlimit:bytes"},
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
	}
	metrics.Read(s)
	limit := s[0].Value.Uint64()
	total := s[1].Value.Uint64()
	released := s[2].Value.Uint64()
	free := s[3].Value.Uint64()

	return total-released-free+n <= limit
}
