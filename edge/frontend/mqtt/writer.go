package mqtt

import (
	"math"
	"time"

	"wayside/edge/frontend/mqtt/internal/packet"
	"wayside/edge/memory"
)

// sendLocked queues the packets that were appended to c.control.
func (c *conn) sendLocked(control []byte) {
	if !c.closed {
		c.control = control
		c.wakeWriterLocked()
	}
}

// sendReleaseLocked queues a PUBREL.
func (c *conn) sendReleaseLocked(packetID uint16) {
	c.sendLocked(packet.AppendAck(c.control, c.version, packet.Ack{Type: packet.TypePubrel, ID: packetID}))
}

func (c *conn) wakeWriterLocked() {
	if !c.writing {
		c.writing = true
		go c.writeLoop() // serve waits for it
	}
}

// mayDeliver reports whether messages may be sent. They must not overtake CONNACK or SUBACK.
func (c *conn) mayDeliver() bool {
	return c.acknowledged && !c.closed && c.closeReason == nil && c.pendingSubacks == 0
}

// writeBatch is what the writer writes at once.
type writeBatch struct {
	buf    []byte
	tail   *message // if not nil, its payload follows buf
	denied bool     // a delivery was left out for lack of permission
}

// writeLoop writes until nothing is left.
func (c *conn) writeLoop() {
	s := c.srv
	s.mu.Lock()
	for {
		limit := s.buffers.chunk()
		batch := &writeBatch{}
		if limit > minShare { // otherwise a client that does not read would keep a large buffer
			batch = s.writeBatches.Get().(*writeBatch)
		}
		c.fillLocked(batch, limit)
		more := len(batch.buf) > 0 && c.flushLocked(batch)
		batch.buf = batch.buf[:0]
		if limit > minShare && cap(batch.buf) <= 2*normalShare {
			s.writeBatches.Put(batch)
		}
		if !more {
			break
		}
	}
	if c.closed {
		s.mu.Unlock()
		c.closeWrite()
		s.mu.Lock()
	}
	c.writing = false
	c.changed.Signal()
	s.mu.Unlock()
}

// flushLocked writes a batch with Server.mu released, and reports whether that succeeded.
func (c *conn) flushLocked(batch *writeBatch) bool {
	s := c.srv
	var payload []byte
	c.writeBytes = int64(cap(batch.buf))
	s.buffers.used += int64(cap(batch.buf))
	if batch.tail != nil {
		payload = batch.tail.Payload
		c.writeBytes += int64(len(payload))
		c.writeTail = batch.tail
		c.declareTailLocked()
	}
	if c.closed {
		_ = c.nc.SetWriteDeadline(time.Now().Add(longLinger)) // the write reports a closed socket
	}
	s.mu.Unlock()
	c.traceBatch(batch.buf, payload)
	err := c.write(batch.buf)
	if err == nil {
		err = c.write(payload)
	}
	s.mu.Lock()
	c.writeBytes = 0
	s.buffers.used -= int64(cap(batch.buf))
	if batch.tail != nil {
		s.buffers.release(batch.tail)
		batch.tail, c.writeTail = nil, nil
		c.sending.Hold(0)
	}
	if len(s.loader.blocked) > 0 && s.loader.starved && s.buffers.used <= s.buffers.limit()/4 {
		s.loader.starved = false
		s.loader.resumeLocked()
	}
	if err != nil && !c.closed && c.closeReason == nil && c.timer != nil {
		c.closeReason = err
		c.timer.Reset(lingerTimeout) // the reader may still find a DISCONNECT
	}
	return err == nil
}

// declareTailLocked declares the connection's part of the message whose payload it is writing.
func (c *conn) declareTailLocked() {
	if m := c.writeTail; m != nil {
		c.sending.Hold(m.lease.Bytes() / int64(m.refs))
	}
}

func (c *conn) write(b []byte) error {
	step := sendBufferSize
	if c.recordSize > 0 {
		step = c.recordSize
	}
	for len(b) > 0 {
		n, err := c.nc.Write(b[:min(len(b), step)])
		if err != nil {
			return err
		}
		if b = b[n:]; len(b) > 0 {
			c.lastProgress.Store(int64(c.srv.uptime()))
			c.sending.Advance(n)
		}
	}
	return nil
}

// closeWrite tells the client that nothing follows.
func (c *conn) closeWrite() {
	if c.nc.CloseWrite() != nil {
		_ = c.nc.Close()
	}
}

