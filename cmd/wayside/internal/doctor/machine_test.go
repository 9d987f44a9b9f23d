package doctor

import (
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/config"
)

func TestMemoryCheckAllowsForGarbageCollection(t *testing.T) {
	for _, c := range []struct {
		limit, available, total int64  // MiB
		want                    string // the first word of the remedy
	}{
		{64, 200, 430, ""},
		{64, 100, 430, "free"},
		{64, 150, 230, ""}, // the limit cannot be lowered
		{128, 350, 430, "lower"},
		{128, 350, 768, ""},
	} {
		_, remedy := judgeMemory(&config.Limits{Memory: c.limit << 20}, c.available<<20, c.total<<20)
		if got, _, _ := strings.Cut(remedy, " "); got != c.want {
			t.Errorf("%+v: the remedy is %q", c, remedy)
		}
	}
}
