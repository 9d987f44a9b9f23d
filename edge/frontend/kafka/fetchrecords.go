package kafka

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/frontend/kafka/internal/record"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/wire"
)

// A response begins with its size, so its records are converted before the first byte is written. A
// client that stops reading must not keep that memory from others, and a started response cannot be
// shortened. Entries are immutable, though. So the converted records are only a cache: a slow client
// loses them when others need the memory, and they are converted again, one segment at a time, as it
// reads on.

const (
	// segmentBytes is the size at which a segment ends. A larger batch is a segment of its own.
	segmentBytes = 32 << 10
	// segmentOverhead is the memory of a segment without its data.
	segmentOverhead = 128

	// While others wait for memory, a response loses its records if the client has read nothing for
	// evictionInterval, or has had them for maxContendedHold.
	evictionInterval = 10 * time.Millisecond
	maxContendedHold = 250 * time.Millisecond
)

// errLostEntries means that entries are absent which an earlier read has returned.
var errLostEntries = errors.New("entries are damaged, or were deleted to free disk space")

// segment is a run of batches of one partition.
type segment struct {
	from, to uint64 // the offsets that it covers, without to
	size     int
	data     []byte // nil once it is evicted; guarded by recordCache.mu
}

// fetcher converts entries for all connections, one fetch at a time. The fetch whose turn it is
// holds no lease while it waits for the core, which could deadlock, so up to maxFetchBytes are not
// charged until the turn ends. Finished responses may hold a quarter of memory.PoolRead, plus one
// response. The rest is left to the uplink and the other front ends.
type fetcher struct {
	limiter         *memory.Limiter
	maxUncompressed int // bytes of one entry
	batches         wire.BatchReader
	overdraft       *memory.Overdraft // its turn is held while converting, and it keeps the bytes of all recordCaches
}

func newFetcher(limiter *memory.Limiter, maxUncompressed int) *fetcher {
	return &fetcher{
		limiter:         limiter,
		maxUncompressed: maxUncompressed,
		overdraft:       limiter.NewOverdraft(memory.PoolRead),
	}
}

// contended reports whether anything waits for the memory that responses hold.
func (f *fetcher) contended() bool {
	return (f.overdraft.Waiting() > 0 && f.overdraft.Full()) || f.limiter.Contended(memory.PoolRead)
}

// responseLimit returns how many bytes of records the next response may have.
func (f *fetcher) responseLimit() int {
	return int(max(min(maxFetchBytes/(1+f.overdraft.Waiting()), f.limiter.Capacity(memory.PoolRead)/6), minFetchBytes))
}

// reserve charges n bytes that the caller is about to allocate in its turn. It does not block.
func (f *fetcher) reserve(n int) memory.Lease {
	memory.MakeRoom(n)
	return f.limiter.ForceAcquire(memory.PoolRead, int64(n))
}

// converted is the result of fetcher.convert.
type converted struct {
	segments []segment
	next     uint64 // the offset after the last record
	end      uint64 // the offsets from next up to here are skipped
	bytes    int
	records  int64
	stopped  bool // the limit was reached

	skipped    int64 // messages that cannot be converted, and that no earlier fetch has counted
	whySkipped error
}

// convert converts the messages from offset from up to but not including to, into at most limit
// bytes. If whole is set, the first batch may exceed the limit. If all of them are skipped, the result
// is one batch for that gap, or the client would ask for them forever. The caller must have the turn.
func (f *fetcher) convert(
	ctx context.Context, x *topic.Index, from, to uint64, limit int, whole bool,
) (converted, error) {
	r := converted{next: from}
	end := to
	room := max(limit, 0)
	counted := x.Counted.Load()
	discarded := x.Discarded()
	err := x.Read(ctx, min(x.PassGap(from), to), to, func(e *edge.Entry) bool {
		if discarded.Contains(e.Index) && inproc.IsCommand(e, f.maxUncompressed) { // a restore has counted it
			return true
		}

		size, scratch := record.Sizes(e, f.maxUncompressed)
		if size > room && (!whole || r.bytes > 0) {
			end = max(e.Index, from)
			r.stopped = true
			return false
		}

		before := r.bytes
		if err := f.add(&r, e, size, scratch); err != nil {
			if e.Index >= counted && e.Meta.Chunk.ID == 0 {
				r.skipped = r.skipped + 1
				r.whySkipped = err
			}

			room -= len(e.Data) // bounds the work of one turn
		}

		// Stop if another entry of this size would not fit, instead of reading and discarding it.
		room -= r.bytes - before
		if room < size && e.LastIndex()+1 < to {
			end = e.LastIndex() + 1
			r.stopped = true
		}

		return !r.stopped
	})
	if err != nil {
		return converted{}, err
	}

	r.end = end
	if r.bytes == 0 && from < end {
		r.segments = []segment{
			{from: from, to: end, size: record.GapSize, data: record.AppendGap(nil, int64(from), int64(end-1))},
		}
		r.bytes = record.GapSize
	}

	return r, nil
}

