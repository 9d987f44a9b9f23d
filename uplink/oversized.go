package uplink

import (
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire"
)

// oversizedQueue orders the forwarders whose next entry, with the copies that forwarding
// makes of it, does not fit into the uplink's memory pool. Only the first may decode and send
// such an entry, so the pool is exceeded by the copies of one entry and no topic starves.
type oversizedQueue struct {
	mu         sync.Mutex
	forwarders []*forwarder
}

// oversizedRetry is how often a queued forwarder checks whether the pool has room again.
const oversizedRetry = time.Second

// enter adds f unless it is queued already, and reports whether it is first.
func (q *oversizedQueue) enter(f *forwarder) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !f.reader.turn.queued {
		f.reader.turn.queued = true
		q.forwarders = append(q.forwarders, f)
	}
	return q.forwarders[0] == f
}

// leave removes f, if it is queued, and wakes the next forwarder. It must be called on the
// goroutine of f.
func (q *oversizedQueue) leave(f *forwarder) {
	if !f.reader.turn.queued {
		return
	}
	f.reader.turn = oversizedTurn{}
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.forwarders, f)
	if q.forwarders = slices.Delete(q.forwarders, i, i+1); i == 0 && len(q.forwarders) > 0 {
		q.forwarders[0].wake()
	}
}

func (q *oversizedQueue) contended() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.forwarders) > 1
}

// oversizedTurn is a forwarder's state in the oversizedQueue.
type oversizedTurn struct {
	queued   bool
	progress time.Time // when it took its turn or last settled a message; zero while it waits
	next     uint64    // plan.next at that time
}

// takeMemory charges the memory that an entry needs beyond its stored bytes when it is decompressed or
// assembled from chunks, or takes a turn in the oversizedQueue. It returns false if the entry has to wait.
func (r *reader) takeMemory(h *entryRef, e *edge.Entry, m *wire.Message, now time.Time) bool {
	more := int64(0)
	if m.Compression != 0 && !r.exceedsMemory(m) {
		more = max(int64(m.UncompressedSize)-int64(len(m.Payload)), 0)
	}
	if c := e.Meta.Chunk; c.IsChunk() {
		if !c.Last() {
			return true
		}
		more += int64(min(max(int(m.TotalChunkSize), 0), r.f.assembler.maxSize()))
	}
	// The pool admits any size while it is unused, which must not make a second oversized entry.
	_, pool := r.f.up.broker.Memory().Usage(memory.PoolUplink)
	fits := copiesOfEntry*(int64(len(e.Data))+more) <= pool
	if fits && more == 0 {
		return true
	}
	var g memory.Lease
	ok := false
	if fed := r.f.planner.Starved && r.f.up.overdraftHolder.Load() == r.f; fits || fed {
		g, ok = r.f.acquireMemory(copiesOfEntry*more, fed)
	}
	switch {
	case ok:
		if r.turn.progress.IsZero() {
			r.f.up.oversized.leave(r.f)
		}
	case !r.f.planner.Window.Empty():
		r.memoryRetryAt = now.Add(memoryRetry)
		return false
	case !r.f.up.oversized.enter(r.f):
		r.memoryRetryAt = now.Add(oversizedRetry)
		return false
	default:
		h.oversized, r.turn.progress, r.turn.next = r.f, now, r.f.planner.Plan.Next
	}
	h.decodedLease = g
	h.bytes += more
	r.f.addHeldBytes(more)
	return true
}

// yieldOversized releases an oversized entry that makes no progress while other topics wait
// for their turn, for example because the cloud refuses this topic or its route is paused.
// The forwarder subscribes again and rereads the entry.
func (r *reader) yieldOversized(now time.Time) {
	t := &r.turn
	if t.progress.IsZero() {
		return
	}
	if t.next != r.f.planner.Plan.Next {
		t.progress, t.next = now, r.f.planner.Plan.Next
	}
	if r.memoryRetryAt.IsZero() {
		r.memoryRetryAt = now.Add(min(oversizedRetry, r.f.up.opts.ReceiptTimeout))
	}
	busy := r.f.planner.Window.InFlight > 0 || r.f.sender.opening || r.f.planner.Saving || r.f.deadLetters.busy
	if busy || now.Sub(t.progress) < r.f.up.opts.ReceiptTimeout || !r.f.up.oversized.contended() {
		return
	}
	r.f.up.opts.Logger.Debug("releasing a large entry so that another topic can use the memory", "topic", r.f.name.String(), "route", r.f.route.Name)
	if r.f.sender.producer != nil {
		r.f.sender.closeProducer()
	}
	r.f.slot.suspend(now)
}
