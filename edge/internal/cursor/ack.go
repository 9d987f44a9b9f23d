package cursor

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// AckResult tells what an acknowledgement changed.
type AckResult struct {
	Complete bool // the entry is now wholly acknowledged and was not before
	Changed  bool // anything changed at all
	Moved    bool // the mark-delete moved
	// Freed is how many messages were acknowledged by this. The cursor knows it only
	// of entries that were partly acknowledged before: −1 says that it was none, so
	// that all of the entry's messages but Left are freed.
	Freed     int
	Remaining int // messages of the entry that are still unacknowledged, 0 with Entry
}

// FreedOf is Freed of an entry that has so many messages.
func (o AckResult) FreedOf(messages int) int {
	if o.Freed < 0 {
		return max(0, messages-o.Remaining)
	}
	return o.Freed
}

// Ack acknowledges the entry at p: all of it with a nil rest, or else all but the
// messages whose bits are set in rest and in what was left before. Words missing at
// the end of a rest are zero. Positions that are not stored or acknowledged already
// change nothing. The rest is not kept by reference.
func (c *Cursor) Ack(s edge.LedgerList, p edge.Position, ackSet []uint64) AckResult {
	if !s.Contains(p) || c.Acked(p) {
		return AckResult{}
	}
	old := c.AckSet(p)
	left := IntersectAckSets(old, ackSet)
	out := AckResult{Freed: -1, Remaining: AckSetLen(left), Changed: true}
	if old != nil {
		out.Freed = AckSetLen(old) - out.Remaining
		out.Changed = out.Freed > 0
	}
	if len(left) > 0 {
		if out.Changed {
			c.setAckSet(p, left)
		}
		return out
	}
	out.Complete, out.Changed = true, true
	if next, _ := s.After(c.markDelete); next == p {
		c.setMarkDelete(p)
		c.skipAcked(s)
		out.Moved = true
		return out
	}
	c.dropEntryState(edge.Range{First: p, Last: p})
	c.individuallyAcked.Add(p)
	return out
}

// AckCumulative acknowledges everything up to p, or with a rest everything before p and of
// p all but what the rest leaves. It reports whether that changed anything. It never
// goes backwards. A p beyond the end counts as the end; the caller has to refuse what
// a client cannot have been given. Entry −1 stands before the ledger's first entry.
func (c *Cursor) AckCumulative(s edge.LedgerList, p edge.Position, ackSet []uint64) bool {
	whole := len(TrimAckSet(ackSet)) == 0 || !s.Contains(p)
	upTo := p
	if !whole {
		upTo = p.Before()
	}
	moved := c.advanceTo(s, upTo)
	if whole {
		return moved
	}
	return c.Ack(s, p, ackSet).Changed || moved
}

// advanceTo moves the mark-delete forward to the last stored entry up to p.
func (c *Cursor) advanceTo(s edge.LedgerList, p edge.Position) bool {
	p, ok := s.AtOrBefore(p)
	if !ok || !c.markDelete.Less(p) {
		return false
	}
	c.setMarkDelete(p)
	c.skipAcked(s)
	return true
}

// setMarkDelete sets the mark-delete and forgets what is known of entries up to it.
func (c *Cursor) setMarkDelete(p edge.Position) {
	c.markDelete = p
	c.individuallyAcked.RemoveUpTo(p)
	end := c.ackSets.Search(func(r *edge.BatchAckSet) bool { return p.Less(r.Position) })
	for at := (rangeset.Index{}); at != end; at = c.ackSets.Next(at) {
		c.ackSetWords -= len(c.ackSets.At(at).Words)
	}
	c.ackSets.RemoveBefore(end)
	c.redeliveryCounts.RemoveBefore(c.redeliveryCounts.Search(func(n *edge.RedeliveryCount) bool { return p.Less(n.Position) }))
}

// skipAcked moves the mark-delete over the acknowledged entries that follow it
// without a stored one between, and reports whether it did.
func (c *Cursor) skipAcked(s edge.LedgerList) bool {
	to := c.markDelete
	for acked := range c.individuallyAcked.From(to) {
		if next, ok := s.After(to); !ok || next.Less(acked.Start()) {
			break
		}
		to = acked.End()
	}
	if to == c.markDelete {
		return false
	}
	c.setMarkDelete(to)
	return true
}

