package mqtt

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/frontend/mqtt/internal/seqlist"
	"wayside/edge/varint"
)

const (
	queueIDs   = 1 << 15  // packet IDs from 1 that are derived from the indexes of slots
	queueBytes = 300      // memory of a queue without its links and slots
	maxReady   = 64 << 10 // bytes of new copies that stay in memory to be sent
)

// queue is the cursor of a session or a shared subscription in the messages of its links.
//
// The messages below next are finished, except for those with a slot in open. A slot is in one of three
// places: in replay, to be read again; in ready, in memory; or with a connection.
type queue struct {
	srv     *Server
	id      uint64
	session *session // the owner is a session or a group
	group   *group
	links   []*link
	visit   uint64 // see feedIndex.visits
	noLocal bool   // a link has had that option
	closed  bool

	// Reading.
	next          int64   // sequence number
	nextIndex     int64   // the index of the next slot
	earlySlots    int64   // how many of the last slots, open or finished, have a copy that is not durable
	open          []*slot // ascending
	replay, ready []*slot
	readyBytes    int64
	uncertainEnd  int64 // messages below this sequence number may have been sent before a crash
	generation    int   // changes when a read in progress becomes obsolete
	scheduled     bool  // the loader has the queue in its list

	// While it has a consumer.
	active  bool
	behind  bool  // there may be durable messages from next on
	awaited int64 // the sequence number after its last message that was not durable yet

	// Saving the cursor.
	stored     bool    // the store may have it
	dirty      bool    // the store will call cursorState
	saving     bool    // a save with confirmation is in progress
	saveWanted bool    // slots wait for another one
	received   []*slot // wait for such a save before their PUBREL
}

// slot is a delivery that was read from a queue or sent, and is not finished.
type slot struct {
	delivery // msg is nil unless it is in memory
	queue    *queue
	audience *audience // lists its message, unless it is evicted
	seq      int64
	index    int64 // numbers the slots of a queue
	state    slotState
	repeat   bool // the slot before it has the same message
	recorded bool // the saved cursor has it, so its packet ID is the same after a crash
	evicted  bool // its entry may be gone, so it cannot be sent again
	finished bool // no longer in queue.open
	packetID uint16
	writer   *connWriter   // the writer that it is assigned to or was sent by, or nil
	sentAt   time.Duration // the server's uptime
}

type slotState byte

const (
	slotUnsent   slotState = iota
	slotSent               // PUBLISH was sent
	slotReceived           // PUBREC has arrived, but is not saved yet
	slotReleased           // PUBREL may be sent
)

// needsEntry reports whether the slot's message may have to be sent again.
func (sl *slot) needsEntry() bool { return sl.state <= slotSent && !sl.evicted }

// mayBeDuplicate reports whether the client may have received the slot's message before.
func (sl *slot) mayBeDuplicate() bool {
	return sl.state != slotUnsent || sl.seq < sl.queue.uncertainEnd
}

func compareSlots(a, b *slot) int { return cmp.Compare(a.index, b.index) }

// hasUnsent reports whether a new delivery has to go through the queue to keep its order. The queue must
// have a consumer.
func (q *queue) hasUnsent() bool {
	return q != nil && (q.behind || q.awaitsCopy() || len(q.replay)+len(q.ready) > 0)
}

// awaitsCopy reports whether the queue has a message that gets its slots only when its copy is durable.
func (q *queue) awaitsCopy() bool { return q.awaited > max(q.next, q.srv.queues.durableSeq) }

// canTake reports whether m fits into ready, and no message has to be read before it.
func (q *queue) canTake(m *message) bool {
	hasRoom := q.readyBytes < maxReady && q.srv.buffers.fits(q.readyBytes, m)
	return hasRoom && !q.behind && len(q.replay) == 0
}

