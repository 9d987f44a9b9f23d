package mqtt

import (
	"encoding/binary"
	"slices"

	"wayside/edge"
	"wayside/edge/varint"
)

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
