package memory

import (
	"math"
	"runtime"
	"runtime/debug"
	"testing"
)

func TestMakeRoomCollectsOnlyForLargeAllocationsOverTheLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))

	for _, c := range []struct {
		limit int64
		n     int
		want  uint32
	}{
		{math.MaxInt64, 1 << 30, 0},
		{1 << 30, 5 << 20, 0},
		{1 << 30, 1 << 28, 1},
		{1 << 30, 1 << 30, 1},
		{1, Large, 0},
		{1, Large + 1, 1},
	} {
		debug.SetMemoryLimit(c.limit)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		MakeRoom(c.n)
		runtime.ReadMemStats(&after)
		if got := after.NumForcedGC - before.NumForcedGC; got != c.want {
			t.Errorf("MakeRoom(%d) with limit %d: %d collections, want %d", c.n, c.limit, got, c.want)
		}
	}
}
