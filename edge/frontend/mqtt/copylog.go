package mqtt

import (
	"encoding/binary"
	"errors"
	"slices"
	"sort"

	"wayside/edge"
	"wayside/edge/frontend/mqtt/internal/seqlist"
	"wayside/edge/varint"
)

const (
	copyBits   = 16  // low bits of a copy's sequence ID that number the copies of one message
	entryBytes = 64  // disk space of an entry without its data
	copyBytes  = 512 // memory of a copy that is not durable yet, without its data
	// maxAddressees is the number of queues that the annotation of one copy can name.
	maxAddressees = 15
)

// The annotation of a copy consists of uvarints: its kind, its sequence number, and what the kind adds.
const (
	copyMatched   = iota // goes to the feeds whose filter matches; adds audience.sender
	copyAddressed        // goes to direct feeds; adds the queue ID and the options of each
	copyUnlisted         // a volatile copy, or one that a compaction has moved; recovery ignores it
)

// queuedCopy is a message on its way into the log.
type queuedCopy struct {
	seq      int64
	at       int64 // the index that audience has for it
	entry    edge.Message
	msg      *message
	audience *audience
	early    []*queue // the queue of each of its early slots
	move     *move    // set instead of msg and audience if a compaction writes the copy
}

func newCopyEntry(kind byte, seq int64, details, data []byte) edge.Message {
	annotation := append(binary.AppendUvarint([]byte{kind}, uint64(seq)), details...)
	return edge.Message{Meta: edge.EntryMetadata{Messages: 1, Annotation: annotation}, Data: data}
}

func storedSize(data []byte) int64 { return int64(len(data)) + entryBytes }

// hasCopied reports whether a copy was added before a restart.
func (qs *queueSet) hasCopied(src source, number int) bool {
	return qs.copied != nil && src.isReplay() && src.sequence(number) <= qs.copied[src.router.log.number]
}

// enqueueLocked numbers a copy and hands it to the log. A moved copy uses up a sequence number too, so that
// sequence numbers and indexes advance together.
func (qs *queueSet) enqueueLocked(c *queuedCopy) {
	c.seq, c.at = qs.nextSeq, qs.end+int64(len(qs.pending))
	qs.nextSeq++
	qs.copying += int64(len(c.entry.Data)) + copyBytes
	qs.pending = append(qs.pending, c)
	qs.submitLocked()
}

// submitLocked hands the pending copies to the log, if it can take them.
func (qs *queueSet) submitLocked() {
	for ; qs.log != nil && !qs.stalled() && qs.submitted < len(qs.pending); qs.submitted++ {
		qs.log.Append(qs.pending[qs.submitted].entry, qs.appended)
	}
}

// appended is the callback of an append.
func (qs *queueSet) appended(_ edge.Entry, err error) { qs.srv.locked(qs.appendedLocked)(err) }

func (qs *queueSet) appendedLocked(err error) {
	s := qs.srv
	// A retry would not help a copy that is too large, or a log that is damaged. Its readers count the loss.
	permanent := qs.refused == 0 && (errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrBadRequest))
	if err != nil && !permanent {
		qs.refused++
		qs.failLocked(err)
		return
	}
	c, at, wasCongested := popFront(&qs.pending), qs.end, qs.congested()
	qs.submitted--
	qs.copying -= int64(len(c.entry.Data)) + copyBytes
	qs.durableSeq = c.seq + 1
	qs.changed = true
	if wasCongested && !qs.congested() {
		qs.wakeRouters()
		s.loader.resumeLocked()
	}
	if err == nil {
		qs.end++
		qs.noteStoredLocked(storedSize(c.entry.Data))
	}
	if c.move != nil {
		qs.movedLocked(c.move, at)
		return
	}
	if c.at != at {
		c.audience.messages.Move([]seqlist.Entry{{Seq: c.seq, At: at}})
	}

	for _, q := range c.early {
		q.confirmEarlyLocked()
	}
	qs.offerToQueuesLocked(c, (*queue).offerLocked)
}

