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
func testRandomWalk(t *testing.T, b *fixture) {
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
			w.log = b.open(name)
		}
		b.walk(r, name, w, topics)
		if step%20 == 0 {
			for _, m := range topics {
				b.compare(m)
			}
		}
	}
}

// walk applies one random operation.
func (b *fixture) walk(r *rand.Rand, name string, w *walkTopic, topics map[string]*walkTopic) {
	b.Helper()
	switch r.IntN(12) {
	case 0, 1, 2, 3, 4:
		b.walkAppend(w, r.IntN(120))
	case 5:
		b.do(w.log.Roll)
	case 6:
		if len(w.entries) > 0 {
			b.walkTrim(w, w.entries[r.IntN(len(w.entries))].Position)
		}
	case 7, 8:
		if len(w.entries) > 0 {
			s := fullCursor(w.entries[len(w.entries)-1].Position)
			cursor := string(rune('x' + r.IntN(3)))
			b.save(w.log, cursor, s)
			w.cursors[cursor] = s
		}
	case 9:
		b.do(w.log.Close)
		w.log = nil
	case 10:
		b.reopen()
		for _, m := range topics {
			m.log = nil
		}
	case 11:
		if r.IntN(3) == 0 {
			b.do(func(done func(error)) { b.store.DeleteLog(topicName(name), done) })
			w.log, w.entries, w.floor = nil, nil, edge.Position{}
			clear(w.cursors)
		}
	}
}

func (b *fixture) walkAppend(m *walkTopic, n int) {
	b.Helper()
	next := uint64(0)
	if len(m.entries) > 0 {
		next = m.entries[len(m.entries)-1].LastIndex() + 1
	}
	for _, e := range b.fill(m.log, len(m.entries), n) {
		if m.seen[e.Position] || len(m.entries) > 0 && !m.entries[len(m.entries)-1].Position.Less(e.Position) {
			b.Fatalf("position %v is reused or out of order", e.Position)
		}
		if e.Index != next {
			b.Fatalf("index %d at %v, want %d", e.Index, e.Position, next)
		}
		next = e.LastIndex() + 1
		m.seen[e.Position] = true
		m.entries = append(m.entries, e)
	}
}

func (b *fixture) walkTrim(m *walkTopic, before edge.Position) {
	b.Helper()
	for _, s := range m.log.Ledgers().Closed {
		if s.End().Less(before) {
			m.floor = s.End()
		}
	}
	b.do(func(done func(error)) { m.log.Trim(before, done) })
}

func (b *fixture) compare(m *walkTopic) {
	b.Helper()
	if m.log == nil {
		return
	}
	kept := slices.Clone(m.entries)
	kept = slices.DeleteFunc(kept, func(e edge.Entry) bool { return !m.floor.Less(e.Position) })
	if got := b.readAll(m.log); len(got) != len(kept) || len(kept) > 0 && !reflect.DeepEqual(got, kept) {
		b.Fatalf("read %d entries, want %d", len(got), len(kept))
	}
	for name, s := range m.cursors {
		m.cursors[name] = s.AdvancedTo(m.floor)
	}
	if got := b.cursors(m.log); !reflect.DeepEqual(normalize(got), normalize(m.cursors)) {
		b.Fatalf("cursors %+v, want %+v", got, m.cursors)
	}
}

// normalize replaces empty slices with nil, so that states can be compared.
func normalize(states map[string]edge.CursorState) map[string]edge.CursorState {
	out := make(map[string]edge.CursorState, len(states))
	for name, s := range states {
		s.IndividuallyAcked, s.AckSets, s.RedeliveryCounts = slices.Clip(s.IndividuallyAcked), slices.Clip(s.AckSets), slices.Clip(s.RedeliveryCounts)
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
