package server

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"slices"

	"wayside/edge/frontend/mqtt/internal/message"
)

// A connection can be dead for as long as its keep-alive before the server notices that. Without a queue, the commands
// that are written to it meanwhile would vanish. When a connection ends, its unconfirmed commands are handled thus:
//
//   - The commandStore has kept those with QoS 1 and 2. One with QoS 1 waits for the sensor again, but only once,
//     because a command can be what ends the connection. The others are lost.
//   - Those with QoS 0 must not be repeated. They are lost if the connection has failed, as are those that the store
//     could not keep.
//   - The rest is a notice: commands that have probably arrived or were replaced, and the deliveries to loggers.
//
// A sensor that has returned with a new client ID has two connections until the dead one ends. So while another client
// with the same user and filter may have a command, it waits only for the client ID, and is a notice. If the sensor has
// subscribed only after the command, it gets that when the dead connection ends.

// unconfirmedCommands describes the commands that may be lost if a connection ends now.
type unconfirmedCommands struct {
	count     int64
	lastTopic string // abbreviated

	// These are parts of count.
	kept   map[*waitingCommand]struct{}
	unkept int64 // the commands for a sensor that the commandStore does not have

	byPacketID map[uint16]*waitingCommand // the kept commands that are sent
}

// unconfirmedDelivery is a kept command's delivery on one connection.
type unconfirmedDelivery struct {
	reader    reader
	mayRepeat bool
	packetID  uint16 // 0 until it is sent
}

// noteReceivers records the direct deliveries of a command that has just been routed, except those to loggers.
func (w *waitingCommand) noteReceivers(got receivers) {
	sensors := map[*session]*subscription{}
	for _, sub := range got.direct {
		if sensors[sub.session] == nil && sub.filter != "#" && !got.haveNarrower(sub.filter) {
			sensors[sub.session] = sub
			w.addHolder(sub)
		}
	}

	for sess, sub := range sensors {
		if sub.For(w.msg).QoS > 0 {
			w.awaitAcknowledgement(sub)
		} else if w.holders[sub.readerLocked()] == 1 {
			sess.conn.out.commands.unkept++
		}
	}
}

// addHolder records a direct delivery in w.holders.
func (w *waitingCommand) addHolder(sub *subscription) {
	if w.holders == nil {
		w.holders = map[reader]int{}
	}

	w.holders[sub.readerLocked()]++
}

// readerLocked returns the reader of the session, with the filter.
func (sub *subscription) readerLocked() reader {
	r := sub.session.readerLocked()
	r.Filter = sub.filter

	return r
}

// awaitAcknowledgement keeps the command until the subscriber has acknowledged it, or its connection has ended.
func (w *waitingCommand) awaitAcknowledgement(sub *subscription) {
	out := &sub.session.conn.out
	if w.unconfirmed == nil {
		w.unconfirmed = map[*connWriter]*unconfirmedDelivery{}
	}

	if out.commands.kept == nil {
		out.commands.kept = map[*waitingCommand]struct{}{}
		out.commands.byPacketID = map[uint16]*waitingCommand{}
	}

	mayRepeat := sub.For(w.msg).QoS == 1 && !w.isRepeated
	w.unconfirmed[out] = &unconfirmedDelivery{reader: sub.readerLocked(), mayRepeat: mayRepeat}
	out.commands.kept[w] = struct{}{}
}

// abandonDeliveries tells the connections that have not acknowledged the command that it cannot be kept.
func (w *waitingCommand) abandonDeliveries() {
	for out, d := range w.unconfirmed {
		w.release(out)
		if w.holders[d.reader] == 1 {
			out.commands.unkept++
		}
	}
}

// release ends the keeping of the command for a connection.
func (w *waitingCommand) release(out *connWriter) {
	delete(out.commands.byPacketID, w.unconfirmed[out].packetID)
	delete(out.commands.kept, w)
	delete(w.unconfirmed, out)
}

// noteCommandLocked records a command that only this connection can deliver to its client.
func (w *connWriter) noteCommandLocked(m *message.Message) {
	w.commands.count++
	w.commands.lastTopic = abbreviate(m.Topic)
}

// noteCommandSentLocked records the packet ID of a command, if that is kept for the connection.
func (w *connWriter) noteCommandSentLocked(m *message.Message, packetID uint16) {
	kept := w.srv.commands.byTopic[m.Topic]
	if kept == nil {
		return
	}

	// A slow client gets a copy from its queue.
	d := kept.unconfirmed[w]
	if d != nil && d.packetID == 0 && (kept.msg == m || bytes.Equal(kept.Message, m.Encode())) {
		d.packetID = packetID
		w.commands.byPacketID[packetID] = kept
	}
}

// acknowledgeCommandLocked must be called for each acknowledgement of the client.
func (w *connWriter) acknowledgeCommandLocked(packetID uint16) {
	if kept := w.commands.byPacketID[packetID]; kept != nil {
		w.commands.count--
		w.releaseCommandLocked(kept)
	}
}

