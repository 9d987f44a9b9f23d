package daemon

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
)

// limitMemory sets the Go runtime's memory limit and GC percentage. Both are process-wide, so
// shutdown restores them.
func (s *server) limitMemory() error {
	limit, percent := debug.SetMemoryLimit(-1), debug.SetGCPercent(gcPercent(s.Limits.Memory))
	if text, _ := s.env("GOGC"); text != "" {
		debug.SetGCPercent(percent) // the user's setting, which can be read only by replacing it
	}
	l := &softLimit{configured: s.Limits.Memory}
	l.update()
	s.push("memory limit", func(context.Context) error {
		l.stop()
		debug.SetMemoryLimit(limit)
		debug.SetGCPercent(percent)
		return nil
	})
	return nil
}

// gcPercent returns the default GOGC for a limits.memory. Up to the default limit it is Go's own 100, so that a small
// site stays small. A higher limit trades more memory for speed.
func gcPercent(memory int64) int { return int(min(max(100*memory/(64<<20), 100), 400)) }

// The runtime's limit counts about 3 MiB that never become resident, such as the hash table of the profiler.
const (
	usualExcess = 2 << 20 // With this much over limits.memory, the process stays below limits.memory.
	maxExcess   = 5 << 20 // With this much, the total with the program's pages stays within 36 MiB more.
	minHeadroom = 3 << 20 // The runtime's limit exceeds the memory in use by at least this much.
)

// runtimeLimit returns the runtime's memory limit. used is the memory that the last collection could not free, and
// scanned is the part of it that a collection must scan, in bytes. The collector gets room in proportion to its work
// as far as maxExcess permits, and always enough that it does not run continuously.
func runtimeLimit(configured, used, scanned int64) int64 {
	least := used + minHeadroom + configured/32 // the runtime keeps 3% of its limit free
	wanted := min(used+minHeadroom+scanned/2, configured+maxExcess)
	return max(configured+usualExcess, wanted, least)
}

// softLimit applies runtimeLimit after each garbage collection.
type softLimit struct {
	configured int64 // limits.memory

	mu      sync.Mutex
	stopped bool
}

// update sets the limit, and arranges to run again after the next collection.
func (l *softLimit) update() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return
	}
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/total:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) int64 { return int64(samples[i].Value.Uint64()) }
	total, released, free, objects, live, scanned, unused := value(0), value(1), value(2), value(3), value(4), value(5), value(6)
	// New objects fill some of the free slots between live ones, so those are part of the headroom.
	reusable := min(unused/4, minHeadroom*2/3)
	debug.SetMemoryLimit(runtimeLimit(l.configured, total-released-free-objects+live-reusable, scanned))
	runtime.AddCleanup(new(*byte), (*softLimit).update, l) // the next collection frees this object
}

// stop prevents further changes to the limit.
func (l *softLimit) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
}
