package broker

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/topic"
)

// storeQuota limits the total backlog to the store's quota and space, according to Options.WhenFull.
//
// The store is full if the backlog has reached the quota, or if only the store's headroom is free. A
// full store still admits the topics with a small backlog, from a reserve: a part of the quota on top
// of it, or the headroom. A topic may hold half of what is left of the reserve, so that any number of
// topics cannot exceed it. Each rank of topic.Consumption can use a further part of the reserve, so
// that topics without consumers cannot take the room of those that are being consumed.
type storeQuota struct {
	broker   *Broker
	checkDue chan struct{} // capacity one; asks the monitor for a check

	stored     atomic.Int64 // bytes that producers have stored since the start
	roomUntil  atomic.Int64 // the value of stored up to which the store is not full
	checkAt    atomic.Int64 // the value of stored at which the next check is due
	smallBytes atomic.Int64 // a backlog that neither is held nor makes the store full

	mu        sync.Mutex // leaf
	fullSince time.Time  // zero unless the store is full
	exempted  int64      // the bytes that exempt has admitted since then
	// base is the lowest backlog of topics since the quota was reached, or -1. The reserve starts there,
	// so that neither a burst nor a lowered quota uses it up.
	base      int64
	heldAt    time.Time // when a topic was last held for lack of space
	heldBelow int64     // the free space that would have admitted it
	trimmedAt time.Time // when such a refusal last asked for a trim

	deadLetters deadLetters
	filling     chan struct{} // capacity one; see Broker.StoreFilling
	lowest      int64         // the lowest backlog since filling was signaled; used only by the monitor

	// Only the monitor uses these fields.
	wasStuck bool            // see dropIfStuck
	disk     edge.SpaceLimit // limits the backlog of topics under FullDropOldest
}

const (
	// quotaSteps limits the checks that publishing triggers to one per 1/quotaSteps of the quota.
	quotaSteps = 64
	// maxReservePart limits the part of the reserve above the quota that each rank adds, in bytes.
	maxReservePart = 32 << 20
	// smallMessage is the size of a message that a topic without any backlog may always publish. It is
	// less than what the topic's metadata takes.
	smallMessage = 1 << 10
	// minConsumedBacklog is the backlog that a topic with consumers may have even if the headroom is used up.
	minConsumedBacklog = 64 << 10
	// minSparedInput is the least input of the broker's own readers that drop-oldest spares, in bytes; see dropOldest.
	minSparedInput = 16 << 20
	// heldTimeout is how long health remembers a topic that was held for lack of space.
	heldTimeout = 30 * time.Second
	// trimInterval limits how often held topics cause a trim.
	trimInterval = 250 * time.Millisecond
)

func atQuota(st *edge.StoreStats) bool { return st.Quota > 0 && st.BacklogBytes >= st.Quota }

// reservePart returns the part of the reserve above the quota that each rank adds.
func reservePart(st *edge.StoreStats) int64 { return min(st.Quota/8, maxReservePart) }

// isFull reports whether the topics with a backlog must wait.
func (q *storeQuota) isFull(st *edge.StoreStats) bool {
	return st.OutOfSpace() || atQuota(st) && q.broker.opts.WhenFull != FullDropOldest
}

// stats returns the store's statistics. Its backlog omits the dead letters that would be dropped to make room, and the
// entries that are only reread.
func (q *storeQuota) stats() edge.StoreStats {
	// A drop or a cursor may be committed at any moment, so each part is the larger of two readings.
	deadLetters := q.deadLetters.size()
	reread := q.broker.env.RereadBytes()
	st := q.broker.store.Stats()
	deadLetters = max(deadLetters, q.deadLetters.size())
	reread = max(reread, q.broker.env.RereadBytes())
	st.BacklogBytes = max(st.BacklogBytes-spare(deadLetters, &st)-reread, 0)
	return st
}

// hasRoom reports whether the store certainly has room for size more bytes. It is cheaper than check.
func (q *storeQuota) hasRoom(size int64) bool {
	return q.stored.Load()+q.broker.env.UnstoredBytes()+size < q.roomUntil.Load()
}

