package ratelimit

import (
	"testing"
	"time"

	"wayside/edge/catalog"
)

func TestDispatchLimiter(t *testing.T) {
	start := time.Now()
	at := func(d time.Duration) time.Time { return start.Add(d) }
	five := &catalog.DispatchRate{Messages: 5, Period: 1}
	kilo := &catalog.DispatchRate{Messages: -1, Bytes: 1000, Period: 2}
	for _, x := range []struct {
		name            string
		rate            *catalog.DispatchRate
		messages, bytes int64 // consumed at the start
		later           time.Duration
		left            int64
		wait            time.Duration // from the start
	}{
		{"unused", five, 0, 0, 0, 5, 0},
		{"partly used", five, 3, 900, 0, 2, 0},
		{"used up", five, 5, 0, 999 * time.Millisecond, 0, time.Second},
		{"the next period", five, 5, 0, time.Second, 5, 0},
		{"overdraft blocks the next period", five, 13, 0, 1500 * time.Millisecond, 0, 2 * time.Second},
		{"overdraft carries over", five, 13, 0, 2 * time.Second, 2, 0},
		{"overdraft expires", five, 13, 0, time.Hour, 5, 0},
		{"bytes", kilo, 100, 1000, time.Second, 0, 2 * time.Second},
		{"bytes of the next period", kilo, 100, 1500, 2 * time.Second, 1<<63 - 1, 0},
	} {
		p := &DispatchLimiter{}
		p.Available(x.rate, start)
		p.Consume(x.messages, x.bytes)
		left, until := p.Available(x.rate, at(x.later))
		if left != x.left || (left == 0 && !until.Equal(at(x.wait))) {
			t.Errorf("%s: %d available, wait %v, want %d and %v", x.name, left, until.Sub(start), x.left, x.wait)
		}
	}
}
