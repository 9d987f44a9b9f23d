package topic

import (
	"context"
	"fmt"
	"maps"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/clock"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Entry reads one stored entry for inspection, without acknowledging or counting it. It blocks on
// the store, and returns edge.ErrMessageNotFound if there is no entry at p.
func (t *Topic) Entry(ctx context.Context, p edge.Position) (edge.Entry, error) {
	if !t.log.Ledgers().Contains(p) {
		return edge.Entry{}, fmt.Errorf("%w: %v of topic %s", edge.ErrMessageNotFound, p, t.name)
	}

	lease, err := t.env.limiter.Acquire(ctx, memory.PoolRead, int64(t.log.EntrySize(p)))
	if err != nil {
		return edge.Entry{}, err
	}
	defer lease.Release()

	result, err := t.log.Read([]edge.Range{{First: p, Last: p}}, 1, dispatch.MaxReadBytes)
	if err != nil {
		return edge.Entry{}, fmt.Errorf("%w: read %v of topic %s: %w", edge.ErrStorage, p, t.name, err)
	}

	if len(result.Entries) == 0 {
		return edge.Entry{}, fmt.Errorf("%w: %v of topic %s is damaged", edge.ErrMessageNotFound, p, t.name)
	}

	return result.Entries[0], nil
}

// Measure reads the entries in want, and returns their exact numbers of messages and stored bytes. It may stop once it
// has counted maxBytes. It blocks on the store and on read memory, and fails if an entry is missing or damaged.
func (t *Topic) Measure(ctx context.Context, want edge.Range, maxBytes int64) (messages, bytes int64, err error) {
	ledgers := t.log.Ledgers()

	for bytes < maxBytes {
		first, ok := ledgers.AtOrAfter(want.First)
		if !ok || want.Last.Less(first) {
			break
		}

		want.First = first
		result, lease, err := t.fetch(ctx, ledgers, want, dispatch.MaxReadEntries)
		if err != nil {
			return 0, 0, err
		}

		for i := range result.Entries {
			e := &result.Entries[i]
			messages += int64(e.Meta.Messages)
			bytes += int64(len(e.Data))
			want.First = e.Position.Next()
		}

		lease.Release()
		if len(result.Entries) == 0 || len(result.Lost) > 0 {
			return 0, 0, fmt.Errorf("%w: at or after %v of topic %s", edge.ErrMessageNotFound, first, t.name)
		}
	}

	return messages, bytes, nil
}

// Peek is like Topic.Entry for the nth unacknowledged entry of a subscription, counting from 1.
func (ss *SubscriptionSet) Peek(ctx context.Context, name string, n int) (edge.Entry, error) {
	s, err := ss.get(ctx, name)
	if err != nil {
		return edge.Entry{}, err
	}

	p, ok := s.unackedAt(n)
	if !ok {
		return edge.Entry{}, fmt.Errorf("%w: subscription %s has fewer than %d unacknowledged entries",
			edge.ErrMessageNotFound, name, n)
	}

	return ss.topic.Entry(ctx, p)
}

// unackedAt returns the position of the nth unacknowledged entry, counting from 1.
func (s *Subscription) unackedAt(n int) (edge.Position, bool) {
	if n < 1 {
		return edge.Position{}, false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	ledgers := s.topic.log.Ledgers()
	from := s.cursor.MarkDelete()
	left := int64(n)
	for {
		ranges := s.cursor.Unacked(ledgers, from, dispatch.MaxReadRanges)
		if len(ranges) == 0 {
			return edge.Position{}, false
		}

		for _, r := range ranges {
			count := ledgers.EntriesBetween(edge.Position{Ledger: r.First.Ledger, Entry: r.First.Entry - 1}, r.Last)
			if left <= count {
				return ledgers.Nth(r.First, left)
			}

			left -= count
		}

		from = ranges[len(ranges)-1].Last.Next()
	}
}

// Unacked returns, in order, up to limit unacknowledged positions of a subscription at or after
// from.
func (ss *SubscriptionSet) Unacked(
	ctx context.Context, name string, from edge.Position, limit int,
) ([]edge.Position, error) {
	s, err := ss.get(ctx, name)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	var all []edge.Position
	ledgers := ss.topic.log.Ledgers()
	for len(all) < limit {
		ranges := s.cursor.Unacked(ledgers, from, dispatch.MaxReadRanges)
		if len(ranges) == 0 {
			break
		}

		for _, r := range ranges {
			for p, ok := r.First, true; ok && !r.Last.Less(p) && len(all) < limit; p, ok = ledgers.After(p) {
				all = append(all, p)
			}
		}

		from = ranges[len(ranges)-1].Last.Next()
	}

	return all, nil
}

// maxAnalyzed limits the entries that Analyze reads, as in Pulsar 4.0.7.
const maxAnalyzed = 10_000

// Backlog is the result of SubscriptionSet.Analyze.
type Backlog struct {
	Entries, Messages int64
	First, Last       edge.Position // the range of the counted entries
	Truncated         bool          // the scan stopped before the end of the backlog
}

// Analyze counts the unacknowledged messages of a subscription within a range by scanning the store.
func (ss *SubscriptionSet) Analyze(ctx context.Context, name string, within edge.Range) (b Backlog, err error) {
	s, err := ss.get(ctx, name)
	if err != nil {
		return b, err
	}

	for from, done := within.First, false; ; from = b.Last.Next() {
		s.mu.Lock()
		ranges := s.cursor.Unacked(ss.topic.log.Ledgers(), from, dispatch.MaxReadRanges)
		s.mu.Unlock()
		if len(ranges) == 0 {
			return b, ctx.Err()
		}

		for _, r := range ranges {
			err := ss.topic.log.Scan(r, func(p edge.Position, meta edge.EntryMetadata) bool {
				done = within.Last.Less(p)
				if done {
					return false
				}

				b.Truncated = b.Entries == maxAnalyzed || ctx.Err() != nil
				if b.Truncated {
					return false
				}

				if b.Entries == 0 {
					b.First = p
				}

				b.Last = p
				b.Entries++
				b.Messages += int64(meta.Messages)

				return true
			})
			if err != nil {
				return b, fmt.Errorf("%w: read the backlog of %s on %s: %w", edge.ErrStorage, name, ss.topic.name, err)
			}

			if done || b.Truncated {
				return b, ctx.Err()
			}

			b.Last = r.Last
		}
	}
}

// FindByTime returns the first entry published at or after ms, in Unix milliseconds, or the
// position after the last entry if there is none. It reads from the store.
func (t *Topic) FindByTime(ms int64) (edge.Position, error) {
	ledgers := t.log.Ledgers()
	p, ok, err := t.log.Find(ledgers.Start(), ms)
	if err != nil {
		return p, fmt.Errorf("%w: search %s by publish time: %w", edge.ErrStorage, t.name, err)
	}

	if !ok {
		return ledgers.End().Next(), nil
	}

	return p, nil
}

// Properties returns a subscription's properties. The caller must not modify the map.
func (ss *SubscriptionSet) Properties(ctx context.Context, name string) (map[string]string, error) {
	s, err := ss.get(ctx, name)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	return s.cursor.Properties(), nil
}

// SetProperties replaces a subscription's properties.
func (ss *SubscriptionSet) SetProperties(ctx context.Context, name string, properties map[string]string) error {
	if err := checkPropertyKeys(properties); err != nil {
		return err
	}

	if ss.topic.IsProtected(name) {
		return edge.WithHint(edge.ErrBadRequest,
			"Subscription %s belongs to the broker, which keeps its state in the properties", name)
	}

	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}

	properties = maps.Clone(properties)

	return async.Wait(ctx, func(done func(error)) {
		s.mu.Lock()
		defer s.mu.Unlock()

		size := subscriptionMemory(s.name, properties)
		if growth := size - s.fixedMemory; growth > 0 {
			if err := ss.topic.admitGrowth(s.memory.Owner(), growth, "subscription properties"); err != nil {
				done(err)
				return
			}
		}

		s.fixedMemory = size
		s.cursor.SetProperties(properties)
		s.publishEndLocked()
		s.cursorChangedLocked(done)
	})
}

// BacklogMessages returns a subscription's backlog in messages, where SubscriptionStats.Backlog
// counts entries. It returns 0 if the subscription does not exist.
//
// If the ledger has batches it reads the first unacknowledged entry, and falls back to the average
// batch size if ctx ends first. Entries acknowledged out of order count with that average too.
func (ss *SubscriptionSet) BacklogMessages(ctx context.Context, subscription string) int64 {
	s := ss.find(subscription)
	if s == nil {
		return 0
	}

	incoming := ss.incoming.Load() // first, because these messages move into the log
	s.mu.Lock()
	ledgers := ss.topic.log.Ledgers().UpTo(s.cursor.End())
	entries := s.cursor.Backlog(ledgers)
	first, ok := s.cursor.FirstUnacked(ledgers)
	// unacknowledged messages of a partly acknowledged first entry
	rest := int64(cursor.AckSetLen(s.cursor.AckSet(first)))
	s.mu.Unlock()
	if !ok || entries == 0 {
		return entries + incoming
	}

	// unknown
	index := int64(-1)
	acked := int64(0)
	ledger := ledgers.At(ledgers.Search(first.Ledger))
	if ledger.Messages > ledger.Entries() && (first.Entry > ledger.First || rest > 0) {
		if e := s.sampleFirst(ctx, first); e != nil {
			index = int64(e.index)
			if size := int64(e.messages); 0 < rest && rest < size {
				acked = size - rest
			}
		}
	}

	messages := ledgers.MessagesAfter(first.Before(), index) - max(acked, s.forwardedOfFirst(ctx, ledgers))
	if all := ledgers.EntriesBetween(first.Before(), ledgers.End()); entries < all {
		messages = int64(float64(messages) * float64(entries) / float64(all))
	}

	return max(messages, entries) + incoming
}

// AddIncoming changes the number of messages that the queue of a route has yet to store, and that BacklogMessages
// counts already. It does not block.
func (ss *SubscriptionSet) AddIncoming(messages int64) { ss.incoming.Add(messages) }

// LargestBacklog returns BacklogMessages of the subscription with the most unacknowledged entries. Like Waiting, it
// leaves out the broker's own readers.
func (ss *SubscriptionSet) LargestBacklog(ctx context.Context) int64 {
	slowest := ""
	most := int64(0)
	for _, s := range ss.all() {
		if _, entries, _ := s.progress(); entries > most && !s.isActiveReader() {
			slowest = s.name
			most = entries
		}
	}

	if most == 0 {
		return 0
	}

	return ss.BacklogMessages(ctx, slowest)
}

// BacklogAge returns the time since a subscription's oldest unacknowledged entry was received. It
// reads that entry, and returns 0 if there is none or ctx ends first.
func (ss *SubscriptionSet) BacklogAge(ctx context.Context, subscription string) time.Duration {
	s, err := ss.get(ctx, subscription)
	if err != nil {
		return 0
	}

	first, ok := s.unackedAt(1)
	if !ok {
		return 0
	}

	e := s.sampleFirst(ctx, first)
	if e == nil {
		return 0
	}

	now := ss.topic.env.Clock.Snapshot()
	age := now.Age(&edge.EntryMetadata{ReceiveTime: e.received.Wall, ReceiveMono: e.received.Up, Boot: e.received.Boot})

	return time.Duration(age) * time.Millisecond
}

// entrySample is what statistics need to know about an entry. It is immutable.
type entrySample struct {
	position edge.Position
	index    uint64
	messages int32
	received clock.Timestamp
}

// sampleFirst describes the first unacknowledged entry, which is at p, or returns nil if it cannot
// be read. It remembers the result, so that polling a stalled subscription does not read the disk.
// It returns when ctx ends, even if the disk hangs, and only one such read runs at a time.
func (s *Subscription) sampleFirst(ctx context.Context, p edge.Position) *entrySample {
	if known := s.firstUnacked.Load(); known != nil && known.position == p {
		return known
	}

	env := s.topic.env
	if env.sampling.Acquire(ctx) != nil {
		return nil
	}

	var e edge.Entry
	err := env.Tasks.RunDetached(ctx, func(context.Context) (err error) {
		defer env.sampling.Release()

		e, err = s.topic.Entry(ctx, p)
		return err
	})
	if err != nil {
		return nil
	}

	sample := &entrySample{
		p, e.Index, e.Meta.Messages, clock.Timestamp{
			Wall: e.Meta.ReceiveTime,
			Up:   e.Meta.ReceiveMono,
			Boot: e.Meta.Boot,
		},
	}
	s.firstUnacked.Store(sample)

	return sample
}
