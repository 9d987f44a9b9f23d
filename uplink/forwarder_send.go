package uplink

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
	"wayside/wire/pulsarpb"
)

// memoryRetryDelay is the delay before a failed memory reservation is retried.
const memoryRetryDelay = 200 * time.Millisecond

// send passes messages to the producer. After an immediate failure it skips the rest, which are
// then in doubt like all other unconfirmed sends.
func (se *sender) send(s *plan.Step, now time.Time) bool {
	w := &se.planner.Window
	items := w.LastSent(s.Count)
	alone := w.InFlight == s.Count
	if alone {
		se.watchdog.Start(now)
	}
	se.budget.window.OnSend(items[0].First, alone, now)
	ctx, stop := se.producer.SendContext(se.link.opts.ReceiptTimeout)
	defer stop()
	if first := items[0].First; alone && first+1 < se.planner.Recovery.StoredBelow && se.reorderLoggedAt != se.planner.Recovery.StoredBelow {
		se.reorderLoggedAt = se.planner.Recovery.StoredBelow
		se.logger().Warn("the cloud refused a send and stored later ones; resending it out of order", "index", first, "stored_up_to", se.reorderLoggedAt-1)
	}
	request := se.request(plan.TotalSize(items))
	start, size := se.link.window.OnSend(request, now), 0
	for i := range items {
		size += items[i].Size
		items[i].Msg.sendEnd = start + uint64(se.onWire(size))
	}
	se.lastSend = start + uint64(request.Bytes)
	bytes, frames := 0, 1
	for i := 0; i < len(items) && !se.producer.HasFailed(); i++ {
		it := &items[i]
		m := se.outgoing(it)
		switch {
		case !s.Batch:
			se.setDeliverAt(it, &m)
		case i == 0:
			m.SequenceID = int64(s.SequenceID)
		}
		bytes += it.Size
		se.oversizedBuffer = se.oversizedBuffer || it.BatchOfOne && it.Size > largeBatchBuffer
		se.producer.Send(ctx, it.First, it.Size, frames, &m)
		if s.Batch {
			frames = 0
		}
	}
	se.link.dataCap.Release(se.reserved)
	se.reserved = 0
	if s.Flush && !se.producer.HasFailed() {
		se.producer.Flush()
	}
	se.lastUsed = now
	se.counters.Update(func(total *api.TopicCounters) { total.SubmittedBytes += int64(bytes) })
	se.nextSendAt = now.Add(se.chargeRateLimits(bytes, now))
	return true
}

// setDeliverAt makes the client send m unbatched, with its delivery time if it has one. A message
// with a schema is sent as a batch of one instead, which preserves its schema version.
func (se *sender) setDeliverAt(it *item, m *remote.Message) {
	switch {
	case it.Msg.deliverAt != 0:
		m.DeliverAt = time.UnixMilli(clampTime(it.Msg.deliverAt))
	case !it.BatchOfOne:
		m.DeliverAt = remote.Unbatched()
	}
}

// onSendResult handles the receipt or failure of a send.
func (se *sender) onSendResult(e *event, now time.Time) {
	if e.producer != se.producer || se.producer == nil {
		return
	}
	if e.err != nil {
		if !se.handleUnsendable(e, now) {
			se.sendFailed(e, now)
		}
		return
	}
	var sent, bytes int64
	w := &se.planner.Window
	windowFull := (4*w.SentBytes >= 3*se.budget.windowBytes() || 4*w.InFlight >= 3*se.planner.Limits.MaxSingles) && !now.Before(se.nextSendAt)
	for i := range len(e.before) + 1 {
		index := e.index
		if i < len(e.before) {
			index = e.before[i]
		}
		it := w.At(index)
		switch se.planner.OnReceipt(index, e.id) {
		case plan.ReceiptConflict:
			se.onSequenceConflict(index, now)
			return
		case plan.ReceiptUnproven:
			se.closeProducer()
			return
		case plan.ReceiptUnexpected:
			continue
		case plan.ReceiptDuplicate:
			se.counters.Update(func(total *api.TopicCounters) { total.Duplicates++ })
			se.budget.window.OnDuplicate(index)
		case plan.ReceiptStored:
			se.provenName = se.openedName
			se.budget.window.OnAck(index, windowFull, now)
			sent, bytes = sent+1, bytes+int64(it.Size)
		}
		se.ackedBytes, se.lastAcked = se.ackedBytes+it.Size, it.Msg.sendEnd
	}
	se.planner.Limits.MaxSingles = min(se.budget.window.Scale(se.link.opts.BatchMessages), se.link.opts.WindowMessages)
	se.counters.Update(func(total *api.TopicCounters) {
		total.Sent += sent
		total.SentBytes += bytes
	})
}

