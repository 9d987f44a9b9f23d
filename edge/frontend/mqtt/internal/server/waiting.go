package server

import (
	"cmp"
	"container/list"
	"log/slog"
	"slices"
	"time"

	"wayside/edge/frontend/mqtt/internal/message"
	"wayside/edge/memory"
	"wayside/edge/pattern/filter"
)

// A command waits if expectedFilters expects a subscriber that has not received it. The invariants are:
//
//  1. At most one command waits for each topic name, and no later message with that name has been routed.
//  2. A waiting command is in memory, outside the logs and the queues, so it delays nothing. A checkpoint saves its
//     record before the router acknowledges its entry. Until then, a replay finds it.
//  3. A command at or before the saved progressRecord.Routed has a record if it still waits. A replay therefore makes
//     only later ones wait, and does not repeat a command that a sensor has received before the crash.
//  4. It goes once to each filter of a reader and to each client ID that it has waited for. If it had no receivers, it
//     also goes to the first subscriber that may read it. No client ID that has confirmed it gets it twice.
//  5. Only the wait for a reader is reported. A client ID that stays away may be the former one of a receiver.
//
// The store also keeps a command until its receivers have acknowledged it; see unconfirmed.go. That needs no record.

const (
	// commandWait is the uptime for which a command waits, and for which a sensor is expected after it has left.
	commandWait = 10 * time.Minute

	// commandSweepInterval is how often the filters of connected clients are renewed, and the time of waiting is saved.
	commandSweepInterval = time.Minute

	// A change that a crash should not undo is saved at once, which costs a sync. After earlySaveBurst of these saves,
	// there is one in each earlySaveInterval, and the other changes wait for the next checkpoint.
	earlySaveBurst    = 30
	earlySaveInterval = time.Minute

	// The memory of a waiting command without its message, and of each awaited reader, whose strings are mostly shared.
	waitingCommandBytes = 250
	awaitedReaderBytes  = 100
	clientKeyBytes      = 12 // in a record

	unconfirmedDeliveryBytes = 300
)

// commandRecord is the stored state of a waiting command. Its ID rises in the order of arrival.
type commandRecord struct {
	Message  []byte      `json:"message"`
	Source   logPosition `json:"source"`
	Index    uint64      `json:"index"`    // see source.replayID
	Deadline int64       `json:"deadline"` // milliseconds on commandStore.now
	Awaited  []reader    `json:"awaited"`
	Absent   []uint32    `json:"absent,omitempty"`  // the session.clientKey of the awaited clients
	Served   bool        `json:"served,omitempty"`  // a subscriber other than a logger has been given it
	Clients  []uint32    `json:"clients,omitempty"` // the session.clientKey of those that have been given it
}

// progressRecord says how far the waiting commands are saved.
type progressRecord struct {
	Now    int64     `json:"now"` // commandStore.now, in milliseconds
	Routed positions `json:"routed"`
}

type waitingCommand struct {
	commandRecord
	id      uint64
	msg     *message.Message
	bytes   int64
	place   *list.Element // in commandStore.order
	unsaved bool

	hasRecord   bool
	unconfirmed map[*connWriter]*unconfirmedDelivery
	holders     map[reader]int // the direct deliveries to sensors, except those that have failed
	isRepeated  bool           // a connection has ended without acknowledging it
}

// isAwaited reports whether the command still has to be delivered to a subscriber.
func (w *waitingCommand) isAwaited() bool { return len(w.Awaited)+len(w.Absent) > 0 }

// precedes reports whether the command was routed before the message from src.
func (w *waitingCommand) precedes(src source) bool {
	if !src.isReplay() || src.router.log.key != w.Source.Topic {
		return true
	}

	return cmp.Or(w.Source.At.Compare(src.position), cmp.Compare(w.Index, src.replayID)) < 0
}

