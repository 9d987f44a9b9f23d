package daemon

import (
	"context"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// boundMemory sets the runtime's limits. They are the process's, so the stop puts them
// back.
func (b *server) boundMemory() error {
	limit := debug.SetMemoryLimit(b.Limits.Memory)
	restore := func() { debug.SetMemoryLimit(limit) }
	if text, _ := b.env("GOGC"); text == "" {
		percent := debug.SetGCPercent(heapGrowth(b.Limits.Memory))
		restore = func() {
			debug.SetMemoryLimit(limit)
			debug.SetGCPercent(percent)
		}
	}
	lid := &heapLid{most: b.Limits.Memory}
	lid.follow()
	b.push("memory limit", func(context.Context) error {
		lid.lift()
		restore()
		return nil
	})
	return nil
}

// heapGrowth is GOGC for a limits.memory, while the environment does not say otherwise. With little memory the heap grows by
// half of what is alive before it is cleared, which is a third of a fast drain's work. What is given beyond 64 MiB buys speed.
func heapGrowth(memory int64) int { return min(max(2*(int(memory>>20)-64), 50), 400) }

// heapLid keeps the runtime's memory limit a little above what is needed. By GOGC alone a busy machine lets the heap
// run megabytes past its goal while it is cleared, and these go back to the system slowly. A limit that was low for
// good would have the collector run all the time when the memory is needed.
type heapLid struct {
	most int64 // limits.memory

	mu     sync.Mutex
	looked time.Time
	lifted bool
}

// lidSpan is how often the heap is looked at at most: that stops everything for a moment.
const lidSpan = 250 * time.Millisecond

// leastLid is how far it lies above the heap's goal at least: more than the MiB that the runtime keeps below a limit.
const leastLid = 3 << 19

// follow sets the limit, and has itself called behind the next collection: nothing runs while all is idle.
func (l *heapLid) follow() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lifted {
		return
	}
	if now := time.Now(); now.Sub(l.looked) >= lidSpan {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		debug.SetMemoryLimit(lidFor(&m, l.most))
		l.looked = now
	}
	runtime.SetFinalizer(&struct{ *heapLid }{l}, func(garbage *struct{ *heapLid }) { garbage.follow() })
}

// lidFor is an eighth above the heap's goal, with all that is not heap, and from two thirds of most to all of it. A
// goal that the limit has lowered thus rises again from look to look.
func lidFor(m *runtime.MemStats, most int64) int64 {
	beside := m.Sys - m.HeapIdle - m.HeapAlloc
	return min(max(int64(beside+m.NextGC+max(m.NextGC/8, leastLid)), most/3*2), most)
}

// lift ends it. The limit is not changed any more.
func (l *heapLid) lift() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lifted = true
}
