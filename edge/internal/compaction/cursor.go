package compaction

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
)

// Cursor tracks a subscription's progress through entries that exist only in the compacted ledger.
// The regular cursor covers only positions that the topic still stores. The subscription's lock
// guards it.
type Cursor struct {
	markDelete    edge.Position   // acknowledged up to and including this position
	lastDelivered edge.Position   // delivered up to here
	pending       []edge.Position // delivered but unacknowledged; ascending, at most maxPending
	overflowed    bool            // pending is incomplete, so individual acknowledgements are unknown
}

// maxPending bounds Cursor.pending.
const maxPending = 10_000

// NewCursor returns a cursor with the given mark-delete position.
func NewCursor(markDelete edge.Position) *Cursor {
	return &Cursor{markDelete: markDelete, lastDelivered: markDelete}
}

// cursorPrefix marks an attachment that holds an encoded Cursor.
const cursorPrefix = "below "

// Encode returns the mark-delete position as a cursor attachment.
func (c *Cursor) Encode() []byte {
	return fmt.Appendf(nil, "%s%d %d", cursorPrefix, c.markDelete.Ledger, c.markDelete.Entry)
}

// Acked reports whether the entry at p is known to be acknowledged.
func (c *Cursor) Acked(p edge.Position) bool {
	if !c.markDelete.Less(p) {
		return true
	}

	_, pending := slices.BinarySearchFunc(c.pending, p, edge.Position.Compare)

	return !c.overflowed && !c.lastDelivered.Less(p) && !pending
}

// MarkDelivered records the delivery of the entry at p. It ignores redeliveries.
func (c *Cursor) MarkDelivered(p edge.Position) {
	if !c.lastDelivered.Less(p) {
		return
	}

	c.lastDelivered = p
	c.overflowed = c.overflowed || len(c.pending) >= maxPending
	if !c.overflowed {
		c.pending = append(c.pending, p)
	}
}

// Ack acknowledges the entry at p and, if cumulative is set, all earlier entries.
func (c *Cursor) Ack(p edge.Position, cumulative bool) {
	i, found := slices.BinarySearchFunc(c.pending, p, edge.Position.Compare)
	switch {
	case cumulative:
		if found {
			i++
		}

		c.pending = slices.Delete(c.pending, 0, i)
		c.markDelete = edge.Max(c.markDelete, p)
		c.lastDelivered = edge.Max(c.lastDelivered, p)
		c.overflowed = c.overflowed && p.Less(c.lastDelivered)
	case found:
		c.pending = slices.Delete(c.pending, i, i+1)
	}

	switch {
	case c.overflowed:
	case len(c.pending) > 0:
		c.markDelete = edge.Max(c.markDelete, c.pending[0].Before())
	default:
		c.markDelete = c.lastDelivered
	}
}

// DecodeCursor parses what Encode has returned. found is false for any other attachment. c is nil
// if the attachment is malformed.
func DecodeCursor(attachment []byte) (c *Cursor, found bool) {
	text, found := strings.CutPrefix(string(attachment), cursorPrefix)
	if !found {
		return nil, false
	}

	ledger, entry, _ := strings.Cut(text, " ")
	l, ledgerErr := strconv.ParseInt(ledger, 10, 64)
	e, entryErr := strconv.ParseInt(entry, 10, 64)
	if ledgerErr != nil || entryErr != nil {
		return nil, true
	}

	return NewCursor(edge.Position{Ledger: l, Entry: e}), true
}

// MarkDelete returns the position up to which everything is acknowledged.
func (c *Cursor) MarkDelete() edge.Position { return c.markDelete }

// AllAcked reports whether every delivered entry is known to be acknowledged.
func (c *Cursor) AllAcked() bool { return !c.overflowed && len(c.pending) == 0 }
