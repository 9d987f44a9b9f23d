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
	limit := debug.SetMemoryLimit(-1)
	percent := debug.SetGCPercent(gcPercent(s.Limits.Memory))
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

// gcPercent returns the default GOGC for a limits.memory. At the default limit it is Go's own 100, so that a small
// site stays small. A higher limit trades more memory for speed.
func gcPercent(memory int64) int { return int(min(100*memory/(64<<20), 400)) }

const (
	// nonResident is the least memory that the runtime counts but that never becomes resident, such as the hash table
	// of the profiler.
	nonResident = 2 << 20
	minHeadroom = 3 << 20 // The runtime's limit exceeds the memory in use by at least this much.
)

// runtimeLimit returns the runtime's memory limit, in bytes. used is the memory that the last collection could not
// free. The collector always gets enough room that it does not run continuously.
func runtimeLimit(configured, used int64) int64 {
	least := used + minHeadroom + configured/32 // the runtime keeps 3% of its limit free
	return max(configured+nonResident, least)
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
		{Name: "/memory/classes/heap/unused:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) int64 { return int64(samples[i].Value.Uint64()) }
	total := value(0)
	released := value(1)
	free := value(2)
	objects := value(3)
	live := value(4)
	unused := value(5)
	// New objects fill some of the free slots between live ones, so those are part of the headroom.
	reusable := min(unused/4, minHeadroom*2/3)
	debug.SetMemoryLimit(runtimeLimit(l.configured, total-released-free-objects+live-reusable))
	runtime.AddCleanup(new(*byte), (*softLimit).update, l) // the next collection frees this object
}

// stop prevents further changes to the limit.
func (l *softLimit) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.stopped = true
}
