package message

import (
	"testing"

	"wayside/edge/memory"
)

func TestReadsShrinkAsTheBudgetFills(t *testing.T) {
	for _, c := range []struct {
		memory      int64
		usedPercent int64
		want        int
	}{
		{64 << 20, 0, largeRead},
		{64 << 20, 25, largeRead},
		{64 << 20, 26, NormalShare / 2},
		{64 << 20, 76, MinShare / 2},
		{8 << 20, 0, NormalShare / 2},
	} {
		b := NewBudget(memory.NewLimiter(c.memory))
		b.Charge(b.limit() * c.usedPercent / 100)
		if got := b.ReadSize(); got != c.want {
			t.Errorf("%d%% of the budget of %d MiB: got %d, want %d", c.usedPercent, c.memory>>20, got, c.want)
		}
	}
}
