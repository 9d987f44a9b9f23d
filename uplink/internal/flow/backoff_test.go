package flow

import (
	"testing"
	"time"
)

// Delays are uniformly distributed between zero and a bound that doubles.
func TestBackoff(t *testing.T) {
	p := Backoff{Min: time.Second}
	for try, bound := range []time.Duration{1, 2, 4, 8, 10, 10, 10} {
		bound *= time.Second
		sum, most := time.Duration(0), time.Duration(0)
		for range 2000 {
			q := p
			d := q.Next(10 * time.Second)
			sum += d
			most = max(most, d)
		}
		p.Next(10 * time.Second)
		if mean := sum / 2000; most > bound || most < bound*95/100 || mean < bound*45/100 || mean > bound*55/100 {
			t.Errorf("attempt %d: maximum %v, mean %v; want a uniform distribution up to %v", try, most, mean, bound)
		}
	}
	for range 100 {
		p.Next(time.Hour) // no overflow
	}
	p.Reset()
	if d := p.Next(time.Hour); d > time.Second {
		t.Errorf("delay after Reset = %v, want at most 1s", d)
	}
}

func TestReconnectLimiter(t *testing.T) {
	now := time.Now()
	r := ReconnectLimiter{Limit: 3, Window: time.Minute}
	for i := range 3 {
		if d := r.Delay(now, time.Hour); d != 0 {
			t.Errorf("event %d: delay = %v, want 0", i, d)
		}
		r.Record(now)
		now = now.Add(time.Second)
	}
	if d := r.Delay(now, time.Hour); d != 57*time.Second {
		t.Errorf("fourth event: delay = %v, want 57s", d)
	}
	if d := r.Delay(now, 10*time.Second); d < 5*time.Second || d > 10*time.Second {
		t.Errorf("capped delay = %v, want 5s to 10s", d)
	}
	if d := (&ReconnectLimiter{}).Delay(now, time.Hour); d != 0 {
		t.Errorf("delay without a limit = %v, want 0", d)
	}
}
