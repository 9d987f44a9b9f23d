package clock_test

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/edge/edgetest"
)

// slowValues takes a second for each write.
type slowValues struct{ edge.KV }

func (s slowValues) PutValue(key string, value []byte, done func(error)) {
	time.AfterFunc(time.Second, func() { s.KV.PutValue(key, value, done) })
}

func TestTrustSurvivesACrashRightAfterIt(t *testing.T) {
	for name, sinceLastSave := range map[string]time.Duration{
		"the wrong time is stored":       time.Minute,
		"the wrong time is being stored": time.Millisecond,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := edgetest.NewMemStore()
				defer store.Close()

				booted := time.Now()
				ahead := 3 * time.Hour
				start := func() *clock.Monitor {
					m, err := clock.Load(slowValues{store}, clock.Config{
						Now:       func() time.Time { return time.Now().Add(ahead) },
						SinceBoot: func() time.Duration { return time.Since(booted) },
						Logger:    slog.New(slog.DiscardHandler),
					})
					if err != nil {
						t.Fatal(err)
					}

					return m
				}

				m := start()
				m.Check()
				time.Sleep(sinceLastSave)

				ahead = 0
				m.Trust()

				for _, delay := range []time.Duration{0, time.Minute} {
					time.Sleep(delay)

					if status := start().Status(); !status.Trusted {
						t.Errorf("a start %v later does not trust the clock: %s", delay, status.Reason)
					}
				}
			})
		})
	}
}