// add appends the batch for e. size and scratch are the result of record.Sizes.
func (f *fetcher) add(r *converted, e *edge.Entry, size, scratch int) error {
	defer f.reserve(size + scratch).Release()

	s := r.tail(size)
	data, err := record.AppendBatch(slices.Grow(s.data, size), e, &f.batches, f.maxUncompressed)
	if err != nil {
		return err
	}

	r.records += int64(e.LastIndex() + 1 - max(e.Index, r.next))
	r.extend(s, data, e.LastIndex()+1)

	return nil
}

// tail returns the segment to which n more bytes belong: a copy of the last one, or a new one.
func (r *converted) tail(n int) segment {
	if last := len(r.segments) - 1; last >= 0 && r.segments[last].size+n <= segmentBytes {
		return r.segments[last]
	}

	return segment{from: r.next}
}

// extend replaces the data of a segment from tail, which then ends at offset to.
func (r *converted) extend(s segment, data []byte, to uint64) {
	if s.size > 0 {
		r.segments = r.segments[:len(r.segments)-1]
	}

	r.segments = append(r.segments, segment{from: s.from, to: to, size: len(data), data: data})
	r.bytes = r.bytes + len(data) - s.size
	r.next = to
}

// recordCache holds the data of the segments of one response.
type recordCache struct {
	fetcher *fetcher

	mu       sync.Mutex // no other lock is taken while it is held
	segments []*segment // those that have data
	lease    memory.Lease
	since    time.Time   // when they were converted
	progress bool        // data was copied since the last check
	timer    *time.Timer // calls check while there are segments
}

// hold charges newly converted segments to an empty cache. The caller must have the turn.
func (rc *recordCache) hold(segments []*segment) {
	rc.mu.Lock()
	defer rc.mu.Unlock()

	rc.holdLocked(segments)
}

func (rc *recordCache) holdLocked(segments []*segment) {
	var bytes int64
	for _, s := range segments {
		bytes += int64(cap(s.data))
	}

	rc.segments = segments
	rc.since = time.Now()
	rc.lease = rc.fetcher.limiter.ForceAcquire(memory.PoolRead, bytes)
	rc.fetcher.overdraft.Keep(bytes)
	if rc.timer == nil {
		rc.timer = time.AfterFunc(evictionInterval, rc.check)
	} else {
		rc.timer.Reset(evictionInterval)
	}
}

// check evicts the segments if the client is slow and others wait for memory.
func (rc *recordCache) check() {
	rc.mu.Lock()
	defer rc.mu.Unlock()

	switch {
	case rc.segments == nil:
	case (!rc.progress || time.Since(rc.since) >= maxContendedHold) && rc.fetcher.contended():
		rc.releaseLocked()
	default:
		rc.progress = false
		rc.timer.Reset(evictionInterval)
	}
}

// release evicts all segments. It is idempotent.
func (rc *recordCache) release() {
	rc.mu.Lock()
	defer rc.mu.Unlock()

	rc.releaseLocked()
}

func (rc *recordCache) releaseLocked() {
	if rc.timer == nil {
		return
	}

	rc.timer.Stop()

	for _, s := range rc.segments {
		s.data = nil
	}

	rc.fetcher.overdraft.Repay(rc.lease.Bytes())
	rc.lease.Release()
	rc.segments = nil
	rc.lease = memory.Lease{}
}

// copyAt copies the data of s from offset at on to dst, and returns the number of bytes. It converts
// an evicted segment again, which fails if the entries have been deleted meanwhile.
func (rc *recordCache) copyAt(ctx context.Context, dst []byte, x *topic.Index, s *segment, at int) (int, error) {
	if n, ok := rc.copyCached(dst, s, at); ok {
		return n, nil
	}

	rc.release() // the previous segment
	if err := rc.fetcher.overdraft.Begin(ctx); err != nil {
		return 0, err
	}

	defer rc.fetcher.overdraft.End()

	r, err := rc.fetcher.convert(ctx, x, s.from, s.to, math.MaxInt, true)
	if err == nil && (len(r.segments) != 1 || r.bytes != s.size) {
		err = errLostEntries
	}

	if err != nil {
		return 0, fmt.Errorf("read offset %d again for a slow client: %w", s.from, err)
	}

	rc.mu.Lock()
	defer rc.mu.Unlock()

	s.data = r.segments[0].data
	rc.holdLocked([]*segment{s})

	return copy(dst, s.data[at:]), nil
}

func (rc *recordCache) copyCached(dst []byte, s *segment, at int) (n int, ok bool) {
	rc.mu.Lock()
	defer rc.mu.Unlock()

	if s.data == nil {
		return 0, false
	}

	rc.progress = true

	return copy(dst, s.data[at:]), true
}
