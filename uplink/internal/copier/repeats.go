package copier

import (
	"sync"

	"wayside/edge"
)

// Repeats counts, for each queue, the copies that the original of a restored store or another route may have sent too.
// The zero value is empty. It is safe for concurrent use, and its methods do not block.
type Repeats struct {
	mu      sync.Mutex
	byQueue map[edge.TopicName]int64
	total   int64
	sameID  int64
}

// Add counts n messages, and reports whether they are the first of their queue.
func (r *Repeats) Add(queue edge.TopicName, n int64) (first bool) { return r.add(queue, n, false) }

func (r *Repeats) add(queue edge.TopicName, n int64, keepsID bool) (first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.byQueue == nil {
		r.byQueue = map[edge.TopicName]int64{}
	}

	r.byQueue[queue] += n
	r.total += n
	if keepsID {
		r.sameID += n
	}

	return r.byQueue[queue] == n
}

// Of returns the number of messages for one queue.
func (r *Repeats) Of(queue edge.TopicName) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.byQueue[queue]
}

// Total returns the number of messages for all queues.
func (r *Repeats) Total() int64 {
	sameID, other := r.ByID()
	return sameID + other
}

// ByID divides Total into the copies of messages from before a restore or a repair, and those that Add has counted.
func (r *Repeats) ByID() (sameID, other int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.sameID, r.total - r.sameID
}

// countRepeat counts n copies of messages from before a restore or a repair.
func (w *writer) countRepeat(n int64) {
	if isFirst := w.Repeated.add(w.Plan.Queue(w.prio), n, true); isFirst {
		w.logger().Info("an mqtt route has queued messages from before a restore or a repair; " +
			"the cloud may have them already, and the loader discards such repeats")
	}
}
