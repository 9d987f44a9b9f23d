package flow

import (
	"testing"
	"time"
)

func TestWatchdog(t *testing.T) {
	now := time.Now()
	w := Watchdog{Timeout: 20 * time.Second}
	w.Start(now)
	due := func(transfer time.Duration) time.Duration { return w.Deadline(transfer).Sub(now) }
	if d := due(0); d != 20*time.Second {
		t.Errorf("%v", d)
	}
	if d := due(8 * time.Second); d != 28*time.Second {
		t.Errorf("timeout of a large send = %v, want 28s", d)
	}
	w.OnTimeout()
	w.Start(now)
	if d := due(0); d != 40*time.Second {
		t.Errorf("timeout after one expiry = %v, want 40s", d)
	}
	for range 40 {
		w.OnTimeout()
	}
	if d := due(100 * time.Hour); d > time.Hour*3 {
		t.Errorf("timeout after many expiries = %v, want at most 3h", d)
	}
	w.OnAck(now)
	if d := due(0); d != 20*time.Second {
		t.Errorf("timeout after a receipt = %v, want 20s", d)
	}
}
