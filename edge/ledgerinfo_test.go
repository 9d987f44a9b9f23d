package edge_test

import (
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
	"wayside/edge/internal/ledgertest"
)

func TestPositionSteps(t *testing.T) {
	for _, c := range []struct{ p, next, before edge.Position }{
		{edge.Position{Ledger: 3, Entry: 0}, edge.Position{Ledger: 3, Entry: 1}, edge.Position{Ledger: 3, Entry: -1}},
		{edge.Position{Ledger: 3, Entry: -1}, edge.Position{Ledger: 3, Entry: 0}, edge.Position{Ledger: 3, Entry: -1}},
		{edge.Position{Ledger: 3, Entry: 7}, edge.Position{Ledger: 3, Entry: 8}, edge.Position{Ledger: 3, Entry: 6}},
		{edge.Latest, edge.Latest, edge.Position{Ledger: math.MaxInt64, Entry: math.MaxInt64 - 1}},
		{
			edge.Position{Ledger: 3, Entry: math.MaxInt64},
			edge.Position{Ledger: 3, Entry: math.MaxInt64},
			edge.Position{Ledger: 3, Entry: math.MaxInt64 - 1},
		},
	} {
		if got := c.p.Next(); got != c.next {
			t.Errorf("%v.Next() = %v, want %v", c.p, got, c.next)
		}

		if got := c.p.Before(); got != c.before {
			t.Errorf("%v.Before() = %v, want %v", c.p, got, c.before)
		}
	}
}

func TestPositionOrder(t *testing.T) {
	ascending := []edge.Position{edge.Earliest, {0, 0}, {1, -1}, {1, 0}, {1, 9}, {2, -1}, {2, 3}, edge.Latest}
	for i, p := range ascending {
		for j, q := range ascending {
			if p.Less(q) != (i < j) || (p.Compare(q) == 0) != (i == j) {
				t.Errorf("%v and %v compare as %d", p, q, p.Compare(q))
			}

			if edge.Max(p, q) != ascending[max(i, j)] || edge.Min(p, q) != ascending[min(i, j)] {
				t.Errorf("Max and Min of %v and %v are %v and %v", p, q, edge.Max(p, q), edge.Min(p, q))
			}
		}
	}

	if s := (edge.Position{Ledger: 12, Entry: -1}).String(); s != "12:-1" {
		t.Errorf("String() = %q", s)
	}
}

func TestRange(t *testing.T) {
	r := edge.Range{First: edge.Position{Ledger: 1, Entry: 5}, Last: edge.Position{Ledger: 2, Entry: 1}}
	for p, want := range map[edge.Position]bool{
		{1, 4}:  false,
		{1, 5}:  true,
		{1, 99}: true,
		{2, 1}:  true,
		{2, 2}:  false,
	} {
		if r.Contains(p) != want {
			t.Errorf("%v contains %v: %v", r, p, !want)
		}
	}

	if r.Empty() ||
		!(edge.Range{First: edge.Position{Ledger: 1, Entry: 5}, Last: edge.Position{Ledger: 1, Entry: 4}}).Empty() {
		t.Error("Empty is wrong")
	}
}

