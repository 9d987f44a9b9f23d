package pulsar

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/wire/pulsarpb"
)

// replySuccess responds to a request with SUCCESS.
func (s *session) replySuccess(request uint64) {
	s.out.reply(&pulsarpb.CommandSuccess{RequestId: &request})
}

// refuseRequest logs a refusal and responds with ERROR.
func (s *session) refuseRequest(op operation, request uint64, code pulsarpb.ServerError, text string) {
	s.logRefusal(op, code, errors.New(text))
	s.replyError(request, code, text)
}

// replyError responds to a request with ERROR.
func (s *session) replyError(request uint64, code pulsarpb.ServerError, text string) {
	s.out.reply(&pulsarpb.CommandError{RequestId: &request, Error: &code, Message: &text})
}

// failRequest logs an error of the core and responds with ERROR.
func (s *session) failRequest(op operation, request uint64, err error) {
	code, text := s.reportError(op, err)
	s.replyError(request, code, text)
}

// reportError logs that op failed with err, and returns the code and message for the client.
func (s *session) reportError(op operation, err error) (pulsarpb.ServerError, string) {
	code, text := mapError(err)
	s.logRefusal(op, code, err)
	return code, text
}

// properties converts list to a map. It fails if the keys and values exceed limit bytes in total.
func properties(list []*pulsarpb.KeyValue, limit int) (map[string]string, error) {
	if len(list) == 0 {
		return nil, nil
	}

	size := 0
	m := make(map[string]string, len(list))
	for _, p := range list {
		size += len(p.GetKey()) + len(p.GetValue())
		m[p.GetKey()] = p.GetValue()
	}

	if size > limit {
		return nil, fmt.Errorf("%w: metadata has a max size of %d bytes", edge.ErrBadRequest, limit)
	}

	return m, nil
}

// messageID converts a position to its protocol form.
func messageID(p edge.Position) *pulsarpb.MessageIdData {
	return &pulsarpb.MessageIdData{LedgerId: proto.Uint64(uint64(p.Ledger)), EntryId: proto.Uint64(uint64(p.Entry))}
}

// position is the inverse of messageID.
func position(m *pulsarpb.MessageIdData) edge.Position {
	return edge.Position{Ledger: int64(m.GetLedgerId()), Entry: int64(m.GetEntryId())}
}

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
		async.Signal(s.freed)
	}
}
