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
	txns               atomic.Pointer[topicTxns] // nil until the first transaction; set with Topic.mu held
	committed, aborted atomic.Int64              // numbers of transactions
}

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
func (l *logTail) readable(s edge.LedgerList) edge.Position {
	l.lastMu.Lock()
	end := edge.Min(s.End(), l.arrived)
	l.lastMu.Unlock()
	x := l.topic.txns.txns.Load()
	if x == nil {
		return end
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.buf.ReadLimit(end)
}

// Readable is the last position that readers may reach.
func (t *Topic) Readable() edge.Position { return t.tail.readable(t.ledger.Ledgers()) }

// Aborted reports whether an entry belongs to a transaction that was aborted: it counts as
// acknowledged by everybody who reaches it.
func (t *Topic) Aborted(p edge.Position, f *edge.EntryMetadata) bool {
	x := t.txns.txns.Load()
	if x == nil {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.buf.IsAborted(p, f)
}

// txnCounts counts the transactions that are open here, and those that have ended.
func (t *txnState) txnCounts() (open, committed, aborted int64) {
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
func (t *txnState) useTxnsLocked() *topicTxns {
	x := t.txns.Load()
	if x == nil {
		x = &topicTxns{}
		t.txns.Store(x)
	}
	return x
}

// barsTxnLocked says why an entry of a transaction is not taken.
func (t *txnState) barsTxnLocked(id edge.TxnID) error {
	if !t.topic.name.IsPersistent() {
		return fmt.Errorf("%w: a non-persistent topic takes no part in transactions", edge.ErrNotAllowed)
	}
	if err := t.topic.env.Txns.CheckPublish(id, t.topic.name); err != nil {
		return err
	}
	x := t.useTxnsLocked()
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
	x := t.txns.Load()
	if x == nil {
		return
	}
	spans := t.topic.ledger.Ledgers()
	x.mu.Lock()
	x.buf.Trim(spans.Start())
	crowded := x.buf.Crowded()
	x.mu.Unlock()
	switch {
	case !crowded:
	case len(spans.Closed) > 0:
		t.topic.ledger.Trim(t.topic.retention.spare(spans, false).Next(), t.topic.retention.trimmed)
	default:
		t.topic.ledger.Roll(func(error) {}) // it goes with a later round
	}
}

// txnComingLocked notes an entry that is about to be handed to the ledger.
func (t *txnState) txnComingLocked(id edge.TxnID) {
	end, last := t.topic.ledger.Ledgers().End(), t.topic.tail.newestEntry()
	x := t.useTxnsLocked()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.buf.BeginAppend(id, end, last)
}

// txnCame runs on the store's goroutine when an entry of a transaction is durable.
func (t *txnState) txnCame(e *edge.Entry) {
	last, x := t.topic.tail.newestEntry(), t.txns.Load()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.buf.Appended(e.Meta.Txn, e.Position, last)
}

// txnFailed runs on the store's goroutine when one could not be stored.
func (t *txnState) txnFailed(id edge.TxnID) {
	x := t.txns.Load()
	x.mu.Lock()
	x.buf.AppendFailed(id)
	x.mu.Unlock()
	t.topic.subs.wakeAll()
}

func (ss *SubscriptionSet) wakeAll() {
	for _, s := range *ss.wakes.Load() {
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
	s := t.topic.subs.subs[name]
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
func (t *txnState) abortEntries(ctx context.Context, id edge.TxnID) error {
	err := async.Wait(ctx, t.topic.ledger.Barrier) // behind all that was admitted
	if errors.Is(err, edge.ErrClosing) || ctx.Err() != nil {
		return err
	}
	if err := async.Wait(ctx, func(done func(error)) { t.saveAborted(id, done) }); err != nil {
		return err
	}
	if err := async.Wait(ctx, func(done func(error)) { t.mark(id, txn.MarkerAbort, done) }); err != nil {
		return err
	}
	if err := t.topic.tail.mendLast(); err != nil {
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
func (t *txnState) saveAborted(id edge.TxnID, done func(error)) {
	t.topic.mu.Lock()
	defer t.topic.mu.Unlock()
	if t.topic.closed != nil {
		done(t.topic.closed)
		return
	}
	x := t.useTxnsLocked()
	x.mu.Lock()
	x.buf.Trim(t.topic.ledger.Ledgers().Start())
	x.buf.Abort(id)
	t.topic.state.Txns = &bufferSnapshot{Aborted: x.buf.Encode()}
	x.mu.Unlock()
	t.topic.ledger.SetProperties(t.topic.state.encode(), done)
}

// mark writes the marker that ends a transaction's entries, behind all of them. It uses up
// an id as on a real broker and tells nothing else: a disk that does not take it keeps
// nobody from reading what is decided.
func (t *txnState) mark(id edge.TxnID, marker int32, done func(error)) {
	t.topic.mu.Lock()
	defer t.topic.mu.Unlock()
	switch {
	case t.topic.closed != nil:
		done(t.topic.closed)
		return
	case t.topic.state.Terminated: // its last entry stays its last
		t.topic.ledger.Barrier(func(error) { done(nil) })
		return
	}
	t.topic.ledger.Append(t.marker(id, marker), func(e edge.Entry, err error) {
		switch {
		case err == nil:
			if x := t.txns.Load(); x != nil && marker == txn.MarkerAbort {
				x.mu.Lock()
				x.buf.AbortMarkerStored(e.Position)
				x.mu.Unlock()
			}
			t.topic.appended(&e)
		case errors.Is(err, edge.ErrClosing):
			done(err)
			return
		default:
			t.topic.producers.failed(err)
		}
		done(nil)
	})
}

func (t *txnState) marker(id edge.TxnID, marker int32) edge.Message {
	o := &t.topic.env.cfg
	m := edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: marker, Txn: id, InTxn: true}}
	t.topic.env.Clock.Stamp(&m.Meta)
	m.Meta.PublishTime = m.Meta.ReceiveTime
	if o.Marker != nil {
		m.Data = o.Marker(&m.Meta)
	}
	return m
}
