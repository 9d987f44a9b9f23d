package cursor

import (
	"maps"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// maxRedeliveryCounts bounds the redelivery counts: the default number of unacknowledged
// messages that a subscription may have out. Beyond it new ones are not kept.
const maxRedeliveryCounts = 200_000

// Cursor is the durable part of a subscription: what is acknowledged and what was
// given back how often. It is a pure value; the subscription's lock guards it.
//
// Everything up to the mark-delete is acknowledged, and so is what lies in a hole
// above it. Holes lie in stored positions only, so that the backlog is arithmetic;
// therefore Follow has to be called when ledgers have gone from the spans. Entries
// that are added, and ledgers that are rolled, need no call.
type Cursor struct {
	markDelete        edge.Position
	individuallyAcked rangeset.Set
	ackSets           rangeset.BlockList[edge.BatchAckSet]     // of entries that are not acknowledged
	ackSetWords       int                                      // in all of rests
	redeliveryCounts  rangeset.BlockList[edge.RedeliveryCount] // the same
	props             map[string]string                        // replaced as a whole
	attachment        []byte                                   // replaced as a whole
	Gaps              GapList                                  // used by subscriptions that track gaps
}

// New goes on from a state, which it takes over. A mark-delete below what the
// topic still holds is raised to that, one beyond its end is lowered to the end, and
// what the state says of entries that are not stored is dropped.
func New(state edge.CursorState, s edge.LedgerList) *Cursor {
	c := &Cursor{markDelete: edge.Min(state.MarkDelete, s.Open.End()), attachment: state.Attachment}
	c.props, c.Gaps = decodeGaps(state.Properties)
	for _, r := range state.IndividuallyAcked {
		c.individuallyAcked.AddRange(r)
	}
	for _, r := range state.AckSets {
		if words := TrimAckSet(r.Words); len(words) > 0 {
			c.setAckSet(r.Position, words)
		}
	}
	for _, n := range state.RedeliveryCounts {
		c.setRedeliveryCount(n.Position, n.Count)
	}
	c.AdvanceToTrimmed(s)
	return c
}

// State copies the cursor for the store; later changes do not show in it.
func (c *Cursor) State() edge.CursorState {
	return edge.CursorState{
		MarkDelete:        c.markDelete,
		IndividuallyAcked: c.individuallyAcked.All(),
		AckSets:           c.ackSets.All(), // words are never changed in place
		RedeliveryCounts:  c.redeliveryCounts.All(),
		Properties:        c.Gaps.encodeInto(c.props),
		Attachment:        c.attachment,
	}
}

// MarkDelete is the position up to which everything is acknowledged. It need not
// exist: after a seek it is the one before the sought entry in its own ledger.
func (c *Cursor) MarkDelete() edge.Position { return c.markDelete }

// Acked reports whether all of the entry at p is acknowledged.
func (c *Cursor) Acked(p edge.Position) bool {
	return !c.markDelete.Less(p) || c.individuallyAcked.Contains(p)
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
	p, ok := s.After(c.markDelete)
	if !ok {
		return p, false
	}
	for acked := range c.individuallyAcked.From(p) {
		if !ok || p.Less(acked.Start()) {
			break
		}
		p, ok = s.After(acked.End())
	}
	return p, ok
}

// Unacked returns the ranges of stored entries that are ≥ from
// and not acknowledged, in order and at most maxRanges of them. Both ends of a range are
// stored; it may reach over ledgers.
func (c *Cursor) Unacked(s edge.LedgerList, from edge.Position, maxRanges int) (out []edge.Range) {
	p, ok := s.AtOrAfter(edge.Max(from, c.markDelete.Next()))
	if !ok {
		return out
	}
	for acked := range c.individuallyAcked.From(p) {
		if !ok || len(out) >= maxRanges {
			return out
		}
		if start := acked.Start(); p.Less(start) {
			last, _ := s.AtOrBefore(start.Before())
			out = append(out, edge.Range{First: p, Last: last})
		}
		p, ok = s.After(acked.End())
	}
	if ok && len(out) < maxRanges {
		last, _ := s.Last()
		out = append(out, edge.Range{First: p, Last: last})
	}
	return out
}

// Backlog counts the stored entries that are not wholly acknowledged.
func (c *Cursor) Backlog(s edge.LedgerList) int64 {
	return max(0, s.EntriesBetween(c.markDelete, s.End())-c.individuallyAcked.Len())
}

// BacklogBytes estimates their bytes, by the average size of the entries behind the
// mark-delete.
func (c *Cursor) BacklogBytes(s edge.LedgerList) int64 {
	entries := s.EntriesBetween(c.markDelete, s.End())
	if entries == 0 {
		return 0
	}
	bytes := s.BytesBetween(c.markDelete, s.End())
	return int64(float64(bytes) * float64(c.Backlog(s)) / float64(entries))
}

// RedeliveryCount is how often the entry at p was given back.
func (c *Cursor) RedeliveryCount(p edge.Position) uint32 {
	if n := c.redeliveryCounts.At(c.redeliveryCountIndex(p)); n != nil && n.Position == p {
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
	n := c.RedeliveryCount(p) + 1
	c.setRedeliveryCount(p, n)
	return n
}

// ClearRedeliveryCounts forgets all redelivery counts.
func (c *Cursor) ClearRedeliveryCounts() {
	c.redeliveryCounts = rangeset.BlockList[edge.RedeliveryCount]{}
}

func (c *Cursor) redeliveryCountIndex(p edge.Position) rangeset.Index {
	return c.redeliveryCounts.Search(func(n *edge.RedeliveryCount) bool { return !n.Position.Less(p) })
}

func (c *Cursor) setRedeliveryCount(p edge.Position, count uint32) {
	at := c.redeliveryCountIndex(p)
	if n := c.redeliveryCounts.At(at); n != nil && n.Position == p {
		n.Count = count
	} else if c.redeliveryCounts.Len() < maxRedeliveryCounts {
		c.redeliveryCounts.Insert(at, edge.RedeliveryCount{Position: p, Count: count})
	}
}

// AckedRanges are the acknowledged runs above the mark-delete, ascending; a copy.
func (c *Cursor) AckedRanges() []edge.EntryRange { return c.individuallyAcked.All() }

// Estimated memory in bytes, including the copy in the snapshot that the store saves.
const (
	RangeBytes  = 48 // of an acknowledged range or a redelivery count
	ackSetBytes = 96 // of a partly acknowledged batch, without its words
)

// AckBytes estimates the memory of the acknowledged ranges and ack sets.
func (c *Cursor) AckBytes() int64 {
	return int64(c.individuallyAcked.NumRanges())*RangeBytes + int64(c.ackSets.Len())*ackSetBytes + 3*8*int64(c.ackSetWords)
}

// MemoryBytes is AckBytes plus the memory of the redelivery counts.
func (c *Cursor) MemoryBytes() int64 {
	return c.AckBytes() + int64(c.redeliveryCounts.Len())*RangeBytes
}

// NumAckedRanges returns the number of acknowledged ranges above the mark-delete position.
func (c *Cursor) NumAckedRanges() int { return c.individuallyAcked.NumRanges() }

// AckGrowsState reports whether acknowledging p adds a range or an ack set to the cursor.
func (c *Cursor) AckGrowsState(s edge.LedgerList, p edge.Position, ackSet []uint64) bool {
	if !s.Contains(p) || c.Acked(p) || c.AckSet(p) != nil {
		return false
	}
	if len(TrimAckSet(ackSet)) > 0 {
		return true
	}
	next, _ := s.After(c.markDelete)
	return next != p && !c.individuallyAcked.Contains(p.Before()) && !c.individuallyAcked.Contains(p.Next())
}