// check implements topic.Host.CheckStoreQuota.
func (q *storeQuota) check(size int64, describe func(fullSince time.Time) topic.Demand) error {
	st, unstored := q.stats(), q.broker.env.UnstoredBytes()
	need := st.Headroom + max(0, size-st.Headroom/8) // an ordinary message may reach into the headroom
	if q.broker.opts.WhenFull == FullDropOldest {    // a drop frees its space only after the new message is stored
		need -= st.Headroom / 2
	}
	short := st.FreeBytes-unstored < need
	over := atQuota(&st) && q.broker.opts.WhenFull != FullDropOldest
	since, used := q.track(&st, unstored, short || over)
	if !short && !over {
		return nil
	}
	q.roomUntil.Store(0) // another program may have filled the disk since the last measurement
	d := describe(since)
	switch {
	case over && !q.fitsAboveQuota(&st, used, d):
		return q.refusal(d, 2*reservePart(&st), quotaReached)
	case short && !fitsHeadroom(&st, st.FreeBytes-unstored, d) && !q.exempt(&st, d):
		brief := st.Headroom / 2
		q.noteHeld(need, d.Consumption != topic.Draining || d.Backlog > brief)
		return q.refusal(d, brief, noRoom(&st))
	}
	return nil
}

// track records whether the store is full. It returns since when, and how many bytes of the reserve
// above the quota are used. The queues of front ends have limits of their own and do not use it.
func (q *storeQuota) track(st *edge.StoreStats, unstored int64, full bool) (since time.Time, used int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !full {
		q.fullSince = time.Time{}
		q.exempted = 0
	} else if q.fullSince.IsZero() {
		q.fullSince = time.Now()
	}
	backlog := st.BacklogBytes - st.QueueBytes + unstored
	if !atQuota(st) {
		q.base = -1
	} else if q.base < 0 || backlog < q.base {
		q.base = backlog
	}
	return q.fullSince, backlog - q.base
}

// fitsAboveQuota reports whether a topic may publish although the quota is reached, if used bytes of
// the reserve are taken.
func (q *storeQuota) fitsAboveQuota(st *edge.StoreStats, used int64, d topic.Demand) bool {
	reserve := reservePart(st) * int64(d.Consumption+1)
	left := reserve - used
	if d.Consumption == topic.Draining { // a lower rank can exceed its part by one message
		left += min(int64(q.broker.opts.MaxMessageSize), st.Quota)
	}
	switch {
	case d.Drains && used < 2*reservePart(st): // the last part stays free for the topics that are being consumed
		return true
	case d.Backlog == 0:
		return left > 0 || d.Message <= smallMessage
	}
	return d.Backlog+d.Message <= min(left, reserve)/2
}

// fitsHeadroom reports whether a topic may publish although only free bytes of the headroom are left.
func fitsHeadroom(st *edge.StoreStats, free int64, d topic.Demand) bool {
	left := free - st.Headroom/4*int64(3-d.Consumption)
	limit := min(left/2, st.Headroom/4)
	switch {
	case d.Consumption == topic.Draining:
		return d.Backlog == 0 || d.Backlog+d.Message <= max(limit, minConsumedBacklog)
	case d.Backlog == 0 && d.Consumption == topic.Connected:
		return d.Message <= max(left, minConsumedBacklog)
	case d.Backlog == 0:
		return d.Message <= max(left, smallMessage)
	}
	return d.Backlog+d.Message <= limit
}

// exempt reports whether a message that does not fit the headroom is admitted because it drains a backlog. Such messages
// may take a quarter of the headroom, however little others have left: a refusal would free nothing, and would
// make that backlog grow.
func (q *storeQuota) exempt(st *edge.StoreStats, d topic.Demand) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !d.Drains || q.exempted >= st.Headroom/4 {
		return false
	}
	q.exempted += d.Message
	return true
}

// refusal returns the error for a topic that may not publish. If it has consumers and a backlog of at
// most brief bytes, its producers wait whatever the policy, because the backlog is probably not lasting.
func (q *storeQuota) refusal(d topic.Demand, brief int64, cause string) error {
	return q.err(cause, d.Consumption != topic.Unconsumed && d.Backlog <= brief)
}