// commandStore holds the commands that wait for a sensor. Server.mu guards it.
type commandStore struct {
	srv      *Server
	expected expectedFilters

	byTopic map[string]*waitingCommand
	peak    int       // see memory.ShrinkMap
	order   list.List // the *waitingCommand of each, oldest first
	lastID  uint64
	memory  memory.Charge

	clockOffset int64 // see now
	sweptAt     time.Duration

	routed       positions // see progressRecord
	unsaved      bool      // the progress or a command has changed
	saving       bool      // an early save is in progress
	savesAgain   bool      // another one has been requested meanwhile
	savesSpentTo time.Duration
}

func (cs *commandStore) init(s *Server) {
	pinned := s.broker.Memory().Pinned()
	cs.srv = s
	cs.expected = expectedFilters{srv: s, byInterest: map[interest]*expectation{}, memory: pinned.NewCharge()}
	cs.byTopic = map[string]*waitingCommand{}
	cs.memory = pinned.NewCharge()
	cs.clockOffset = -s.broker.Clock().Now().Up
}

// now returns a monotonic time that stands still while the server is stopped.
func (cs *commandStore) now() time.Duration {
	return time.Duration(cs.srv.broker.Clock().Now().Up+cs.clockOffset) * time.Millisecond
}

// restore loads the records. It must precede the replay.
func (cs *commandStore) restore() error {
	err := loadRecords(cs.srv, progressPrefix, func(_ uint64, _ string, r *progressRecord) bool {
		cs.clockOffset += r.Now
		cs.routed = r.Routed

		return true
	})
	if err != nil {
		return err
	}

	err = loadRecords(cs.srv, expectedPrefix, func(id uint64, _ string, in *interest) bool {
		return cs.expected.restoreLocked(id, *in, cs.now())
	})
	if err != nil {
		return err
	}

	var restored []*waitingCommand
	err = loadRecords(cs.srv, commandPrefix, func(id uint64, _ string, r *commandRecord) bool {
		m, err := message.Decode(r.Message)
		if err == nil {
			restored = append(restored, &waitingCommand{commandRecord: *r, id: id, msg: m, hasRecord: true})
		}

		return err == nil
	})

	cs.srv.mu.Lock()
	defer cs.srv.mu.Unlock()

	slices.SortFunc(restored, func(a, b *waitingCommand) int { return cmp.Compare(a.id, b.id) })

	for _, w := range restored {
		if older := cs.byTopic[w.msg.Topic]; older != nil { // its deletion was damaged
			cs.removeLocked(older)
		}

		w.Deadline = min(w.Deadline, (cs.now() + commandWait).Milliseconds()) // a crash can take the latest progress
		cs.addLocked(w)
	}

	return err
}

// noteLocked records that a subscription exists at this moment.
func (cs *commandStore) noteLocked(sub *subscription) {
	if cs.expected.noteLocked(sub, cs.now()) {
		cs.saveEarlyLocked()
	}
}

func (cs *commandStore) noteSessionLocked(sess *session) {
	for _, sub := range sess.subscriptions {
		cs.noteLocked(sub)
	}
}

// routeLocked must be called for each routed message. The connected subscriptions have taken it, and queued says
// whether a queue has.
func (cs *commandStore) routeLocked(m *message.Message, src source, connected []*subscription, queued bool) {
	earlier := cs.byTopic[m.Topic]

	// Tasmota publishes an empty message on its own command topic whenever it connects, just before it subscribes.
	isBlank := len(m.Payload) == 0 && !m.Retain && !m.IsCommand()
	if earlier != nil {
		if isBlank || !earlier.precedes(src) {
			return
		}

		cs.removeLocked(earlier)
		if len(earlier.Awaited) > 0 {
			cs.srv.countReplacedLocked(earlier.msg)
		}
	}

	if !m.IsCommand() || isForwarded(m) {
		return
	}

	wasHandled := src.isReplay() && cs.routed.covers(src.router.log, src.position)
	waits := !wasHandled && cs.waitLocked(m, src, cs.srv.receiversLocked(m, connected), earlier)
	if !waits && !queued && len(connected) == 0 {
		cs.srv.countUnmatchedLocked(m, src)
	}
}

