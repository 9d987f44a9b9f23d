package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/txn"
)

// topicTxns is a topic's part in transactions, made when it has the first.
type topicTxns struct {
	mu  sync.Mutex // leaf
	buf txn.Buffer
}

// bufferSnapshot are what a topic keeps of them in its own state.
type bufferSnapshot struct {
	Aborted string `json:"aborted,omitempty"`
}

// readable is the last position that readers may reach: what has arrived, up to the one
// before the first entry of the first open transaction.
func (t *Topic) readable(s edge.LedgerList) edge.Position {
	t.lastMu.Lock()
	end := edge.Min(s.End(), t.arrived)
	t.lastMu.Unlock()
	x := t.txns.Load()
	if x == nil {
		return end
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.buf.ReadLimit(end)
}

// Readable is the last position that readers may reach.
func (t *Topic) Readable() edge.Position { return t.readable(t.ledger.Ledgers()) }

// Aborted reports whether an entry belongs to a transaction that was aborted: it counts as
// acknowledged by everybody who reaches it.
func (t *Topic) Aborted(p edge.Position, f *edge.EntryMetadata) bool {
	x := t.txns.Load()
	if x == nil {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.buf.IsAborted(p, f)
}

// txnCounts counts the transactions that are open here, and those that have ended.
func (t *Topic) txnCounts() (open, committed, aborted int64) {
	x := t.txns.Load()
	if x == nil {
		return 0, t.committed.Load(), t.aborted.Load()
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return int64(x.buf.OpenCount()), t.committed.Load(), t.aborted.Load()
}

// useTxnsLocked is the topic's part in transactions, made if need be. t.mu is held, or
// nobody knows t yet.
func (t *Topic) useTxnsLocked() *topicTxns {
	x := t.txns.Load()
	if x == nil {
		x = &topicTxns{}
		t.txns.Store(x)
	}
	return x
}

// barsTxnLocked says why an entry of a transaction is not taken.
func (t *Topic) barsTxnLocked(id edge.TxnID) error {
	if !t.name.IsPersistent() {
		return fmt.Errorf("%w: a non-persistent topic takes no part in transactions", edge.ErrNotAllowed)
	}
	if err := t.env.Txns.CheckPublish(id, t.name); err != nil {
		return err
	}
	x := t.useTxnsLocked()
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.buf.Admits(id) {
		return fmt.Errorf("%w: topic %s remembers too many aborted transactions until what they published is consumed and not retained", edge.ErrNotAllowed, t.name)
	}
	return nil
}

// trimAborted makes room for more aborted transactions when half of it is taken. They are remembered as
// long as their entries are there, so what is only kept for late readers goes.
func (t *Topic) trimAborted() {
	x := t.txns.Load()
	if x == nil {
		return
	}
	spans := t.ledger.Ledgers()
	x.mu.Lock()
	x.buf.Trim(spans.Start())
	crowded := x.buf.Crowded()
	x.mu.Unlock()
	switch {
	case !crowded:
	case len(spans.Closed) > 0:
		t.ledger.Trim(t.spare(spans, false).Next(), t.trimmed)
	default:
		t.ledger.Roll(func(error) {}) // it goes with a later round
	}
}

// txnComingLocked notes an entry that is about to be handed to the ledger.
func (t *Topic) txnComingLocked(id edge.TxnID) {
	end, last := t.ledger.Ledgers().End(), t.newestEntry()
	x := t.useTxnsLocked()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.buf.BeginAppend(id, end, last)
}

// txnCame runs on the store's goroutine when an entry of a transaction is durable.
func (t *Topic) txnCame(e *edge.Entry) {
	last, x := t.newestEntry(), t.txns.Load()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.buf.Appended(e.Meta.Txn, e.Position, last)
}

// txnFailed runs on the store's goroutine when one could not be stored.
func (t *Topic) txnFailed(id edge.TxnID) {
	x := t.txns.Load()
	x.mu.Lock()
	x.buf.AppendFailed(id)
	x.mu.Unlock()
	t.wakeAll()
}

func (t *Topic) wakeAll() {
	for _, s := range *t.wakes.Load() {
		s.wake()
	}
}

// EndTxn ends the topic's part in a transaction that is decided. It may wait.
// ErrUnloaded says that the topic has to be opened anew for it.
func (t *Topic) EndTxn(ctx context.Context, part *txn.Part) error {
	if part.Published {
		var err error
		if part.Commit {
			err = t.commitEntries(ctx, part.ID)
		} else {
			err = t.abortEntries(ctx, part.ID)
		}
		if err != nil {
			return err
		}
		t.wakeAll()
	}
	for i := range part.Acks {
		err := async.Wait(ctx, func(done func(error)) { t.endAcks(part, part.Acks[i].Subscription, done) })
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

func (t *Topic) endAcks(part *txn.Part, name string, done func(error)) {
	t.mu.Lock()
	s := t.subs[name]
	t.mu.Unlock()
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
func (t *Topic) commitEntries(ctx context.Context, id edge.TxnID) error {
	if err := async.Wait(ctx, func(done func(error)) { t.mark(id, txn.MarkerCommit, done) }); err != nil {
		return err
	}
	if x := t.txns.Load(); x != nil {
		x.mu.Lock()
		x.buf.End(id)
		t.committed.Add(1)
		x.mu.Unlock()
	}
	return nil
}

// abortEntries lets what a transaction published never be read.
func (t *Topic) abortEntries(ctx context.Context, id edge.TxnID) error {
	err := async.Wait(ctx, t.ledger.Barrier) // behind all that was admitted
	if errors.Is(err, edge.ErrClosing) || ctx.Err() != nil {
		return err
	}
	if err := async.Wait(ctx, func(done func(error)) { t.saveAborted(id, done) }); err != nil {
		return err
	}
	if err := async.Wait(ctx, func(done func(error)) { t.mark(id, txn.MarkerAbort, done) }); err != nil {
		return err
	}
	if err := t.mendLast(); err != nil {
		return err
	}
	x := t.txns.Load()
	x.mu.Lock()
	x.buf.End(id)
	t.aborted.Add(1)
	x.mu.Unlock()
	return nil
}

// saveAborted makes durable that the entries of a transaction are aborted.
func (t *Topic) saveAborted(id edge.TxnID, done func(error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed != nil {
		done(t.closed)
		return
	}
	x := t.useTxnsLocked()
	x.mu.Lock()
	x.buf.Trim(t.ledger.Ledgers().Start())
	x.buf.Abort(id)
	t.state.Txns = &bufferSnapshot{Aborted: x.buf.Encode()}
	x.mu.Unlock()
	t.ledger.SetProperties(t.state.encode(), done)
}

// mark writes the marker that ends a transaction's entries, behind all of them. It uses up
// an id as on a real broker and tells nothing else: a disk that does not take it keeps
// nobody from reading what is decided.
func (t *Topic) mark(id edge.TxnID, marker int32, done func(error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.closed != nil:
		done(t.closed)
		return
	case t.state.Terminated: // its last entry stays its last
		t.ledger.Barrier(func(error) { done(nil) })
		return
	}
	t.ledger.Append(t.marker(id, marker), func(e edge.Entry, err error) {
		switch {
		case err == nil:
			if x := t.txns.Load(); x != nil && marker == txn.MarkerAbort {
				x.mu.Lock()
				x.buf.AbortMarkerStored(e.Position)
				x.mu.Unlock()
			}
			t.appended(&e)
		case errors.Is(err, edge.ErrClosing):
			done(err)
			return
		default:
			t.failed(err)
		}
		done(nil)
	})
}

func (t *Topic) marker(id edge.TxnID, marker int32) edge.Message {
	o := &t.env.cfg
	m := edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: marker, Txn: id, InTxn: true}}
	t.env.Clock.Stamp(&m.Meta)
	m.Meta.PublishTime = m.Meta.ReceiveTime
	if o.Marker != nil {
		m.Data = o.Marker(&m.Meta)
	}
	return m
}
