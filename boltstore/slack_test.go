package boltstore

import (
	"testing"

	"wayside/edge"
)

// outage fills a topic and drains it, and leaves some entries of another that are wanted.
func outage(t *testing.T, o Options, bytes int) (kept []edge.Entry) {
	t.Helper()
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	few, l := mustLedger(t, s, "kept", "c"), mustLedger(t, s, "backlog", "c")
	for range 4 {
		kept = append(kept, fillBytes(t, few, 50<<10)...)
		fillBytes(t, l, bytes/4)
	}
	must(t, await(l.Roll))
	end := l.Ledgers().End()
	must(t, await(func(done func(error)) {
		l.SaveCursor("c", func() edge.CursorState { return edge.CursorState{MarkDelete: end} }, done)
	}))
	must(t, await(func(done func(error)) { l.Trim(end.Next(), done) }))
	must(t, s.Close())
	return kept
}

// quietHours lets a store have nothing to do for so long, and tells what its files take.
func quietHours(t *testing.T, o Options, hours int64) int64 {
	t.Helper()
	s, err := prepare(o)
	if err != nil {
		t.Fatal(err)
	}
	for s.chore() {
	}
	s.uptimeBase += hours * 60 * 60
	for s.chore() {
	}
	must(t, s.change(func(g *group) error { g.changed = true; return nil }))
	must(t, s.closeFiles())
	return fileSize(t, o.Path)
}

// TestSlackGoesWhenNoOutageNeedsIt has outages a day apart, which find the space of the last
// one, and then none any more. Small files leave volumes behind in which little is kept.
func TestSlackGoesWhenNoOutageNeedsIt(t *testing.T) {
	o := testOptions(t)
	o.FileLimit, o.GroupBytes = 16<<20, 256<<10
	small := withPath(o, t.TempDir())
	small.FileLimit = 48 << 20
	small.JournalBytes, small.JournalSegment, small.VolumeBytes = 1<<20, 256<<10, 2<<20
	for form, o := range map[string]Options{"one file": o, "journal and volumes": small} {
		kept := outage(t, o, 10<<20)
		full := fileSize(t, o.Path)
		for range 2 {
			if n := quietHours(t, o, 30); n < full {
				t.Errorf("%s: after a day %d bytes of %d are left", form, n, full)
			}
			kept = append(kept, outage(t, o, 10<<20)...)
		}
		was := fileSize(t, o.Path)
		quietHours(t, o, 30)
		n := quietHours(t, o, 30)
		t.Logf("%s: %d bytes, later %d, at last %d", form, full, was, n)
		if most := 4 * (4<<20 + int64(len(kept))*10<<10); n > most || n > was/4*3 {
			t.Errorf("%s: %d bytes of %d are left", form, n, was)
		}
		if again := quietHours(t, o, 100); again != n {
			t.Errorf("%s: %d bytes have become %d without need", form, n, again)
		}
		s := mustOpen(t, o)
		wantEntries(t, mustLedger(t, s, "kept"), kept)
		if r := s.Stats().RecoveryNotes; len(r) > 0 {
			t.Error(r)
		}
	}
}
