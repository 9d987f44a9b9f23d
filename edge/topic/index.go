package topic

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Index reads a topic by message index (see edge.Entry.Index), without a subscription. Such reads
// retain nothing, and dispatch rates do not apply to them. It is safe for concurrent use.
//
// A method that takes a context may wait for the store and for memory.PoolRead, so its caller must
// not hold a lease of that pool. After edge.ErrUnloaded, the caller must open the topic again.
type Index struct {
	// Counted belongs to the readers. It is the index below which they have counted the messages that they skip.
	Counted atomic.Uint64

	topic *Topic
	// tailing is set if the topic was watched since the last maintenance. New entries are then cached.
	tailing atomic.Bool

	mu       sync.Mutex // only the locks of package memory are taken under it
	watchers []indexWatcher
	// The store finds entries by position only. hints is a ring of the boundaries at which recent
	// reads have stopped, so that a reader that continues there needs no search.
	hints    [32]boundary
	nextHint int
	// The messages from gapFrom up to but not including gapTo are those of the last call of NoteGap.
	gapFrom, gapTo uint64
}

// indexBytes is the size of an Index.
const indexBytes = 924

// boundary says that the messages before a position are those below an index.
type boundary struct {
	position edge.Position
	index    uint64
}

// Index returns the operations that read the topic by message index.
func (t *Topic) Index() *Index {
	if x := t.index.Load(); x != nil {
		return x
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	t.index.CompareAndSwap(nil, &Index{topic: t})
	t.chargeLocked()

	return t.index.Load()
}

// IndexBounds are the message indexes of a topic, with First <= Readable <= Stored.
type IndexBounds struct {
	First    uint64 // the oldest message that is not trimmed
	Readable uint64 // where readers stop: Stored, or the first message of an open transaction
	Stored   uint64 // the index after the last durable message
}

// Bounds returns the current bounds. It rarely needs to read from the store.
func (x *Index) Bounds(ctx context.Context) (IndexBounds, error) {
	ledgers := x.topic.log.Ledgers()
	readable, err := x.after(ctx, ledgers, x.topic.tail.readLimit(ledgers))
	if err != nil {
		return IndexBounds{}, err
	}

	return IndexBounds{First: firstIndex(ledgers), Readable: readable, Stored: endIndex(ledgers.Open)}, nil
}

func firstIndex(ledgers edge.LedgerList) uint64 { return uint64(ledgers.At(0).MessagesBefore) }

func endIndex(l edge.LedgerInfo) uint64 { return uint64(l.MessagesBefore + l.Messages) }

// After returns the index of the first stored message after p, or IndexBounds.Stored if there is
// none. It may pass over lost entries.
func (x *Index) After(ctx context.Context, p edge.Position) (uint64, error) {
	return x.after(ctx, x.topic.log.Ledgers(), p)
}

func (x *Index) after(ctx context.Context, ledgers edge.LedgerList, p edge.Position) (uint64, error) {
	if err := x.topic.closedErr(); err != nil {
		return 0, err
	}

	next, ok := ledgers.After(p)
	if !ok {
		return endIndex(ledgers.Open), nil
	}

	ledger := ledgers.At(ledgers.Search(next.Ledger))
	lo, hi := x.bracket(ledger, func(b boundary) bool { return !next.Less(b.position) })
	if lo.position == next || unbatched(lo, hi) {
		return lo.index + uint64(next.Entry-lo.position.Entry), nil
	}

	start, _, found, err := x.probe(ctx, ledgers, edge.Range{First: next, Last: hi.position.Before()})
	if !found {
		return hi.index, err
	}

	x.remember(start)

	return start.index, nil
}

// Position returns the position of the entry that holds a message. All entries before it are wholly
// below index, so a cursor that is reset to it loses nothing. For a trimmed message it is the first
// stored entry, and beyond the last message it is the position after the last entry.
func (x *Index) Position(ctx context.Context, index uint64) (edge.Position, error) {
	return x.position(ctx, x.topic.log.Ledgers(), index)
}

func (x *Index) position(ctx context.Context, ledgers edge.LedgerList, index uint64) (edge.Position, error) {
	if err := x.topic.closedErr(); err != nil {
		return edge.Position{}, err
	}

	index = max(index, firstIndex(ledgers))
	i := sort.Search(ledgers.Len(), func(i int) bool { return endIndex(ledgers.At(i)) > index })
	if i == ledgers.Len() {
		return ledgers.End().Next(), nil
	}

	lo, hi := x.bracket(ledgers.At(i), func(b boundary) bool { return b.index <= index })
	for step := 0; ; step++ {
		entries := hi.position.Entry - lo.position.Entry
		if entries <= 1 || index <= lo.index {
			return lo.position, nil
		}

		guess := lo.position
		switch {
		case unbatched(lo, hi):
			guess.Entry += int64(index - lo.index)
			return guess, nil
		case step%2 == 0: // interpolation suits batches of similar size, and bisection bounds the steps
			guess.Entry += max(1, int64(float64(entries-1)*float64(index-lo.index+1)/float64(hi.index-lo.index)))
		default:
			guess.Entry += entries / 2
		}

		start, end, found, err := x.probe(ctx, ledgers, edge.Range{First: guess, Last: hi.position.Before()})
		switch {
		case err != nil:
			return edge.Position{}, err
		case !found:
			hi.position = guess
		case index < start.index:
			hi = boundary{guess, start.index}
		case index >= end.index:
			lo = end
		default:
			x.remember(start, end)
			return start.position, nil
		}
	}
}

// unbatched reports whether each entry between two boundaries of a ledger is one message.
func unbatched(lo, hi boundary) bool {
	return hi.index-lo.index == uint64(hi.position.Entry-lo.position.Entry)
}

// bracket returns the closest known boundaries around a target in a ledger. below reports whether
// a boundary is at or before the target.
func (x *Index) bracket(l edge.LedgerInfo, below func(boundary) bool) (lo, hi boundary) {
	lo = boundary{l.Start().Next(), uint64(l.MessagesBefore)}
	hi = boundary{l.End().Next(), endIndex(l)}
	x.mu.Lock()
	defer x.mu.Unlock()

	for _, b := range &x.hints {
		switch {
		case !lo.position.Less(b.position) || !b.position.Less(hi.position):
		case below(b):
			lo = b
		default:
			hi = b
		}
	}

	return lo, hi
}

func (x *Index) remember(boundaries ...boundary) {
	x.mu.Lock()
	defer x.mu.Unlock()

	for _, b := range boundaries {
		if !slices.Contains(x.hints[:], b) {
			x.hints[x.nextHint] = b
			x.nextHint = (x.nextHint + 1) % len(x.hints)
		}
	}
}

func boundariesOf(e *edge.Entry) (start, end boundary) {
	return boundary{e.Position, e.Index}, boundary{e.Position.Next(), e.LastIndex() + 1}
}

// probe returns the boundaries of the first readable entry in want.
func (x *Index) probe(
	ctx context.Context, ledgers edge.LedgerList, want edge.Range,
) (start, end boundary, found bool, err error) {
	result, lease, err := x.topic.fetch(ctx, ledgers, want, 1)
	defer lease.Release()

	if len(result.Entries) == 0 {
		return start, end, false, err
	}

	start, end = boundariesOf(&result.Entries[0])

	return start, end, true, nil
}

// fetch returns the first entries in want from the cache, or else from the log.
func (t *Topic) fetch(
	ctx context.Context, ledgers edge.LedgerList, want edge.Range, maxEntries int,
) (edge.ReadResult, memory.Lease, error) {
	ranges := []edge.Range{want}
	if entries, bytes, ok := t.env.cache.Read(t, ranges, maxEntries, dispatch.MaxReadBytes); ok {
		lease, err := t.env.limiter.Acquire(ctx, memory.PoolRead, bytes)
		if err != nil {
			return edge.ReadResult{}, lease, err
		}

		return edge.ReadResult{Entries: entries}, lease, nil
	}

	result, lease, err := t.env.read(ctx, nil,
		t.estimateRead(ctx, ledgers, ranges, maxEntries), func() (edge.ReadResult, error) {
			result, err := t.log.Read(ranges, maxEntries, dispatch.MaxReadBytes)
			if err != nil {
				err = fmt.Errorf("%w: read %v of topic %s: %w", edge.ErrStorage, want.First, t.name, err)
			}

			return result, err
		})
	if closed := t.closedErr(); closed != nil { // a closed log reports its entries as lost
		lease.Release()
		return edge.ReadResult{}, memory.Lease{}, closed
	}

	return result, lease, err
}

// Read calls visit, in order, for the entries that hold the messages from index from up to but not
// including index to, until visit returns false. The first entry may start before from. to must not
// exceed IndexBounds.Readable. visit must neither block nor retain the entry.
//
// Read skips markers and aborted entries. It also skips absent entries, which the store reports if they
// are damaged. It returns edge.ErrMessageNotFound if the next message has been trimmed.
func (x *Index) Read(ctx context.Context, from, to uint64, visit func(*edge.Entry) bool) error {
	t := x.topic
	ledgers := t.log.Ledgers()
	next, err := x.position(ctx, ledgers, from)
	if err != nil {
		return err
	}

	var start, end boundary // they enclose the last entry that was read
	defer func() { x.remember(start, end) }()

	for more := from < to; more; {
		p, ok := ledgers.AtOrAfter(next)
		if !ok {
			break
		}

		ledger := ledgers.At(ledgers.Search(p.Ledger))
		if uint64(ledger.MessagesBefore) >= to {
			break
		}

		result, lease, err := t.fetch(ctx, ledgers, edge.Range{First: p, Last: ledger.End()},
			int(min(to-from, dispatch.MaxReadEntries)))
		if err == nil && max(from, end.index) < firstIndex(t.log.Ledgers()) {
			err = fmt.Errorf("%w: message %d of topic %s has been trimmed",
				edge.ErrMessageNotFound, max(from, end.index), t.name)
		}

		if err != nil {
			lease.Release()
			return err
		}

		for i := 0; more && i < len(result.Entries); i++ {
			e := &result.Entries[i]
			p = e.Position.Next()
			start, end = boundariesOf(e)
			skip := e.Index >= to || end.index <= from || e.Meta.Marker != 0 ||
				(e.Meta.InTxn && t.IsAborted(e.Position, &e.Meta))
			more = (skip || visit(e)) && end.index < to
		}

		lease.Release()
		if len(result.Entries) == 0 {
			next = ledger.End().Next()
			if n := len(result.Lost); n > 0 {
				next = edge.Max(p, result.Lost[n-1].Last).Next()
			}

			continue
		}

		next = p
	}

	return nil
}

// EstimateBytes estimates the stored size of the messages from index from up to but not including
// index to, by the average of each ledger. It does not block.
func (x *Index) EstimateBytes(from, to uint64) (bytes int64) {
	ledgers := x.topic.log.Ledgers()
	for i := ledgers.Len() - 1; i >= 0 && endIndex(ledgers.At(i)) > from; i-- {
		l := ledgers.At(i)
		if first, end := max(from, uint64(l.MessagesBefore)), min(to, endIndex(l)); first < end {
			bytes += int64(float64(l.Bytes) * float64(end-first) / float64(l.Messages))
		}
	}

	return bytes
}

// NoteGap records that readers can use none of the messages from index from up to but not including index to.
// Only the latest gap is kept.
func (x *Index) NoteGap(from, to uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()

	x.gapFrom = from
	x.gapTo = to
}

// PassGap returns the end of the noted gap if index is in it, and otherwise index.
func (x *Index) PassGap(index uint64) uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()

	if index < x.gapFrom {
		return index
	}

	return max(index, x.gapTo)
}

