package daemon

import (
	"runtime"
	"runtime/debug"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/units"
)

// The limit is low for a small heap, rises when the heap needs more, and never exceeds the setting.
func TestMemLimitFollowsTheHeap(t *testing.T) {
	const maxLimit = 48 << 20
	limit := int64(0)
	for _, c := range []struct{ live, nonHeap, low, high int64 }{{2, 7, 32, 32}, {4, 30, 37, 38}, {20, 7, 38, 41}, {40, 7, 48, 48}, {2, 7, 32, 32}} {
		live, nonHeap := c.live<<20, c.nonHeap<<20
		for range 8 { // two seconds
			room := limit - nonHeap
			goal := max(min(live*3/2, room-max(room*3/100, 1<<20)), live) // the runtime's heap goal
			limit = memLimitFor(&runtime.MemStats{Sys: uint64(nonHeap + live), HeapAlloc: uint64(live), NextGC: uint64(goal)}, maxLimit)
		}
		if limit>>20 < c.low || limit>>20 > c.high {
			t.Errorf("limit is %d MiB for %d MiB of live heap and %d MiB of other memory", limit>>20, c.live, c.nonHeap)
		}
	}
}

func TestMemLimitIsUpdatedAfterGC(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	l := &memLimitTuner{maxLimit: 3 << 30}
	l.update()
	defer l.stop()
	debug.SetMemoryLimit(1 << 40)
	cmdtest.Eventually(t, "the limit to be updated", func() bool {
		runtime.GC()
		return debug.SetMemoryLimit(-1) == 2<<30
	})
}

func TestGCPercentGrowsWithMemory(t *testing.T) {
	for memory, want := range map[int64]int{16 << 20: 50, 32 << 20: 50, 64 << 20: 50, 128 << 20: 128, 256 << 20: 384, 1 << 40: 400} {
		if got := gcPercent(memory); got != want {
			t.Errorf("gcPercent(%s) = %d, want %d", units.FormatSize(memory), got, want)
		}
	}
}