// err returns the error that producers get from a full store. If hold is set, they wait whatever the policy.
func (q *storeQuota) err(cause string, hold bool) error {
	sentinel := edge.ErrQuotaHold
	if q.broker.opts.WhenFull == FullFail && !hold {
		sentinel = edge.ErrQuotaFail
	}
	return edge.WithHint(sentinel, "The store is full, because %s; wayside status shows what holds the space", cause)
}

const quotaReached = "the backlog has reached storage.quota"

// noRoom names the limit of a store that is out of space.
func noRoom(st *edge.StoreStats) string {
	if st.DiskLimited {
		return "there is no room on the disk"
	}
	return "there is no room within storage.file_limit"
}

// noteHeld records that a topic was held because less than need bytes are free. lasting is false if it waits
// only for its next acknowledgements. Acknowledged entries may be what takes the space, so it asks for a trim.
func (q *storeQuota) noteHeld(need int64, lasting bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if lasting {
		q.heldAt, q.heldBelow = time.Now(), need
	}
	if time.Since(q.trimmedAt) >= trimInterval {
		q.trimmedAt = time.Now()
		async.Signal(q.broker.monitor.trimDue)
	}
}

// holdsForSpace reports whether a topic was recently held for lack of space, and would still be.
func (q *storeQuota) holdsForSpace(st *edge.StoreStats) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return time.Since(q.heldAt) < heldTimeout && st.FreeBytes < q.heldBelow
}

// noteStored counts stored bytes and wakes the monitor if a check is due.
func (q *storeQuota) noteStored(bytes int64) {
	if q.stored.Add(bytes) >= q.checkAt.Load() {
		async.Signal(q.checkDue)
	}
}

// measure returns the store's statistics, and schedules the next check.
func (q *storeQuota) measure() edge.StoreStats {
	stored := q.stored.Load() // first, because bytes that are stored from here on may be missing from st
	st := q.stats()
	room, step := (st.FreeBytes-st.Headroom)/4, int64(math.MaxInt32) // small entries take several times their size
	if st.Quota > 0 {
		room, step = min(room, st.Quota-st.BacklogBytes), st.Quota/quotaSteps
	}
	if st.Headroom > 0 {
		step = min(step, st.Headroom/16)
	}
	q.roomUntil.Store(stored + room)
	q.checkAt.Store(stored + step)
	full := q.isFull(&st)
	q.track(&st, q.broker.env.UnstoredBytes(), full)
	switch {
	case full:
		q.smallBytes.Store(step / 2)
	case st.Capacity > 0:
		q.smallBytes.Store(max((st.Capacity-st.BacklogBytes)/4, step/2))
	}
	return st
}

// enforce drops the oldest messages or disconnects the producers of topics with a backlog, if the store
// is full. It returns the store's statistics.
func (q *storeQuota) enforce() edge.StoreStats {
	q.deadLetters.makeRoom()
	st := q.measure()
	q.signalFilling(&st)
	hold := st.OutOfSpace()
	switch {
	case q.broker.opts.WhenFull != FullDropOldest:
		if !hold && atQuota(&st) {
			_, backlog := q.backlogs()
			hold = backlog >= st.Quota
		}
	case st.Capacity > 0:
		q.dropExcess(&st)
	}
	if hold {
		for _, t := range q.broker.topics.snapshot() {
			t.Retention().EnforceStoreQuota()
		}
	}
	return st
}

// signalFilling signals Broker.StoreFilling if the backlog has taken half of the room that it had.
func (q *storeQuota) signalFilling(st *edge.StoreStats) {
	q.lowest = min(q.lowest, st.BacklogBytes)
	if st.OutOfSpace() || st.Capacity > 0 && st.BacklogBytes >= (q.lowest+st.Capacity)/2 {
		q.lowest = st.BacklogBytes
		async.Signal(q.filling)
	}
}

// StoreFilling returns a channel for one receiver, which should stop delaying messages when it gets a value. That
// happens whenever the backlog has taken half of the room that was left, and at every check of a full store.
func (b *Broker) StoreFilling() <-chan struct{} { return b.quota.filling }

