package daemon

import (
	"runtime"
	"runtime/debug"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/edge/units"
)

func TestRuntimeLimitLeavesTheCollectorRoom(t *testing.T) {
	for _, c := range []struct{ used, want int64 }{{10, 66}, {60, 66}, {63, 68}, {80, 85}} {
		if got := runtimeLimit(64<<20, c.used<<20); got != c.want<<20 {
			t.Errorf("the limit is %s if %d MiB are used, want %d MiB", units.FormatSize(got), c.used, c.want)
		}
	}
}

func TestRuntimeLimitIsUpdatedAfterEachCollection(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))

	l := &softLimit{configured: 3 << 30}
	l.update()
	defer l.stop()

	for range 2 {
		debug.SetMemoryLimit(1 << 40)
		cmdtest.Eventually(t, "the limit to be updated", func() bool {
			runtime.GC()
			return debug.SetMemoryLimit(-1) == l.configured+nonResident
		})
	}
}

func TestGCPercentGrowsWithMemory(t *testing.T) {
	for memory, want := range map[int64]int{
		64 << 20:  100,
		128 << 20: 200,
		192 << 20: 300,
		256 << 20: 400,
		1 << 40:   400,
	} {
		if got := gcPercent(memory); got != want {
			t.Errorf("gcPercent(%s) = %d, want %d", units.FormatSize(memory), got, want)
		}
	}
}
