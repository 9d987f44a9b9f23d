package mqtt

import (
	"errors"
	"slices"

	"wayside/edge"
	"wayside/edge/frontend/mqtt/internal/seqlist"
)

// minQueueSpace is the disk space that the queues get however full the store is, unless their quota is less.
const minQueueSpace = 1 << 20

// queueSpace is the state with which a queueSet limits its disk space. A message is live while an audience
// lists it. The log can only be trimmed from its start, so a compaction moves the oldest live messages to its
// end once enough dead ones have gathered behind them.
type queueSpace struct {
	limit    int64 // limits live: the quota, or less while the store is short of space
	live     int64 // bytes, as of the last maintenance
	appended int64 // bytes since then
	maxDead  int64 // see edge.StoreStats.MaxGarbage
	isShort  bool  // see edge.StoreStats.OutOfSpace
	isBehind bool  // the store is short of space, and a compaction is due
	disk     edge.SpaceLimit

	offset     int64       // bytes of all entries that the log has ever had
	milestones []milestone // ascending; the first is not after the first live entry

	compacting bool // a step is in progress
	moves      int  // completed moves

	saved       milestone // the end of the log when the index was saved
	savedStart  milestone // the first live entry at that time
	savedBytes  int64     // size of the saved index
	savingIndex bool
	evicted     bool // messages were evicted since the index was saved
	trimming    bool
}

// threshold returns the number of bytes that are worth trimming.
func (sp *queueSpace) threshold() int64 { return min(max(sp.limit/16, 4<<10), 1<<20) }

// room returns the bytes up to which the store lets the queues grow.
func (qs *queueSet) room(store *edge.StoreStats) int64 {
	switch {
	case qs.srv.replayOnly:
	case store.OutOfSpace() && store.BacklogBytes >= store.Capacity: // the queues must not grow into the headroom
		return minQueueSpace
	case store.Capacity > 0 && store.Capacity < store.Quota:
		// Dead entries add up to half as much again, so the queues take half of the store.
		return max(store.Capacity/3, minQueueSpace)
	}
	return qs.srv.opts.QueueQuota
}

// filledItself reports whether the store's own data has taken its space, and not another program. A start
// resets the overrun, so files that have almost reached their limit count too.
func filledItself(store *edge.StoreStats) bool {
	return store.CausedShortage() || store.OutOfSpace() && store.FileBytes > store.FileLimit/8*7
}

// maintainLocked retries failed writes, enforces the limits and frees finished entries.
func (qs *queueSet) maintainLocked(store edge.StoreStats) {
	sp := &qs.space
	isStuck := errors.Is(qs.failure, edge.ErrStoreFull) && filledItself(&store) && !store.Reclaiming
	qs.retryLocked()
	qs.absent, qs.cache = 0, nil // permissions may have changed
	for _, q := range qs.all {
		if !q.active {
			qs.absent += int64(len(q.open))
		}
		if q.saveWanted {
			q.saveLocked()
		}
	}
	sp.maxDead, sp.isShort = store.MaxGarbage(), store.OutOfSpace()
	isIdle := !qs.changed && !qs.stalled() && !isStuck
	var memory int64
	if !isIdle {
		qs.changed, sp.appended = false, 0
		memory = qs.sweepLocked()
	}
	quota := qs.srv.opts.QueueQuota
	sp.limit = min(quota, sp.disk.Update(sp.live, qs.room(&store)))
	if isIdle {
		return
	}
	// Pending copies cannot be evicted yet. If they counted, the smallest queues would lose messages in their place.
	if excess := sp.live - qs.copying - sp.limit; excess > 0 {
		if sp.limit == quota { // evictions are rare that way
			excess += quota / 16
		}
		qs.evictLocked(excess, diskCost)
		memory = qs.sweepLocked()
	}
	if limit := qs.srv.broker.Memory().Limit() / 8; memory > limit {
		qs.evictLocked(memory-limit+limit/16, func(a *audience, part seqlist.Total) int64 {
			return a.memory() * part.Count / max(a.total().Count, 1)
		})
		qs.sweepLocked()
	}
	if qs.log != nil {
		qs.reclaimLocked(isStuck)
	}
}

// eachFloor calls visit with each audience and the first sequence number that one of the selected queues
// needs of it. Messages that are not durable yet always count as needed.
func (qs *queueSet) eachFloor(selected func(*queue) bool, visit func(a *audience, floor int64)) {
	for _, f := range qs.feeds {
		f.scratch = lastSeq
	}
	for _, q := range qs.all {
		if selected(q) {
			first := q.firstNeeded()
			for _, l := range q.links {
				l.feed.scratch = min(l.feed.scratch, max(first, l.from))
			}
		}
	}
	for _, a := range qs.audiences {
		floor := qs.durableSeq
		for _, f := range a.feeds {
			if len(f.links) > 0 {
				floor = min(floor, f.scratch)
			}
		}
		visit(a, floor)
	}
}

// sweepLocked forgets the messages that no queue needs. It returns the memory of the index.
func (qs *queueSet) sweepLocked() (memory int64) {
	for _, q := range qs.all {
		if q.active && !q.hasUnsent() { // it passes the messages that its No Local links skip
			q.next = max(q.next, qs.durableSeq)
		}
		q.pruneLinksLocked()
	}
	qs.space.live = 0
	emptied := map[*feed]struct{}{}
	qs.eachFloor(func(*queue) bool { return true }, func(a *audience, floor int64) {
		a.messages.Cut(floor)
		if total := a.total(); total.Count > 0 {
			qs.space.live, memory = qs.space.live+total.Size, memory+a.memory()
			return
		}
		delete(qs.audiences, a.hash)
		for _, f := range a.feeds {
			emptied[f] = struct{}{}
		}
	})
	for f := range emptied {
		f.audiences = slices.Clone(slices.DeleteFunc(f.audiences, func(a *audience) bool { return a.total().Count == 0 }))
	}
	qs.cache = nil
	qs.memory.Set(memory)
	return memory
}

