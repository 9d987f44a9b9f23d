package mqtt

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"sort"
	"time"

	"wayside/edge"
)

const (
	queueOwner  = "mqtt"   // owner in the names of the queues' logs
	queueCursor = "queue"  // name of a queue's one cursor
	copyBits    = 16       // low bits of a copy's sequence ID that number the copies of one message
	queueIDs    = 1 << 15  // packet IDs from 1 that are derived from queue indexes
	queueBytes  = 2 << 10  // memory of a queue with its open log
	entryBytes  = 64       // disk space of a queue entry without its data
	copyBytes   = 512      // memory of a copy that is not durable yet, without its data
	maxReady    = 64 << 10 // bytes of new copies that stay in memory to be sent
)

// queue holds the deliveries of a session or a shared subscription on disk. An entry is identified
// by its index, the number of entries before it.
//
// The entries below next are finished, except for those in open. An open entry is in one of three
// places: in replay, to be read again; in ready, in memory; or with a connection.
type queue struct {
	srv     *Server
	id      uint64
	session *session // the owner is a session or a group
	group   *group
	log     edge.Log // nil until it is open
	closed  bool

	// Writing.
	pending   []*queuedCopy // not durable yet
	submitted int           // leading elements of pending that the log has
	refused   int           // how many of those it has refused
	failed    bool          // opening or appending has failed; maintenance retries
	copied    []int64       // by log number: the highest sequence ID before the server started
	end       int64         // index after the last durable entry

	// Reading.
	next          int64
	open          []*slot // ascending
	replay, ready []*slot
	readyBytes    int64
	uncertainEnd  int64 // entries below this index may have been sent before a crash
	generation    int   // changes when a read in progress becomes obsolete
	scheduled     bool  // the loader has the queue in its list

	// Saving the cursor.
	dirty      bool    // the store will call cursorState
	saving     bool    // a save with confirmation is in progress
	received   []*slot // wait for such a save before their PUBREL
	savedFloor int64   // no entry below this index is open in the saved cursor
	trimming   bool
}

// slot is a delivery that was read from a queue or sent, and is not finished.
type slot struct {
	delivery // msg is nil unless it is in memory
	queue    *queue
	index    int64
	state    slotState
	evicted  bool  // its entry may be gone, so it cannot be sent again
	finished bool  // no longer in queue.open
	conn     *conn // that it is assigned or sent to, or nil
	packetID uint16
	sentAt   time.Duration // since the server started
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
	return sl.state != slotUnsent || sl.index < sl.queue.uncertainEnd
}

func compareSlots(a, b *slot) int { return cmp.Compare(a.index, b.index) }

// queuedCopy is a delivery on its way into a queue.
type queuedCopy struct {
	delivery
	entry edge.Message
	epoch *copyEpoch
}

func (q *queue) name() edge.TopicName { return edge.QueueLogName(queueOwner, formatID(q.id)) }

// hasUnsent reports whether a new delivery has to go through the queue to keep its order.
func (q *queue) hasUnsent() bool {
	return q != nil && len(q.pending)+len(q.replay)+len(q.ready)+int(q.end-q.next) > 0
}

// backlog returns the number of unfinished deliveries.
func (q *queue) backlog() int64 {
	if q == nil {
		return 0
	}
	return int64(len(q.pending)+len(q.open)) + q.end - q.next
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
		c.wakeWriterLocked()
	}
}

// appendLocked adds a copy of a message, unless it was added before a restart. number distinguishes
// several copies of the same message.
func (q *queue) appendLocked(d delivery, src source, number int) {
	if queues := &q.srv.queues; src.router == nil && queues.congested() && queues.stalled() {
		q.countDropLocked(dropQueueFull, 1) // only a stored message can wait until the store recovers
		return
	}
	entry := edge.Message{Meta: edge.EntryMetadata{Messages: 1, Annotation: d.annotation()}}
	if src.router != nil {
		sequence := int64(src.index)<<copyBits | int64(number)
		if src.isReplay() && q.copied != nil && sequence <= q.copied[src.router.log.number] {
			return
		}
		entry.Sequenced, entry.Meta.Producer = true, src.router.incarnation
		entry.Meta.SequenceID, entry.Meta.HighestSequenceID = sequence, sequence
	}
	entry.Data = d.msg.encode()
	c := &queuedCopy{delivery: d, entry: entry}
	q.srv.queues.beginCopy(c)
	q.pending = append(q.pending, c)
	q.submitLocked()
}

// submitLocked hands the pending copies to the log, if it can take them.
func (q *queue) submitLocked() {
	for ; q.log != nil && !q.failed && q.submitted < len(q.pending); q.submitted++ {
		q.log.Append(q.pending[q.submitted].entry, q.appended)
	}
}

