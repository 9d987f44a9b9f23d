package pulsar

import (
	"context"
	"sync/atomic"
)

// maxReplyBytes is how many bytes of responses may be queued before reading pauses; it fits a few
// hundred receipts. One large response can exceed it, but that has a memory lease.
const maxReplyBytes = 32 << 10

// replyBytesLimit lowers maxReplyBytes while many clients are connected, so that clients that do
// not read hold about 2 MiB in total.
func replyBytesLimit(connections int64) int64 {
	return min(max((2<<20)/max(connections, 1), 2<<10), maxReplyBytes)
}

// replySlots limits a connection's outstanding responses. The reader takes a slot before it reads a
// request, and the slot is released when the response has been written, so queuing a response never
// blocks. Only the reader may acquire; any goroutine may release.
type replySlots struct {
	connections *atomic.Int64 // the server's connection count
	limit       int64
	used        atomic.Int64
	queuedBytes atomic.Int64  // bytes of queued control frames
	storeBytes  atomic.Int64  // bytes of entries queued for the store
	waiting     atomic.Bool   // the reader is in wait
	freed       chan struct{} // capacity 1
}

func newReplySlots(limit int, connections *atomic.Int64) *replySlots {
	return &replySlots{connections: connections, limit: int64(max(limit, 1)), freed: make(chan struct{}, 1)}
}

// congested reports whether too many bytes of responses are queued.
func (s *replySlots) congested() bool {
	queued := s.queuedBytes.Load()
	return queued > 0 && queued > replyBytesLimit(s.connections.Load())
}

// tryAcquire takes a slot if one is free and the connection is not congested.
func (s *replySlots) tryAcquire() bool {
	if s.congested() {
		return false
	}
	if s.used.Add(1) <= s.limit {
		return true
	}
	s.used.Add(-1)
	return false
}

// acquire blocks until it has taken a slot.
func (s *replySlots) acquire(ctx context.Context) error {
	for !s.tryAcquire() {
		if err := s.wait(ctx, func() bool { return s.used.Load() < s.limit && !s.congested() }); err != nil {
			return err
		}
	}
	return nil
}

// drain blocks until all slots are released.
func (s *replySlots) drain(ctx context.Context) error {
	idle := func() bool { return s.used.Load() <= 0 }
	for !idle() {
		if err := s.wait(ctx, idle); err != nil {
			return err
		}
	}
	return nil
}

// wait blocks until cond may have become true. The caller must check it again.
func (s *replySlots) wait(ctx context.Context, cond func() bool) error {
	s.waiting.Store(true)
	defer s.waiting.Store(false)
	if cond() {
		return nil
	}
	select {
	case <-s.freed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// release releases n slots for which no response was queued.
func (s *replySlots) release(n int) { s.written(n, 0) }

// written releases n slots whose responses had the given total size.
func (s *replySlots) written(n, bytes int) {
	if n == 0 && bytes == 0 {
		return
	}
	s.queuedBytes.Add(-int64(bytes))
	s.used.Add(-int64(n))
	s.wake()
}

// stored records that the store has finished with an entry of the given size.
func (s *replySlots) stored(bytes int) {
	s.storeBytes.Add(-int64(bytes))
	s.wake()
}

func (s *replySlots) wake() {
	if s.waiting.Load() {
		select {
		case s.freed <- struct{}{}:
		default:
		}
	}
}
