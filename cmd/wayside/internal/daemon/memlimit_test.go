package daemon

import (
	"runtime"
	"runtime/debug"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/units"
)

// The lid is low over a small heap, rises while it presses on one that needs more, and never above the setting.
func TestMemLimitFollowsTheHeap(t *testing.T) {
	const maxLimit = 48 << 20
	tuner := int64(0)
	for _, c := range []struct{ alive, beside, least, most int64 }{{2, 7, 32, 32}, {4, 30, 37, 38}, {20, 7, 38, 41}, {40, 7, 48, 48}, {2, 7, 32, 32}} {
		alive, nonHeap := c.alive<<20, c.beside<<20
		for range 8 { // two seconds
			room := tuner - nonHeap
			goal := max(min(alive*3/2, room-max(room*3/100, 1<<20)), alive) // as the runtime has it
			tuner = memLimitFor(&runtime.MemStats{Sys: uint64(nonHeap + alive), HeapAlloc: uint64(alive), NextGC: uint64(goal)}, maxLimit)
		}
		if tuner>>20 < c.least || tuner>>20 > c.most {
			t.Errorf("%d MiB over %d that are alive and %d beside", tuner>>20, c.alive, c.beside)
		}
	}
}

// Collections bring it to look again, until it is lifted.
func TestMemLimitIsUpdatedAfterGC(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	l := &memLimitTuner{maxLimit: 3 << 30}
	l.update()
	defer l.stop()
	debug.SetMemoryLimit(1 << 40)
	cmdtest.Eventually(t, "the lid", func() bool {
		runtime.GC()
		return debug.SetMemoryLimit(-1) == 2<<30
	})
}

// A small device pays no memory for speed, whatever it needs for its topics.
func TestGCPercentGrowsWithMemory(t *testing.T) {
	for memory, want := range map[int64]int{16 << 20: 50, 32 << 20: 50, 64 << 20: 50, 128 << 20: 128, 256 << 20: 384, 1 << 40: 400} {
		if got := gcPercent(memory); got != want {
			t.Errorf("%s: by %d %%, want %d", units.FormatSize(memory), got, want)
		}
	}
}
