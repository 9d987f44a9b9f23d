package cursor

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// AckResult describes the effect of an acknowledgement.
type AckResult struct {
	Complete bool // the entry became fully acknowledged
	Changed  bool // the cursor changed
	// Freed is the number of newly acknowledged messages. The cursor knows it only for an entry
	// that already had an ack set. Otherwise it is -1; see FreedOf.
	Freed     int
	Remaining int // unacknowledged messages in the entry; 0 if Complete
}

// FreedOf returns the number of newly acknowledged messages, given the number of messages in the
// entry.
func (r AckResult) FreedOf(messages int) int {
	if r.Freed < 0 {
		return max(0, messages-r.Remaining)
	}

	return r.Freed
}

// Ack acknowledges the entry at p, except for the messages whose bits are set in ackSet. A nil
// ackSet acknowledges the whole entry, and missing trailing words are zero. Ack ignores positions
// that are not stored or are already acknowledged. It does not retain ackSet.
func (c *Cursor) Ack(ledgers edge.LedgerList, p edge.Position, ackSet []uint64) AckResult {
	if !ledgers.Contains(p) || c.Acked(p) {
		return AckResult{}
	}

	old := c.AckSet(p)
	remaining := IntersectAckSets(old, ackSet)
	out := AckResult{Freed: -1, Remaining: AckSetLen(remaining), Changed: true}
	if old != nil {
		out.Freed = AckSetLen(old) - out.Remaining
		out.Changed = out.Freed > 0
	}

	if len(remaining) > 0 {
		if out.Changed {
			c.setAckSet(p, remaining)
		}

		return out
	}

	out.Complete = true
	out.Changed = true
	if next, _ := ledgers.After(c.markDelete); next == p {
		c.setMarkDelete(p)
		c.skipAcked(ledgers)
		return out
	}

	c.dropEntryState(edge.Range{First: p, Last: p})
	c.individuallyAcked.Add(p)

	return out
}

// AckCumulative acknowledges all entries before p, and p itself as Ack does. It reports whether the
// cursor changed, and never moves it backward. A position beyond the end counts as the end, so the
// caller must reject positions that were never delivered. Entry ID -1 is the position before a
// ledger's first entry.
func (c *Cursor) AckCumulative(ledgers edge.LedgerList, p edge.Position, ackSet []uint64) bool {
	whole := len(TrimAckSet(ackSet)) == 0 || !ledgers.Contains(p)
	upTo := p
	if !whole {
		upTo = p.Before()
	}

	moved := c.advanceTo(ledgers, upTo)
	if whole {
		return moved
	}

	return c.Ack(ledgers, p, ackSet).Changed || moved
}

// advanceTo advances the mark-delete position to the last stored entry at or before p.
func (c *Cursor) advanceTo(ledgers edge.LedgerList, p edge.Position) bool {
	p, ok := ledgers.AtOrBefore(p)
	if !ok || !c.markDelete.Less(p) {
		return false
	}

	c.setMarkDelete(p)
	c.skipAcked(ledgers)

	return true
}

// setMarkDelete sets the mark-delete position and drops the per-entry state up to it.
func (c *Cursor) setMarkDelete(p edge.Position) {
	c.markDelete = p
	c.individuallyAcked.RemoveUpTo(p)
	end := c.ackSets.Search(func(r *edge.BatchAckSet) bool { return p.Less(r.Position) })
	for at := (rangeset.Index{}); at != end; at = c.ackSets.Next(at) {
		c.ackSetWords -= len(c.ackSets.At(at).Words)
	}

	c.ackSets.RemoveBefore(end)
	c.redeliveryCounts.RemoveBefore(c.redeliveryCounts.Search(func(n *edge.RedeliveryCount) bool {
		return p.Less(n.Position)
	}))
}

// skipAcked advances the mark-delete position over the individually acknowledged entries that
// directly follow it.
func (c *Cursor) skipAcked(ledgers edge.LedgerList) {
	to := c.markDelete
	for acked := range c.individuallyAcked.From(to) {
		if next, ok := ledgers.After(to); !ok || next.Less(acked.Start()) {
			break
		}

		to = acked.End()
	}

	if to != c.markDelete {
		c.setMarkDelete(to)
	}
}

// Reset seeks to the first stored entry at or after next, or to the end if there is none. It drops
// all per-entry state. ackSet selects the messages of next that remain unacknowledged; it is
// ignored if it is empty or next is not stored.
func (c *Cursor) Reset(ledgers edge.LedgerList, next edge.Position, ackSet []uint64) {
	c.individuallyAcked.Clear()
	c.ackSets = rangeset.BlockList[edge.BatchAckSet]{}
	c.ackSetWords = 0
	c.ClearRedeliveryCounts()
	p, ok := ledgers.AtOrAfter(next)
	if !ok {
		c.markDelete = ledgers.End()
		return
	}

	c.markDelete = p.Before() // as in Pulsar, it is in the same ledger as p
	if words := TrimAckSet(ackSet); p == next && len(words) > 0 {
		c.setAckSet(p, slices.Clone(words))
	}
}

// AdvanceToTrimmed updates the cursor after ledgers were trimmed. Their entries count as
// acknowledged.
func (c *Cursor) AdvanceToTrimmed(ledgers edge.LedgerList) {
	c.setMarkDelete(edge.Max(c.markDelete, ledgers.Start()))

	for i := 0; i+1 < ledgers.Len(); i++ {
		c.prune(edge.Range{First: ledgers.At(i).End(), Last: ledgers.At(i + 1).Start()})
	}

	c.prune(edge.Range{First: ledgers.Open.End(), Last: edge.Latest})
	c.skipAcked(ledgers)
}

// prune drops the state after gap.First up to gap.Last, a range without stored entries.
func (c *Cursor) prune(gap edge.Range) {
	gap.First = gap.First.Next()
	c.dropEntryState(gap)
	c.individuallyAcked.RemoveRange(gap)
}

// AckLost acknowledges entries that are no longer readable.
func (c *Cursor) AckLost(ledgers edge.LedgerList, lost []edge.Range) {
	for _, r := range lost {
		r.First = edge.Max(r.First, c.markDelete.Next())
		if r.Empty() {
			continue
		}

		c.dropEntryState(r)

		for stored := range ledgers.Split(r) {
			c.individuallyAcked.AddRange(stored)
		}
	}

	c.skipAcked(ledgers)
}

// AckSet returns the ack set of a partly acknowledged batch, or nil for any other entry. Bit i,
// least significant first, is set while message i is unacknowledged. The caller must not modify it.
func (c *Cursor) AckSet(p edge.Position) []uint64 {
	if r := c.ackSets.At(c.ackSetIndex(p)); r != nil && r.Position == p {
		return r.Words
	}

	return nil
}

func (c *Cursor) ackSetIndex(p edge.Position) rangeset.Index {
	return c.ackSets.Search(func(r *edge.BatchAckSet) bool { return !r.Position.Less(p) })
}

// setAckSet retains words, which must have a bit set and must not be modified afterward.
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

// dropEntryState drops the ack sets and redelivery counts of the entries in r.
func (c *Cursor) dropEntryState(r edge.Range) {
	for at := c.ackSetIndex(r.First); ; at = c.ackSetIndex(r.First) {
		if set := c.ackSets.At(at); set == nil || r.Last.Less(set.Position) {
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
