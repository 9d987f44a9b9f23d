package dispatch

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"wayside/edge"
)

// add is addWithin with the highest limit.
func (d *delayTracker) add(p edge.Position, due int64) { d.addWithin(p, due, maxDelayed) }

func TestDelayTrackerReturnsPositionOrder(t *testing.T) {
	var d delayTracker
	if _, ok := d.nextDue(); ok || d.takeDue(99, 9) != nil || d.ledgersToScan() != nil {
		t.Error("the zero tracker is not empty")
	}

	for p, due := range map[edge.Position]int64{
		{Ledger: 1, Entry: 4}: 30,
		{Ledger: 1, Entry: 1}: 50,
		{Ledger: 2, Entry: 0}: 10,
		{Ledger: 1, Entry: 7}: 20,
		{Ledger: 1, Entry: 9}: 20,
	} {
		d.add(p, due)
	}

	d.add(edge.Position{Ledger: 1, Entry: 7}, 40) // replaces the due time
	d.remove(edge.Position{Ledger: 1, Entry: 9})
	d.remove(edge.Position{Ledger: 1, Entry: 9})
	if due, ok := d.nextDue(); due != 10 || !ok || d.len() != 4 {
		t.Errorf("nextDue() = %d, %v and len() = %d, want 10, true and 4", due, ok, d.len())
	}

	if got := d.takeDue(9, 9); got != nil {
		t.Errorf("takeDue(9, 9) = %v, want none", got)
	}

	got := d.takeDue(40, 2)
	want := []edge.Position{{Ledger: 1, Entry: 4}, {Ledger: 2, Entry: 0}}
	if !slices.Equal(got, want) {
		t.Errorf("takeDue(40, 2) = %v, want %v", got, want)
	}

	if got, want := d.takeDue(60, 9),
		[]edge.Position{{Ledger: 1, Entry: 1}, {Ledger: 1, Entry: 7}}; !slices.Equal(got, want) || d.len() != 0 {
		t.Errorf("takeDue(60, 9) = %v, want %v", got, want)
	}

	d.add(edge.Position{Ledger: 1, Entry: 1}, 5)
	d.addOverflow(3, 6)
	d = delayTracker{}
	if _, ok := d.nextDue(); ok || d.len() != 0 {
		t.Error("the tracker is not empty after clear")
	}
}

func TestDelayTrackerOverflow(t *testing.T) {
	var d delayTracker
	for i := range int64(maxDelayed) {
		d.add(edge.Position{Ledger: 1, Entry: i}, 1000+i)
	}

	d.add(edge.Position{Ledger: 2, Entry: 0}, 500_000) // overflows
	d.add(edge.Position{Ledger: 3, Entry: 0}, 10)      // evicts the latest entry
	if d.len() != maxDelayed {
		t.Fatalf("len() = %d, want maxDelayed", d.len())
	}

	if due, _ := d.nextDue(); due != 10 {
		t.Errorf("nextDue() = %d, want 10", due)
	}

	if got := d.ledgersToScan(); got != nil {
		t.Errorf("ledgersToScan() = %v, want none while earlier entries are tracked", got)
	}

	d.takeDue(1000+maxDelayed-2, maxDelayed) // removes all tracked entries
	if due, _ := d.nextDue(); due != 1000+maxDelayed-1 || d.len() != 0 {
		t.Errorf("nextDue() = %d and len() = %d, want the evicted entry's time and 0", due, d.len())
	}

	if got := d.ledgersToScan(); !slices.Equal(got, []int64{1}) {
		t.Errorf("ledgersToScan() = %v, want [1]", got)
	}

	d.addOverflow(1, 20_000) // the scan failed
	if got := d.ledgersToScan(); !slices.Equal(got, []int64{1}) {
		t.Errorf("ledgersToScan() = %v, want [1] again", got)
	}

	d.add(edge.Position{Ledger: 1, Entry: maxDelayed - 1}, 1000+maxDelayed-1)
	if got := d.ledgersToScan(); got != nil {
		t.Errorf("ledgersToScan() = %v, want none while an earlier entry is tracked", got)
	}
}

// Equal due times must not make ledgersToScan request scans forever.
func TestDelayTrackerEqualDueTimes(t *testing.T) {
	var d delayTracker
	waiting := map[edge.Position]int64{}

	for i := range int64(2*maxDelayed + 5) {
		waiting[edge.Position{Ledger: 1, Entry: i}] = 7
	}

	for p, due := range waiting {
		d.add(p, due)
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
			t.Fatalf("scans do not terminate: %d tracked, overflow %v", d.len(), d.overflow)
		}

		scanned := d.ledgersToScan()
		for _, ledger := range scanned {
			for p, due := range waiting {
				if p.Ledger == ledger {
					d.add(p, due)
				}
			}
		}

		got := d.takeDue(now, 1000)
		for _, p := range got {
			due, ok := waiting[p]
			if !ok || due > now {
				t.Fatalf("at %d: takeDue returned %v (due %d, known %v)", now, p, due, ok)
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
				d.add(p, waiting[p])
			}

			for p := range waiting {
				if rnd.IntN(50) == 0 {
					d.remove(p) // acknowledged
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

			due, ok := d.nextDue()
			if len(waiting) > 0 && (!ok || due > slices.Min(slices.Collect(maps.Values(waiting)))) {
				t.Fatalf("seed %d: next %d, %v", seed, due, ok)
			}

			if d.len() > maxDelayed {
				t.Fatalf("seed %d: len() = %d, want at most maxDelayed", seed, d.len())
			}
		}
	}
}

func TestRelativeDelayOfADownlinkEntryDoesNotBeginAgain(t *testing.T) {
	meta := edge.EntryMetadata{PublishTime: 1000, DeliverAt: 3000, Downlink: true}
	if due := meta.DueTime(func(*edge.EntryMetadata) int64 { return 9000 }); due != 3000 {
		t.Errorf("due at %d, want 3000", due)
	}
}
