package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/txn"
)

// txnState connects a topic's log to its transaction buffer and to the coordinator.
type txnState struct {
	topic              *Topic
	buffer             atomic.Pointer[lockedBuffer] // nil until the first transaction; set with Topic.mu held
	committed, aborted atomic.Int64                 // numbers of transactions
}

// lockedBuffer is a transaction buffer with its lock.
type lockedBuffer struct {
	mu  sync.Mutex // leaf
	buf txn.Buffer
}

// bufferSnapshot is the part of the transaction buffer that is stored in topicState.
type bufferSnapshot struct {
	Aborted string `json:"aborted,omitempty"`
}

// ReadLimit returns the last position that readers may reach.
func (t *Topic) ReadLimit() edge.Position { return t.tail.readLimit(t.log.Ledgers()) }

// IsAborted reports whether an entry belongs to an aborted transaction. Subscriptions acknowledge
// such entries without delivering them.
func (t *Topic) IsAborted(p edge.Position, meta *edge.EntryMetadata) (aborted bool) {
	t.txns.withBuffer(func(buf *txn.Buffer) { aborted = buf.IsAborted(p, meta) })
	return aborted
}

// withBuffer calls fn with the buffer's lock held, unless the topic has never had a transaction.
func (t *txnState) withBuffer(fn func(*txn.Buffer)) {
	if locked := t.buffer.Load(); locked != nil {
		locked.mu.Lock()
		defer locked.mu.Unlock()

		fn(&locked.buf)
	}
}

// counts returns the numbers of the topic's open, committed and aborted transactions.
func (t *txnState) counts() (open, committed, aborted int64) {
	t.withBuffer(func(buf *txn.Buffer) { open = int64(buf.OpenCount()) })
	return open, t.committed.Load(), t.aborted.Load()
}

// bufferLocked returns the transaction buffer, creating it if necessary. Topic.mu is held, or the
// topic is not shared yet.
func (t *txnState) bufferLocked() *lockedBuffer {
	locked := t.buffer.Load()
	if locked == nil {
		locked = &lockedBuffer{}
		t.buffer.Store(locked)
	}

	return locked
}

// checkPublishLocked returns an error if the transaction may not publish on the topic.
func (t *txnState) checkPublishLocked(id edge.TxnID) error {
	if !t.topic.name.IsPersistent() {
		return fmt.Errorf("%w: transactions are not supported on non-persistent topics", edge.ErrNotAllowed)
	}

	if err := t.topic.env.Txns.CheckPublish(id, t.topic.name); err != nil {
		return err
	}

	locked := t.bufferLocked()
	locked.mu.Lock()
	defer locked.mu.Unlock()

	if !locked.buf.Admits(id) {
		return fmt.Errorf(
			"%w: topic %s has too many aborted transactions; retry after their entries are consumed and trimmed",
			edge.ErrNotAllowed, t.topic.name)
	}

	return nil
}

// trimAborted trims acknowledged ledgers early once the table of aborted transactions is half full.
// A transaction stays in that table as long as its entries are stored.
func (t *txnState) trimAborted() {
	ledgers := t.topic.log.Ledgers()
	crowded := false
	t.withBuffer(func(buf *txn.Buffer) {
		buf.Trim(ledgers.Start())
		crowded = buf.Crowded()
	})

	switch {
	case !crowded:
	case len(ledgers.Closed) > 0:
		t.topic.retention.trim(t.topic.retention.trimPosition(ledgers, false), func(error) {})
	default:
		t.topic.log.Roll(func(error) {}) // a later maintenance round trims it
	}
}

// beginAppendLocked records that an entry of a transaction is about to be appended.
func (t *txnState) beginAppendLocked(id edge.TxnID) {
	end := t.topic.log.Ledgers().End()
	last := t.topic.tail.lastEntry()
	locked := t.bufferLocked()
	locked.mu.Lock()
	defer locked.mu.Unlock()

	locked.buf.BeginAppend(id, end, last)
}

// onAppended runs on the store's goroutine when an entry of a transaction is durable.
func (t *txnState) onAppended(e *edge.Entry) {
	last := t.topic.tail.lastEntry()
	t.withBuffer(func(buf *txn.Buffer) { buf.Appended(e.Meta.Txn, e.Position, last) })
}

// onAppendFailed runs on the store's goroutine when an entry of a transaction could not be stored.
func (t *txnState) onAppendFailed(id edge.TxnID) {
	t.withBuffer(func(buf *txn.Buffer) { buf.AppendFailed(id) })
	t.topic.subs.wakeAll()
}

func (ss *SubscriptionSet) wakeAll() {
	for _, s := range ss.all() {
		s.wake()
	}

	ss.topic.index.Load().notify()
}