// waitLocked lets a command wait, or counts it if there is no room. It returns false if no reader is
// expected. earlier is the command that m has replaced, or nil.
func (cs *commandStore) waitLocked(m *message.Message, src source, got receivers, earlier *waitingCommand) bool {
	now := cs.now()
	w := &waitingCommand{id: cs.lastID + 1, msg: m}
	w.Source = logPosition{src.router.log.key, src.position}
	w.Index = src.replayID
	w.Deadline = (now + commandWait).Milliseconds()
	w.Awaited, w.Absent = cs.expected.awaitLocked(m.Topic, got, now)
	w.Served = got.exist() && !got.areLoggers()
	w.Clients = got.clients

	// The successor ends the wait of its predecessor. Frequent commands would otherwise hide that their sensor is gone.
	followsMissed := earlier != nil && len(earlier.Awaited) > 0 && !earlier.Served
	if len(w.Awaited) == 0 && !w.Served && followsMissed {
		w.Awaited = earlier.Awaited
		w.Deadline = earlier.Deadline
	}

	// If the absent readers take every message too, nothing shows that the receivers are only loggers.
	hasReaders := len(w.Awaited) > 0
	w.Served = w.Served || (got.exist() && !slices.ContainsFunc(w.Awaited, hasNarrowFilter))
	w.unsaved = w.isAwaited()
	w.noteReceivers(got)

	// The commands that wait for a reader keep half of the room for themselves.
	room := cs.srv.broker.Memory().Budget().MQTTWaitingCommands
	if !hasReaders {
		room /= 2
	}

	switch {
	case cs.memory.Bytes()+w.size() > room:
		cs.countMissedLocked(w, "the waiting commands have no room for it")
		w.abandonDeliveries()
	case w.isAwaited() || len(w.unconfirmed) > 0:
		w.Message = m.Encode() // this also frees the entry that held the payload
		cs.addLocked(w)
	}

	return hasReaders
}

func (w *waitingCommand) size() int64 {
	lists := awaitedReaderBytes*len(w.Awaited) + unconfirmedDeliveryBytes*(len(w.unconfirmed)+len(w.holders)) +
		clientKeyBytes*(len(w.Clients)+len(w.Absent))
	return waitingCommandBytes + w.msg.Size() + int64(len(w.msg.Topic)+lists)
}

func (cs *commandStore) addLocked(w *waitingCommand) {
	w.place = cs.order.PushBack(w)
	cs.byTopic[w.msg.Topic] = w
	cs.lastID = w.id
	cs.settleLocked(w)
}

// settleLocked must be called after a change of a command. It removes the command if nothing needs it any longer.
func (cs *commandStore) settleLocked(w *waitingCommand) {
	if !w.isAwaited() && len(w.unconfirmed) == 0 {
		cs.removeLocked(w)
		return
	}

	size := w.size()
	cs.memory.Set(cs.memory.Bytes() + size - w.bytes)
	w.bytes = size
	cs.unsaved = cs.unsaved || w.unsaved
	if !w.isAwaited() {
		cs.deleteRecordLocked(w)
	}
}

func (cs *commandStore) deleteRecordLocked(w *waitingCommand) {
	w.unsaved = false
	if w.hasRecord {
		w.hasRecord = false
		cs.srv.state.Delete(commandPrefix + formatID(w.id))
	}
}

// waitingLocked returns the number of commands that wait for a reader.
func (cs *commandStore) waitingLocked() (n int) {
	for w := range cs.all {
		if len(w.Awaited) > 0 {
			n++
		}
	}

	return n
}