// appended is the callback of an append.
func (q *queue) appended(_ edge.Entry, err error) {
	s := q.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	// A retry would not help a copy that is too large, or a log that is damaged.
	permanent := q.refused == 0 && (errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrBadRequest))
	switch {
	case q.closed:
		return
	case err != nil && !permanent:
		q.refused++
		s.queues.setFailedLocked(q, err)
		return
	}
	c := popFront(&q.pending)
	q.submitted--
	s.queues.endCopyLocked(c)
	if err != nil {
		q.countDropLocked(dropDamaged, 1)
		return
	}
	q.end++
	// If nothing precedes the copy, it is sent from memory instead of being read back.
	if q.next == q.end-1 && len(q.replay) == 0 && q.hasConsumer() && q.readyBytes < maxReady && s.buffers.fits(q.readyBytes, c.msg) {
		q.makeReadyLocked(q.openNext(), c.delivery)
		q.wakeConsumersLocked()
	}
	q.scheduleLocked()
}

// retryLocked resubmits the pending copies after a failure.
func (q *queue) retryLocked() {
	if q.refused < q.submitted { // the log has yet to refuse the others
		return
	}
	q.submitted, q.refused = 0, 0
	q.srv.queues.clearFailedLocked(q)
	if q.log == nil {
		q.srv.queues.openLocked(q)
		return
	}
	q.log.Recover(func(error) {})
	q.submitLocked()
}

// openNext opens the entry at next.
func (q *queue) openNext() *slot {
	sl := &slot{queue: q, index: q.next}
	q.next++
	q.open = append(q.open, sl)
	return sl
}

