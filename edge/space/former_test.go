package space

import (
	"cmp"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
)

func TestBudgetDecidesLikeTheFormerCode(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	size := func(bits int) int64 { return rng.Int64N(1 << rng.IntN(bits+1)) }
	seen := map[Decision]int{}

	for range 20_000 {
		b := &Budget{MaxMessage: size(24), DropsOldest: rng.IntN(3) == 0}
		b.Quota = size(34)
		b.Headroom = 4 * size(26) // other sizes are rounded differently, by up to 3 bytes
		q := &storeQuota{b: b, base: -1}
		var u Usage

		for range 50 {
			b.Capacity = min(b.Quota, 1+size(36))
			b.BacklogBytes = max(0, b.Quota+size(28)-size(12))
			b.QueueBytes = min(b.BacklogBytes, size(24))
			b.FreeBytes = max(0, b.Headroom+size(28)-size(28))
			b.Unstored = size(22)
			b.Overrun = size(28)
			b.FileBytes = size(30)
			b.FileLimit = size(30)
			d := Demand{size(28), size(23), Rank(rng.IntN(ranks)), rng.IntN(4) == 0}
			same := func(what string, got, want any) {
				if got != want {
					t.Fatalf("%s: got %v, want %v for %+v and %+v", what, got, want, b, d)
				}
			}

			former := d
			if d.IsResult {
				former.Rank = max(d.Rank, Connected)
			}
			u.Observe(b, b.NeedsReserve(d.Message))
			got := b.Admit(d, &u)
			seen[got]++
			same("decision", got, q.check(d.Message, func(time.Time) Demand { return former }))

			q.smallBytes.Store(Unlimited)
			st := new(q.measure())
			u.Observe(b, b.Full())
			n := size(30)
			rs := retainedStore{Bytes: n, space: Unlimited}
			rs.fitLocked(st)
			same("unchecked", b.Unchecked(), q.roomUntil.Load())
			same("step", b.CheckStep(), q.checkAt.Load())
			same("delayed", b.DelayedAcks(), q.smallBytes.Load())
			same("dead letters", b.ExcessDeadLetters(n), spare(n, st))
			same("queues", b.Queues(n), (&queueSet{n}).room(st))
			same("stuck", b.StuckOnOwnData(), filledItself(st))
			same("wills", b.Wills(), willLimit(st))
			same("garbage", b.Garbage(), st.MaxGarbage())
			same("retained", b.Retained(n), rs.space)
		}
	}

	if len(seen) != 5 {
		t.Errorf("not all decisions have occurred: %v", seen)
	}
}

// The rest is the code of the packages broker and mqtt, with its inputs replaced by fields.

const (
	quotaSteps         = 64
	maxReservePart     = 32 << 20
	minConsumedBacklog = 64 << 10
	minQueueSpace      = 1 << 20
	minWillQuota       = 4 << 20
)

type queueSet struct{ QueueQuota int64 }
type retainedStore struct{ Bytes, DirtyBytes, space int64 }
type storeQuota struct {
	b                                      *Budget
	stored, roomUntil, checkAt, smallBytes atomic.Int64
	mu                                     sync.Mutex
	fullSince                              time.Time
	exempted, base                         int64
}

func (q *storeQuota) noteHeld(int64, bool)              {}
func (q *storeQuota) err(v Verdict, hold bool) Decision { return Decision{v, hold} }

func atQuota(st *edge.StoreStats) bool { return st.Quota > 0 && st.BacklogBytes >= st.Quota }

// reservePart returns the part of the reserve above the quota that each rank adds.
func reservePart(st *edge.StoreStats) int64 { return min(st.Quota/8, maxReservePart) }

// isFull reports whether the topics with a backlog must wait.
func (q *storeQuota) isFull(st *edge.StoreStats) bool {
	return st.OutOfSpace() || atQuota(st) && !q.b.DropsOldest
}