func (w *connWriter) releaseCommandLocked(kept *waitingCommand) {
	kept.release(w)
	w.srv.commands.settleLocked(kept)
}

// confirmCommandsLocked must be called when a packet of the client has arrived. QoS 0 has no acknowledgement, but such
// a packet shows that the connection has outlasted the commands that were sent before it.
func (w *connWriter) confirmCommandsLocked() {
	if w.commands.count == 0 && w.commands.kept == nil {
		return
	}

	hasUnsent := len(w.session.outbox) > 0 || w.session.queue.HasUnsent()
	if hasUnsent || w.window.InFlight() > 0 {
		return
	}

	for kept := range w.commands.kept { // it was dropped and counted
		w.releaseCommandLocked(kept)
	}

	w.commands = unconfirmedCommands{}
}

// releaseSentCommandsLocked must be called for a DISCONNECT. The commands that were sent before it have probably
// arrived: a client can act on one and disconnect before its library acknowledges it.
func (w *connWriter) releaseSentCommandsLocked() {
	for _, kept := range w.commands.byPacketID {
		w.releaseCommandLocked(kept)
	}
}

// endCommandsLocked handles the unconfirmed commands of a connection that has ended. reason is that of closeLocked.
func (w *connWriter) endCommandsLocked(reason error) {
	const text = "an MQTT connection has ended before its client confirmed commands from the cloud"
	s := w.srv
	u := &w.commands
	if u.count == 0 {
		return
	}

	successors := map[*subscription]bool{}
	for kept := range u.kept {
		d := kept.unconfirmed[w]
		if !s.commands.takeBackLocked(kept, w) {
			continue
		}

		u.count--
		if sub := s.successorLocked(kept, d); sub != nil {
			successors[sub] = true
		}
	}

	for sub := range successors {
		s.commands.deliverLocked(sub)
	}

	client := abbreviate(w.session.shownID())
	isOrderly := reason == nil || errors.Is(reason, io.EOF) || s.closing
	if !isOrderly && u.unkept > 0 {
		u.count -= u.unkept
		s.counters.Dropped.CommandLost += u.unkept
		s.logLimiter.LogObject(slog.LevelError, "", "commands from the cloud are probably lost with a connection",
			client, "client", client, "commands", u.unkept, "last_topic", u.lastTopic)
	}

	if u.count > 0 {
		s.counters.UnconfirmedCommands += u.count
		s.logLimiter.LogAt(slog.LevelInfo, client, text, text,
			"client", client, "commands", u.count, "last_topic", u.lastTopic)
	}
}

// successorLocked returns the subscription that takes over a failed delivery, or nil. It has the same reader and has
// not been given the command. A sensor can have several dead connections, so the one that was active last is chosen.
func (s *Server) successorLocked(w *waitingCommand, d *unconfirmedDelivery) (successor *subscription) {
	if !d.mayRepeat || s.closing {
		return nil
	}

	activeAt := func(sub *subscription) int64 { return sub.session.conn.sock.lastRead.Load() }
	for _, sub := range s.subscriptions.AppendMatches(nil, w.msg.Topic) {
		c := sub.session.conn
		isConnected := c != nil && !c.state.closed && c.state.closeReason == nil
		mayHaveIt := sub.group != nil || slices.Contains(w.Clients, sub.session.clientKey()) // Clients omits groups
		if !isConnected || mayHaveIt || sub.readerLocked() != d.reader {
			continue
		}

		if successor == nil || activeAt(sub) > activeAt(successor) {
			successor = sub
		}
	}

	if successor != nil && successor.scan != nil { // the scan delivers the commands at its end
		return nil
	}

	return successor
}

// takeBackLocked lets a command wait for the client whose connection has ended without acknowledging it, or counts it
// if it must not be repeated. It returns false if another client may have it, so that no loss will be reported.
func (cs *commandStore) takeBackLocked(w *waitingCommand, out *connWriter) (isLastHolder bool) {
	d := w.unconfirmed[out]
	w.holders[d.reader]--
	isLastHolder = w.holders[d.reader] == 0

	if !d.mayRepeat {
		if isLastHolder {
			cs.srv.countLostLocked(w.msg, "its connection has ended without an acknowledgement; it cannot be resent")
		}

		out.releaseCommandLocked(w)

		return isLastHolder
	}

	w.Served = w.Served && !isLastHolder
	if isLastHolder && !slices.Contains(w.Awaited, d.reader) {
		w.Awaited = append(w.Awaited, d.reader)
	}

	key := out.session.clientKey()
	w.Absent = append(w.Absent, key)
	w.Clients = slices.DeleteFunc(w.Clients, func(other uint32) bool { return other == key })
	w.Deadline = (cs.now() + commandWait).Milliseconds()
	w.isRepeated = true
	w.unsaved = true
	out.releaseCommandLocked(w)
	cs.saveEarlyLocked()

	return isLastHolder
}