// measure sums the queue's messages from a sequence number on, up to the one that limit returns for their
// audience. A message counts once, however many links it has.
func (q *queue) measure(from int64, limit func(*audience) int64) (sum seqlist.Total) {
	ix := &q.srv.queues.feedIndex
	ix.visits++
	if byStart := func(a, b *link) int { return cmp.Compare(a.from, b.from) }; !slices.IsSortedFunc(q.links, byStart) {
		slices.SortFunc(q.links, byStart)
	}
	for _, l := range q.links {
		for _, a := range l.feed.audiences {
			if a.visit != ix.visits {
				a.visit, a.covered = ix.visits, from
			}
			if !l.skips(a) {
				part := a.messages.Measure(max(a.covered, l.from), min(l.to, limit(a)))
				sum.Count, sum.Size, a.covered = sum.Count+part.Count, sum.Size+part.Size, max(a.covered, l.to)
			}
		}
	}
	return sum
}

func unlimited(*audience) int64 { return lastSeq }

// backlog returns the number of unfinished deliveries.
func (q *queue) backlog() int64 {
	if q == nil {
		return 0
	}
	return int64(len(q.open)) + q.measure(q.next, unlimited).Count
}

// diskBytes estimates the disk space of the messages that the queue still needs. Others may share them.
func (q *queue) diskBytes() int64 {
	if q == nil {
		return 0
	}
	return q.measure(q.firstNeeded(), unlimited).Size
}

// hasConsumer reports whether a client is connected that takes the queue's messages.
func (q *queue) hasConsumer() bool {
	if q.group != nil {
		return q.group.hasConnectedMember()
	}
	return q.session.conn != nil
}

func (q *queue) wakeConsumersLocked() {
	if q.group != nil {
		q.group.dispatchLocked()
	} else if c := q.session.conn; c != nil {
		c.out.wakeLocked()
	}
}

// noteConsumersLocked must be called when the result of hasConsumer may have changed. q may be nil.
func (q *queue) noteConsumersLocked() {
	if q == nil || q.closed || q.active == q.hasConsumer() {
		return
	}
	q.active = !q.active
	for _, l := range q.links {
		l.setActive(q.active)
	}
	q.behind = q.active && q.measure(q.next, unlimited).Count > 0
	if q.behind {
		q.awaited = q.srv.queues.nextSeq
	}
	q.scheduleLocked()
}

// offerLocked handles a copy that has become durable. If nothing precedes it, it is sent from memory
// instead of being read back.
func (q *queue) offerLocked(c *queuedCopy, links []*link) {
	if c.seq < q.next { // it was taken early
		return
	}

	if !q.canTake(c.msg) {
		q.behind = true
		q.scheduleLocked()
		return
	}
	q.openLocked(c.audience, c.seq, c.msg, deliveriesOf(links, c.msg))
	q.wakeConsumersLocked()
}

// openLocked adds a ready slot for each delivery of the next message.
func (q *queue) openLocked(a *audience, seq int64, m *message, deliveries []deliveryOptions) {
	q.next = seq + 1
	for i, options := range deliveries {
		sl := &slot{delivery: delivery{deliveryOptions: options}, queue: q, audience: a, seq: seq, index: q.nextIndex, repeat: i > 0}
		q.nextIndex++
		q.open = append(q.open, sl)
		q.makeReadyLocked(sl, m)
	}
}

// makeReadyLocked adds a slot to ready. m is nil if only its PUBREL is left to send.
func (q *queue) makeReadyLocked(sl *slot, m *message) {
	if m != nil {
		sl.msg = m
		q.readyBytes += q.srv.buffers.retain(m)
	}
	q.ready = append(q.ready, sl)
}

// takeLocked removes the first ready slot. The caller must release its message.
func (q *queue) takeLocked() *slot {
	sl := popFront(&q.ready)
	if sl.msg != nil {
		q.readyBytes -= sl.msg.size()
	}
	q.scheduleLocked()
	return sl
}

// unloadLocked releases the message of a slot.
func (sl *slot) unloadLocked(b *bufferBudget) {
	if sl.msg != nil {
		b.release(sl.msg)
		sl.msg = nil
	}
}

