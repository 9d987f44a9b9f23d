package daemon

import (
	"context"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// limitMemory sets the runtime's limits. They are the process's, so the stop puts them
// back.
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

// gcPercent is GOGC for a limits.memory, while the environment does not say otherwise. With little memory the heap grows by
// half of what is alive before it is cleared, which is a third of a fast drain's work. What is given beyond 64 MiB buys speed.
func gcPercent(memory int64) int { return min(max(2*(int(memory>>20)-64), 50), 400) }

// memLimitTuner keeps the runtime's memory limit a little above what is needed. By GOGC alone a busy machine lets the heap
// run megabytes past its goal while it is cleared, and these go back to the system slowly. A limit that was low for
// good would have the collector run all the time when the memory is needed.
type memLimitTuner struct {
	maxLimit int64 // limits.memory

	mu         sync.Mutex
	lastUpdate time.Time
	stopped    bool
}

// tuneInterval is how often the heap is looked at at most: that stops everything for a moment.
const tuneInterval = 250 * time.Millisecond

// minHeadroom is how far it lies above the heap's goal at least: more than the MiB that the runtime keeps below a limit.
const minHeadroom = 3 << 19

// update sets the limit, and has itself called behind the next collection: nothing runs while all is idle.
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

// memLimitFor is an eighth above the heap's goal, with all that is not heap, and from two thirds of most to all of it. A
// goal that the limit has lowered thus rises again from look to look.
func memLimitFor(m *runtime.MemStats, maxLimit int64) int64 {
	nonHeap := m.Sys - m.HeapIdle - m.HeapAlloc
	return min(max(int64(nonHeap+m.NextGC+max(m.NextGC/8, minHeadroom)), maxLimit/3*2), maxLimit)
}

// stop ends it. The limit is not changed any more.
func (l *memLimitTuner) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
}
