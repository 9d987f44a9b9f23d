package edge

import (
	"cmp"
	"fmt"
	"math"
)

// Position identifies an entry by ledger ID and entry ID, as in a Pulsar message ID. The positions
// of a topic increase in publish order and are never reused, even after a crash or the deletion of
// the topic.
type Position struct {
	Ledger int64 // >= 1 for stored entries
	Entry  int64 // consecutive from 0 within a ledger; -1 is before the first entry
}

// Earliest and Latest are the message IDs with which clients request either end of a topic.
var (
	Earliest = Position{Ledger: -1, Entry: -1}
	Latest   = Position{Ledger: math.MaxInt64, Entry: math.MaxInt64}
)

// Compare orders by ledger, then by entry.
func (p Position) Compare(q Position) int {
	if c := cmp.Compare(p.Ledger, q.Ledger); c != 0 {
		return c
	}

	return cmp.Compare(p.Entry, q.Entry)
}

// Less reports whether p is before q.
func (p Position) Less(q Position) bool { return p.Compare(q) < 0 }

// Next returns the position after p in the same ledger, which need not exist. It saturates at the
// highest entry ID, which clients may send.
func (p Position) Next() Position {
	return Position{p.Ledger, max(p.Entry, p.Entry+1)}
}

// Before returns the position before p in the same ledger. It saturates at entry ID -1.
func (p Position) Before() Position { return Position{p.Ledger, max(p.Entry-1, -1)} }

// String returns "ledger:entry", as Pulsar's tools do.
func (p Position) String() string { return fmt.Sprintf("%d:%d", p.Ledger, p.Entry) }

// Range is the positions from First to Last, inclusive. It may span ledgers and include positions
// that do not exist.
type Range struct{ First, Last Position }

// Empty reports whether the range holds no position.
func (r Range) Empty() bool { return r.Last.Less(r.First) }

// Contains reports whether p is in the range.
func (r Range) Contains(p Position) bool { return !p.Less(r.First) && !r.Last.Less(p) }

// Max returns the later of two positions.
func Max(p, q Position) Position {
	if p.Less(q) {
		return q
	}

	return p
}

// Min returns the earlier of two positions.
func Min(p, q Position) Position {
	if q.Less(p) {
		return q
	}

	return p
}