// finishLocked removes a slot that is in neither replay nor ready.
func (q *queue) finishLocked(sl *slot) {
	if q.closed || sl.finished {
		return
	}
	sl.finished = true
	if q.open[0] == sl {
		popFront(&q.open)
	} else if i, ok := slices.BinarySearchFunc(q.open, sl, compareSlots); ok {
		q.open = slices.Delete(q.open, i, i+1)
	}
	q.markDirtyLocked()
}

// requeueLocked moves the ready slots to replay, and also those of w, which may be nil.
func (q *queue) requeueLocked(w *connWriter) {
	if q.closed {
		return
	}
	q.generation++
	q.replay, q.ready, q.readyBytes = nil, nil, 0
	var dropped int64
	for _, sl := range slices.Clone(q.open) {
		if sl.writer != nil && sl.writer != w {
			continue
		}
		sl.writer = nil
		sl.unloadLocked(&q.srv.buffers)
		if sl.evicted && sl.state <= slotSent {
			dropped++
			if !q.abandonLocked(sl) {
				continue
			}
		}
		q.replay = append(q.replay, sl)
	}
	q.dropReadAhead()
	q.countDropLocked(dropQueueFull, dropped)
	q.scheduleLocked()
}

// dropReadAhead frees the last slots in replay if they were never sent, and moves next back to them.
func (q *queue) dropReadAhead() {
	n := 0
	for i, sl := range slices.Backward(q.replay) {
		later := len(q.replay) - 1 - i
		if sl.index != q.nextIndex-1-int64(later) || sl.mayBeDuplicate() || sl.isEarly() {
			break
		}
		if !sl.repeat {
			n, q.next, q.behind = later+1, sl.seq, q.active
		}
	}
	q.nextIndex -= int64(n)
	q.replay = append([]*slot(nil), q.replay[:len(q.replay)-n]...)
	q.open = append([]*slot(nil), q.open[:len(q.open)-n]...)
}

// abandonLocked gives up the message of a slot that no connection has. It reports whether the slot
// stays open: if the client may hold its QoS 2 packet ID, a PUBREL has to free that.
func (q *queue) abandonLocked(sl *slot) (open bool) {
	sl.unloadLocked(&q.srv.buffers)
	if sl.qos == 2 && sl.mayBeDuplicate() {
		sl.state = slotReleased
		q.markDirtyLocked()
		return true
	}
	q.finishLocked(sl)
	return false
}

// evictLocked drops the messages below audience.cut, before their audiences do. Those in flight are counted
// only if they turn out to be needed again.
func (q *queue) evictLocked() {
	dropped := q.measure(q.next, func(a *audience) int64 { return a.cut }).Count
	affected := dropped > 0
	for _, sl := range q.open {
		if sl.needsEntry() && sl.seq < sl.audience.cut {
			sl.evicted, affected = true, true
			q.markDirtyLocked()
		}
	}
	if affected {
		q.countDropLocked(dropQueueFull, dropped)
		q.requeueLocked(nil)
	}
}

func (q *queue) removeLinkLocked(l *link) {
	q.srv.queues.removeLink(l)
	q.links = slices.DeleteFunc(q.links, func(other *link) bool { return other == l })
}

// discardLinkLocked removes a link that still has messages, and counts them.
func (q *queue) discardLinkLocked(l *link) {
	before := q.measure(q.next, unlimited).Count
	q.removeLinkLocked(l)
	q.countDropLocked(dropQueueFull, before-q.measure(q.next, unlimited).Count)
	q.locateSlots()
	q.requeueLocked(nil)
}

// pruneLinksLocked removes the closed links and the direct ones that have no messages left.
func (q *queue) pruneLinksLocked() {
	q.links = slices.DeleteFunc(q.links, func(l *link) bool {
		if l.sub != nil || !l.isPassed(q.firstNeeded()) {
			return false
		}
		if l.isClosed() && q.session != nil {
			q.session.memory.Set(q.session.memory.Bytes() - l.closedBytes())
		}
		q.srv.queues.removeLink(l)
		return true
	})
}

