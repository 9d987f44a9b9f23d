package daemon

import (
	"context"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// limitMemory sets the Go runtime's memory limit and GC percentage. Both are process-wide, so
// shutdown restores them.
func (s *server) limitMemory() error {
	limit := debug.SetMemoryLimit(s.Limits.Memory)
	restore := func() { debug.SetMemoryLimit(limit) }
	if text, _ := s.env("GOGC"); text == "" {
		percent := debug.SetGCPercent(gcPercent(s.Limits.Memory))
		restore = func() {
			debug.SetMemoryLimit(limit)
			debug.SetGCPercent(percent)
		}
	}
	tuner := &memLimitTuner{maxLimit: s.Limits.Memory}
	tuner.update()
	s.push("memory limit", func(context.Context) error {
		tuner.stop()
		restore()
		return nil
	})
	return nil
}

// gcPercent returns the default GOGC for a limits.memory. Small limits get 50, at which garbage
// collection takes a third of the CPU time of a fast drain. Memory above 64 MiB raises it, trading
// memory for speed.
func gcPercent(memory int64) int { return min(max(2*(int(memory>>20)-64), 50), 400) }

// memLimitTuner keeps the runtime's memory limit slightly above current needs. With GOGC alone, the
// heap overshoots its goal by megabytes on a busy machine, and that memory returns to the OS
// slowly. A fixed low limit would make the collector run continuously when the memory is really
// needed.
type memLimitTuner struct {
	maxLimit int64 // limits.memory

	mu         sync.Mutex
	lastUpdate time.Time
	stopped    bool
}

// tuneInterval is the minimum time between calls to ReadMemStats, which stops the world.
const tuneInterval = 250 * time.Millisecond

// minHeadroom is the minimum distance from the heap goal to the limit. It exceeds the 1 MiB that
// the runtime reserves below a limit.
const minHeadroom = 3 << 19

// update sets the limit and uses a finalizer to run again after the next collection, so that an
// idle process does no work.
func (l *memLimitTuner) update() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return
	}
	if now := time.Now(); now.Sub(l.lastUpdate) >= tuneInterval {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		debug.SetMemoryLimit(memLimitFor(&m, l.maxLimit))
		l.lastUpdate = now
	}
	runtime.SetFinalizer(&struct{ *memLimitTuner }{l}, func(garbage *struct{ *memLimitTuner }) { garbage.update() })
}

// memLimitFor returns the non-heap memory plus the heap goal plus an eighth, clamped to between two
// thirds of maxLimit and maxLimit. A goal that the limit has lowered can therefore grow with each
// update.
func memLimitFor(m *runtime.MemStats, maxLimit int64) int64 {
	nonHeap := m.Sys - m.HeapIdle - m.HeapAlloc
	return min(max(int64(nonHeap+m.NextGC+max(m.NextGC/8, minHeadroom)), maxLimit/3*2), maxLimit)
}

// stop prevents further changes to the limit.
func (l *memLimitTuner) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
}
