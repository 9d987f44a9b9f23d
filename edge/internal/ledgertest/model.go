// Package ledgertest provides a naive model of a topic's ledgers for property tests.
package ledgertest

import (
	"slices"

	"pgregory.net/rapid"

	"wayside/edge"
)

// Model holds a list of every stored position and the equivalent edge.LedgerList.
type Model struct {
	Ledgers edge.LedgerList
	Stored  []edge.Position
}

// NewModel returns a model with one empty ledger that has the given ID.
func NewModel(ledger int64) *Model {
	return &Model{Ledgers: edge.LedgerList{Open: edge.LedgerInfo{Ledger: ledger, Last: -1}}}
}

// ModelOf returns a model with one ledger per entry count. Ledger IDs start at 1, and the last
// ledger is open.
func ModelOf(counts ...int) *Model {
	m := NewModel(1)
	for i, n := range counts {
		if i > 0 {
			m.Roll()
		}

		m.Append(n)
	}

	return m
}

// Append adds n entries of one message and ten bytes each.
func (m *Model) Append(n int) {
	for range n {
		m.Ledgers.Open.Last++
		m.Stored = append(m.Stored, m.Ledgers.Open.End())
	}

	m.Ledgers.Open.Messages += int64(n)
	m.Ledgers.Open.Bytes += 10 * int64(n)
}

// Roll closes the open ledger and opens the next one.
func (m *Model) Roll() {
	old := m.Ledgers.Open
	m.Ledgers = edge.LedgerList{
		Closed: append(slices.Clone(m.Ledgers.Closed), old),
		Open: edge.LedgerInfo{
			Ledger: old.Ledger + 1, Last: -1,
			EntriesBefore:  old.EntriesBefore + old.Entries(),
			MessagesBefore: old.MessagesBefore + old.Messages,
			BytesBefore:    old.BytesBefore + old.Bytes,
		},
	}
}

// DropLedger removes the closed ledger at index i.
func (m *Model) DropLedger(i int) {
	gone := m.Ledgers.Closed[i].Ledger
	m.Ledgers.Closed = slices.Delete(slices.Clone(m.Ledgers.Closed), i, i+1)
	m.Stored = slices.DeleteFunc(slices.Clone(m.Stored), func(p edge.Position) bool { return p.Ledger == gone })
}

// DropHead removes the first n entries of the closed ledger at index i.
func (m *Model) DropHead(i, n int) {
	m.Ledgers.Closed = slices.Clone(m.Ledgers.Closed)
	ledger := &m.Ledgers.Closed[i]
	n = min(n, int(ledger.Entries()))
	ledger.First += int64(n)
	ledger.EntriesBefore += int64(n)
	ledger.MessagesBefore += int64(n)
	ledger.BytesBefore += 10 * int64(n)
	ledger.Messages -= int64(n)
	ledger.Bytes -= 10 * int64(n)
	m.Stored = slices.DeleteFunc(slices.Clone(m.Stored), func(p edge.Position) bool {
		return p.Ledger == ledger.Ledger && p.Entry < ledger.First
	})
}

// Mutate applies a random change and reports whether it removed entries or ledgers.
func (m *Model) Mutate(r *rapid.T) (lost bool) {
	closed := len(m.Ledgers.Closed)
	switch kind := rapid.IntRange(0, 9).Draw(r, "change"); {
	case kind < 5 || (closed == 0 && kind > 6):
		m.Append(rapid.IntRange(1, 8).Draw(r, "entries"))
	case kind < 7:
		m.Roll()
	case kind == 7:
		m.DropLedger(0)
		return true
	case kind == 8:
		m.DropLedger(rapid.IntRange(0, closed-1).Draw(r, "ledger"))
		return true
	default:
		m.DropHead(rapid.IntRange(0, closed-1).Draw(r, "ledger"), rapid.IntRange(1, 9).Draw(r, "head"))
		return true
	}

	return false
}

// DrawPosition draws a position in, between, before or beyond the ledgers.
func (m *Model) DrawPosition(r *rapid.T) edge.Position {
	ends := []edge.Position{edge.Earliest, edge.Latest}
	if len(m.Stored) > 0 && rapid.IntRange(0, 9).Draw(r, "stored") > 0 {
		return rapid.SampledFrom(m.Stored).Draw(r, "position")
	}

	if rapid.IntRange(0, 9).Draw(r, "end") == 0 {
		return rapid.SampledFrom(ends).Draw(r, "position")
	}

	return edge.Position{
		Ledger: rapid.Int64Range(0, m.Ledgers.Open.Ledger+1).Draw(r, "ledger"),
		Entry:  rapid.Int64Range(-1, 12).Draw(r, "entry"),
	}
}
