package edgetest

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"wayside/edge"
)

// A walkTopic is the expected state of a topic. entries includes the trimmed entries, which are
// those up to floor.
type walkTopic struct {
	log     edge.Log
	entries []edge.Entry
	floor   edge.Position
	cursors map[string]edge.CursorState
	seen    map[edge.Position]bool
}

// testRandomWalk applies random operations and checks these invariants:
//
//  1. Stored entries are read back unchanged and in order until they are trimmed.
//  2. Positions increase and are never reused.
//  3. Message indexes have no gaps within an incarnation.
//  4. Each cursor has the state that was saved last.
func testRandomWalk(t *testing.T, f *fixture) {
	r := rand.New(rand.NewPCG(1, 2))
	topics := map[string]*walkTopic{}
	names := []string{"a", "b", "c"}
	steps := 400
	if testing.Short() {
		steps = 100
	}

	for step := range steps {
		name := names[r.IntN(len(names))]
		w := topics[name]
		if w == nil {
			w = &walkTopic{cursors: map[string]edge.CursorState{}, seen: map[edge.Position]bool{}}
			topics[name] = w
		}

		if w.log == nil {
			w.log = f.open(name)
		}

		f.walk(r, name, w, topics)
		if step%20 == 0 {
			for _, m := range topics {
				f.compare(m)
			}
		}
	}
}

// walk applies one random operation.
func (f *fixture) walk(r *rand.Rand, name string, w *walkTopic, topics map[string]*walkTopic) {
	f.Helper()

	switch r.IntN(12) {
	case 0, 1, 2, 3, 4:
		f.walkAppend(w, r.IntN(120))
	case 5:
		f.do(w.log.Roll)
	case 6:
		if len(w.entries) > 0 {
			f.walkTrim(w, w.entries[r.IntN(len(w.entries))].Position)
		}
	case 7, 8:
		if len(w.entries) > 0 {
			s := fullCursor(w.entries[len(w.entries)-1].Position)
			cursor := string(rune('x' + r.IntN(3)))
			f.save(w.log, cursor, s)
			w.cursors[cursor] = s
		}
	case 9:
		f.do(w.log.Close)
		w.log = nil
	case 10:
		f.reopen()

		for _, m := range topics {
			m.log = nil
		}
	case 11:
		if r.IntN(3) == 0 {
			f.do(func(done func(error)) { f.store.DeleteLog(topicName(name), done) })
			w.log = nil
			w.entries = nil
			w.floor = edge.Position{}
			clear(w.cursors)
		}
	}
}

func (f *fixture) walkAppend(w *walkTopic, n int) {
	f.Helper()
	next := uint64(0)
	if len(w.entries) > 0 {
		next = w.entries[len(w.entries)-1].LastIndex() + 1
	}

	for _, e := range f.fill(w.log, len(w.entries), n) {
		if w.seen[e.Position] || (len(w.entries) > 0 && !w.entries[len(w.entries)-1].Position.Less(e.Position)) {
			f.Fatalf("position %v is reused or out of order", e.Position)
		}

		if e.Index != next {
			f.Fatalf("index %d at %v, want %d", e.Index, e.Position, next)
		}

		next = e.LastIndex() + 1
		w.seen[e.Position] = true
		w.entries = append(w.entries, e)
	}
}

func (f *fixture) walkTrim(w *walkTopic, before edge.Position) {
	f.Helper()

	for _, s := range w.log.Ledgers().Closed {
		if s.End().Less(before) {
			w.floor = s.End()
		}
	}

	f.do(func(done func(error)) { w.log.Trim(before, done) })
}

func (f *fixture) compare(w *walkTopic) {
	f.Helper()
	if w.log == nil {
		return
	}

	kept := slices.Clone(w.entries)
	kept = slices.DeleteFunc(kept, func(e edge.Entry) bool { return !w.floor.Less(e.Position) })
	if got := f.readAll(w.log); len(got) != len(kept) || (len(kept) > 0 && !reflect.DeepEqual(got, kept)) {
		f.Fatalf("read %d entries, want %d", len(got), len(kept))
	}

	for name, s := range w.cursors {
		w.cursors[name] = s.AdvancedTo(w.floor)
	}

	if got := f.cursors(w.log); !reflect.DeepEqual(normalize(got), normalize(w.cursors)) {
		f.Fatalf("cursors %+v, want %+v", got, w.cursors)
	}
}

// normalize replaces empty slices with nil, so that states can be compared.
func normalize(states map[string]edge.CursorState) map[string]edge.CursorState {
	out := make(map[string]edge.CursorState, len(states))
	for name, s := range states {
		s.IndividuallyAcked = slices.Clip(s.IndividuallyAcked)
		s.AckSets = slices.Clip(s.AckSets)
		s.RedeliveryCounts = slices.Clip(s.RedeliveryCounts)
		if len(s.IndividuallyAcked) == 0 {
			s.IndividuallyAcked = nil
		}

		if len(s.AckSets) == 0 {
			s.AckSets = nil
		}

		if len(s.RedeliveryCounts) == 0 {
			s.RedeliveryCounts = nil
		}

		out[name] = s
	}

	return out
}
