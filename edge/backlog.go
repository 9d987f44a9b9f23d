package edge

import "fmt"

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
	// The backlogs of suspended cursors lie in (KeptAfter, KeptUpTo]. Both are zero if there are none.
	KeptAfter, KeptUpTo Position
}

// NoBacklog returns the Backlog of a log without cursors.
func NoBacklog() Backlog { return Backlog{Slowest: Latest} }

// Add adds a cursor with the given mark-delete position and CursorEnd.
func (b *Backlog) Add(mark, end Position) {
	switch {
	case end == Latest:
		b.Slowest = Min(b.Slowest, mark)
	case !mark.Less(end):
	case b.Keeps():
		b.KeptAfter, b.KeptUpTo = Min(b.KeptAfter, mark), Max(b.KeptUpTo, end)
	default:
		b.KeptAfter, b.KeptUpTo = mark, end
	}
}

// Keeps reports whether a suspended cursor has a backlog.
func (b *Backlog) Keeps() bool { return b.KeptAfter.Less(b.KeptUpTo) }

// Start returns the position after which the first of the entries lies, or Latest if there are no cursors.
func (b *Backlog) Start() Position {
	if b.Keeps() {
		return Min(b.Slowest, b.KeptAfter)
	}
	return b.Slowest
}

// Bytes estimates the size of the entries.
func (b *Backlog) Bytes(ledgers LedgerList) int64 {
	end := ledgers.End()
	slowest := Min(b.Slowest, end)
	n := ledgers.BytesBetween(slowest, end)
	if b.Keeps() {
		n += ledgers.BytesBetween(b.KeptAfter, Min(b.KeptUpTo, slowest))
	}
	return n
}