// Reset is a seek: next becomes the next entry, or the first one stored behind it;
// beyond the end it is the next to come. All that was known of single entries is
// forgotten. A rest tells which messages of next are still wanted; one without a
// bit, or for an entry that is not stored, is ignored.
func (c *Cursor) Reset(s edge.LedgerList, next edge.Position, ackSet []uint64) {
	c.individuallyAcked.Clear()
	c.ackSets, c.ackSetWords = rangeset.BlockList[edge.BatchAckSet]{}, 0
	c.ClearRedeliveryCounts()
	p, ok := s.AtOrAfter(next)
	if !ok {
		c.markDelete = s.End()
		return
	}
	c.markDelete = s.MarkBefore(p)
	if words := TrimAckSet(ackSet); p == next && len(words) > 0 {
		c.setAckSet(p, slices.Clone(words))
	}
}

// AdvanceToTrimmed adapts the cursor to spans from which ledgers have gone: what is gone
// counts as acknowledged.
func (c *Cursor) AdvanceToTrimmed(s edge.LedgerList) {
	c.setMarkDelete(edge.Max(c.markDelete, s.Start()))
	for i := 0; i+1 < s.Len(); i++ {
		c.prune(s, edge.Range{First: s.At(i).End(), Last: s.At(i + 1).Start()})
	}
	c.prune(s, edge.Range{First: s.Open.End(), Last: edge.Latest})
	c.skipAcked(s)
}

// prune forgets what lies behind gap.First up to gap.Last, where nothing is stored.
func (c *Cursor) prune(s edge.LedgerList, gap edge.Range) {
	gap.First = gap.First.Next()
	c.dropEntryState(gap)
	c.individuallyAcked.RemoveRange(gap)
}

// AckLost counts entries as acknowledged that cannot be read any more.
func (c *Cursor) AckLost(s edge.LedgerList, lost []edge.Range) {
	for _, r := range lost {
		r.First = edge.Max(r.First, c.markDelete.Next())
		if r.Empty() {
			continue
		}
		c.dropEntryState(r)
		for stored := range s.Split(r) {
			c.individuallyAcked.AddRange(stored)
		}
	}
	c.skipAcked(s)
}

// AckSet returns which messages of a partly acknowledged batch are left, bit i for
// message i, least significant first; nil if the entry is untouched or acknowledged.
// It is shared: do not write.
func (c *Cursor) AckSet(p edge.Position) []uint64 {
	if r := c.ackSets.At(c.ackSetIndex(p)); r != nil && r.Position == p {
		return r.Words
	}
	return nil
}

func (c *Cursor) ackSetIndex(p edge.Position) rangeset.Index {
	return c.ackSets.Search(func(r *edge.BatchAckSet) bool { return !r.Position.Less(p) })
}

// setAckSet keeps words, which must have a bit set and not change any more.
func (c *Cursor) setAckSet(p edge.Position, words []uint64) {
	c.ackSetWords += len(words)
	at := c.ackSetIndex(p)
	if r := c.ackSets.At(at); r != nil && r.Position == p {
		c.ackSetWords -= len(r.Words)
		r.Words = words
		return
	}
	c.ackSets.Insert(at, edge.BatchAckSet{Position: p, Words: words})
}

// dropEntryState drops rests and counts of the entries in r.
func (c *Cursor) dropEntryState(r edge.Range) {
	for at := c.ackSetIndex(r.First); ; at = c.ackSetIndex(r.First) {
		if ackSet := c.ackSets.At(at); ackSet == nil || r.Last.Less(ackSet.Position) {
			break
		}
		c.ackSetWords -= len(c.ackSets.At(at).Words)
		c.ackSets.Remove(at)
	}
	for at := c.redeliveryCountIndex(r.First); ; at = c.redeliveryCountIndex(r.First) {
		if n := c.redeliveryCounts.At(at); n == nil || r.Last.Less(n.Position) {
			break
		}
		c.redeliveryCounts.Remove(at)
	}
}
