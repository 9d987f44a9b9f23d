package boltstore

import (
	"sync"
	"time"

	"wayside/edge"
)

// operation is one call in the store's line. The committer runs its steps; those of
// all operations of a group come in call order.
type operation interface {
	// log is the open topic that it belongs to, or nil.
	log() *topicLog
	// size is what it adds to the group's data, bytes.
	size() int
	// prepare refuses it, or prepares it, before there is a transaction.
	prepare(g *commitBatch) error
	// apply changes the transaction. An error fails the whole group.
	apply(g *commitBatch) error
	// finish answers the caller, after the commit.
	finish(err error)
}

// dirtyCursor is a cursor that waits to be written.
type dirtyCursor struct {
	log   *topicLog
	name  string
	state func() edge.CursorState
}

// queue is the line of operations, and the cursors that wait for the save interval.
// It is bounded by the grants of those who append.
type queue struct {
	wake chan struct{} // capacity 1

	mu        sync.Mutex // guards what follows, and the dirty sets of all ledgers
	ops       []operation
	seen      map[*topicLog]bool // scratch of prefix
	taken     uint64             // operations taken so far: the order number of ops[0]
	dirtyLogs []dirtyLog
	closed    bool

	appends     int // of ops
	bytes       int // of these
	wakeAppends int // appends in line below which one wakes nobody
	wakeBytes   int // bytes of them from which it does
}

// dirtyLog is a ledger with dirty cursors and when the first became so.
type dirtyLog struct {
	log   *topicLog
	since time.Time
}

// maxBatchTopics bounds the topics of one group: each costs a few pages of its own,
// however little is appended to it.
const maxBatchTopics = 256

// maxOverdueCursors bounds the cursors that one group takes because their interval has
// passed, so that ten thousand of them do not become one long commit.
const maxOverdueCursors = 256

// maxPiggybacked is how many dirty cursors of a topic ride with every commit of it. More wait
// for their interval: with a hundred subscriptions they would be most of what is written.
const maxPiggybacked = 4

func newQueue() *queue {
	return &queue{wake: make(chan struct{}, 1), seen: map[*topicLog]bool{}}
}

func (q *queue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// put appends an operation, or refuses it when the store is closed.
func (q *queue) put(op operation) {
	q.mu.Lock()
	if !q.closed {
		q.putLocked(op)
		wake := q.appends >= q.wakeAppends || q.readyLocked()
		q.mu.Unlock()
		if wake {
			q.signal()
		}
		return
	}
	q.mu.Unlock()
	// Not on the caller's goroutine: it may hold what the answer needs.
	go op.finish(edge.ErrClosing)
}

func (q *queue) putLocked(op operation) {
	q.ops = append(q.ops, op)
	q.countLocked(op, 1)
}

// countLocked counts an operation in, or with −1 out.
func (q *queue) countLocked(op operation, sign int) {
	if a, ok := op.(*appendOp); ok {
		q.appends += sign
		q.bytes += sign * a.size()
	}
}

// setWakeThreshold lets appends wake nobody until so many, or so many bytes, are in line, or the next group
// is taken. It tells how many are, and whether the line is ripe without more.
func (q *queue) setWakeThreshold(appends, bytes int) (inLine int, ripe bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wakeAppends, q.wakeBytes = appends, bytes
	return q.appends, q.readyLocked()
}

// readyLocked reports whether the line has a whole group, or something that is not an append.
func (q *queue) readyLocked() bool {
	return q.bytes >= q.wakeBytes || q.appends < len(q.ops) || q.closed
}

// queuedAppends counts the appends that wait.
func (q *queue) queuedAppends() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.appends
}

// putDelete appends the deletion of a cursor. It clears the cursor's dirty mark and
// keeps later saves from overtaking it.
func (q *queue) putDelete(op *deleteCursorOp) {
	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		go op.finish(edge.ErrClosing)
		return
	}
	l := op.topicLog
	delete(l.dirty, op.name)
	if l.deletes == nil {
		l.deletes = map[string]uint64{}
	}
	l.deletes[op.name] = q.taken + uint64(len(q.ops))
	q.putLocked(op)
	q.mu.Unlock()
	q.signal()
}

// markDirty notes a cursor to be written within the save interval.
func (q *queue) markDirty(l *topicLog, name string, state func() edge.CursorState) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	if l.dirty == nil {
		l.dirty = map[string]func() edge.CursorState{}
	}
	l.dirty[name] = state
	if !l.queuedDirty {
		l.queuedDirty = true
		q.dirtyLogs = append(q.dirtyLogs, dirtyLog{l, time.Now()})
		if len(q.dirtyLogs) == 1 {
			q.signal()
		}
	}
}