func (qs *queueSet) failLocked(err error) {
	if qs.stalled() {
		return
	}
	qs.failure = err
	qs.srv.logLimiter.Warn("", "failed to queue MQTT messages; retrying", "err", err)
	qs.wakeRouters()
}

// retryLocked resubmits the pending copies after a failure.
func (qs *queueSet) retryLocked() {
	if !qs.stalled() || qs.log == nil || qs.refused < qs.submitted { // the log has yet to refuse the others
		return
	}
	qs.submitted, qs.refused, qs.failure = 0, 0, nil
	qs.log.Recover(func(error) {})
	qs.submitLocked()
}

// trimLocked frees the entries of the log before an index once they take the threshold. It reports whether
// that is in progress.
func (qs *queueSet) trimLocked(index int64) bool {
	ledgers := qs.log.Ledgers()
	mark := markBefore(ledgers, index)
	dead := ledgers.BytesBetween(ledgers.Start(), mark) + ledgers.EntriesBetween(ledgers.Start(), mark)*entryBytes
	if qs.space.trimming || dead < qs.space.threshold() {
		return qs.space.trimming
	}
	done := qs.srv.locked(func(error) { qs.space.trimming = false }) // a failure is retried
	switch {
	case len(ledgers.Closed) == 0:
		qs.log.Roll(done)
	case !mark.Less(ledgers.Closed[0].End()):
		qs.log.Trim(mark.Next(), done)
	default:
		return false
	}
	qs.space.trimming = true
	return true
}

// positionOf returns the position of the entry with an index, or false if it is not stored.
func positionOf(ledgers edge.LedgerList, index int64) (edge.Position, bool) {
	i := sort.Search(ledgers.Len(), func(i int) bool { return ledgers.At(i).EntriesBefore+ledgers.At(i).Entries() > index })
	if i == ledgers.Len() {
		return ledgers.End().Next(), false
	}
	info := ledgers.At(i)
	return edge.Position{Ledger: info.Ledger, Entry: info.First + max(index-info.EntriesBefore, 0)}, index >= info.EntriesBefore
}

// markBefore returns the mark-delete position that keeps the entries from an index on.
func markBefore(ledgers edge.LedgerList, index int64) edge.Position {
	p, _ := positionOf(ledgers, index)
	return p.Before()
}

// endOf returns the index after the last entry.
func endOf(ledgers edge.LedgerList) int64 { return ledgers.Open.EntriesBefore + ledgers.Open.Entries() }

// readEntries reads the entries with some indexes, in that order, until it has about maxBytes. It returns
// an element for each index that it has reached, which is nil if the entry is lost. It may wait for the disk.
func readEntries(log edge.Log, indexes []int64, maxBytes int) ([]*edge.Entry, error) {
	ledgers := log.Ledgers()
	var ranges []edge.Range
	for _, index := range indexes {
		switch p, stored := positionOf(ledgers, index); {
		case !stored:
		case len(ranges) > 0 && ranges[len(ranges)-1].Last.Next() == p:
			ranges[len(ranges)-1].Last = p
		default:
			ranges = append(ranges, edge.Range{First: p, Last: p})
		}
	}
	result, err := log.Read(ranges, len(indexes)+1, maxBytes)
	if err != nil {
		return nil, err
	}
	entries := make([]*edge.Entry, 0, len(indexes))
	for _, index := range indexes {
		p, stored := positionOf(ledgers, index)
		var e *edge.Entry
		if stored && len(result.Entries) > 0 && result.Entries[0].Position == p {
			e, result.Entries = &result.Entries[0], result.Entries[1:]
		} else if stored && len(result.Entries) == 0 && !slices.ContainsFunc(result.Lost, func(r edge.Range) bool { return r.Contains(p) }) {
			break // the read ended here
		}
		entries = append(entries, e)
	}
	return entries, nil
}

// holdsCopy reports whether e, which may be nil, is the copy with a sequence number.
func holdsCopy(e *edge.Entry, seq int64) bool {
	if e == nil {
		return false
	}
	d := varint.Decoder{Rest: e.Meta.Annotation}
	d.Uint()
	return int64(d.Uint()) == seq && !d.Failed()
}
