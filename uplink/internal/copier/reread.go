package copier

import (
	"context"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/space"
	"wayside/uplink/internal/priority"
)

// roomInterval is how often a reread that waits checks for room.
const roomInterval = 100 * time.Millisecond

// decision says what happens to the copy of a reread entry. Among several limits, the highest value applies.
type decision int

const (
	storeCopy decision = iota
	waitForRoom
	dropCopy
)

// limit is a quota as a reread sees it. Sizes are in bytes.
type limit struct {
	broker.BacklogLimit
	queued  int64 // the backlog of the queue, which is part of Used
	newer   int64 // the entries that have arrived since the edit and are kept only for the copier; not part of Used
	mayWait bool
}

// decide decides about a copy of size bytes.
func (l *limit) decide(size int64) decision {
	limits := space.Reread(l.Used, l.Max)
	leavesRoom := l.Used+l.newer+size <= limits.Backlog
	isSmallPortion := l.queued == 0 || l.queued+size <= limits.Portion
	causesDrop := l.Drops && l.Used+size >= l.Max

	// While it waits, the source keeps the new messages of all MQTT topics. That must end before the disk is full.
	isOverdue := l.OutOfSpace || l.newer > limits.Delayed

	switch {
	case leavesRoom || (isSmallPortion && !causesDrop):
		return storeCopy
	case l.mayWait && l.queued > 0 && !isOverdue:
		return waitForRoom
	case l.Drops:
		return dropCopy
	}

	return storeCopy // the policy is to lose nothing
}

// room holds the limits of one queue.
type room []limit

func (r room) decide(size int64) (d decision) {
	for i := range r {
		d = max(d, r[i].decide(size))
	}

	return d
}

// take accounts for a copy of size bytes.
func (r room) take(size int64) {
	for i := range r {
		r[i].Used += size
		r[i].queued += size
	}
}

// measureRoom returns the limits of the writer's queue. The result is not nil.
func (w *writer) measureRoom() room {
	// The entries that only the copier holds must neither hold publishers nor cause a drop. They count as limit.newer.
	retention := w.source.Retention()
	retention.ExpectReread(w.Plan.Subscription())

	ledgers := w.source.Ledgers()
	sinceEdit := ledgers.BytesBetween(w.Plan.Passes[w.pass].Stored, edge.Min(w.Plan.Last().UpTo, ledgers.End()))
	newer := max(sinceEdit-retention.BacklogBytes(), 0)

	r := room{}
	queued, limits := w.Broker.BacklogLimits(w.Plan.Queue(w.prio))
	for _, l := range limits {
		r = append(r, limit{BacklogLimit: l, queued: queued, newer: newer, mayWait: w.prio == priority.Normal})
	}

	return r
}

// awaitRoom blocks until the copy of w.needs bytes no longer has to wait.
func (w *writer) awaitRoom(ctx context.Context) error {
	if !w.hasWaited {
		w.hasWaited = true
		w.logger().Info(
			"the stored messages that an edit has selected do not fit the quota; they follow as the backlog is sent")
	}

	w.progress()
	w.normal.waiting.Store(true)
	defer w.normal.waiting.Store(false)

	// A burst between two measurements must not cause a drop either.
	end := w.source.Retention().ExtendReread(w.Plan.Subscription())
	defer end()

	for async.Sleep(ctx, roomInterval) {
		if w.Broker.Loaded(w.Plan.Source) != w.source || w.Broker.Loaded(w.Plan.Queue(w.prio)) == nil {
			return edge.ErrUnloaded
		}

		if w.measureRoom().decide(w.needs) != waitForRoom {
			w.needs = 0
			return nil
		}
	}

	return ctx.Err()
}

// dropRun is the latest range of entries whose copies were all dropped. A writer that starts again at the cursor must
// not count them again. Earlier drops precede a stored copy, so the queue takes them for duplicates.
type dropRun struct {
	first, end point // end is exclusive
}

func (r *dropRun) has(p point) bool { return !p.before(r.first) && p.before(r.end) }

// drop records that the copy of an entry finds no room.
func (w *writer) drop(ctx context.Context, e *edge.Entry) error {
	if err := w.source.Subscriptions().RecordDrop(ctx, w.Plan.Subscription(), e, w.Plan.Queue(w.prio)); err != nil {
		return err
	}

	run := &w.state(w.prio).dropped
	if !w.isDropping {
		run.first = point{w.pass, e.Position}
	}

	run.end = point{w.pass, e.Position.Next()}
	w.isDropping = true

	return nil
}
