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
	if !f.turn.queued {
		f.turn.queued = true
		q.forwarders = append(q.forwarders, f)
	}
	return q.forwarders[0] == f
}

// leave removes f, if it is queued, and wakes the next forwarder. It must be called on the
// goroutine of f.
func (q *oversizedQueue) leave(f *forwarder) {
	if !f.turn.queued {
		return
	}
	f.turn = oversizedTurn{}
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
func (f *forwarder) takeMemory(h *held, e *edge.Entry, m *wire.Message, now time.Time) bool {
	more := int64(0)
	if m.Compression != 0 && !f.exceedsMemory(m) {
		more = max(int64(m.UncompressedSize)-int64(len(m.Payload)), 0)
	}
	if c := e.Meta.Chunk; c.IsChunk() {
		if !c.Last() {
			return true
		}
		more += int64(min(max(int(m.TotalChunkSize), 0), f.largestChunked()))
	}
	// The pool admits any size while it is unused, which must not make a second oversized entry.
	_, pool := f.up.broker.Memory().Usage(memory.PoolUplink)
	fits := copiesOfEntry*(int64(len(e.Data))+more) <= pool
	if fits && more == 0 {
		return true
	}
	var g memory.Lease
	ok := false
	if fed := f.line.starved && f.up.fed.Load() == f; fits || fed {
		g, ok = f.grant(copiesOfEntry*more, fed)
	}
	switch {
	case ok:
		if f.turn.progress.IsZero() {
			f.up.oversized.leave(f)
		}
	case !f.line.window.empty():
		f.thirsty = now.Add(memoryRetry)
		return false
	case !f.up.oversized.enter(f):
		f.thirsty = now.Add(oversizedRetry)
		return false
	default:
		h.oversized, f.turn.progress, f.turn.next = f, now, f.line.plan.next
	}
	h.more = g
	h.bytes += more
	f.count(more)
	return true
}

// yieldOversized releases an oversized entry that makes no progress while other topics wait
// for their turn, for example because the cloud refuses this topic or its route is paused.
// The forwarder subscribes again and rereads the entry.
func (f *forwarder) yieldOversized(now time.Time) {
	t := &f.turn
	if t.progress.IsZero() {
		return
	}
	if t.next != f.line.plan.next {
		t.progress, t.next = now, f.line.plan.next
	}
	if f.thirsty.IsZero() {
		f.thirsty = now.Add(min(oversizedRetry, f.up.o.ReceiptTimeout))
	}
	busy := f.line.window.unanswered > 0 || f.opening || f.line.saving || f.parker.busy
	if busy || now.Sub(t.progress) < f.up.o.ReceiptTimeout || !f.up.oversized.contended() {
		return
	}
	f.up.o.Logger.Debug("releasing a large entry so that another topic can use the memory", "topic", f.name.String(), "route", f.route.Name)
	if f.session != nil {
		f.endSession()
	}
	f.slot.suspend(now)
}