// dropExcess drops a tenth of a backlog that has reached the quota. If the space is less than the quota,
// it drops as much as new messages have added beyond the store's capacity.
func (q *storeQuota) dropExcess(st *edge.StoreStats) {
	// The queues of front ends stay within half of the capacity by themselves.
	size, room := st.BacklogBytes-st.QueueBytes, max(st.Capacity-st.QueueBytes, st.Capacity/2)
	limit := q.disk.Update(size, room)
	overDisk := st.Capacity < st.Quota && size > limit
	if !overDisk && !atQuota(st) {
		return
	}

	input := q.sparedInput()
	if summaries, backlog := q.backlogs(); backlog >= st.Quota {
		q.dropOldest(st, summaries, st.QueueBytes, st.Quota/10*9, input)
	} else if overDisk {
		q.dropOldest(st, summaries, 0, limit+spare(q.deadLetters.size(), st), input) // size leaves those out
	}
}

// sparedInput returns how many bytes of input of the broker's own readers drop-oldest spares.
func (q *storeQuota) sparedInput() int64 {
	return max(minSparedInput, 2*int64(q.broker.opts.MaxMessageSize))
}

// dropIfStuck drops the store's overrun if topics have been held for lack of space in two maintenance
// rounds although the policy is to drop. The store's capacity is only an estimate.
func (q *storeQuota) dropIfStuck(st *edge.StoreStats) {
	stuck := q.broker.opts.WhenFull == FullDropOldest && st.CausedShortage() && q.holdsForSpace(st) && !st.Reclaiming
	if stuck && q.wasStuck {
		summaries, backlog := q.backlogs()
		q.dropOldest(st, summaries, 0, max(backlog-st.QueueBytes-st.Overrun, 0), 0)
		stuck = false
	}
	q.wasStuck = stuck
}

// backlogs returns the store's summaries and their total backlog in bytes. It excludes entries that
// are acknowledged or dropped but whose cursor is not saved yet, which can take a second.
func (q *storeQuota) backlogs() (summaries []edge.TopicSummary, total int64) {
	summaries = q.broker.store.Summaries()
	for i := range summaries {
		r := &summaries[i]
		if t := q.broker.topics.loaded(r.Name); t != nil {
			r.BacklogBytes = min(r.BacklogBytes, t.Retention().BacklogBytes())
		}
		total += r.BacklogBytes
	}
	return summaries, total
}

// dropOldest cuts the largest backlogs down to a common size, so that all add up to target bytes. The
// queues of front ends count as one backlog of queued bytes, but only their owners drop from them.
//
// It spares up to input bytes that the MQTT listener, the rules and the copiers have yet to process. Alarms and commands
// are among those, and one picture next to them can exceed the share of their topic.
func (q *storeQuota) dropOldest(st *edge.StoreStats, summaries []edge.TopicSummary, queued, target, input int64) {
	summaries = slices.DeleteFunc(summaries, func(s edge.TopicSummary) bool { return !s.Name.IsTopic() || s.BacklogBytes == 0 })
	sizes := []int64{queued}
	for i := range summaries {
		sizes = append(sizes, summaries[i].BacklogBytes)
	}
	share := max(fairShare(sizes, target), min(smallMessage, st.Quota/quotaSteps))

	// The smallest go first, so that a rule that is stuck does not use up what is spared.
	slices.SortFunc(summaries, func(a, b edge.TopicSummary) int { return cmp.Compare(a.BacklogBytes, b.BacklogBytes) })
	for _, summary := range summaries {
		if summary.BacklogBytes <= share {
			continue
		}

		ctx, cancel := context.WithTimeout(q.broker.ctx, 10*time.Second)
		t, err := q.broker.Open(ctx, summary.Name, false)
		cancel()
		if err != nil {
			continue
		}

		const warning = "the store is full; dropped the oldest messages"
		if bytes := t.Retention().InputBytes(); bytes <= input {
			input -= bytes
			t.Retention().DropOldestExceptInput(share, warning)
		} else {
			t.Retention().DropOldest(summary.BacklogBytes-share, warning)
		}
	}
}

// fairShare returns the max-min fair share of total: the size to which the largest of sizes must be cut
// so that all add up to total. It returns total if none must be cut.
func fairShare(sizes []int64, total int64) int64 {
	left := total
	for i, size := range slices.Sorted(slices.Values(sizes)) {
		if share := left / int64(len(sizes)-i); size > share {
			return share
		}
		left -= size
	}
	return total
}