// weighLocked returns the cost of all that each queue keeps live, which can be more than it delivers, and the largest.
func (qs *queueSet) weighLocked(cost func(*audience, seqlist.Total) int64) (weights map[*queue]int64, largest int64) {
	weights = make(map[*queue]int64, len(qs.all))
	for _, q := range qs.all {
		first := q.firstNeeded()
		qs.visits++
		var weight int64
		for _, l := range q.links {
			for _, a := range l.feed.audiences {
				if a.visit != qs.visits {
					a.visit = qs.visits
					weight += cost(a, a.messages.Measure(max(first, l.from), lastSeq))
				}
			}
		}
		weights[q], largest = weight, max(largest, weight)
	}
	return weights, largest
}

func diskCost(_ *audience, part seqlist.Total) int64 { return part.Size }

// evictLocked drops messages whose cost adds up to excess. It takes the oldest of those that only the largest
// queues need, so that a queue loses nothing while much larger ones exist.
func (qs *queueSet) evictLocked(excess int64, cost func(*audience, seqlist.Total) int64) {
	weights, level := qs.weighLocked(cost)
	for _, a := range qs.audiences {
		a.cut = firstSeq
	}
	type candidate struct {
		*audience
		floor int64
	}
	for excess > 0 && level > 0 {
		level = level * 7 / 8
		var candidates []candidate
		oldest := qs.durableSeq
		qs.eachFloor(func(q *queue) bool { return weights[q] <= level }, func(a *audience, floor int64) {
			if first := max(a.cut, a.messages.First()); first < floor {
				candidates, oldest = append(candidates, candidate{a, floor}), min(oldest, first)
			}
		})
		costBelow := func(seq int64) (sum int64) {
			for _, c := range candidates {
				sum += cost(c.audience, c.messages.Measure(c.cut, min(seq, c.floor)))
			}
			return sum
		}
		goal, low, high := min(excess, (costBelow(lastSeq)+3)/4), oldest, qs.durableSeq
		for low < high {
			if middle := low + (high-low)/2; costBelow(middle) < goal {
				low = middle + 1
			} else {
				high = middle
			}
		}
		excess -= costBelow(low)
		for _, c := range candidates {
			c.cut = max(c.cut, min(low, c.floor))
		}
	}
	qs.applyCutsLocked()
}

// applyCutsLocked drops the messages below audience.cut, and counts them for each queue.
func (qs *queueSet) applyCutsLocked() {
	for _, q := range qs.all {
		q.evictLocked()
	}
	for _, a := range qs.audiences {
		a.messages.Cut(a.cut)
	}
	qs.space.evicted, qs.changed = true, true
}

// reclaimLocked starts whichever is due of a compaction step, a save of the index and a trim. If isStuck is set,
// the store has no room for a move and will not get any by itself. The largest queues then lose what pins dead entries.
func (qs *queueSet) reclaimLocked(isStuck bool) {
	sp := &qs.space
	audiences, live := qs.lowestLocked()
	start := milestone{qs.end, sp.offset}
	if len(audiences) > 0 && audiences[0].covered < qs.end {
		start = milestone{audiences[0].covered, sp.milestones[sp.milestoneOf(audiences[0].covered)].offset}
	}
	// A message is moved at most once for half as many dead bytes, which bounds the writes. In a store that is
	// short of space, it is an eighth.
	dead := sp.offset - start.offset - live
	isDue := dead > sp.threshold()+min(live, sp.limit/2, max(sp.maxDead, live/8))
	if isBehind := isDue && sp.isShort; isBehind != sp.isBehind {
		sp.isBehind = isBehind
		qs.wakeRouters()
	}
	switch {
	case !isDue:
	case isStuck:
		qs.evictStartLocked()
	case !sp.compacting && !qs.stalled():
		sp.compacting = true
		qs.srv.loader.addLocked(qs)
	}
	// The index is saved for at least four times its size. That also bounds what a start has to read.
	freed, worthwhile := start.offset-sp.savedStart.offset, max(sp.threshold(), 4*sp.savedBytes)
	isUrgent := freed > 0 && (sp.evicted && freed >= sp.limit/32 || qs.stalled() || isStuck || live == 0 && freed >= sp.threshold())
	if isUrgent || max(freed, sp.offset-sp.saved.offset) >= worthwhile {
		qs.saveIndexLocked(start)
	}
	if qs.trimLocked(sp.savedStart.index) {
		qs.changed = true
	}
}

// evictStartLocked drops the messages that the next compaction step would move, and the older ones of their audiences.
// Only the largest queues give way: it keeps what a queue needs that has at most half of the largest, or minQueueSpace.
func (qs *queueSet) evictStartLocked() {
	for _, a := range qs.audiences {
		a.cut = firstSeq
	}
	moves, _ := qs.planLocked()
	for _, mv := range moves {
		mv.audience.cut = mv.entries[len(mv.entries)-1].Seq + 1
	}
	weights, largest := qs.weighLocked(diskCost)
	isSmall := func(q *queue) bool { return weights[q] <= max(largest/2, minQueueSpace) }
	qs.eachFloor(isSmall, func(a *audience, floor int64) { a.cut = min(a.cut, floor) })
	qs.applyCutsLocked()
}
