package broker

import (
	"maps"
	"slices"

	"wayside/edge"
)

// maxCounts bounds the redelivery counts: the default number of unacknowledged
// messages that a subscription may have out. Beyond it new ones are not kept.
const maxCounts = 200_000

// Cursor is the durable part of a subscription: what is acknowledged and what was
// given back how often. It is a pure value; the subscription's lock guards it.
//
// Everything up to the mark-delete is acknowledged, and so is what lies in a hole
// above it. Holes lie in stored positions only, so that the backlog is arithmetic;
// therefore Follow has to be called when ledgers have gone from the spans. Entries
// that are added, and ledgers that are rolled, need no call.
type Cursor struct {
	mark              edge.Position
	individuallyAcked Set
	rests             blockList[edge.BatchAckSet]     // of entries that are not acknowledged
	restWords         int                             // in all of rests
	counts            blockList[edge.RedeliveryCount] // the same
	props             map[string]string               // replaced as a whole
	attachment        []byte                          // replaced as a whole
	gaps              edge.Gaps                       // of a reserved subscription
}

// NewCursor goes on from a state, which it takes over. A mark-delete below what the
// topic still holds is raised to that, one beyond its end is lowered to the end, and
// what the state says of entries that are not stored is dropped.
func NewCursor(state edge.CursorState, s edge.LedgerList) *Cursor {
	c := &Cursor{mark: edge.Min(state.MarkDelete, s.Open.End()), attachment: state.Attachment}
	c.props, c.gaps = edge.GapsWithin(state.Properties)
	for _, run := range state.IndividuallyAcked {
		c.individuallyAcked.AddRun(run)
	}
	for _, r := range state.AckSets {
		if words := trimWords(r.Words); len(words) > 0 {
			c.setRest(r.Position, words)
		}
	}
	for _, n := range state.RedeliveryCounts {
		c.setCount(n.Position, n.Count)
	}
	c.AdvanceToTrimmed(s)
	return c
}

// State copies the cursor for the store; later changes do not show in it.
func (c *Cursor) State() edge.CursorState {
	return edge.CursorState{
		MarkDelete:        c.mark,
		IndividuallyAcked: c.individuallyAcked.All(),
		AckSets:           c.rests.all(), // words are never changed in place
		RedeliveryCounts:  c.counts.all(),
		Properties:        c.gaps.Within(c.props),
		Attachment:        c.attachment,
	}
}

// MarkDelete is the position up to which everything is acknowledged. It need not
// exist: after a seek it is the one before the sought entry in its own ledger.
func (c *Cursor) MarkDelete() edge.Position { return c.mark }

// Acked reports whether all of the entry at p is acknowledged.
func (c *Cursor) Acked(p edge.Position) bool {
	return !c.mark.Less(p) || c.individuallyAcked.Contains(p)
}

// Properties are those that the subscriber gave at creation; shared, do not write.
func (c *Cursor) Properties() map[string]string { return c.props }

// SetProperties replaces them by a copy of p.
func (c *Cursor) SetProperties(p map[string]string) { c.props = maps.Clone(p) }

// Attachment is the uplink's own small state; shared, do not write.
func (c *Cursor) Attachment() []byte { return c.attachment }

// SetAttachment replaces it by a copy of p.
func (c *Cursor) SetAttachment(p []byte) { c.attachment = slices.Clone(p) }

// FirstUnacked returns the first stored entry that is not acknowledged, or false if
// there is none.
func (c *Cursor) FirstUnacked(s edge.LedgerList) (edge.Position, bool) {
	p, ok := s.After(c.mark)
	if !ok {
		return p, false
	}
	for hole := range c.individuallyAcked.From(p) {
		if !ok || p.Less(hole.Start()) {
			break
		}
		p, ok = s.After(hole.End())
	}
	return p, ok
}

// Unacked appends to out, which is empty, the ranges of stored entries that are ≥ from
// and not acknowledged, in order and at most maxRanges of them. Both ends of a range are
// stored; it may reach over ledgers.
func (c *Cursor) Unacked(out []edge.Range, s edge.LedgerList, from edge.Position, maxRanges int) []edge.Range {
	p, ok := s.AtOrAfter(edge.Max(from, c.mark.Next()))
	if !ok {
		return out
	}
	for hole := range c.individuallyAcked.From(p) {
		if !ok || len(out) >= maxRanges {
			return out
		}
		if start := hole.Start(); p.Less(start) {
			last, _ := s.AtOrBefore(start.Before())
			out = append(out, edge.Range{p, last})
		}
		p, ok = s.After(hole.End())
	}
	if ok && len(out) < maxRanges {
		last, _ := s.Last()
		out = append(out, edge.Range{p, last})
	}
	return out
}

// Backlog counts the stored entries that are not wholly acknowledged.
func (c *Cursor) Backlog(s edge.LedgerList) int64 {
	return max(0, s.EntriesBetween(c.mark, s.End())-c.individuallyAcked.Len())
}

// BacklogBytes estimates their bytes, by the average size of the entries behind the
// mark-delete.
func (c *Cursor) BacklogBytes(s edge.LedgerList) int64 {
	entries := s.EntriesBetween(c.mark, s.End())
	if entries == 0 {
		return 0
	}
	bytes := s.BytesBetween(c.mark, s.End())
	return int64(float64(bytes) * float64(c.Backlog(s)) / float64(entries))
}

// Count is how often the entry at p was given back.
func (c *Cursor) Count(p edge.Position) uint32 {
	if n := c.counts.at(c.countAt(p)); n != nil && n.Position == p {
		return n.Count
	}
	return 0
}

// IncRedeliveryCount adds one to the count of an entry and returns the new one; of an
// acknowledged entry it is 0 and stays so.
func (c *Cursor) IncRedeliveryCount(p edge.Position) uint32 {
	if c.Acked(p) {
		return 0
	}
	n := c.Count(p) + 1
	c.setCount(p, n)
	return n
}

// ClearCounts forgets all redelivery counts.
func (c *Cursor) ClearCounts() { c.counts = blockList[edge.RedeliveryCount]{} }

func (c *Cursor) countAt(p edge.Position) blockPos {
	return c.counts.search(func(n *edge.RedeliveryCount) bool { return !n.Position.Less(p) })
}

func (c *Cursor) setCount(p edge.Position, count uint32) {
	at := c.countAt(p)
	if n := c.counts.at(at); n != nil && n.Position == p {
		n.Count = count
	} else if c.counts.n < maxCounts {
		c.counts.insert(at, edge.RedeliveryCount{p, count})
	}
}

// AckedRangeCount are the acknowledged runs above the mark-delete, ascending; a copy.
func (c *Cursor) AckedRangeCount() []edge.EntryRange { return c.individuallyAcked.All() }
