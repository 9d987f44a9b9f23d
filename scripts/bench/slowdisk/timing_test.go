package main

import (
	"testing"
	"time"
)

func TestOnlyNonSequentialWritesSeek(t *testing.T) {
	m := model{writeRate: 10, seek: 2 * time.Millisecond}
	for _, c := range []struct {
		offset int64
		want   time.Duration
	}{{50_000, 3 * time.Millisecond}, {60_000, time.Millisecond}, {60_000, 3 * time.Millisecond}} {
		if got := m.writeCost(c.offset, 10_000); got != c.want {
			t.Errorf("write at %d takes %v, want %v", c.offset, got, c.want)
		}
	}
}

func TestIdleTimeIsNotCredited(t *testing.T) {
	const cost = 5 * time.Millisecond
	var m model
	first := m.schedule(time.Now(), cost)
	second := m.schedule(first.Add(queueingGap/2), cost)
	if got := second.Sub(first); got != cost {
		t.Errorf("a queued request completes %v after the previous one, want %v", got, cost)
	}

	later := second.Add(time.Second)
	if got := m.schedule(later, cost).Sub(later); got != cost {
		t.Errorf("a request to an idle card takes %v, want %v", got, cost)
	}
}
