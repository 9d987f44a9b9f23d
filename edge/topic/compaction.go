package topic

import (
	"context"
	"errors"
	"time"

	"wayside/edge"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Compact starts compacting the topic up to its current end, and does not wait for the result. It
// returns edge.ErrExists if a compaction is already running.
func (t *Topic) Compact() error { return t.compactor.Start() }

// Compaction returns the state of the current or the last compaction.
func (t *Topic) Compaction() edge.CompactionStatus { return t.compactor.Status() }

// compactIfDue starts a compaction if the uncompacted data exceeds the topic's threshold. It first
// creates the compaction subscription, which keeps that data from being trimmed.
func (t *Topic) compactIfDue(now time.Time) {
	threshold := t.policies.Load().CompactionThreshold
	enabled := threshold != nil && *threshold > 0 && t.name.IsPersistent()
	if !enabled || !t.compactor.CanAutoStart(now) {
		return
	}

	t.mu.Lock()
	s := t.subs.byName[edge.CompactionSubscription]
	closed := t.closed
	t.mu.Unlock()
	if closed != nil {
		return
	}

	if s == nil {
		err := t.subs.Ensure(t.env.ctx, edge.CompactionSubscription)
		if err != nil && !errors.Is(err, edge.ErrUnloaded) {
			t.env.cfg.Logger.Warn("failed to create the compaction subscription", "topic", t.name.String(), "err", err)
		}

		return // the next maintenance round continues
	}

	ledgers := t.log.Ledgers()
	if ledgers.BytesBetween(*s.markDelete.Load(), ledgers.End()) > *threshold {
		_ = t.Compact() // fails only if the topic is closing or already compacting
	}
}

// switchCompactedLocked points the compaction cursor at a compacted ledger. done may be nil.
func (s *Subscription) switchCompactedLocked(state compaction.State, done func(error)) {
	s.cursor.SetAttachment(state.Encode())
	s.cursor.AckCumulative(s.topic.log.Ledgers(), state.Horizon, nil)
	s.cursorChangedLocked(done)
}

// loadCompacted restores the compacted ledger and the subscriptions' positions in it.
func (t *Topic) loadCompacted() {
	for _, s := range t.subs.byName {
		if c, found := compaction.DecodeCursor(s.cursor.Attachment()); found {
			s.compacted.cursor = c
			s.cursor.SetAttachment(nil)
		}
	}

	var attachment []byte
	s := t.subs.byName[edge.CompactionSubscription]
	if s != nil {
		attachment = s.cursor.Attachment()
	}

	state := t.compactor.Load(attachment)
	if state == nil {
		return
	}

	if s == nil {
		s = newSubscription(t, edge.CompactionSubscription, true,
			cursor.New(edge.CursorState{MarkDelete: state.Horizon}, t.log.Ledgers()), nil)
		t.subs.addLocked(s)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.switchCompactedLocked(*state, nil)
}

// compactionSource adapts a topic to its compactor.
type compactionSource struct{ t *Topic }

func (c compactionSource) Name() edge.TopicName { return c.t.name }

func (c compactionSource) Log() edge.Log { return c.t.log }

func (c compactionSource) ReadLimit() edge.Position { return c.t.ReadLimit() }

func (c compactionSource) MarkUsed() { c.t.markUsed() }

func (c compactionSource) Aborted(p edge.Position, meta *edge.EntryMetadata) bool {
	return c.t.IsAborted(p, meta)
}

func (c compactionSource) OpenCursor(ctx context.Context) (compaction.SaveFunc, error) {
	if err := c.t.subs.Ensure(ctx, edge.CompactionSubscription); err != nil {
		return nil, err
	}

	s, err := c.t.subs.get(ctx, edge.CompactionSubscription)
	if err != nil {
		return nil, err
	}

	return func(state compaction.State, done func(error)) error {
		s.mu.Lock()
		defer s.mu.Unlock()

		if s.closed != nil {
			return s.closed
		}

		// Pulsar's compactor does the same
		s.subType = edge.Exclusive
		s.typed = s.typed || len(s.consumers) == 0
		s.switchCompactedLocked(state, done)

		return nil
	}, nil
}

func (c compactionSource) IfOpen(fn func() error) error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	if c.t.closed != nil {
		return c.t.closed
	}

	return fn()
}

func (c compactionSource) WakeReaders() { c.t.subs.wakeAll() }

// A consumer with ReadCompacted reads the compacted ledger up to the compaction horizon, and the
// topic's log after it. Entries that compaction removed count as acknowledged once the read
// position passes them.
//
// This deliberately differs from Pulsar 4.0.7 in two ways. There, only a cumulative acknowledgement
// covers removed entries; with individual ones they remain as backlog, and the next redelivery
// sends all of them. Also, Pulsar's readers see entries that exist only in the compacted ledger on
// their first read alone, whereas here they can be read again.

// readLog reads the planned entries from the log or from the compacted ledger.
func (l *readLoop) readLog(p *plannedRead) (result edge.ReadResult, err error) {
	if p.compacted == nil {
		return l.sub.topic.log.Read(p.Ranges, p.MaxEntries, p.MaxBytes())
	}

	result.Entries, p.readTo, err = p.compacted.Read(p.Ranges[0].First, &l.sub.compacted.hint, p.MaxEntries,
		dispatch.MaxReadBytes)

	return result, err
}

// compactedReader is a subscription's state for consumers that read the compacted ledger.
type compactedReader struct {
	sub  *Subscription
	hint compaction.ReadHint // owned by the read loop
	// cursor tracks acknowledgements of entries that the topic has trimmed and only the compacted
	// ledger holds. It is nil once the subscription is past them. sub.mu guards it.
	cursor *compaction.Cursor
}

// assignLocked dispatches entries read from the compacted ledger. It reports whether it made
// progress.
func (c *compactedReader) assignLocked(
	bounds *dispatch.Bounds, p *plannedRead, result *edge.ReadResult, lease *memory.Lease,
) bool {
	d, ok := c.sub.dispatcher.(*dispatch.SingleActive)
	if !ok {
		return true
	}

	defer c.sub.cursorChangedLocked(nil)

	for i := range result.Entries {
		e := &result.Entries[i]
		c.ackCompactedAwayLocked(bounds, d.ReadPosition(), e.Position)

		switch {
		case c.isAckedLocked(bounds, e.Position):
			d.Skip(&p.Plan, e.Position)
		case !d.Offer(bounds, &p.Plan, e, lease):
			return p.Progressed
		case c.cursor != nil:
			c.cursor.MarkDelivered(e.Position)
		}
	}

	next := p.readTo.Next()
	c.ackCompactedAwayLocked(bounds, d.ReadPosition(), next)
	if d.ReadPosition().Less(next) {
		d.Skip(&p.Plan, p.readTo)
	}

	c.releaseCursorLocked(bounds)

	return true
}

// ackCompactedAwayLocked acknowledges the entries in [from, to), which compaction has removed. It
// limits the acknowledged ranges that this creates for a consumer that does not acknowledge.
// Entries beyond the limit remain backlog until a cumulative acknowledgement.
func (c *compactedReader) ackCompactedAwayLocked(bounds *dispatch.Bounds, from, to edge.Position) {
	s := c.sub
	const maxAckedRanges = 5_000
	gap := (edge.Range{First: from, Last: to.Before()})
	if !gap.Empty() && s.cursor.NumAckedRanges() < maxAckedRanges && !s.ackMemoryFullLocked() {
		s.cursor.AckLost(bounds.Ledgers, []edge.Range{gap})
		s.chargeLocked()
	}
}

// isAckedLocked reports whether an entry of the compacted ledger is acknowledged.
func (c *compactedReader) isAckedLocked(bounds *dispatch.Bounds, p edge.Position) bool {
	if c.cursor != nil && !bounds.Ledgers.Start().Less(p) {
		return c.cursor.Acked(p)
	}

	return c.sub.cursor.Acked(p)
}

// compactedCursorAt returns a cursor in the compacted ledger whose next entry is next, or nil if
// the topic's log still has all entries from there on.
func (t *Topic) compactedCursorAt(next edge.Position) *compaction.Cursor {
	compacted := t.compactor.Ledger()
	if compacted == nil || compacted.State().Entries == 0 || t.log.Ledgers().Start().Less(next) {
		return nil
	}

	if next != edge.Earliest {
		next = next.Before()
	}

	return compaction.NewCursor(next)
}

// initialCompactedCursor returns a new subscription's cursor in the compacted ledger, or nil.
func (t *Topic) initialCompactedCursor(o *edge.SubscribeOptions) *compaction.Cursor {
	switch {
	case !o.ReadCompacted || o.Rollback > 0:
		return nil
	case !o.Durable && o.Start != nil:
		return t.compactedCursorAt(*o.Start)
	case o.Initial == edge.InitialEarliest:
		return t.compactedCursorAt(edge.Earliest)
	}

	return nil
}

// ackLocked acknowledges entries that exist only in the compacted ledger, and reports whether parts
// had any.
func (c *compactedReader) ackLocked(bounds *dispatch.Bounds, parts []edge.AckID, cumulative bool) (acked bool) {
	if c.cursor == nil {
		return false
	}

	for i := range parts {
		p := parts[i].Position
		wholeTrimmedEntry := !bounds.Ledgers.Start().Less(p) && parts[i].AckSet == nil
		if p.Ledger >= 0 && (cumulative || wholeTrimmedEntry) {
			c.cursor.Ack(p, cumulative)
			acked = true
		}
	}

	c.releaseCursorLocked(bounds)

	return acked
}

// releaseCursorLocked drops the cursor once all its entries are delivered and acknowledged.
func (c *compactedReader) releaseCursorLocked(bounds *dispatch.Bounds) {
	if b := c.cursor; b != nil && b.AllAcked() && bounds.Ledgers.Start().Less(c.readPositionLocked()) {
		c.cursor = nil
	}
}

// readPositionLocked returns the next position to read, or edge.Earliest for a shared dispatcher.
func (c *compactedReader) readPositionLocked() edge.Position {
	if d, ok := c.sub.dispatcher.(*dispatch.SingleActive); ok {
		return d.ReadPosition()
	}

	return edge.Earliest
}

// adjustLastIDLocked adjusts id for a reader of the compacted ledger. As in Pulsar 4.0.7, the last
// ID is the last message that survived compaction, unless the topic has newer ones.
func (c *compactedReader) adjustLastIDLocked(id *edge.LastID) {
	compacted := c.sub.topic.compactor.Ledger()
	if compacted == nil {
		return
	}

	st := compacted.State()
	if id.Last == edge.Earliest || !st.Horizon.Less(id.Last) {
		*id = edge.LastID{Last: edge.Earliest, MarkDelete: id.MarkDelete}
		if st.Entries > 0 {
			id.Last = st.Last
			id.Batch = st.LastIndex >= 0
			id.Messages = int32(st.LastIndex) + 1
		}
	}

	if c.cursor != nil {
		id.MarkDelete = c.cursor.MarkDelete()
		if id.MarkDelete == edge.Earliest {
			id.MarkDelete = st.First.Before()
		}
	}
}
