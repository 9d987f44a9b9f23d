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
func (b *Cursor) Encode() []byte {
	return fmt.Appendf(nil, "%s%d %d", cursorPrefix, b.markDelete.Ledger, b.markDelete.Entry)
}

// Acked reports whether the entry at p is known to be acknowledged.
func (b *Cursor) Acked(p edge.Position) bool {
	if !b.markDelete.Less(p) {
		return true
	}
	_, pending := slices.BinarySearchFunc(b.pending, p, edge.Position.Compare)
	return !b.overflowed && !b.lastDelivered.Less(p) && !pending
}

// MarkDelivered records the delivery of the entry at p. It ignores redeliveries.
func (b *Cursor) MarkDelivered(p edge.Position) {
	if !b.lastDelivered.Less(p) {
		return
	}
	b.lastDelivered = p
	if b.overflowed = b.overflowed || len(b.pending) >= maxPending; !b.overflowed {
		b.pending = append(b.pending, p)
	}
}

// Ack acknowledges the entry at p and, if cumulative is set, all earlier entries.
func (b *Cursor) Ack(p edge.Position, cumulative bool) {
	i, found := slices.BinarySearchFunc(b.pending, p, edge.Position.Compare)
	switch {
	case cumulative:
		if found {
			i++
		}
		b.pending = slices.Delete(b.pending, 0, i)
		b.markDelete, b.lastDelivered = edge.Max(b.markDelete, p), edge.Max(b.lastDelivered, p)
		b.overflowed = b.overflowed && p.Less(b.lastDelivered)
	case found:
		b.pending = slices.Delete(b.pending, i, i+1)
	}
	switch {
	case b.overflowed:
	case len(b.pending) > 0:
		b.markDelete = edge.Max(b.markDelete, b.pending[0].Before())
	default:
		b.markDelete = b.lastDelivered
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
func (b *Cursor) MarkDelete() edge.Position { return b.markDelete }

// AllAcked reports whether every delivered entry is known to be acknowledged.
func (b *Cursor) AllAcked() bool { return !b.overflowed && len(b.pending) == 0 }