// locateSlots finds the audience of each slot that needs its message, or else marks it as evicted.
func (q *queue) locateSlots() {
	for _, sl := range q.open {
		if sl.needsEntry() {
			sl.audience = q.audienceWith(sl.seq)
			sl.evicted = sl.audience == nil
		}
	}
}

func (q *queue) audienceWith(seq int64) *audience {
	for _, l := range q.links {
		for _, a := range l.feed.audiences {
			if seq >= l.from && seq < l.to && a.messages.Measure(seq, seq+1).Count > 0 {
				return a
			}
		}
	}
	return nil
}

func (q *queue) countDropLocked(cause dropCause, n int64) {
	if q.group != nil {
		q.srv.countDropLocked(cause, n, "subscription", q.group.name)
	} else {
		q.session.countDropLocked(cause, n)
	}
}

// floor returns the index of the first unfinished slot.
func (q *queue) floor() int64 {
	if len(q.open) > 0 {
		return q.open[0].index
	}
	return q.nextIndex
}

// firstNeeded returns the sequence number from which the queue's messages have to stay on disk.
func (q *queue) firstNeeded() int64 {
	if i := slices.IndexFunc(q.open, (*slot).needsEntry); i >= 0 {
		return q.open[i].seq
	}
	return q.next
}

// isDurable reports whether the cursor has to be saved.
func (q *queue) isDurable() bool { return !q.closed && (q.session == nil || q.session.persistent) }

// markDirtyLocked schedules a save of the cursor within the store's save interval.
func (q *queue) markDirtyLocked() {
	qs := &q.srv.queues
	qs.changed = true
	if !q.dirty && q.isDurable() && qs.cursors != nil {
		q.dirty, q.stored = true, true
		qs.cursors.SaveCursor(formatID(q.id), q.cursorState, nil)
	}
}

// flushLocked has a dirty cursor saved before the changes that the store is given later.
func (q *queue) flushLocked() {
	if q.dirty && !q.closed {
		q.srv.queues.cursors.SaveCursor(formatID(q.id), q.cursorState, func(error) {})
	}
}

// saveLocked saves the cursor now. Afterwards the QoS 2 messages that it has recorded can be sent, and so
// can PUBREL for the PUBRECs that it has recorded.
func (q *queue) saveLocked() {
	qs := &q.srv.queues
	q.saveWanted = true
	if q.saving || q.closed || qs.cursors == nil {
		return
	}
	received, ready := q.received, slices.Clone(q.ready)
	q.saving, q.stored, q.saveWanted, q.received = true, true, false, nil
	qs.cursors.SaveCursor(formatID(q.id), q.cursorState, q.srv.locked(func(err error) {
		q.saving = false
		if q.closed {
			return
		}
		if err != nil { // maintenance retries
			q.received, q.saveWanted = append(received, q.received...), true
			return
		}
		for _, sl := range ready {
			sl.recorded = true
		}
		for _, sl := range received {
			sl.state = slotReleased
			if sl.writer != nil && !sl.finished {
				sl.writer.sendReleaseLocked(sl.packetID)
			}
		}
		q.saveWanted = false // the writer asks again if it has to
		if len(q.received) > 0 {
			q.saveLocked()
		}
		q.wakeConsumersLocked()
	}))
}

// mayUseIDLocked reports whether the packet ID of a slot is free and, for QoS 2, would be the same after a
// crash. If that needs a save, it begins one.
func (q *queue) mayUseIDLocked(sl *slot) bool {
	if sl.index >= q.floor()+queueIDs {
		return false
	}
	if sl.qos == 2 && !sl.recorded {
		q.saveLocked()
		return false
	}
	return true
}

// Flags of a run of slots in a cursor's attachment, above the two bits of their state.
const (
	runRepeat = 4 << iota
	runEvicted
)

