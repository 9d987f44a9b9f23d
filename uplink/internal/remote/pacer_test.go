package remote

import (
	"errors"
	"testing"
	"time"
)

func TestOverloadRaisesTheRetryCeiling(t *testing.T) {
	for _, overload := range []error{errors.New("TooManyRequests"), errors.New("request timed out")} {
		cfg := &Config{BackoffMax: 7 * time.Second, OverloadBackoffMax: time.Minute, OperationTimeout: 10 * time.Second}
		p, now := &Pacer{cfg: cfg, breaker: testBreaker()}, time.Now()
		expect := func(ceilings ...time.Duration) {
			t.Helper()
			for _, seconds := range ceilings {
				since := now.Add(time.Minute)
				now = since.Add(time.Second)
				p.OnOpenFailed(overload, since, now)
				p.OnOpenFailed(overload, since, now) // a concurrent attempt
				if pause, most := p.PausedUntil().Sub(now), seconds*time.Second; pause < most/2 || pause > most {
					t.Fatalf("%v: the pause is %v, want %v to %v", overload, pause, most/2, most)
				}
			}
		}
		expect(0, 7, 14, 28, 56, 60, 60)
		p.OnOpened(now.Add(-6*time.Second), now) // a slow success lowers nothing
		expect(60)
		p.OnOpened(now, now)
		expect(30, 60)
		if p.OnOpenFailed(&connectError{text: "dial tcp: connection timed out"}, now, now) || now.Before(p.PausedUntil()) {
			t.Fatal("an outage counts as an overload")
		}
		expect(0, 7)
	}
}
