package edge

import (
	"fmt"
	"slices"
)

// EndProperty is the subscription property of a suspended subscription. Its value is the position of
// the last entry that the subscription keeps, as in Position.String. Later entries are not its backlog.
const EndProperty = "wayside.end"

// CursorEnd returns the position in the EndProperty of properties, or Latest if there is none.
func CursorEnd(properties map[string]string) Position {
	if text, ok := properties[EndProperty]; ok {
		var p Position
		if _, err := fmt.Sscanf(text, "%d:%d", &p.Ledger, &p.Entry); err == nil {
			return p
		}
	}

	return Latest
}

// Suspended reports whether the cursor has an EndProperty.
func (s *CursorState) Suspended() bool { return CursorEnd(s.Properties) != Latest }

// Backlog describes the entries that the cursors of a log hold: all after Slowest, and the kept ones.
type Backlog struct {
	// Slowest is the lowest mark-delete position of the cursors that are not suspended.
	Slowest Position
	// Kept has the backlogs of suspended cursors, in order and without overlap.
	Kept []Span
}

// Span is the entries in (After, UpTo].
type Span struct{ After, UpTo Position }

// NoBacklog returns the Backlog of a log without cursors.
func NoBacklog() Backlog { return Backlog{Slowest: Latest} }

// Add adds a cursor with the given mark-delete position and CursorEnd.
func (b *Backlog) Add(mark, end Position) {
	if end == Latest {
		b.Slowest = Min(b.Slowest, mark)
		return
	}

	if !mark.Less(end) {
		return
	}

	var kept []Span
	for _, s := range b.Kept {
		if s.UpTo.Less(mark) || end.Less(s.After) {
			kept = append(kept, s)
		} else {
			mark = Min(mark, s.After)
			end = Max(end, s.UpTo)
		}
	}

	b.Kept = append(kept, Span{mark, end})
	slices.SortFunc(b.Kept, func(x, y Span) int { return x.After.Compare(y.After) })
}

// Start returns the position after which the first of the entries lies, or Latest if there are no cursors.
func (b *Backlog) Start() Position {
	if len(b.Kept) > 0 {
		return Min(b.Slowest, b.Kept[0].After)
	}

	return b.Slowest
}

// Bytes estimates the size of the entries.
func (b *Backlog) Bytes(ledgers LedgerList) int64 {
	end := ledgers.End()
	slowest := Min(b.Slowest, end)
	n := ledgers.BytesBetween(slowest, end)
	for _, s := range b.Kept {
		n += ledgers.BytesBetween(s.After, Min(s.UpTo, slowest))
	}

	return n
}
