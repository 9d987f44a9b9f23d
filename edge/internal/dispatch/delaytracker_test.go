package dispatch

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"wayside/edge"
)

func TestDelayTrackerReturnsPositionOrder(t *testing.T) {
	var d delayTracker
	if _, ok := d.Next(); ok || d.Due(99, 9) != nil || d.LedgersToScan() != nil {
		t.Error("the zero tracker is not empty")
	}
	for p, due := range map[edge.Position]int64{{Ledger: 1, Entry: 4}: 30, {Ledger: 1, Entry: 1}: 50, {Ledger: 2, Entry: 0}: 10, {Ledger: 1, Entry: 7}: 20, {Ledger: 1, Entry: 9}: 20} {
		d.Add(p, due)
	}
	d.Add(edge.Position{Ledger: 1, Entry: 7}, 40) // replaces the due time
	d.Remove(edge.Position{Ledger: 1, Entry: 9})
	d.Remove(edge.Position{Ledger: 1, Entry: 9})
	if due, ok := d.Next(); due != 10 || !ok || d.Len() != 4 {
		t.Errorf("Next() = %d, %v and Len() = %d, want 10, true and 4", due, ok, d.Len())
	}
	if got := d.Due(9, 9); got != nil {
		t.Errorf("Due(9, 9) = %v, want none", got)
	}
	if got, want := d.Due(40, 2), []edge.Position{{Ledger: 1, Entry: 4}, {Ledger: 2, Entry: 0}}; !slices.Equal(got, want) {
		t.Errorf("Due(40, 2) = %v, want %v", got, want)
	}
	if got, want := d.Due(60, 9), []edge.Position{{Ledger: 1, Entry: 1}, {Ledger: 1, Entry: 7}}; !slices.Equal(got, want) || d.Len() != 0 {
		t.Errorf("Due(60, 9) = %v, want %v", got, want)
	}
	d.Add(edge.Position{Ledger: 1, Entry: 1}, 5)
	d.AddOverflow(3, 6)
	d.Clear()
	if _, ok := d.Next(); ok || d.Len() != 0 {
		t.Error("the tracker is not empty after Clear")
	}
}

func TestDelayTrackerOverflow(t *testing.T) {
	var d delayTracker
	for i := range int64(maxDelayed) {
		d.Add(edge.Position{Ledger: 1, Entry: i}, 1000+i)
	}
	d.Add(edge.Position{Ledger: 2, Entry: 0}, 500_000) // overflows
	d.Add(edge.Position{Ledger: 3, Entry: 0}, 10)      // evicts the latest entry
	if d.Len() != maxDelayed {
		t.Fatalf("Len() = %d, want maxDelayed", d.Len())
	}
	if due, _ := d.Next(); due != 10 {
		t.Errorf("Next() = %d, want 10", due)
	}
	if got := d.LedgersToScan(); got != nil {
		t.Errorf("LedgersToScan() = %v, want none while earlier entries are tracked", got)
	}
	d.Due(1000+maxDelayed-2, maxDelayed) // removes all tracked entries
	if due, _ := d.Next(); due != 1000+maxDelayed-1 || d.Len() != 0 {
		t.Errorf("Next() = %d and Len() = %d, want the evicted entry's time and 0", due, d.Len())
	}
	if got := d.LedgersToScan(); !slices.Equal(got, []int64{1}) {
		t.Errorf("LedgersToScan() = %v, want [1]", got)
	}
	d.AddOverflow(1, 20_000) // the scan failed
	if got := d.LedgersToScan(); !slices.Equal(got, []int64{1}) {
		t.Errorf("LedgersToScan() = %v, want [1] again", got)
	}
	d.Add(edge.Position{Ledger: 1, Entry: maxDelayed - 1}, 1000+maxDelayed-1)
	if got := d.LedgersToScan(); got != nil {
		t.Errorf("LedgersToScan() = %v, want none while an earlier entry is tracked", got)
	}
}

// Equal due times must not make LedgersToScan request scans forever.
func TestDelayTrackerEqualDueTimes(t *testing.T) {
	var d delayTracker
	waiting := map[edge.Position]int64{}
	for i := range int64(2*maxDelayed + 5) {
		waiting[edge.Position{Ledger: 1, Entry: i}] = 7
	}
	for p, due := range waiting {
		d.Add(p, due)
	}
	drain(t, &d, waiting, 7)
	if len(waiting) > 0 {
		t.Errorf("%d entries remain, want 0", len(waiting))
	}
}

// drain removes all due entries and simulates the requested scans. It fails if an entry is early or
// unknown, or if the scans do not terminate.
func drain(t *testing.T, d *delayTracker, waiting map[edge.Position]int64, now int64) {
	for rounds := 0; ; rounds++ {
		if rounds > 10_000 {
			t.Fatalf("scans do not terminate: %d tracked, overflow %v", d.Len(), d.overflow)
		}
		scanned := d.LedgersToScan()
		for _, ledger := range scanned {
			for p, due := range waiting {
				if p.Ledger == ledger {
					d.Add(p, due)
				}
			}
		}
		got := d.Due(now, 1000)
		for _, p := range got {
			due, ok := waiting[p]
			if !ok || due > now {
				t.Fatalf("at %d: Due returned %v (due %d, known %v)", now, p, due, ok)
			}
			delete(waiting, p)
		}
		if len(scanned) == 0 && len(got) == 0 {
			return
		}
	}
}

// Exactly the due entries are returned, even when the tracker overflows.
func TestDelayTrackerAgainstMap(t *testing.T) {
	for seed := range uint64(4) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		var d delayTracker
		waiting := map[edge.Position]int64{}
		var now, next int64
		for range 5 {
			for range []int{10, maxDelayed / 2, maxDelayed}[rnd.IntN(3)] {
				p := edge.Position{Ledger: 1 + next/4000, Entry: next % 4000}
				next++
				waiting[p] = now + rnd.Int64N(1000)
				d.Add(p, waiting[p])
			}
			for p := range waiting {
				if rnd.IntN(50) == 0 {
					d.Remove(p) // acknowledged
					delete(waiting, p)
				}
			}
			now += rnd.Int64N(1500)
			drain(t, &d, waiting, now)
			for p, due := range waiting {
				if due <= now {
					t.Fatalf("seed %d: at %d %v is late, due %d", seed, now, p, due)
				}
			}
			if due, ok := d.Next(); len(waiting) > 0 && (!ok || due > slices.Min(slices.Collect(maps.Values(waiting)))) {
				t.Fatalf("seed %d: next %d, %v", seed, due, ok)
			}
			if d.Len() > maxDelayed {
				t.Fatalf("seed %d: Len() = %d, want at most maxDelayed", seed, d.Len())
			}
		}
	}
}