func (cs *commandStore) removeLocked(w *waitingCommand) {
	cs.order.Remove(w.place)
	delete(cs.byTopic, w.msg.Topic)
	cs.byTopic = memory.ShrinkMap(cs.byTopic, &cs.peak)
	cs.memory.Set(cs.memory.Bytes() - w.bytes)
	cs.deleteRecordLocked(w)

	for out := range w.unconfirmed {
		w.release(out)
	}
}

// all yields the waiting commands, oldest first. The caller may remove the one that it has been given.
func (cs *commandStore) all(yield func(*waitingCommand) bool) {
	for place := cs.order.Front(); place != nil; {
		w := place.Value.(*waitingCommand)
		place = place.Next()
		if !yield(w) {
			return
		}
	}
}

// deliverLocked gives a subscription the commands that wait for it. They must follow its retained messages, which are
// older.
func (cs *commandStore) deliverLocked(sub *subscription) {
	sess := sub.session
	if len(cs.byTopic) == 0 || sess.conn == nil {
		return
	}

	now := cs.now()
	changed := false

	for w := range cs.all {
		mayGet := w.isAwaited() && filter.Match(sub.filter, w.msg.Topic) && sess.mayReadLocked(w.msg.Topic)
		if mayGet && !cs.endIfDueLocked(w, now) && w.offerLocked(sub) {
			changed = true
			w.unsaved = true
			cs.settleLocked(w)
		}
	}

	if changed {
		cs.unsaved = true
		cs.saveEarlyLocked()
	}
}

// offerLocked delivers the command if it waits for a subscription that matches it, and reports whether it does.
func (w *waitingCommand) offerLocked(sub *subscription) bool {
	sess := sub.session
	key := sess.clientKey()
	self := sess.readerLocked()
	isOfUser := func(r reader) bool {
		r.Filter = ""
		return r == self
	}
	isSelf := func(r reader) bool { return r.Anyone || (isOfUser(r) && (r.Filter == sub.filter || r.Filter == "")) }

	hasBeenReceived := w.Served || len(w.Clients) > 0
	if hasBeenReceived && !slices.ContainsFunc(w.Awaited, isSelf) && !slices.Contains(w.Absent, key) {
		return false
	}

	// A subscriber with a wider filter is probably a logger, so it does not end the wait for a narrower one.
	w.Absent = slices.DeleteFunc(w.Absent, func(other uint32) bool { return other == key })
	w.Awaited = slices.DeleteFunc(w.Awaited, func(r reader) bool {
		return isSelf(r) || (isOfUser(r) && filter.Covers(r.Filter, sub.filter))
	})
	isLogger := sub.filter == "#" && slices.ContainsFunc(w.Awaited, hasNarrowFilter)
	w.Served = w.Served || !isLogger

	if !slices.Contains(w.Clients, key) { // its filters may overlap
		sess.deliverOwnLocked(sub.deliveryOf(w.msg))
		w.Clients = append(w.Clients, key)
		if !isLogger && sub.isDirect(w.msg) && sub.For(w.msg).QoS > 0 {
			w.addHolder(sub)
			w.awaitAcknowledgement(sub)
		}
	}

	return true
}

func hasNarrowFilter(r reader) bool { return r.Filter != "#" }

// noteSubscriberLocked must be called when a client has made a subscription, or has resumed a session that has it.
func (cs *commandStore) noteSubscriberLocked(sub *subscription) {
	cs.noteLocked(sub)
	if sub.scan == nil { // otherwise the scan delivers the commands at its end
		cs.deliverLocked(sub)
	}
}

// endIfDueLocked removes and counts a command that has waited long enough or has expired, and reports whether it has.
func (cs *commandStore) endIfDueLocked(w *waitingCommand, now time.Duration) bool {
	switch _, expired := w.msg.Remaining(cs.srv.broker.Clock()); {
	case expired:
		cs.countMissedLocked(w, "it has expired before its sensor returned")
	case now.Milliseconds() >= w.Deadline:
		cs.countMissedLocked(w, "its sensor has not subscribed again within "+commandWait.String())
	default:
		return false
	}

	w.abandonDeliveries()
	cs.removeLocked(w)

	return true
}

