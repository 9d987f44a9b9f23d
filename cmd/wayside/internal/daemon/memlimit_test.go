package daemon

import (
	"testing"

	"wayside/cmd/wayside/internal/units"
)

func TestGCPercentGrowsWithMemory(t *testing.T) {
	for memory, want := range map[int64]int{16 << 20: 200, 64 << 20: 200, 128 << 20: 200, 192 << 20: 300, 256 << 20: 400, 1 << 40: 400} {
		if got := gcPercent(memory); got != want {
			t.Errorf("gcPercent(%s) = %d, want %d", units.FormatSize(memory), got, want)
		}
	}
}
