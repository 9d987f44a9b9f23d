package topic

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// A non-persistent topic has the usual producers, subscriptions and consumers, on a log that stores
// nothing. Publish synchronously hands each message to the consumer that each subscription selects,
// or drops it for that subscription if the consumer has no permits or buffer space. Receipts and
// deliveries have the ID 0:0. Nothing is redelivered, and acknowledgements and seeks have no
// effect. The topic exists from its first client until it is unloaded.
//
// Messages in flight are bounded by the memory for reads and by a connection's limit on pending
// responses, which is below the 1,000 at which Pulsar starts dropping.

// nonPersistentLog is a log without entries. Its callbacks run immediately, on the caller's
// goroutine and under the caller's locks.
type nonPersistentLog struct{}

// emptyLedgers has no entries; the next position is 0:0.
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

func (nonPersistentLog) EntrySize(edge.Position) int { return 0 }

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

func (nonPersistentLog) TrimBetween(_, _ edge.Position, done func(error)) { done(nil) }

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

// deliverNonPersistent offers a message to all subscriptions. t.mu is held.
func (t *Topic) deliverNonPersistent(e *edge.Entry) {
	if e.Meta.Marker != 0 {
		return
	}

	for _, s := range t.subs.all() {
		if !s.deliverNonPersistent(e) {
			t.counts.dropped.Add(int64(e.Meta.Messages))
		}
	}
}

// deliverNonPersistent delivers a message to the selected consumer, or drops it and returns false.
func (s *Subscription) deliverNonPersistent(e *edge.Entry) bool {
	receiver := s.tryDeliver(e)
	if receiver == nil {
		s.counts.dropped.Add(int64(e.Meta.Messages))
		return false
	}

	receiver.Flush()

	return true
}

// tryDeliver delivers e and returns its receiver, or nil if no consumer can take it.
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
