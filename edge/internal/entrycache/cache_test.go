package entrycache

import (
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

func TestOnlyALargeCacheAgesByItself(t *testing.T) {
	for _, c := range []struct {
		interval    time.Duration
		entries     int64
		wantAtLeast int
		wantAtMost  int
	}{
		{interval: time.Second, entries: quietEntries, wantAtLeast: quietEntries, wantAtMost: quietEntries},
		{interval: time.Millisecond, entries: 3000, wantAtLeast: 250, wantAtMost: 520},
	} {
		synctest.Test(t, func(t *testing.T) {
			cache := New[string](memory.NewLimiter(1 << 30))
			for i := range c.entries {
				cache.Put("topic", &edge.Entry{Position: edge.Position{Ledger: 1, Entry: i}, Data: []byte("x")})
				time.Sleep(c.interval) // fake time
			}

			if got := len(cache.fifo) - cache.head; got < c.wantAtLeast || got > c.wantAtMost {
				t.Errorf("%+v: %d entries are cached", c, got)
			}
		})
	}
}