func (q *queue) makeReadyLocked(sl *slot, d delivery) {
	if d.msg != nil {
		sl.delivery = d
		q.readyBytes += q.srv.buffers.retain(d.msg)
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

// requeueLocked moves the ready slots to replay, and also those of c, which may be nil.
func (q *queue) requeueLocked(c *conn) {
	if q.closed {
		return
	}
	q.generation++
	q.replay, q.ready, q.readyBytes = nil, nil, 0
	var dropped int64
	for _, sl := range slices.Clone(q.open) {
		if sl.conn != nil && sl.conn != c {
			continue
		}
		sl.conn = nil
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
	for _, sl := range slices.Backward(q.replay) {
		if sl.index != q.next-1 || sl.mayBeDuplicate() {
			break
		}
		q.next--
		n++
	}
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

// evictLocked drops the entries below an index. Those in flight are counted only if they turn out
// to be needed again.
func (q *queue) evictLocked(below int64) {
	if q.next < q.uncertainEnd && q.session.subscribesAtQoS2() {
		// The client may have been sent these before a crash, so their packet IDs have to be released.
		for limit := min(below, q.uncertainEnd, q.next+maxInflight); q.next < limit; {
			q.openNext().qos = 2
		}
	}
	dropped := max(below-q.next, 0)
	q.next += dropped
	for _, sl := range q.open {
		sl.evicted = sl.evicted || sl.index < below
	}
	q.countDropLocked(dropQueueFull, dropped)
	q.requeueLocked(nil)
	q.markDirtyLocked()
}

func (q *queue) countDropLocked(cause dropCause, n int64) {
	if q.group != nil {
		q.srv.countDropLocked(cause, n, "subscription", q.group.name)
	} else {
		q.session.countDropLocked(cause, n)
	}
}

// floor returns the index of the first unfinished entry.
func (q *queue) floor() int64 {
	if len(q.open) > 0 {
		return q.open[0].index
	}
	return q.next
}

// firstNeeded returns the index of the first entry that has to stay on disk.
func (q *queue) firstNeeded() int64 {
	if i := slices.IndexFunc(q.open, (*slot).needsEntry); i >= 0 {
		return q.open[i].index
	}
	return q.next
}

// positionOf returns the position of the entry with an index, or false if it is not stored.
func positionOf(ledgers edge.LedgerList, index int64) (edge.Position, bool) {
	i := sort.Search(ledgers.Len(), func(i int) bool { return ledgers.At(i).EntriesBefore+ledgers.At(i).Entries() > index })
	if i == ledgers.Len() {
		return ledgers.End().Next(), false
	}
	info := ledgers.At(i)
	return edge.Position{Ledger: info.Ledger, Entry: info.First + max(index-info.EntriesBefore, 0)}, index >= info.EntriesBefore
}

// markDelete returns the position up to which entries may be deleted.
func (q *queue) markDelete(ledgers edge.LedgerList) edge.Position {
	p, _ := positionOf(ledgers, q.firstNeeded())
	return p.Before()
}

// diskBytes estimates the disk space of the entries that are still needed.
func (q *queue) diskBytes() int64 {
	if q == nil || q.log == nil || q.backlog() == 0 {
		return 0
	}
	ledgers := q.log.Ledgers()
	return ledgers.BytesBetween(q.markDelete(ledgers), ledgers.End()) + (q.end-q.firstNeeded())*entryBytes
}

// trimLocked frees finished entries once they take threshold bytes. It reports whether it has begun
// anything.
func (q *queue) trimLocked(threshold int64) bool {
	if q.log == nil || q.trimming {
		return q.trimming
	}
	ledgers := q.log.Ledgers()
	mark := q.markDelete(ledgers)
	if ledgers.BytesBetween(ledgers.Start(), mark)+ledgers.EntriesBetween(ledgers.Start(), mark)*entryBytes < threshold {
		return false
	}
	done := func(error) { // a failure is retried
		q.srv.mu.Lock()
		defer q.srv.mu.Unlock()
		q.trimming = false
	}
	switch {
	case len(ledgers.Closed) == 0:
		q.log.Roll(done)
	case !mark.Less(ledgers.Closed[0].End()):
		q.log.Trim(mark.Next(), done)
	default:
		return false
	}
	q.trimming = true
	return true
}

// markDirtyLocked schedules a save of the cursor within the store's save interval.
func (q *queue) markDirtyLocked() {
	q.srv.queues.changed = true
	if !q.dirty && q.log != nil && !q.closed {
		q.dirty = true
		q.log.SaveCursor(queueCursor, q.cursorState, nil)
	}
}

// saveLocked saves the cursor now. Afterwards it sends PUBREL for the PUBRECs that it has recorded,
// and packet IDs of finished entries can be reused.
func (q *queue) saveLocked() {
	if q.saving || q.closed || len(q.received) == 0 && q.savedFloor == q.floor() {
		return
	}
	received, floor := q.received, q.floor()
	q.saving, q.received = true, nil
	q.log.SaveCursor(queueCursor, q.cursorState, func(err error) {
		q.srv.mu.Lock()
		defer q.srv.mu.Unlock()
		q.saving = false
		if q.closed {
			return
		}
		if err != nil {
			q.received = append(received, q.received...)
			q.srv.queues.changed = true // maintenance retries
			return
		}
		q.savedFloor = floor
		for _, sl := range received {
			sl.state = slotReleased
			if sl.conn != nil && !sl.finished {
				sl.conn.sendReleaseLocked(sl.packetID)
			}
		}
		if len(q.received) > 0 {
			q.saveLocked()
		}
		q.wakeConsumersLocked()
	})
}

// mayUseIDLocked reports whether the packet ID of an entry is free, also after a crash. If it is
// not, the next save may free it.
func (q *queue) mayUseIDLocked(index int64) bool {
	if index >= q.savedFloor+queueIDs || q.floor() >= q.savedFloor+queueIDs/2 {
		q.saveLocked()
	}
	return index < q.savedFloor+queueIDs
}

// Flags of a run of open entries in a cursor's attachment, above the two bits of their state.
const (
	runQoS2 = 4 << iota
	runEvicted
)

func (sl *slot) runFlags() byte {
	return byte(sl.state) | flagIf(sl.qos == 2, runQoS2) | flagIf(sl.evicted, runEvicted)
}

// cursorState runs on the store's goroutine. The attachment consists of uvarints:
//
//	next { next-firstIndex count flags }...
//
// with one triple for each run of consecutive open entries that have the same flags.
func (q *queue) cursorState() edge.CursorState {
	q.srv.mu.Lock()
	defer q.srv.mu.Unlock()
	q.dirty = false
	b := binary.AppendUvarint(nil, uint64(q.next))
	for rest := q.open; len(rest) > 0; {
		first, n := rest[0], 1
		for n < len(rest) && rest[n].index == first.index+int64(n) && rest[n].runFlags() == first.runFlags() {
			n++
		}
		b = append(binary.AppendUvarint(binary.AppendUvarint(b, uint64(q.next-first.index)), uint64(n)), first.runFlags())
		rest = rest[n:]
	}
	return edge.CursorState{MarkDelete: q.markDelete(q.log.Ledgers()), Attachment: b}
}

// restoreLocked initializes the queue from its log and the attachment of its cursor. Without a
// usable attachment, it starts at the first stored entry.
func (q *queue) restoreLocked(log edge.Log, attachment []byte) {
	ledgers := log.Ledgers()
	q.log, q.end = log, ledgers.Open.EntriesBefore+ledgers.Open.Entries()
	d := decoder{rest: attachment}
	next := int64(d.number())
	for len(d.rest) > 0 {
		first, count, flags := next-int64(d.number()), int64(d.number()), byte(d.number())
		for index := max(first, 0); index < min(first+count, next, q.end); index++ {
			sl := &slot{queue: q, index: index, state: slotState(flags & 3), evicted: flags&runEvicted != 0}
			if sl.state == slotReceived {
				sl.state = slotReleased
			}
			if flags&runQoS2 != 0 {
				sl.qos = 2
			}
			q.open = append(q.open, sl)
		}
	}
	q.next = min(max(next, ledgers.At(0).EntriesBefore), q.end)
	if d.failed {
		q.open, q.next = nil, ledgers.At(0).EntriesBefore
	}
	q.savedFloor = q.floor()
	if q.session != nil && q.session.interrupted {
		q.uncertainEnd = q.end
	}
	q.requeueLocked(nil)
}
