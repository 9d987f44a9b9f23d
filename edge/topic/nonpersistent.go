package topic

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Non-persistent topics (protocol 3.20). They are topics like all others, with the same
// producers, subscriptions and consumers, on a ledger that keeps nothing: each message
// goes, while its publisher waits for that, to the consumer that each subscription
// chooses, and is dropped for a subscription whose consumer has no permits or no room.
// Receipts and deliveries have the id 0:0. Nothing is redelivered, acknowledgements and
// seeks change nothing. The topic exists from its first client to the unload that
// follows its last one, and no longer.
//
// What is in flight is bounded by the answers that a connection may be owed, which is
// less than the reference lets pass before it drops (1,000), and by the memory for reads.

// nonPersistentLog is a ledger without entries. Its done functions run at once, on the caller's
// goroutine and with the locks that this one holds.
type nonPersistentLog struct{}

// emptyLedgers is what it holds: no entry, the next would be 0:0.
var emptyLedgers = edge.LedgerList{Open: edge.LedgerInfo{Last: -1}}

func (nonPersistentLog) Append(m edge.Message, done func(edge.Entry, error)) {
	m.Lease.Release()
	done(edge.Entry{Meta: m.Meta, Data: m.Data}, nil)
}

func (nonPersistentLog) Barrier(done func(error)) { done(nil) }

func (nonPersistentLog) Recover(done func(error)) { done(nil) }

func (nonPersistentLog) Read(want []edge.Range, _, _ int) (edge.ReadResult, error) {
	return edge.ReadResult{Lost: want}, nil
}

func (nonPersistentLog) Scan(edge.Range, func(edge.Position, edge.EntryMetadata) bool) error {
	return nil
}

func (nonPersistentLog) Find(edge.Position, int64) (edge.Position, bool, error) {
	return edge.Position{}, false, nil
}

func (nonPersistentLog) Ledgers() edge.LedgerList { return emptyLedgers }

func (nonPersistentLog) IncarnationID() string { return "" }

func (nonPersistentLog) Trim(_ edge.Position, done func(error)) { done(nil) }

func (nonPersistentLog) Roll(done func(error)) { done(nil) }

func (nonPersistentLog) Sequences() (map[string]edge.SequenceState, error) { return nil, nil }

func (nonPersistentLog) DropSequences(_ []string, done func(error)) { done(nil) }

func (nonPersistentLog) Properties() ([]byte, error) { return nil, nil }

func (nonPersistentLog) SetProperties(_ []byte, done func(error)) { done(nil) }

func (nonPersistentLog) Cursors() (map[string]edge.CursorState, error) { return nil, nil }

func (nonPersistentLog) DeleteCursor(_ string, done func(error)) { done(nil) }

func (nonPersistentLog) Close(done func(error)) { done(nil) }

func (nonPersistentLog) SaveCursor(_ string, _ func() edge.CursorState, done func(error)) {
	if done != nil {
		done(nil)
	}
}

// deliverNonPersistent gives a message to all subscriptions of a non-persistent topic. t.mu is held.
func (t *Topic) deliverNonPersistent(e *edge.Entry) {
	if e.Meta.Marker != 0 {
		return
	}
	for _, s := range *t.subs.snapshot.Load() {
		if !s.deliverNonPersistent(e) {
			t.counts.dropped.Add(int64(e.Meta.Messages))
		}
	}
}

// deliverNonPersistent gives a message to the consumer whose it is, or drops it and returns false.
func (s *Subscription) deliverNonPersistent(e *edge.Entry) bool {
	receiver := s.tryDeliver(e)
	if receiver == nil {
		s.counts.dropped.Add(int64(e.Meta.Messages))
		return false
	}
	receiver.Flush()
	return true
}

// tryDeliver delivers it and returns to whom, nil for nobody.
func (s *Subscription) tryDeliver(e *edge.Entry) edge.Receiver {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed != nil || s.fenced != nil || len(s.consumers) == 0 {
		return nil
	}
	c := s.dispatcher.SelectConsumer(e)
	if c == nil {
		return nil
	}
	lease, ok := s.topic.env.limiter.TryAcquire(memory.PoolRead, int64(len(e.Data)))
	if !ok {
		return nil
	}
	v := dispatch.Bounds{WallMillis: s.topic.env.cfg.Clock().UnixMilli()}
	c.Sink().Deliver(&v, e, nil, 0, &lease)
	receiver := s.loop.unflushed[0] // the caller flushes it
	s.loop.unflushed = slices.Delete(s.loop.unflushed, 0, 1)
	lease.Release()
	return receiver
}