// take removes the operations of one group from the head of the line, together with
// the dirty cursors of the ledgers they touch and those whose interval has passed.
func (q *queue) take(maxBytes int, interval time.Duration) (ops []operation, saves []dirtyCursor) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.batchLen(maxBytes)
	ops = q.ops[:n:n]
	q.ops = q.ops[n:]
	if len(q.ops) == 0 {
		q.ops = nil
	}
	q.taken += uint64(n)
	q.wakeAppends = 0
	for _, op := range ops {
		q.countLocked(op, -1)
		last := flushesCursors(op)
		if l := op.log(); l != nil && len(l.dirty) > 0 && (last || !l.largeCursors && len(l.dirty) <= maxPiggybacked) {
			saves = q.takeDirty(l, saves)
		}
	}
	return ops, q.takeOverdue(interval, saves)
}

// batchLen is the number of operations that make the next group.
func (q *queue) batchLen(maxBytes int) int {
	bytes := 0
	var last *topicLog
	clear(q.seen)
	for n, op := range q.ops {
		if n > 0 && isJournaled(op) != isJournaled(q.ops[0]) {
			return n
		}
		size := op.size()
		if n > 0 && bytes+size > maxBytes && size > 0 {
			return n
		}
		bytes += size
		l := op.log()
		if l == nil || l == last {
			continue
		}
		if last = l; !q.seen[l] && len(q.seen) == maxBatchTopics {
			return n
		}
		q.seen[l] = true
	}
	return len(q.ops)
}

// flushesCursors tells operations that have to take all of a topic's dirty cursors along.
func flushesCursors(op operation) bool {
	switch op.(type) {
	case *closeOp, *trimOp:
		return true
	}
	return false
}

func (q *queue) takeOverdue(interval time.Duration, saves []dirtyCursor) []dirtyCursor {
	for len(q.dirtyLogs) > 0 && len(saves) < maxOverdueCursors {
		l := q.dirtyLogs[0].log
		if len(l.dirty) > 0 && !q.closed && time.Since(q.dirtyLogs[0].since) < interval {
			break
		}
		q.dirtyLogs = q.dirtyLogs[1:]
		l.queuedDirty = false
		saves = q.takeDirty(l, saves)
		if len(l.dirty) > 0 { // held back by a deletion in line
			l.queuedDirty = true
			q.dirtyLogs = append(q.dirtyLogs, dirtyLog{l, time.Now()})
			break
		}
	}
	return saves
}

// takeDirty moves a ledger's dirty cursors to saves, but for those whose deletion is
// still in line.
func (q *queue) takeDirty(l *topicLog, saves []dirtyCursor) []dirtyCursor {
	for name, order := range l.deletes {
		if order < q.taken {
			delete(l.deletes, name)
		}
	}
	for name, state := range l.dirty {
		if _, waits := l.deletes[name]; waits {
			continue
		}
		delete(l.dirty, name)
		saves = append(saves, dirtyCursor{l, name, state})
	}
	return saves
}

// requeue makes cursors dirty again whose write failed, unless they have been saved
// or deleted meanwhile.
func (q *queue) requeue(saves []dirtyCursor) {
	for _, d := range saves {
		q.mu.Lock()
		_, newer := d.log.dirty[d.name]
		_, deleted := d.log.deletes[d.name]
		q.mu.Unlock()
		if !newer && !deleted {
			q.markDirty(d.log, d.name, d.state)
		}
	}
}

// setLargeCursors notes whether a ledger's cursors are too large to ride with every commit.
func (q *queue) setLargeCursors(l *topicLog, heavy bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	l.largeCursors = heavy
}

// next tells what the committer has to wait for: nothing (work is there), the time
// of the next save, or a wake.
func (q *queue) next(interval time.Duration) (work bool, save time.Duration, closed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	save = -1
	if len(q.dirtyLogs) > 0 {
		save = max(0, interval-time.Since(q.dirtyLogs[0].since))
	}
	return len(q.ops) > 0, save, q.closed
}

// close refuses what comes from now on. What is in line will still be taken.
func (q *queue) close() (first bool) {
	q.mu.Lock()
	first = !q.closed
	q.closed = true
	q.mu.Unlock()
	q.signal()
	return first
}
