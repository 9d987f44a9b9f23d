package flow

import (
	"testing"
	"time"
)

// The window grows to the bandwidth-delay product of the link, and not far beyond it.
func TestWindowAdaptsToLink(t *testing.T) {
	const first = 192 << 10 // bytes before compression
	for _, c := range []struct {
		name        string
		rate        float64 // bytes per second after compression
		delay       time.Duration
		packed      float64 // compressed size as a fraction
		least, most float64 // multiples of the bandwidth-delay product, or of the initial window if that is larger
	}{
		{"10 Mbit, 40 ms", 1.25e6, 40 * time.Millisecond, 1, 1, 1},
		{"10 Mbit, 40 ms, compressible", 1.25e6, 40 * time.Millisecond, 0.15, 1, 3},
		{"256 kbit, 600 ms", 32e3, 600 * time.Millisecond, 1, 1, 1},
		{"50 Mbit, 100 ms", 6.25e6, 100 * time.Millisecond, 1, 1, 2},
		{"LAN", 1e9, 3 * time.Millisecond, 1, 1, 7},
	} {
		var w AdaptiveWindow
		now := time.Unix(0, 0)
		travel := func(index uint64, bytes int) {
			w.OnSend(index, index == 0, now)
			now = now.Add(max(c.delay, time.Duration(float64(bytes)*c.packed/c.rate*float64(time.Second))))
			w.OnAck(index, true, now)
		}
		travel(0, 1000)
		for i := range 100 {
			travel(uint64(i+1), w.Scale(first))
		}
		holds := max(c.rate*c.delay.Seconds()/c.packed, first)
		if got := float64(w.Scale(first)) / holds; got < c.least && w.percent.Load() < maxPercent || got > c.most {
			t.Errorf("%s: window = %d bytes, %.2f times the link capacity", c.name, w.Scale(first), got)
		}
		if w.Reset(); w.Scale(first) != first {
			t.Errorf("%s: window after Reset = %d, want the initial size", c.name, w.Scale(first))
		}
	}
}

// A slow start of the cloud must not be mistaken for link latency.
func TestColdCloudDoesNotGrowWindow(t *testing.T) {
	const first, rate, delay, cold = 110_000, 1.25e6, 45 * time.Millisecond, 150 * time.Millisecond
	var w AdaptiveWindow
	begin := time.Unix(0, 0)
	now, emptied := begin, 0
	for i := range uint64(100) {
		alone := i == 0 || w.Draining
		took := max(delay, time.Duration(float64(w.Scale(first))/rate*float64(time.Second)))
		if alone {
			took = delay
			emptied++
		}
		if now.Sub(begin) < warmup/2 {
			took = max(took, cold)
		}
		w.OnSend(i, alone, now)
		now = now.Add(took)
		if w.OnAck(i, true, now); w.Scale(first) > first*5/4 {
			t.Fatalf("%d bytes after %v", w.Scale(first), now.Sub(begin))
		}
	}
	if emptied != 2 {
		t.Errorf("the link was drained %d times, want 2", emptied)
	}
}

// With many topics, a send sometimes hits an idle moment on a saturated link.
func TestSingleFastReceiptDoesNotGrowWindow(t *testing.T) {
	w, now := AdaptiveWindow{baseRTT: 70 * time.Millisecond, remeasured: true}, time.Unix(0, 0)
	for i, ms := range []time.Duration{130, 80, 130, 80, 130} {
		w.OnSend(uint64(i), false, now)
		now = now.Add(ms * time.Millisecond)
		if w.OnAck(uint64(i), true, now); w.Scale(minPercent) != minPercent {
			t.Fatalf("scale = %d%% after receipt %d, want no growth", w.Scale(minPercent), i)
		}
	}
}

// The first send after a disconnect is often a duplicate. Another send is then timed instead.
func TestWindowGrowsAfterDuplicateReceipt(t *testing.T) {
	var w AdaptiveWindow
	now := time.Unix(0, 0)
	w.OnSend(0, true, now)
	w.OnDuplicate(0)
	for i := range uint64(30) {
		w.OnSend(i+1, false, now)
		now = now.Add(100 * time.Millisecond)
		w.OnAck(i+1, true, now)
	}
	if w.Scale(minPercent) != maxPercent {
		t.Errorf("scale = %d%% on a high-latency link, want the maximum", w.Scale(minPercent))
	}
}
