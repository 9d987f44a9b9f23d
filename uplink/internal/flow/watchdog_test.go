package flow

import (
	"testing"
	"time"
)

func TestWatchdog(t *testing.T) {
	now := time.Now()
	w := Watchdog{Timeout: 20 * time.Second}
	w.Start(now)
	due := func(bytes int) time.Duration { return w.Deadline(bytes).Sub(now) }
	if d := due(0); d != 20*time.Second {
		t.Errorf("%v", d)
	}
	if d := due(64 << 10); d != 28*time.Second {
		t.Errorf("timeout at an unknown rate = %v, want 28s", d)
	}
	w.OnAck(now.Add(4*time.Second), 40_000) // 10,000 bytes a second
	if d := w.Deadline(50_000).Sub(now.Add(4 * time.Second)); d != 25*time.Second {
		t.Errorf("timeout at a known rate = %v, want 25s", d)
	}
	w.OnAck(now.Add(5*time.Second), 100) // too small to measure the rate
	if w.rate != 10_000 {
		t.Errorf("rate = %v, want 10000", w.rate)
	}
	w.OnTimeout()
	w.Start(now)
	if d := due(0); d != 40*time.Second {
		t.Errorf("timeout after one expiry = %v, want 40s", d)
	}
	for range 40 {
		w.OnTimeout()
	}
	if d := due(1 << 30); d > time.Hour*3 {
		t.Errorf("timeout after many expiries = %v, want at most 3h", d)
	}
}
