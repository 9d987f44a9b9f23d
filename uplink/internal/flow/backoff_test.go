package flow

import (
	"testing"
	"time"
)

// Pauses are drawn evenly between nothing and a bound that doubles.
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
			t.Errorf("try %d: up to %v, %v on average, want up to %v", try, most, mean, bound)
		}
	}
	for range 100 {
		p.Next(time.Hour) // no overflow
	}
	p.Reset()
	if d := p.Next(time.Hour); d > time.Second {
		t.Errorf("%v after a reset", d)
	}
}

func TestReconnectLimiter(t *testing.T) {
	now := time.Now()
	r := ReconnectLimiter{Limit: 3, Window: time.Minute}
	for i := range 3 {
		if d := r.Delay(now, time.Hour); d != 0 {
			t.Errorf("event %d waits %v", i, d)
		}
		r.Record(now)
		now = now.Add(time.Second)
	}
	if d := r.Delay(now, time.Hour); d != 57*time.Second {
		t.Errorf("fourth waits %v", d)
	}
	if d := r.Delay(now, 10*time.Second); d < 5*time.Second || d > 10*time.Second {
		t.Errorf("fourth waits %v of 10s at most", d)
	}
	if d := (&ReconnectLimiter{}).Delay(now, time.Hour); d != 0 {
		t.Errorf("without a limit: %v", d)
	}
}