func (sl *slot) runFlags() byte {
	return byte(sl.state) | flagIf(sl.repeat, runRepeat) | flagIf(sl.evicted, runEvicted)
}

// continuesRun reports whether sl is slot n of a run that begins with first.
func (sl *slot) continuesRun(first *slot, n int64) bool {
	isNext := sl.index == first.index+n && sl.seq == first.seq+n
	return isNext && sl.runFlags() == first.runFlags() && sl.deliveryOptions == first.deliveryOptions
}

// cursorState runs on the store's goroutine. The attachment consists of uvarints and strings:
//
//	next nextIndex closedLinks { filter scope from to options noLocal }...
//	{ nextIndex-index next-seq count flags options }...
//
// with one element of the last list for each run of slots. Early slots are left out.
func (q *queue) cursorState() edge.CursorState {
	q.srv.mu.Lock()
	defer q.srv.mu.Unlock()
	q.dirty = false
	var links []byte
	var closed int64
	for _, l := range q.links {
		if l.isClosed() {
			closed++
			links = appendNumbers(varint.AppendBytes(varint.AppendBytes(links, l.feed.filter), l.feed.scope), l.from, l.to)
			links = append(deliveryOptions{l.id, l.qos, l.retainAsPublished}.append(links), flagIf(l.noLocal, 1))
		}
	}

	next := q.next
	if q.earlySlots > 0 {
		next = q.srv.queues.durableSeq
	}
	nextIndex := q.nextIndex - q.earlySlots

	b := append(appendNumbers(nil, next, nextIndex, closed), links...)
	for rest := withoutEarly(q.open); len(rest) > 0; {
		first, n := rest[0], 1
		for n < len(rest) && rest[n].continuesRun(first, int64(n)) {
			n++
		}
		b = first.deliveryOptions.append(appendNumbers(b, nextIndex-first.index, next-first.seq, int64(n), int64(first.runFlags())))
		rest = rest[n:]
	}
	return edge.CursorState{MarkDelete: q.srv.queues.cursors.Ledgers().End(), Attachment: b}
}

func appendNumbers(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// restoreLocked applies the attachment of the queue's cursor, which is empty if it was damaged. The queue then
// starts at its first stored message.
func (q *queue) restoreLocked(attachment []byte) {
	q.stored = true
	d := varint.Decoder{Rest: attachment}
	next, nextIndex := int64(d.Uint()), int64(d.Uint())
	if d.Failed() {
		return
	}
	q.next, q.nextIndex, q.open = next, nextIndex, nil
	for n := d.Uint(); n > 0 && !d.Failed(); n-- {
		key, l := feedKey{filter: d.Text(), scope: d.Text()}, &link{queue: q, from: int64(d.Uint()), to: int64(d.Uint())}
		options := decodeDeliveryOptions(&d)
		l.subscriptionOptions = subscriptionOptions{options.subscriptionID, options.qos, d.Uint() != 0, options.retain}
		q.srv.queues.addLink(key, l)
		if q.session != nil {
			q.session.memory.Set(q.session.memory.Bytes() + l.closedBytes())
		}
	}
	for len(d.Rest) > 0 {
		index, seq, count, flags := nextIndex-int64(d.Uint()), next-int64(d.Uint()), int64(d.Uint()), byte(d.Uint())
		options := decodeDeliveryOptions(&d)
		for i := range min(count, nextIndex-index) {
			if options.qos > 0 || q.group != nil { // other QoS 0 messages are volatile
				q.restoreSlot(index+i, seq+i, flags, options).repeat = flags&runRepeat != 0
			}
		}
	}
}

func (q *queue) restoreSlot(index, seq int64, flags byte, options deliveryOptions) *slot {
	sl := &slot{queue: q, index: index, seq: seq, state: slotState(flags & 3), evicted: flags&runEvicted != 0, recorded: true}
	sl.deliveryOptions = options
	if sl.state == slotReceived {
		sl.state = slotReleased
	}
	q.open = append(q.open, sl)
	return sl
}