// check implements Host.CheckStoreQuota.
func (q *storeQuota) check(size int64, describe func(fullSince time.Time) Demand) Decision {
	st, unstored := q.b.StoreStats, q.b.Unstored
	need := st.Headroom + max(0, size-st.Headroom/8) // an ordinary message may reach into the headroom
	if q.b.DropsOldest {                             // a drop frees its space only after the new message is stored
		need -= st.Headroom / 2
	}
	short := st.FreeBytes-unstored < need
	over := atQuota(&st) && !q.b.DropsOldest
	since, used := q.track(&st, unstored, short || over)
	if !short && !over {
		return Decision{}
	}
	q.roomUntil.Store(0) // another program may have filled the disk since the last measurement
	d := describe(since)
	switch {
	case over && !q.fitsAboveQuota(&st, used, d):
		return q.refusal(d, 2*reservePart(&st), OverQuota)
	case short && !fitsHeadroom(&st, st.FreeBytes-unstored, d) && !q.exempt(&st, d):
		brief := st.Headroom / 2
		q.noteHeld(need, d.Rank != Acknowledging || d.Backlog > brief)
		return q.refusal(d, brief, NoRoom)
	}
	return Decision{}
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
func (q *storeQuota) fitsAboveQuota(st *edge.StoreStats, used int64, d Demand) bool {
	reserve := reservePart(st) * int64(d.Rank+1)
	left := reserve - used
	if d.Rank == Acknowledging { // a lower rank can exceed its part by one message
		left += min(q.b.MaxMessage, st.Quota)
	}
	switch {
	case d.IsResult && used < 2*reservePart(st): // the last part stays free for the topics that are being consumed
		return true
	case d.Backlog == 0:
		return left > 0 || d.Message <= smallMessage
	}
	return d.Backlog+d.Message <= min(left, reserve)/2
}

// fitsHeadroom reports whether a topic may publish although only free bytes of the headroom are left.
func fitsHeadroom(st *edge.StoreStats, free int64, d Demand) bool {
	left := free - st.Headroom/4*int64(3-d.Rank)
	limit := min(left/2, st.Headroom/4)
	switch {
	case d.Rank == Acknowledging:
		return d.Backlog == 0 || d.Backlog+d.Message <= max(limit, minConsumedBacklog)
	case d.Backlog == 0 && d.Rank == Connected:
		return d.Message <= max(left, minConsumedBacklog)
	case d.Backlog == 0:
		return d.Message <= max(left, smallMessage)
	}
	return d.Backlog+d.Message <= limit
}

// exempt reports whether a message that does not fit the headroom is admitted because it drains a backlog. Such messages
// may take a quarter of the headroom, however little others have left: a refusal would free nothing, and would
// make that backlog grow.
func (q *storeQuota) exempt(st *edge.StoreStats, d Demand) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !d.IsResult || q.exempted >= st.Headroom/4 {
		return false
	}
	q.exempted += d.Message
	return true
}

// refusal returns the error for a topic that may not publish. If it has consumers and a backlog of at
// most brief bytes, its producers wait whatever the policy, because the backlog is probably not lasting.
func (q *storeQuota) refusal(d Demand, brief int64, cause Verdict) Decision {
	return q.err(cause, d.Rank != Unconsumed && d.Backlog <= brief)
}

// measure returns the store's statistics, and schedules the next check.
func (q *storeQuota) measure() edge.StoreStats {
	stored := q.stored.Load() // first, because bytes that are stored from here on may be missing from st
	st := q.b.StoreStats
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
	q.track(&st, q.b.Unstored, full)
	switch {
	case full:
		q.smallBytes.Store(step / 2)
	case st.Capacity > 0:
		q.smallBytes.Store(max((st.Capacity-st.BacklogBytes)/4, step/2))
	}
	return st
}

// spare returns how many of the given bytes of dead letters may be dropped. A tenth of the capacity is kept. A full
// disk lowers that only to the size of the headroom, because dropping less frees no room for a backlog.
func spare(bytes int64, st *edge.StoreStats) int64 {
	kept := min(st.Quota/10, max(st.Capacity/10, st.Headroom))
	return max(bytes-kept, 0)
}

// room returns the bytes up to which the store lets the queues grow.
func (qs *queueSet) room(store *edge.StoreStats) int64 {
	switch {
	case store.OutOfSpace() && store.BacklogBytes >= store.Capacity: // the queues must not grow into the headroom
		return minQueueSpace
	case store.Capacity > 0 && store.Capacity < store.Quota:
		// Dead entries add up to half as much again, so the queues take half of the store.
		return max(store.Capacity/3, minQueueSpace)
	}
	return qs.QueueQuota
}

// filledItself reports whether the store's own data has taken its space, and not another program. A start
// resets the overrun, so files that have almost reached their limit count too.
func filledItself(store *edge.StoreStats) bool {
	return store.CausedShortage() || store.OutOfSpace() && store.FileBytes > store.FileLimit/8*7
}

// willLimit returns the bytes that all wills may take: an eighth of what the store can hold. Their memory alone would let
// them fill a small store.
func willLimit(store *edge.StoreStats) int64 {
	return max(cmp.Or(store.Capacity, math.MaxInt64)/8, minWillQuota)
}

// fitLocked sets the space of the table. It may grow as a backlog may, and a little into the headroom. If
// the disk or the file limit holds less than the quota, it gets a quarter of the store at most, because neither
// the table nor the queues give up what they have been granted.
func (rs *retainedStore) fitLocked(store *edge.StoreStats) {
	if store.Headroom == 0 { // the store has no limit
		return
	}
	table := rs
	stored := max(table.Bytes-table.DirtyBytes, 0) // the store's statistics do not reflect the rest yet
	rs.space = stored + max(store.Capacity-store.BacklogBytes, store.FreeBytes-store.Headroom/4*3, 0)
	if store.Capacity < store.Quota {
		rs.space = min(rs.space, max((store.Capacity+stored)/4, minQueueSpace))
	}
}