// countMissedLocked counts and logs a command that its awaited readers will not get. It is lost unless it was served.
func (cs *commandStore) countMissedLocked(w *waitingCommand, cause string) {
	const text = "command from the cloud has reached only some of the users that had subscribed to it"
	s := cs.srv
	if len(w.Awaited) == 0 {
		return
	}

	if !w.Served {
		s.countLostLocked(w.msg, cause)
		return
	}

	name := abbreviate(w.msg.Topic)
	s.counters.UnconfirmedCommands++
	s.logLimiter.LogAt(slog.LevelInfo, name, text, text, "topic", name, "absent_role", w.Awaited[0].Role)
}

// maintainLocked ends the waits that are due. It must be called regularly.
func (cs *commandStore) maintainLocked() {
	s := cs.srv
	if s.replayOnly { // its losses would reach no health report
		return
	}

	now := cs.now()
	for w := range cs.all {
		cs.endIfDueLocked(w, now)
	}

	if now-cs.sweptAt < commandSweepInterval {
		return
	}

	cs.sweptAt = now
	for c := range s.conns {
		if c.state.acknowledged && !c.state.closed {
			cs.noteSessionLocked(c.session)
		}
	}

	cs.expected.forgetOldLocked(now)
	cs.noteTimeLocked()
}

// noteTimeLocked makes the next checkpoint save how long the commands have waited.
func (cs *commandStore) noteTimeLocked() { cs.unsaved = cs.unsaved || cs.waitingLocked() > 0 }

// noteRoutedLocked must be called when a router has passed the entry of a downlink.
func (cs *commandStore) noteRoutedLocked() {
	if len(cs.expected.byInterest) > 0 {
		cs.unsaved = true
		cs.saveEarlyLocked()
	}
}

// putChangesLocked sets the records of all changes. They become durable with the next flush.
func (cs *commandStore) putChangesLocked() {
	s := cs.srv
	if !cs.unsaved {
		return
	}

	for w := range cs.all {
		if w.unsaved {
			s.putState(commandPrefix+formatID(w.id), w.commandRecord)
			w.unsaved = false
			w.hasRecord = true
		}
	}

	for _, l := range s.logs {
		if !cs.routed.covers(l, l.router.routed) { // a replay starts further back
			cs.routed.set(l, l.router.routed)
		}
	}

	// This record goes last, because a crash can keep the first records of a flush.
	s.putState(progressPrefix+formatID(0), progressRecord{Now: cs.now().Milliseconds(), Routed: cs.routed})
	cs.unsaved = false
}

// saveEarlyLocked saves the changes ahead of the next checkpoint, unless that has been done too often.
func (cs *commandStore) saveEarlyLocked() {
	s := cs.srv
	now := cs.now()

	switch {
	case s.closing, cs.savesSpentTo-now >= earlySaveBurst*earlySaveInterval:
		return
	case cs.saving:
		cs.savesAgain = true
		return
	}

	cs.savesSpentTo = max(cs.savesSpentTo, now) + earlySaveInterval
	cs.saving = true
	cs.putChangesLocked()
	s.state.Flush(s.callbacks.Callback(func(error) { // the checkpoint retries and reports a failure
		cs.saving = false
		if cs.savesAgain {
			cs.savesAgain = false
			cs.saveEarlyLocked()
		}
	}))
}

// discardLocked drops all waiting commands, and returns their number. That becomes durable with the next flush.
func (cs *commandStore) discardLocked() (n int64) {
	for w := range cs.all {
		if len(w.Awaited) > 0 {
			n++
		}

		cs.removeLocked(w)
	}

	return n
}

// releaseLocked frees the memory charges when the server stops.
func (cs *commandStore) releaseLocked() {
	cs.memory.Release()
	cs.expected.memory.Release()
}
