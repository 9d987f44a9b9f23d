package edgetest

import (
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
)

func (f *fixture) cursors(l edge.Log) map[string]edge.CursorState {
	f.Helper()
	c, err := l.Cursors()
	f.check(err)
	return c
}

func (f *fixture) save(l edge.Log, name string, s edge.CursorState) {
	f.Helper()
	f.do(func(done func(error)) { l.SaveCursor(name, func() edge.CursorState { return s }, done) })
}

func fullCursor(p edge.Position) edge.CursorState {
	return edge.CursorState{
		MarkDelete: p,
		IndividuallyAcked: []edge.EntryRange{
			{Ledger: p.Ledger, First: p.Entry + 2, Last: p.Entry + 2},
			{Ledger: p.Ledger, First: p.Entry + 5, Last: p.Entry + 90},
			{Ledger: p.Ledger + 4, First: 0, Last: 3},
		},
		AckSets: []edge.BatchAckSet{
			{Position: p.Next(), Words: []uint64{1 << 63, 5}},
			{Position: edge.Position{Ledger: p.Ledger + 9, Entry: 1}, Words: []uint64{1}},
		},
		RedeliveryCounts: []edge.RedeliveryCount{{Position: p.Next(), Count: 7}},
		Delivered:        []edge.EntryRange{{Ledger: p.Ledger, First: p.Entry + 1, Last: p.Entry + 1}},
		Properties:       map[string]string{"a": "b", "": "x"},
		Attachment:       []byte("plan"),
	}
}

func testCursors(t *testing.T, f *fixture) {
	l := f.open("cursors", "reserved", "other")
	start := edge.CursorState{MarkDelete: l.Ledgers().Start()}
	want := map[string]edge.CursorState{"reserved": start, "other": start}
	expect := func() {
		t.Helper()
		if got := f.cursors(l); !reflect.DeepEqual(got, want) {
			t.Fatalf("cursors %+v\nwant %+v", got, want)
		}
	}
	expect()
	e := f.fill(l, 0, 10)
	want["full"] = fullCursor(e[3].Position)
	want["bare"] = edge.CursorState{MarkDelete: e[9].Position}
	want[""] = edge.CursorState{MarkDelete: e[1].Position}
	for name, s := range want {
		f.save(l, name, s)
	}

	expect()
	f.do(func(done func(error)) { l.DeleteCursor("other", done) })
	f.do(func(done func(error)) { l.DeleteCursor("unknown", done) })
	delete(want, "other")
	expect()
	f.reopen()
	l = f.open("cursors")
	expect()
}

func testCursorOrder(t *testing.T, f *fixture) {
	l := f.open("order")
	at := func(i int64) func() edge.CursorState {
		return func() edge.CursorState { return edge.CursorState{MarkDelete: edge.Position{Ledger: 1 << 40, Entry: i}} }
	}
	// Large appends split the queue into several commits.
	big := edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: make([]byte, 700<<10)}
	push := func() { l.Append(big, func(edge.Entry, error) {}) }
	none := func(error) {}

	for round := range 20 {
		l.SaveCursor("deleted", at(1), nil)
		push()
		l.DeleteCursor("deleted", none)
		push()
		l.DeleteCursor("saved", none)
		l.SaveCursor("saved", at(2), nil)
		push()
		l.SaveCursor("twice", at(3), none)
		l.DeleteCursor("twice", none)
		l.SaveCursor("twice", at(4), none)
		l.SaveCursor("gone", at(5), none)
		l.SaveCursor("gone", at(5), nil)
		push()
		l.DeleteCursor("gone", none)
		f.do(l.Barrier)
		f.save(l, "last", at(6)())
		// "saved" has no callback, so it is written with some later commit.
		waitFor(t, func() bool { return f.cursors(l)["saved"].MarkDelete.Entry == 2 })
		got := f.cursors(l)
		if len(got) != 3 || got["twice"].MarkDelete.Entry != 4 || got["last"].MarkDelete.Entry != 6 {
			t.Fatalf("round %d: %+v", round, got)
		}

		f.do(l.Roll)
		f.do(func(done func(error)) { l.Trim(edge.Latest, done) })
	}
}

// waitFor polls a condition until it holds.
func waitFor(t *testing.T, holds func() bool) {
	t.Helper()
	deadline := time.After(callbackTimeout)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()

	for !holds() {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatal("timed out waiting for the condition")
		}
	}
}

func testCursorLate(t *testing.T, f *fixture) {
	l := f.open("late")
	var now atomic.Int64
	state := func() edge.CursorState {
		f.cursors(l) // must not deadlock: the store holds no lock that reads need
		return edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: now.Load()}}
	}
	for i := range int64(100) {
		now.Store(i)
		l.SaveCursor("c", state, nil)
	}

	waitFor(t, func() bool { return f.cursors(l)["c"].MarkDelete.Entry == 99 })
	now.Store(200)
	l.SaveCursor("c", state, nil)
	f.do(l.Close)
	l = f.open("late")
	if got := f.cursors(l)["c"].MarkDelete.Entry; got != 200 {
		t.Fatalf("mark-delete entry after Close = %d, want 200", got)
	}
}

func testLargeCursor(t *testing.T, f *fixture) {
	l := f.open("large")
	e := f.fill(l, 0, 1)
	s := edge.CursorState{
		MarkDelete: e[0].Position,
		Properties: map[string]string{"a": "b"},
		Attachment: make([]byte, 3000),
	}

	for i := range int64(40_000) {
		s.IndividuallyAcked = append(s.IndividuallyAcked, edge.EntryRange{
			Ledger: 10 + i/10_000,
			First:  i % 10_000 * 3,
			Last:   i%10_000*3 + i%2,
		})
		if i%4 == 0 {
			s.AckSets = append(s.AckSets, edge.BatchAckSet{
				Position: edge.Position{Ledger: 20, Entry: i},
				Words:    []uint64{uint64(i) + 1},
			})
			s.RedeliveryCounts = append(s.RedeliveryCounts, edge.RedeliveryCount{
				Position: edge.Position{Ledger: 20, Entry: i},
				Count:    uint32(i),
			})
		}
	}

	expect := func() {
		t.Helper()
		if got := f.cursors(l)["c"]; !reflect.DeepEqual(got, s) {
			t.Fatalf("saved %d acknowledged ranges, loaded a different state with %d",
				len(s.IndividuallyAcked), len(got.IndividuallyAcked))
		}
	}
	f.save(l, "c", s)
	expect()
	s.IndividuallyAcked = append(append([]edge.EntryRange(nil), s.IndividuallyAcked[:20_000]...),
		s.IndividuallyAcked[20_001:]...)
	s.AckSets = s.AckSets[1:]
	f.save(l, "c", s)
	expect()
	f.reopen()
	l = f.open("large")
	expect()
	s.IndividuallyAcked = s.IndividuallyAcked[:3]
	s.AckSets = nil
	s.RedeliveryCounts = nil
	s.Attachment = nil
	f.save(l, "c", s)
	expect()
	s.Attachment = make([]byte, 10_000)
	f.save(l, "c", s)
	expect()
	f.do(func(done func(error)) { l.DeleteCursor("c", done) })
	if got := f.cursors(l); len(got) != 0 {
		t.Fatalf("%d cursors are left", len(got))
	}
}
