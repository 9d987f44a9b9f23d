package pulsar

import (
	"context"
	"sync/atomic"
)

// maxReplyBytes is how many bytes of responses may be queued before reading pauses; it fits a few
// hundred receipts. One large response can exceed it, but that has a memory lease.
const heavy = 32 << 10

// replyBytesLimit lowers maxReplyBytes while many clients are connected, so that clients that do
// not read hold about 2 MiB in total.
func heavyLimit(connections int64) int64 { return min(max((2<<20)/max(connections, 1), 2<<10), heavy) }

// replySlots limits a connection's outstanding responses. The reader takes a slot before it reads a
// request, and the slot is released when the response has been written, so queuing a response never
// blocks. Only the reader may acquire; any goroutine may release.
type slots struct {
	connections *atomic.Int64 // the server's connection count
	limit       int64
	used        atomic.Int64
	weight      atomic.Int64  // bytes of queued control frames
	coming      atomic.Int64  // bytes of entries queued for the store
	wanted      atomic.Bool   // the reader is in wait
	freed       chan struct{} // capacity 1
}

func newSlots(limit int, connections *atomic.Int64) *slots {
	return &slots{connections: connections, limit: int64(max(limit, 1)), freed: make(chan struct{}, 1)}
}

// congested reports whether too many bytes of responses are queued.
func (s *slots) isHeavy() bool {
	weight := s.weight.Load()
	return weight > 0 && weight > heavyLimit(s.connections.Load())
}

// tryAcquire takes a slot if one is free and the connection is not congested.
func (s *slots) tryTake() bool {
	if s.isHeavy() {
		return false
	}
	if s.used.Add(1) <= s.limit {
		return true
	}
	s.used.Add(-1)
	return false
}

// acquire blocks until it has taken a slot.
func (s *slots) take(ctx context.Context) error {
	for !s.tryTake() {
		if err := s.wait(ctx, func() bool { return s.used.Load() < s.limit && !s.isHeavy() }); err != nil {
			return err
		}
	}
	return nil
}

// drain blocks until all slots are released.
func (s *slots) drain(ctx context.Context) error {
	home := func() bool { return s.used.Load() <= 0 }
	for !home() {
		if err := s.wait(ctx, home); err != nil {
			return err
		}
	}
	return nil
}

// wait blocks until cond may have become true. The caller must check it again.
func (s *slots) wait(ctx context.Context, enough func() bool) error {
	s.wanted.Store(true)
	defer s.wanted.Store(false)
	if enough() {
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
func (s *slots) give(n int) { s.written(n, 0) }

// written releases n slots whose responses had the given total size.
func (s *slots) written(n, bytes int) {
	if n == 0 && bytes == 0 {
		return
	}
	s.weight.Add(-int64(bytes))
	s.used.Add(-int64(n))
	s.wake()
}

// stored records that the store has finished with an entry of the given size.
func (s *slots) stored(bytes int) {
	s.coming.Add(-int64(bytes))
	s.wake()
}

func (s *slots) wake() {
	if s.wanted.Load() {
		select {
		case s.freed <- struct{}{}:
		default:
		}
	}
}