// onSequenceConflict handles a cloud that knows a sequence ID which was never sent under this
// producer name. The message does not count as delivered. Only if the cloud has stored a message of
// this sender under the name does that prove a second sender. Otherwise this store may have sent
// the ID and then lost its last writes.
func (se *sender) onSequenceConflict(index uint64, now time.Time) {
	se.closeProducer()
	if se.openedName == se.provenName {
		se.onNameConflict(now, "the cloud has a sequence ID that this device never sent", "index", index)
		return
	}
	const cause = "the cloud has messages that this store has no record of sending: " + rollbackCauses
	se.logger().Warn(cause+"; continuing under a new producer name", "name", se.planner.CurrentName(), "index", index)
	se.counters.Update(func(total *api.TopicCounters) { total.Rollbacks++ })
	se.abandonName(now, cause)
}

// rollbackCauses says how a store can be older than what it has forwarded.
const rollbackCauses = "the storage device has lost its last writes, or an older disk image was started"

// maxEpochJump bounds the random epoch increment after a name conflict.
const maxEpochJump = 1 << 20

// onNameConflict handles another sender that uses the producer name.
func (se *sender) onNameConflict(now time.Time, cause string, attrs ...any) {
	cause += ": another device uses the same edge ID"
	se.logger().With("name", se.planner.CurrentName()).Error(cause+"; continuing under a new producer name", attrs...)
	se.counters.Update(func(total *api.TopicCounters) { total.NameConflicts++ })
	se.abandonName(now, cause)
}

// abandonName gives up the producer name and continues with a new epoch.
func (se *sender) abandonName(now time.Time, cause string) {
	se.planner.Recovery.OnNameConflict(nextIndex(se.cursor.topic), rand.Uint64N(maxEpochJump))
	se.backOff(now, se.link.opts.BackoffMax, api.BackingOff, cause)
}

// shortfall is the reason why a data cap reservation was denied.
type shortfall int32

const (
	shortfallNone      shortfall = iota
	shortfallTemporary           // it lasts until the persisted usage bound is raised, or measurements replace estimates
	shortfallMonth               // it lasts until the next month
)

// reserveDataCap reserves the wire cost of a send and reports whether it was granted.
func (se *sender) reserveDataCap(bytes, frames int) bool {
	bytesOnWire := datacap.WireCost(bytes, frames)
	granted, final := se.link.dataCap.Reserve(bytesOnWire, se.route.High())
	switch {
	case granted:
		se.reserved, se.shortfall = bytesOnWire, shortfallNone
	case final:
		se.shortfall = shortfallMonth
	default:
		se.shortfall = shortfallTemporary
	}
	return granted
}

// trickleBytes is the window size up to which a topic bypasses the shared window's queue. The tail
// of a backlog does not bypass it, because many backlogs may end at the same time.
const trickleBytes = 4 << 10

// fitsWindow reports whether the topic's window has room for a send. A large send may overshoot the
// window. Otherwise each would be in flight alone, and the window could never grow.
func (se *sender) fitsWindow(bytes, frames int) bool {
	w, window := &se.planner.Window, se.budget.windowBytes()
	if se.budget.window.Draining && w.InFlight > 0 {
		se.planner.FlushDue = true // no next batch will close the open one
		return false
	}
	mayOvershoot := bytes > window/4 && w.SentBytes < window
	if frames == 1 && (w.InFlight <= se.planner.OpenBatch || mayOvershoot) {
		return true
	}
	return w.SentBytes+bytes <= window
}