func TestLedgerListEnds(t *testing.T) {
	rolled := ledgertest.ModelOf(3, 2)
	rolled.Roll()
	trimmed := ledgertest.ModelOf(3, 0)
	trimmed.DropLedger(0)
	headDropped := ledgertest.ModelOf(3, 2, 0)
	headDropped.DropHead(0, 2)

	for _, c := range []struct {
		name       string
		topic      *ledgertest.Model
		start, end edge.Position
		any        bool
	}{
		{
			"never written", ledgertest.ModelOf(0), edge.Position{Ledger: 1, Entry: -1},
			edge.Position{Ledger: 1, Entry: -1}, false,
		},
		{
			"one ledger", ledgertest.ModelOf(3), edge.Position{Ledger: 1, Entry: -1},
			edge.Position{Ledger: 1, Entry: 2}, true,
		},
		{"rolled", rolled, edge.Position{Ledger: 1, Entry: -1}, edge.Position{Ledger: 2, Entry: 1}, true},
		{"all trimmed", trimmed, edge.Position{Ledger: 2, Entry: -1}, edge.Position{Ledger: 2, Entry: -1}, false},
		{"head lost", headDropped, edge.Position{Ledger: 1, Entry: 1}, edge.Position{Ledger: 2, Entry: 1}, true},
	} {
		s := c.topic.Ledgers
		if s.Start() != c.start || s.End() != c.end || s.Contains(s.End()) != c.any {
			t.Errorf("%s: start %v, end %v, which is stored: %v", c.name, s.Start(), s.End(), s.Contains(s.End()))
		}
	}
}

func TestLedgerListAgainstModel(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		topic := ledgertest.NewModel(1)
		for range rapid.IntRange(0, 12).Draw(r, "changes") {
			topic.Mutate(r)
		}

		s := topic.Ledgers
		for range 20 {
			checkLedgersAt(r, topic, topic.DrawPosition(r))
		}

		p := topic.DrawPosition(r)
		q := topic.DrawPosition(r)
		want := 0
		for _, stored := range topic.Stored {
			if p.Less(stored) && !q.Less(stored) {
				want++
			}
		}

		if got := s.EntriesBetween(p, q); got != int64(want) {
			r.Fatalf("EntriesBetween(%v, %v) = %d, want %d", p, q, got, want)
		}

		if got := s.BytesBetween(p, q); got != 10*int64(want) {
			r.Fatalf("BytesBetween(%v, %v) = %d, want %d", p, q, got, 10*want)
		}

		n := int64(len(topic.Stored))
		if entries, messages, bytes := s.Totals(); entries != n || messages != n || bytes != 10*n {
			r.Fatalf("Totals() = %d, %d, %d of %d", entries, messages, bytes, n)
		}
	})
}

func checkLedgersAt(r *rapid.T, topic *ledgertest.Model, p edge.Position) {
	s := topic.Ledgers
	i, found := slices.BinarySearchFunc(topic.Stored, p, edge.Position.Compare)
	if s.Contains(p) != found {
		r.Fatalf("Contains(%v) = %v", p, !found)
	}

	if got, ok := s.AtOrAfter(p); ok != (i < len(topic.Stored)) || (ok && got != topic.Stored[i]) {
		r.Fatalf("AtOrAfter(%v) = %v, %v", p, got, ok)
	}

	after := i
	if found {
		after++
	}

	if got, ok := s.After(p); ok != (after < len(topic.Stored)) || (ok && got != topic.Stored[after]) {
		r.Fatalf("After(%v) = %v, %v", p, got, ok)
	}

	if got, ok := s.AtOrBefore(p); ok != (after > 0) || (ok && got != topic.Stored[after-1]) {
		r.Fatalf("AtOrBefore(%v) = %v, %v", p, got, ok)
	}
}

func TestLedgerListCountsUpTo(t *testing.T) {
	topic := ledgertest.ModelOf(4, 3, 2)
	topic.DropLedger(0)

	for _, c := range []struct {
		p       edge.Position
		entries int64
	}{
		{edge.Earliest, 4},
		{edge.Position{Ledger: 1, Entry: 2}, 4},
		{edge.Position{Ledger: 2, Entry: -1}, 4},
		{edge.Position{Ledger: 2, Entry: 0}, 5},
		{edge.Position{Ledger: 2, Entry: 99}, 7},
		{edge.Position{Ledger: 3, Entry: 1}, 9},
		{edge.Latest, 9},
	} {
		if got := topic.Ledgers.EntriesUpTo(c.p); got != c.entries {
			t.Errorf("EntriesUpTo(%v) = %d, want %d", c.p, got, c.entries)
		}
	}
}
