package mqtt

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/async"
)

// maxLoad limits the entries or retained messages of one read.
const maxLoad = 128

// loadTask is work that reads the disk in steps.
type loadTask interface {
	// loadLocked does one step. It releases Server.mu while it reads. It returns false if the step has
	// to be retried later, because there is no memory or the read has failed.
	loadLocked() bool
}

// loader runs load tasks in turn on one goroutine, which bounds the memory of reads.
type loader struct {
	srv     *Server
	runner  async.Runner
	tasks   []loadTask
	blocked []loadTask
	starved bool // a task was blocked by the buffer budget since the last maintenance
}

func (ld *loader) addLocked(t loadTask) {
	ld.tasks = append(ld.tasks, t)
	ld.runner.Wake(ld.run)
}

// resumeLocked retries the blocked tasks.
func (ld *loader) resumeLocked() {
	for len(ld.blocked) > 0 {
		ld.addLocked(popFront(&ld.blocked))
	}
}

func (ld *loader) run() {
	s := ld.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(ld.tasks) > 0 && s.ctx.Err() == nil {
		if t := popFront(&ld.tasks); !t.loadLocked() {
			ld.blocked = append(ld.blocked, t)
		}
	}
}

func (q *queue) needsLoad() bool {
	return q.log != nil && len(q.ready) == 0 && (len(q.replay) > 0 || q.next < q.end) && q.hasConsumer()
}

// scheduleLocked has the loader refill the queue if necessary.
func (q *queue) scheduleLocked() {
	if q != nil && !q.scheduled && q.needsLoad() {
		q.scheduled = true
		q.srv.loader.addLocked(q)
	}
}

// loadLocked reads the next entries into ready: those in replay, or else new ones.
func (q *queue) loadLocked() bool {
	s := q.srv
	if q.needsLoad() {
		ledgers, generation, maxBytes := q.log.Ledgers(), q.generation, s.buffers.chunk()
		indexes := q.indexesToLoad(maxBytes / messageBytes)
		s.mu.Unlock()
		result, err := q.log.Read(rangesOf(ledgers, indexes), len(indexes)+1, maxBytes/2)
		s.mu.Lock()
		switch {
		case q.closed || q.generation != generation:
		case err != nil:
			s.logLimiter.Warn("", "failed to read an MQTT queue; retrying", "err", err)
			return false
		case !q.applyLocked(ledgers, indexes, result):
			s.loader.starved = true
			return false
		}
		q.wakeConsumersLocked()
	}
	q.scheduled = false
	q.scheduleLocked()
	return true
}

func (q *queue) indexesToLoad(limit int) (indexes []int64) {
	limit = min(limit, maxLoad)
	for _, sl := range q.replay[:min(len(q.replay), limit)] {
		indexes = append(indexes, sl.index)
	}
	for index := q.next; len(q.replay) == 0 && index < q.end && len(indexes) < limit; index++ {
		indexes = append(indexes, index)
	}
	return indexes
}

// rangesOf returns the positions of the stored entries among indexes.
func rangesOf(ledgers edge.LedgerList, indexes []int64) (ranges []edge.Range) {
	for _, index := range indexes {
		switch p, stored := positionOf(ledgers, index); {
		case !stored:
		case len(ranges) > 0 && ranges[len(ranges)-1].Last.Next() == p:
			ranges[len(ranges)-1].Last = p
		default:
			ranges = append(ranges, edge.Range{First: p, Last: p})
		}
	}
	return ranges
}

// applyLocked moves the entries that were read to ready, as far as memory allows. It reports whether
// it has made progress.
func (q *queue) applyLocked(ledgers edge.LedgerList, indexes []int64, result edge.ReadResult) (progress bool) {
	for _, index := range indexes {
		p, stored := positionOf(ledgers, index)
		var d delivery
		if stored && len(result.Entries) > 0 && result.Entries[0].Position == p {
			d, _ = decodeDelivery(&result.Entries[0]) // without a message, it counts as damaged
			result.Entries = result.Entries[1:]
		} else if stored && len(result.Entries) == 0 && !slices.ContainsFunc(result.Lost, func(r edge.Range) bool { return r.Contains(p) }) {
			break // the read ended here
		}
		if d.msg != nil && !q.srv.buffers.fits(q.readyBytes, d.msg) {
			break
		}
		progress = true
		var sl *slot
		if len(q.replay) > 0 {
			sl = popFront(&q.replay)
		} else {
			sl = q.openNext()
		}
		switch {
		case sl.finished:
		case !sl.needsEntry():
			q.makeReadyLocked(sl, delivery{})
		case d.msg != nil:
			q.makeReadyLocked(sl, d)
		default:
			q.countDropLocked(dropDamaged, 1)
			if q.abandonLocked(sl) {
				q.makeReadyLocked(sl, delivery{})
			}
		}
	}
	return progress
}