// EndTxn applies the outcome of a transaction to the topic. It blocks on the store. After
// edge.ErrUnloaded, the caller must open the topic again and retry.
func (t *Topic) EndTxn(ctx context.Context, part *txn.Part) error {
	if part.Published {
		end := t.txns.abortEntries
		if part.Commit {
			end = t.txns.commitEntries
		}

		if err := end(ctx, part.ID); err != nil {
			return err
		}

		t.subs.wakeAll()
	}

	for i := range part.Acks {
		err := async.Wait(ctx, func(done func(error)) { t.txns.endAcks(part, part.Acks[i].Subscription, done) })
		if err != nil {
			return err
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed != nil { // the topic may have been reloaded without this outcome
		return t.closed
	}

	t.env.Txns.MarkEnded(part.ID, t.name)

	return nil
}

func (t *txnState) endAcks(part *txn.Part, name string, done func(error)) {
	switch s := t.topic.subs.find(name); {
	case s == nil:
		done(nil)
	case part.Commit:
		s.txnAcks.commit(part.ID, done)
	default:
		s.txnAcks.abort(part.ID, done)
	}
}

// commitEntries makes a transaction's entries visible.
func (t *txnState) commitEntries(ctx context.Context, id edge.TxnID) error {
	if err := async.Wait(ctx, func(done func(error)) { t.appendMarker(id, txn.MarkerCommit, done) }); err != nil {
		return err
	}

	t.withBuffer(func(buf *txn.Buffer) {
		buf.End(id)
		t.committed.Add(1)
	})

	return nil
}

// abortEntries permanently hides a transaction's entries.
func (t *txnState) abortEntries(ctx context.Context, id edge.TxnID) error {
	err := async.Wait(ctx, t.topic.log.Barrier) // wait for the appends in flight
	if errors.Is(err, edge.ErrClosing) || ctx.Err() != nil {
		return err
	}

	if err := async.Wait(ctx, func(done func(error)) { t.saveAborted(id, done) }); err != nil {
		return err
	}

	if err := async.Wait(ctx, func(done func(error)) { t.appendMarker(id, txn.MarkerAbort, done) }); err != nil {
		return err
	}

	if err := t.topic.tail.repairLast(); err != nil {
		return err
	}

	t.withBuffer(func(buf *txn.Buffer) {
		buf.End(id)
		t.aborted.Add(1)
	})

	return nil
}

// saveAborted durably records that a transaction is aborted.
func (t *txnState) saveAborted(id edge.TxnID, done func(error)) {
	t.topic.mu.Lock()
	defer t.topic.mu.Unlock()

	if t.topic.closed != nil {
		done(t.topic.closed)
		return
	}

	locked := t.bufferLocked()
	locked.mu.Lock()
	locked.buf.Trim(t.topic.log.Ledgers().Start())
	locked.buf.Abort(id)
	t.topic.state.Txns = &bufferSnapshot{Aborted: locked.buf.Encode()}
	locked.mu.Unlock()
	t.topic.log.SetProperties(t.topic.state.encode(), done)
}

// appendMarker appends the commit or abort marker after a transaction's entries. The marker takes
// up a message ID, as in Pulsar. The outcome does not depend on it, so a failed append does not
// block readers.
func (t *txnState) appendMarker(id edge.TxnID, marker int32, done func(error)) {
	t.topic.mu.Lock()
	defer t.topic.mu.Unlock()

	switch {
	case t.topic.closed != nil:
		done(t.topic.closed)
		return
	case t.topic.state.Terminated: // nothing may be appended
		t.topic.log.Barrier(func(error) { done(nil) })
		return
	}

	t.topic.log.Append(t.newMarker(id, marker), func(e edge.Entry, err error) {
		switch {
		case err == nil:
			if marker == txn.MarkerAbort {
				t.withBuffer(func(buf *txn.Buffer) { buf.AbortMarkerStored(e.Position) })
			}

			t.topic.onAppended(&e)
			t.topic.wakeReaders()
		case errors.Is(err, edge.ErrClosing):
			done(err)
			return
		default:
			t.topic.producers.onAppendFailed(err)
		}

		done(nil)
	})
}

func (t *txnState) newMarker(id edge.TxnID, marker int32) edge.Message {
	o := &t.topic.env.cfg
	m := edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: marker, Txn: id, InTxn: true}}
	t.topic.env.Clock.Stamp(&m.Meta)
	m.Meta.PublishTime = m.Meta.ReceiveTime
	if o.Marker != nil {
		m.Data = o.Marker(&m.Meta)
	}

	return m
}

// loadBuffer restores the transaction buffer while the topic loads. It scans for the entries of
// open transactions from the position at which the topic joined them.
func (t *txnState) loadBuffer() error {
	if !t.topic.name.IsPersistent() {
		return nil
	}

	if saved := t.topic.state.Txns; saved != nil && saved.Aborted != "" {
		if err := t.bufferLocked().buf.Decode(saved.Aborted); err != nil {
			return fmt.Errorf("read topic state: %w", err)
		}
	}

	parts := t.topic.env.Txns.PartsOf(t.topic.name)
	var from edge.Position
	open := map[edge.TxnID]bool{}
	for i := range parts {
		if p := &parts[i]; p.Published {
			if len(open) == 0 || p.After.Less(from) {
				from = p.After
			}

			open[p.ID] = true
		}
	}

	if len(open) == 0 {
		return nil
	}

	err := t.topic.log.Scan(edge.Range{First: from.Next(), Last: t.topic.log.Ledgers().End()},
		func(p edge.Position, meta edge.EntryMetadata) bool {
			if open[meta.Txn] && meta.InTxn && meta.Marker == 0 {
				t.bufferLocked().buf.Restore(meta.Txn, p)
			}

			return true
		})
	if err != nil {
		return fmt.Errorf("scan for open transactions: %w", err)
	}

	if locked := t.buffer.Load(); locked != nil {
		return locked.buf.FinishRestore(t.topic.tail.findLast)
	}

	return nil
}

// loadAcks restores the pending acknowledgements of open transactions.
func (t *txnState) loadAcks() error {
	for _, part := range t.topic.env.Txns.PartsOf(t.topic.name) {
		for _, acks := range part.Acks {
			s := t.topic.subs.byName[acks.Subscription]
			if s == nil {
				continue
			}

			raw, err := t.topic.env.Txns.ReadAcks(acks.Key)
			if err != nil {
				return err
			}

			if raw == nil {
				continue
			}

			if s.txnAcks.pending == nil {
				s.txnAcks.pending = &txn.PendingAcks{}
			}

			if err := s.txnAcks.pending.Load(part.ID, acks.Key, raw); err != nil {
				return err
			}
		}
	}

	return nil
}
