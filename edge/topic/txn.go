package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/txn"
)

// txnState connects a topic's log to its transaction buffer and to the coordinator.
type txnState struct {
	topic              *Topic
	buffer             atomic.Pointer[lockedBuffer] // nil until the first transaction; set with Topic.mu held
	committed, aborted atomic.Int64                 // numbers of transactions
}

// lockedBuffer is a topic's part in transactions, made when it has the first.
type lockedBuffer struct {
	mu  sync.Mutex // leaf
	buf txn.Buffer
}

// bufferSnapshot are what a topic keeps of them in its own state.
type bufferSnapshot struct {
	Aborted string `json:"aborted,omitempty"`
}

// ReadLimit is the last position that readers may reach.
func (t *Topic) ReadLimit() edge.Position { return t.tail.readLimit(t.log.Ledgers()) }

// IsAborted reports whether an entry belongs to a transaction that was aborted: it counts as
// acknowledged by everybody who reaches it.
func (t *Topic) IsAborted(p edge.Position, f *edge.EntryMetadata) bool {
	x := t.txns.buffer.Load()
	if x == nil {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.buf.IsAborted(p, f)
}

// counts counts the transactions that are open here, and those that have ended.
func (t *txnState) counts() (open, committed, aborted int64) {
	x := t.buffer.Load()
	if x == nil {
		return 0, t.committed.Load(), t.aborted.Load()
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return int64(x.buf.OpenCount()), t.committed.Load(), t.aborted.Load()
}

// bufferLocked is the topic's part in transactions, made if need be. t.mu is held, or
// nobody knows t yet.
func (t *txnState) bufferLocked() *lockedBuffer {
	x := t.buffer.Load()
	if x == nil {
		x = &lockedBuffer{}
		t.buffer.Store(x)
	}
	return x
}

// checkPublishLocked says why an entry of a transaction is not taken.
func (t *txnState) checkPublishLocked(id edge.TxnID) error {
	if !t.topic.name.IsPersistent() {
		return fmt.Errorf("%w: a non-persistent topic takes no part in transactions", edge.ErrNotAllowed)
	}
	if err := t.topic.env.Txns.CheckPublish(id, t.topic.name); err != nil {
		return err
	}
	x := t.bufferLocked()
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.buf.Admits(id) {
		return fmt.Errorf("%w: topic %s remembers too many aborted transactions until what they published is consumed and not retained", edge.ErrNotAllowed, t.topic.name)
	}
	return nil
}

// trimAborted makes room for more aborted transactions when half of it is taken. They are remembered as
// long as their entries are there, so what is only kept for late readers goes.
func (t *txnState) trimAborted() {
	x := t.buffer.Load()
	if x == nil {
		return
	}
	ledgers := t.topic.log.Ledgers()
	x.mu.Lock()
	x.buf.Trim(ledgers.Start())
	crowded := x.buf.Crowded()
	x.mu.Unlock()
	switch {
	case !crowded:
	case len(ledgers.Closed) > 0:
		t.topic.log.Trim(t.topic.retention.trimPosition(ledgers, false).Next(), t.topic.retention.onTrimmed)
	default:
		t.topic.log.Roll(func(error) {}) // it goes with a later round
	}
}

// beginAppendLocked notes an entry that is about to be handed to the ledger.
func (t *txnState) beginAppendLocked(id edge.TxnID) {
	end, last := t.topic.log.Ledgers().End(), t.topic.tail.lastEntry()
	x := t.bufferLocked()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.buf.BeginAppend(id, end, last)
}

// onAppended runs on the store's goroutine when an entry of a transaction is durable.
func (t *txnState) onAppended(e *edge.Entry) {
	last, x := t.topic.tail.lastEntry(), t.buffer.Load()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.buf.Appended(e.Meta.Txn, e.Position, last)
}

// onAppendFailed runs on the store's goroutine when one could not be stored.
func (t *txnState) onAppendFailed(id edge.TxnID) {
	x := t.buffer.Load()
	x.mu.Lock()
	x.buf.AppendFailed(id)
	x.mu.Unlock()
	t.topic.subs.wakeAll()
}

func (ss *SubscriptionSet) wakeAll() {
	for _, s := range *ss.snapshot.Load() {
		s.wake()
	}
}

// EndTxn ends the topic's part in a transaction that is decided. It may wait.
// ErrUnloaded says that the topic has to be opened anew for it.
func (t *Topic) EndTxn(ctx context.Context, part *txn.Part) error {
	if part.Published {
		var err error
		if part.Commit {
			err = t.txns.commitEntries(ctx, part.ID)
		} else {
			err = t.txns.abortEntries(ctx, part.ID)
		}
		if err != nil {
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
	if t.closed != nil { // another one may have been loaded that knows nothing of this
		return t.closed
	}
	t.env.Txns.MarkEnded(part.ID, t.name)
	return nil
}

func (t *txnState) endAcks(part *txn.Part, name string, done func(error)) {
	t.topic.mu.Lock()
	s := t.topic.subs.byName[name]
	t.topic.mu.Unlock()
	switch {
	case s == nil:
		done(nil)
	case part.Commit:
		s.txnAcks.commit(part.ID, done)
	default:
		s.txnAcks.abort(part.ID, done)
	}
}

// commitEntries lets what a transaction published be read.
func (t *txnState) commitEntries(ctx context.Context, id edge.TxnID) error {
	if err := async.Wait(ctx, func(done func(error)) { t.appendMarker(id, txn.MarkerCommit, done) }); err != nil {
		return err
	}
	if x := t.buffer.Load(); x != nil {
		x.mu.Lock()
		x.buf.End(id)
		t.committed.Add(1)
		x.mu.Unlock()
	}
	return nil
}

// abortEntries lets what a transaction published never be read.
func (t *txnState) abortEntries(ctx context.Context, id edge.TxnID) error {
	err := async.Wait(ctx, t.topic.log.Barrier) // behind all that was admitted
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
	x := t.buffer.Load()
	x.mu.Lock()
	x.buf.End(id)
	t.aborted.Add(1)
	x.mu.Unlock()
	return nil
}

// saveAborted makes durable that the entries of a transaction are aborted.
func (t *txnState) saveAborted(id edge.TxnID, done func(error)) {
	t.topic.mu.Lock()
	defer t.topic.mu.Unlock()
	if t.topic.closed != nil {
		done(t.topic.closed)
		return
	}
	x := t.bufferLocked()
	x.mu.Lock()
	x.buf.Trim(t.topic.log.Ledgers().Start())
	x.buf.Abort(id)
	t.topic.state.Txns = &bufferSnapshot{Aborted: x.buf.Encode()}
	x.mu.Unlock()
	t.topic.log.SetProperties(t.topic.state.encode(), done)
}

// appendMarker writes the marker that ends a transaction's entries, behind all of them. It uses up
// an id as on a real broker and tells nothing else: a disk that does not take it keeps
// nobody from reading what is decided.
func (t *txnState) appendMarker(id edge.TxnID, marker int32, done func(error)) {
	t.topic.mu.Lock()
	defer t.topic.mu.Unlock()
	switch {
	case t.topic.closed != nil:
		done(t.topic.closed)
		return
	case t.topic.state.Terminated: // its last entry stays its last
		t.topic.log.Barrier(func(error) { done(nil) })
		return
	}
	t.topic.log.Append(t.newMarker(id, marker), func(e edge.Entry, err error) {
		switch {
		case err == nil:
			if x := t.buffer.Load(); x != nil && marker == txn.MarkerAbort {
				x.mu.Lock()
				x.buf.AbortMarkerStored(e.Position)
				x.mu.Unlock()
			}
			t.topic.onAppended(&e)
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

// loadBuffer finds out, when a topic is loaded, what transactions have done on it. The
// entries of those that are open are looked for behind the place where the topic ended
// when they took it in.
func (t *txnState) loadBuffer() error {
	if !t.topic.name.IsPersistent() {
		return nil
	}
	if f := t.topic.state.Txns; f != nil && f.Aborted != "" {
		if err := t.bufferLocked().buf.Decode(f.Aborted); err != nil {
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
	err := t.topic.log.Scan(edge.Range{First: from.Next(), Last: t.topic.log.Ledgers().End()}, func(p edge.Position, f edge.EntryMetadata) bool {
		if open[f.Txn] && f.InTxn && f.Marker == 0 {
			t.bufferLocked().buf.Restore(f.Txn, p)
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("look for open transactions: %w", err)
	}
	if x := t.buffer.Load(); x != nil {
		return x.buf.FinishRestore(t.topic.tail.findLast)
	}
	return nil
}

// loadAcks gives the subscriptions back what open transactions have acknowledged.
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