// fillLocked moves the control packets, and about limit bytes of messages, to batch.
func (c *conn) fillLocked(batch *writeBatch, limit int) {
	if len(c.control) > maxControlBytes {
		c.changed.Signal()
	}
	batch.buf = append(batch.buf, c.control...)
	c.control = c.control[:0]
	if cap(c.control) > 256 {
		c.control = nil
	}
	control := len(batch.buf)
	for c.mayDeliver() && len(batch.buf) < limit && batch.tail == nil && c.addNextLocked(batch, limit) {
	}
	if batch.denied {
		batch.denied = false
		c.session.noteDeniedLocked()
	}
	if len(batch.buf) > control {
		c.lastProgress.Store(int64(c.srv.uptime()))
	}
	if c.mayDeliver() {
		c.session.scheduleScanLocked()
		c.offerSharedLocked()
	}
}

// addNextLocked adds the next delivery to batch. It returns false if none can be sent now.
func (c *conn) addNextLocked(batch *writeBatch, limit int) bool {
	sess := c.session
	q := sess.queue
	switch {
	case len(c.assigned) > 0 && c.hasWindow(c.assigned[0].qos):
		c.addSlotLocked(batch, limit, popFront(&c.assigned))
	case len(sess.outbox) > 0:
		if !c.hasWindow(sess.outbox[0].qos) {
			return false
		}
		d := popFront(&sess.outbox)
		sess.outboxBytes -= d.msg.size()
		c.addDirectLocked(batch, limit, d)
	case q != nil && len(q.ready) > 0 && c.maySendLocked(q.ready[0]):
		c.addSlotLocked(batch, limit, q.takeLocked())
	case len(c.assigned) == 0 && len(sess.shared) > 0:
		c.offerSharedLocked()
		return len(c.assigned) > 0
	default:
		return false
	}
	return true
}

// legacyQoS2Window is the window for QoS 2 before 5.0, where a client cannot state how many messages it
// can hold until PUBREL. A Mosquitto bridge holds 20, and acknowledges and discards all further ones.
const legacyQoS2Window = 16

// hasWindow reports whether the client's Receive Maximum allows another message (MQTT-3.3.4-9).
func (c *conn) hasWindow(qos byte) bool {
	if qos == 2 && c.version != packet.V5 {
		return len(c.inflight) < legacyQoS2Window
	}
	return qos == 0 || len(c.inflight) < c.currentWindow()
}

// The unacknowledged messages of all clients, connected or not, may take a sixteenth of the memory.
// Beyond that, each client has minWindow of them.
const (
	slotBytes = 128 // memory of a message in flight
	minWindow = 16
)

// currentWindow returns the present limit of c.inflight.
func (c *conn) currentWindow() int {
	if s := c.srv; (s.inflight+s.queues.absent)*slotBytes >= s.broker.Memory().Limit()/16 {
		return min(c.window, minWindow)
	}
	return c.window
}

// maySendLocked reports whether a slot of the session's queue can be sent now.
func (c *conn) maySendLocked(sl *slot) bool {
	switch {
	case sl.state == slotReceived:
		return false
	case sl.state == slotReleased, sl.qos == 0:
		return true
	}
	return c.hasWindow(sl.qos) && (!c.session.persistent || sl.queue.mayUseIDLocked(sl))
}

// addDirectLocked adds a delivery that is never sent again.
func (c *conn) addDirectLocked(batch *writeBatch, limit int, d delivery) {
	var packetID uint16
	if d.qos > 0 {
		packetID = c.freePacketID()
	}
	if c.addPublishLocked(batch, limit, d, packetID, false) && d.qos > 0 {
		c.trackLocked(&slot{delivery: delivery{deliveryOptions: d.deliveryOptions}, state: slotSent}, packetID)
	}
	c.srv.buffers.release(d.msg)
}

// addSlotLocked adds the PUBLISH or PUBREL of a queued delivery.
func (c *conn) addSlotLocked(batch *writeBatch, limit int, sl *slot) {
	q := sl.queue
	own := q.session != nil
	if sl.state <= slotSent && (sl.qos == 0 || own && !c.session.persistent) {
		d := sl.delivery
		sl.msg = nil
		q.finishLocked(sl)
		c.addDirectLocked(batch, limit, d)
		return
	}
	packetID := uint16(1 + sl.index%queueIDs)
	if !own {
		packetID = c.freePacketID()
	}
	if sl.state <= slotSent {
		if c.addPublishLocked(batch, limit, sl.delivery, packetID, own && sl.mayBeDuplicate()) {
			sl.state = slotSent
			sl.unloadLocked(&c.srv.buffers)
			q.markDirtyLocked()
		} else if !q.abandonLocked(sl) {
			return
		}
	}
	if sl.state == slotReleased {
		batch.buf = packet.AppendAck(batch.buf, c.version, packet.Ack{Type: packet.TypePubrel, ID: packetID})
	}
	c.trackLocked(sl, packetID)
}

