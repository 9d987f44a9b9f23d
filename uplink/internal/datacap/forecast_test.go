package datacap

import (
	"testing"
	"time"

	"wayside/uplink/api"
)

func TestForecastExtrapolatesTheMonth(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Date(2026, 6, 11, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		spent, want int64
		measured    time.Duration
		exhausted   string
	}{
		{0, 0, 10 * day, ""},
		{864_000, 2_592_000, 10 * day, ""},
		{1_728_000, 5_184_000, 10 * day, "2026-06-21T00:00:00Z"},
		{3_456_000, 10_368_000, 10 * day, ""}, // already reached
		{3600, 1_731_600, time.Second, ""},    // a burst
	} {
		s := api.DataCapStatus{Spent: c.spent, Ends: now.Add(20 * day)}
		if forecast(&s, 3_456_000, c.measured, now); s.Forecast != c.want || s.ExhaustedAt.String() != c.exhausted {
			t.Errorf("%d bytes in %v: got %d and %q, want %d and %q",
				c.spent, c.measured, s.Forecast, s.ExhaustedAt, c.want, c.exhausted)
		}
	}
}