// CountDelivered adds messages that a reader has sent to its client to the topic's statistics.
func (x *Index) CountDelivered(messages, bytes int64) {
	x.topic.counts.addOut(messages, bytes)
	x.topic.env.counts.addOut(messages, bytes)
}

// indexWatcher is one call of Index.Watch.
type indexWatcher struct {
	wake chan<- struct{}
	user memory.User
}

// Watch makes the topic send on c, without blocking, whenever IndexBounds.Readable may have grown
// and when the topic closes. c needs a capacity of one, and may watch many topics. Until the caller
// calls Unwatch, the topic is neither unloaded as idle nor deleted as inactive.
//
// Watch may wait while idle topics are unloaded. It returns edge.ErrLimit if there is no memory for owner,
// which may be nil.
func (x *Index) Watch(c chan<- struct{}, owner *memory.Owner) error {
	t := x.topic
	if err := t.admitClient(owner, 0, "a reader"); err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed != nil {
		return t.closed
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	x.watchers = append(x.watchers, indexWatcher{c, t.account.AddUser(owner)})
	x.tailing.Store(true)

	return nil
}

// Unwatch undoes one successful call of Watch.
func (x *Index) Unwatch(c chan<- struct{}) {
	x.topic.markUsed()
	x.mu.Lock()
	defer x.mu.Unlock()

	if i := slices.IndexFunc(x.watchers, func(w indexWatcher) bool { return w.wake == c }); i >= 0 {
		x.watchers[i].user.Remove()
		x.watchers = slices.Delete(x.watchers, i, i+1)
	}

	if len(x.watchers) == 0 {
		x.watchers = nil
	}
}

// The methods below accept a nil Index, which is that of a topic that was never read by index.

// notify signals all watchers.
func (x *Index) notify() {
	if x == nil {
		return
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	for _, w := range x.watchers {
		async.Signal(w.wake)
	}
}

func (x *Index) isWatched() bool {
	if x == nil {
		return false
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	return len(x.watchers) > 0
}

func (x *Index) isTailing() bool { return x != nil && x.tailing.Load() }

// maintain stops the caching of new entries if the readers have left.
func (x *Index) maintain() {
	if x == nil {
		return
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	x.tailing.Store(len(x.watchers) > 0)
}

// closedErr returns why the topic accepts no more clients, or nil.
func (t *Topic) closedErr() error {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.closed
}
