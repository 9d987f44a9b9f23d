package queue

import "slices"

// TakeDirty dequeues all dirty cursors, however recently they have changed, except those whose deletion is queued.
func (q *Queue) TakeDirty() (saves []Cursor) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.dirtyLogs = slices.DeleteFunc(q.dirtyLogs, func(d dirtyLog) bool {
		saves = q.takeDirty(d.log, saves)
		d.log.queuedDirty = len(d.log.dirty) > 0

		return !d.log.queuedDirty
	})

	return saves
}

// LetTrimsOvertake lets the deferred trims that are queued now run before the earlier operations. It is for appends
// that wait for the space of those trims.
func (q *Queue) LetTrimsOvertake() {
	q.mu.Lock()
	defer q.mu.Unlock()

	for i := range q.trims {
		q.trims[i].after = min(q.trims[i].after, q.taken)
	}
}

// TakeAhead dequeues up to MaxBatchTopics operations, wherever they are in the queue, along with the dirty cursors that
// piggyback on them. It calls selects in the order of the queue, with the lock held, and that must select no append.
// An operation that waits for a trim stays. filler, which must do nothing, takes the place of each, because deletions
// and trims refer to queue indexes.
func (q *Queue) TakeAhead(selects func(Op) bool, filler Op) (b Batch) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for i, op := range q.ops {
		if len(b.Ops) < MaxBatchTopics && selects(op) && !q.waitsForTrim(op, q.taken+uint64(i)) {
			b.Ops = append(b.Ops, op)
			q.ops[i] = filler
		}
	}

	b.Cursors = q.takePiggybacked(b.Ops)

	return b
}