// addPublishLocked encodes a delivery. It returns false if it has dropped it instead.
func (c *conn) addPublishLocked(batch *writeBatch, limit int, d delivery, packetID uint16, dup bool) bool {
	s, m := c.srv, d.msg
	p := packet.Publish{Message: m.Message, Dup: dup, ID: packetID, SubscriptionID: d.subscriptionID}
	remaining, expired := m.remaining(s.broker.Clock())
	p.QoS, p.Retain, p.Expiry = d.qos, d.retain, remaining
	switch {
	case expired && !dup: // MQTT-3.3.2-5
		c.session.countDropLocked(dropExpired, 1)
		return false
	case c.maxPacketSize > 0 && !c.fits(packet.PublishSize(c.version, &p)): // MQTT-3.1.2-25
		c.session.countDropLocked(dropTooLarge, 1)
		return false
	case !c.session.mayReadLocked(m.Topic):
		c.session.countDropLocked(dropDenied, 1)
		batch.denied = true
		return false
	}
	s.counters.Sent[d.qos]++
	c.listing.sent++
	c.listing.entry.CountOut(1)
	batch.buf = packet.AppendPublishHeader(batch.buf, c.version, &p)
	if len(m.Payload) <= limit/2 {
		batch.buf = append(batch.buf, m.Payload...)
	} else {
		s.buffers.retain(m)
		batch.tail = m
	}
	return true
}

// freePacketID returns a packet ID that is not in flight. A persistent session leaves the lower half to
// its queue.
func (c *conn) freePacketID() uint16 {
	first := uint16(1)
	if c.session.persistent {
		first += queueIDs
	}
	for {
		if c.lastPacketID < first || c.lastPacketID == math.MaxUint16 {
			c.lastPacketID = first
		} else {
			c.lastPacketID++
		}
		if c.inflight[c.lastPacketID] == nil {
			return c.lastPacketID
		}
	}
}

func (c *conn) trackLocked(sl *slot, packetID uint16) {
	if c.inflight == nil {
		c.inflight = map[uint16]*slot{}
	}
	sl.conn, sl.packetID, sl.sentAt = c, packetID, c.srv.uptime()
	if c.inflight[packetID] == nil {
		c.srv.inflight++
	}
	c.inflight[packetID] = sl
}

// acknowledgeLocked handles PUBACK, PUBREC, PUBREL and PUBCOMP.
func (c *conn) acknowledgeLocked(ack packet.Ack) {
	sl := c.inflight[ack.ID]
	if ack.Type != packet.TypePubrel {
		c.listing.acks++
	}
	switch {
	case ack.Type == packet.TypePubrel:
		c.releaseLocked(ack.ID)
	case sl == nil:
		// If the ID belongs to a message that is about to be resent, PUBREL would make the client
		// accept that a second time.
		if ack.Type == packet.TypePubrec && ack.Reason < packet.UnspecifiedError && !(c.session.persistent && c.session.queue.hasUnsent()) {
			c.sendReleaseLocked(ack.ID)
		}
	case ack.Type == packet.TypePuback && sl.qos == 1, ack.Type == packet.TypePubcomp && sl.state == slotReleased:
		c.finishLocked(sl)
	case ack.Type != packet.TypePubrec || sl.qos != 2:
		c.closeLocked(packet.Errorf(packet.ProtocolError, "unexpected %v for the QoS %d message with packet ID %d", ack.Type, sl.qos, ack.ID))
	case sl.state == slotReceived: // repeated; PUBREL follows the save
	case ack.Reason >= packet.UnspecifiedError: // MQTT-4.3.3-4
		c.finishLocked(sl)
	case sl.queue == nil || sl.state == slotReleased:
		sl.state = slotReleased
		c.sendReleaseLocked(ack.ID)
	default:
		sl.state = slotReceived
		sl.queue.received = append(sl.queue.received, sl)
		sl.queue.saveLocked()
	}
}

// finishLocked ends a delivery that is in flight.
func (c *conn) finishLocked(sl *slot) {
	delete(c.inflight, sl.packetID)
	c.srv.inflight--
	c.inflight = memory.ShrinkMap(c.inflight, &c.inflightPeak)
	if sl.queue != nil {
		sl.queue.finishLocked(sl)
	}
	sess := c.session
	if len(sess.outbox)+len(c.assigned) > 0 || sess.queue != nil && len(sess.queue.ready) > 0 {
		c.wakeWriterLocked()
	}
	c.offerSharedLocked()
}

// abandonAfter is how long an unacknowledged message may keep its packet ID once a later one needs it.
const abandonAfter = time.Minute

// abandonStaleLocked gives up the oldest messages in flight if they block the session's queue. Some small
// clients silently skip the messages that exceed their buffer.
func (c *conn) abandonStaleLocked() {
	q := c.session.queue
	for q != nil && len(q.ready) > 0 && q.ready[0].index >= q.floor()+queueIDs {
		sl := q.open[0]
		if sl.conn != c || c.srv.uptime()-sl.sentAt < abandonAfter {
			return
		}
		c.session.countDropLocked(dropUnacknowledged, 1)
		c.finishLocked(sl)
	}
}
