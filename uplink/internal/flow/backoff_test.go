package flow

import (
	"testing"
	"time"
)

// Delays are uniformly distributed between zero and a bound that doubles.
func TestBackoff(t *testing.T) {
	p := Backoff{Min: time.Second}
	for try, bound := range []time.Duration{1, 2, 4, 8} {
		bound *= time.Second
		sum := time.Duration(0)
		most := time.Duration(0)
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

func TestBackoffStaysNearItsMaximum(t *testing.T) {
	b := Backoff{Min: time.Second}
	for attempt := range 1000 {
		if d := b.Next(8 * time.Second); attempt >= 3 && (d < 6*time.Second || d > 8*time.Second) {
			t.Fatalf("attempt %d: delay = %v, want 6s to 8s", attempt, d)
		}
	}
}