// minCompressedPercent bounds how far compression stretches the shared window, and so the client's memory.
const minCompressedPercent = 6

// fitToLink sizes new batches for the link's rate. On a slow link, sends count with their compressed
// size. On a fast one, the shared window bounds memory, so they count in full.
func (se *sender) fitToLink() {
	if se.producer != nil && se.producer.CompressedPercent() > 0 {
		se.compressedPercent = max(se.producer.CompressedPercent(), minCompressedPercent)
	}
	bytes, slow := se.link.window.BatchBytes()
	se.wirePercent = 100
	if slow && se.compressedPercent > 0 {
		se.wirePercent = se.compressedPercent
	}
	se.linkBatchBytes = int(min(int64(bytes)*100/int64(se.wirePercent), math.MaxInt32))
	se.planner.FitBatchesToLink(se.linkBatchBytes)
}

// onWire estimates the size on the link of messages of the given size.
func (se *sender) onWire(bytes int) int { return int((int64(bytes)*int64(se.wirePercent) + 99) / 100) }

// request describes a send of the given size to the shared window.
func (se *sender) request(bytes int) flow.Request {
	return flow.Request{Sender: se.mailbox.wakeups, High: se.route.High(), Bytes: se.onWire(bytes)}
}

// maySend reports whether the topic's window, the shared window and the data cap allow a send.
func (se *sender) maySend(bytes, frames int) bool {
	if !se.fitsWindow(bytes, frames) {
		return false
	}
	moreStored := se.budget.full.Load() && !se.planner.CaughtUp
	se.budget.draining = se.budget.draining || se.planner.Window.Bytes > trickleBytes || moreStored
	request := se.request(bytes)
	if se.planner.OpenBatch > 0 {
		request.Held = request.Bytes // full batches have about the same size
	}
	if frames > 1 && bytes > se.linkBatchBytes { // the planner then offers a single message
		return false
	}
	if se.queued || se.budget.draining && !se.link.window.Admit(request, se.now) {
		se.queued, se.planner.FlushDue = true, true // no next batch will close the open one soon
		return false
	}
	se.planner.LinkSaturated = se.link.window.Saturated(request.Bytes)
	return se.reserveDataCap(bytes, frames)
}

// maxRefusals is how many times in a row the cloud must answer a send with NotAllowedError, for an
// unknown reason, before the refusal is taken as permanent.
const maxRefusals = 3

// sendFailed handles the first failed send of a producer, and closes the producer.
func (se *sender) sendFailed(e *event, now time.Time) {
	kind, reason := remote.Classify(e.err), remote.DescribeError(e.err, "")
	tooLarge := remote.IsTooLarge(e.err)
	if refusal, ok := errors.AsType[*remote.SendError](e.err); ok {
		se.counters.Update(func(total *api.TopicCounters) { total.Refusals++ })
		kind, reason = se.classifySendError(refusal)
	}
	if kind != remote.ClassPoison {
		se.fail(kind, reason, now)
		return
	}
	se.link.window.OnLoss(se.lastSend) // no receipt will free its share of the send window
	se.closeProducer()
	se.planner.OnRejected(e.index, reason, tooLarge)
}

// classifySendError classifies a SEND_ERROR and describes it.
func (se *sender) classifySendError(e *remote.SendError) (class remote.ErrorClass, reason string) {
	reason = fmt.Sprintf("the cloud refused a send with %v: %s", e.Code, e.Message)
	switch {
	case e.TooLarge():
		return remote.ClassPoison, "larger than the maxMessageSize of the cloud topic"
	case e.DelayTooLong():
		return remote.ClassPoison, reason
	case e.Code != pulsarpb.ServerError_NotAllowedError:
		return remote.ClassifyServerError(e.Code.String()), reason
	case se.refusedSequence != e.Sequence:
		se.refusedSequence, se.refusals = e.Sequence, 0
	}
	se.refusals++
	if se.refusals < maxRefusals {
		return remote.ClassRefused, reason
	}
	se.refusals = 0
	return remote.ClassPoison, reason
}
