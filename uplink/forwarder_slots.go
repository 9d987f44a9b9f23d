package uplink

import (
	"container/list"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge/memory"
	"wayside/uplink/api"
)

// An open producer of the official client costs memory, and a forwarder that holds entries costs a
// goroutine. Both are bounded by Options.MaxProducers, however many topics are routed:
//
//   - A forwarder needs a slot to open a producer. Slots are granted in FIFO order.
//     While others are queued, a holder yields its slot once it has nothing to send
//     or has had its turn. One that is paused or backing off holds no slot.
//   - Most of a producer's memory is its send queue. A topic without a backlog gets a small
//     producer, which takes a fraction of a slot. It queues again when it outgrows that.
//   - The same number of forwarders may keep entries without a slot. Any more are
//     suspended: each drops its entries, ends its goroutine, and reads them again when
//     it is granted a slot.
//   - Entries cannot drain while the cloud is unreachable, and must not fill the
//     memory that local consumers read into. So a forwarder counts once more for
//     every bytesPerWeight that it holds, until it has drained or had its first turn.

// The memory of an open producer in bytes, with its goroutines and the default window.
const (
	smallProducerBytes = 16 << 10
	fullProducerBytes  = 64 << 10
)

// smallProducerMessages is the length of a small producer's send queue.
const smallProducerMessages = 16

// bytesPerWeight is how many bytes of entries count like one more forwarder.
const bytesPerWeight = 16 << 10

// The values of slot.state.
const (
	slotNone int32 = iota
	slotQueued
	slotHeld
	slotYielding // held, but the holder must finish its sends and release it
)

// slot is a forwarder's part in the slotPool.
type slot struct {
	f *forwarder

	state     atomic.Int32  // written with slotPool.mu held
	suspended atomic.Bool   // the broker must deliver nothing
	weight    int           // while it is queued or counts in slotPool.starting, guarded by slotPool.mu
	bytes     int64         // the memory that it stands for, written by the forwarder with slotPool.mu held
	offer     *list.Element // in slotPool.offers, guarded by slotPool.mu

	// The rest belongs to the forwarder's goroutine.
	offered  bool      // the slot is in slotPool.offers, or was taken from there
	standby  int       // its weight in slotPool.standby
	turnEnd  time.Time // when the open producer has had its turn
	lastSend uint64    // sender.lastSend when the producer was opened
	readBy   time.Time // after a suspension, the slot is kept for a delivery until then
}

// slotPool limits the memory of open producers. Its methods never block.
type slotPool struct {
	limit   int             // Options.MaxProducers
	objects *memory.Account // see budget
	standby atomic.Int64    // weight of the forwarders that keep entries without a slot

	mu       sync.Mutex
	held     int64        // bytes of the slots in state slotHeld
	yielding int64        // bytes of the slots in state slotYielding
	queued   int64        // bytes of the slots in state slotQueued
	starting int          // weight of the holders that have neither drained nor offered their slot yet
	queue    []*forwarder // waiting for a slot, oldest first
	offers   list.List    // the holders (*forwarder) that would yield, oldest first
}

// acquire reports whether f has a slot for a producer of the given bytes. If not, f is queued and is
// woken when it has one.
func (p *slotPool) acquire(f *forwarder, bytes int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &f.slot
	switch state := s.state.Load(); {
	case state == slotQueued && bytes > s.bytes: // never less: a suspended forwarder does not know the size of its entries
		p.queued, s.bytes = p.queued+bytes-s.bytes, bytes
	case state == slotNone:
		s.state.Store(slotQueued)
		p.queued, s.bytes = p.queued+bytes, bytes
		if f.reader.turn.progressAt.IsZero() {
			s.weight = s.currentWeight()
			p.queue = append(p.queue, f)
		} else { // slot holders may be waiting for its turn in the oversizedQueue to end
			p.queue = slices.Insert(p.queue, 0, f)
		}
	}
	p.balanceLocked()
	return s.state.Load() == slotHeld
}

// offer sets whether the holder f would yield its slot to a queued forwarder.
func (p *slotPool) offer(f *forwarder, willing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.withdrawLocked(f)
	if willing && f.slot.state.Load() == slotHeld {
		f.slot.offer = p.offers.PushBack(f)
		p.endStartLocked(f)
	}
}

// endStart lets others start, because the holder f has sent the entries that it had.
func (p *slotPool) endStart(f *forwarder) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f.slot.state.Load() == slotHeld {
		p.endStartLocked(f)
	}
}

func (p *slotPool) endStartLocked(f *forwarder) {
	p.starting -= f.slot.weight
	f.slot.weight = 0
	p.balanceLocked()
}

// withdrawLocked removes the offer of f, if it has made one.
func (p *slotPool) withdrawLocked(f *forwarder) {
	if f.slot.offer != nil {
		p.offers.Remove(f.slot.offer)
		f.slot.offer = nil
	}
}

// release gives up f's slot or its place in the queue.
func (p *slotPool) release(f *forwarder) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch f.slot.state.Swap(slotNone) {
	case slotQueued:
		p.queued -= f.slot.bytes
		p.queue = slices.DeleteFunc(p.queue, func(other *forwarder) bool { return other == f })
	case slotHeld:
		p.held -= f.slot.bytes
		p.starting -= f.slot.weight
		p.withdrawLocked(f)
	case slotYielding:
		p.yielding -= f.slot.bytes
	}
	f.slot.weight = 0
	p.balanceLocked()
}

// budget returns the bytes that open producers may take. It falls to an eighth as the broker's objects
// use up their memory, so that the garbage collector keeps its room.
func (p *slotPool) budget() int64 {
	used, limit := p.objects.Usage()
	least, most := int64(max(1, p.limit/8))*fullProducerBytes, int64(p.limit)*fullProducerBytes
	return min(least+2*max(0, limit-used), most)
}

// balanceLocked grants free slots, and asks holders to yield as much as the queued forwarders lack.
func (p *slotPool) balanceLocked() {
	budget := p.budget()
	for len(p.queue) > 0 {
		s := &p.queue[0].slot
		if p.held+p.yielding+s.bytes > budget || p.starting+s.weight > p.limit {
			break
		}
		p.queue[0], p.queue = nil, p.queue[1:]
		p.queued, p.held, p.starting = p.queued-s.bytes, p.held+s.bytes, p.starting+s.weight
		s.state.Store(slotHeld)
		s.f.wake()
	}
	for p.offers.Len() > 0 && p.held+p.queued > budget {
		f := p.offers.Front().Value.(*forwarder)
		p.withdrawLocked(f)
		p.held, p.yielding = p.held-f.slot.bytes, p.yielding+f.slot.bytes
		f.slot.state.Store(slotYielding)
		f.wake()
	}
}

// currentWeight is how many forwarders this one counts for, from 1 to the pool's limit. A
// suspended one is judged by the last entry that it read.
func (s *slot) currentWeight() int {
	bytes := max(s.f.heldBytes.Load(), s.f.lastCost.Load()/copiesOfEntry)
	return int(min(1+bytes/bytesPerWeight, int64(s.f.up.slots.limit)))
}

// hasBacklog reports whether the topic has more unconfirmed messages than a small producer can queue.
func (f *forwarder) hasBacklog() bool {
	return nextIndex(f.topic) > f.planner.Plan.Next+smallProducerMessages
}

// acquire reports whether the forwarder may open a small or a full producer, and queues it otherwise.
func (s *slot) acquire(small bool) bool {
	bytes := int64(fullProducerBytes)
	if small {
		bytes = smallProducerBytes
	}
	if s.state.Load() == slotHeld && bytes > s.bytes {
		s.release() // the full producer gets a turn of its own
	}
	if s.f.up.slots.acquire(s.f, bytes) {
		return true
	}
	s.f.sender.breakerChanged = nil
	s.f.up.slotsLogged.Do(func() {
		s.f.up.opts.Logger.Info("not all topics can have a producer in the cloud at once, so they take turns; if that lasts, raise limits.memory")
	})
	return false
}

// beginTurn notes that a producer was opened. Further producers in the same slot share its turn.
func (s *slot) beginTurn(now time.Time) {
	if s.turnEnd.IsZero() {
		s.turnEnd, s.lastSend = now.Add(s.f.up.opts.ProducerTurn), s.f.sender.lastSend
	}
}

// release gives up the forwarder's slot, or its place in the queue, and ends its turn.
func (s *slot) release() {
	s.turnEnd = time.Time{}
	s.f.up.slots.release(s.f)
}

// schedule offers or releases the forwarder's slot, and suspends or resumes the
// forwarder. It runs after each round of work.
func (s *slot) schedule(now time.Time) {
	if s.f.sender.producer != nil || s.f.sender.opening {
		s.setStandby(false)
		if s.f.idle() {
			s.f.up.slots.endStart(s.f)
		}
		s.setOffered(s.f.sender.producer != nil && s.wouldYield(now))
		return
	}
	s.setOffered(false)
	hasEntries := !s.f.planner.Window.Empty() || len(s.f.reader.undecoded) > 0
	if hasEntries {
		s.readBy = time.Time{}
	}
	blocked := s.f.deleted || s.f.blocked() || now.Before(s.f.retryAt)
	needsSlot := hasEntries || s.suspended.Load() || now.Before(s.readBy)
	if s.state.Load() != slotNone && (blocked || !needsSlot) {
		if s.state.Load() == slotYielding {
			s.f.wake() // to queue again
		}
		s.release()
	}
	if !s.setStandby(hasEntries && s.state.Load() != slotHeld) && s.maySuspend() {
		s.suspend(now)
	}
	if s.suspended.Load() {
		s.resume(now)
	}
}

// wouldYield reports whether the open producer has had its turn, or has nothing more to send.
func (s *slot) wouldYield(now time.Time) bool {
	triedToSend := s.f.sender.lastSend != s.lastSend || s.f.sender.shortfall != shortfallNone
	hadTurn := triedToSend && !now.Before(s.turnEnd)
	return hadTurn || s.f.idle() && !now.Before(s.keepUntil())
}

// setOffered sets whether the forwarder would yield its slot to a queued one.
func (s *slot) setOffered(willing bool) {
	if willing != s.offered {
		s.offered = willing
		s.f.up.slots.offer(s.f, willing)
	}
}

// keepUntil returns until when an idle forwarder keeps its slot from others. A small producer waits for the
// next message if that is likely to come soon. Otherwise a topic that sends continuously would open one for each.
func (s *slot) keepUntil() time.Time {
	soon := s.f.up.opts.ProducerTurn / 5
	if !s.f.sender.config.small || s.f.reader.lastInterval > soon {
		return time.Time{}
	}
	return s.f.sender.lastUsed.Add(soon)
}

// setStandby sets whether the forwarder keeps entries without a slot. It returns
// false if too many do so already.
func (s *slot) setStandby(on bool) bool {
	pool := &s.f.up.slots
	if on == (s.standby > 0) {
		return true
	}
	if on {
		s.standby = s.currentWeight()
		if pool.standby.Add(int64(s.standby)) <= int64(pool.limit) {
			return true
		}
	}
	pool.standby.Add(-int64(s.standby))
	s.standby = 0
	return !on
}

// maySuspend reports whether the saved plan holds all that is known about the
// forwarder's entries. Unconfirmed sends are in the plan, but the decision to
// dead-letter a message is kept only in memory.
func (s *slot) maySuspend() bool {
	w := &s.f.planner.Window
	return s.f.consumer != nil && !s.f.deadLetters.busy && !s.f.planner.Saving && !s.f.planner.Dirty &&
		!slices.ContainsFunc(w.All(), func(it item) bool { return it.Msg.sendEnd != 0 && it.DeadLetter != "" })
}

// suspend drops the forwarder's entries. It closes the consumer as a clean stop does and subscribes
// again, so the broker redelivers them after resume.
func (s *slot) suspend(now time.Time) {
	consumer := s.f.consumer
	s.f.reporter.publish(now)
	s.suspended.Store(true)
	s.f.planner.Plan.Trim()
	consumer.consumer.SaveAttachment(s.f.encodePlan(), s.f.planner.Plan.Next, s.f.ackUpTo, nil)
	consumer.consumer.Close()
	s.f.reader.undecoded = append(s.f.reader.undecoded, s.f.mailbox.takeDeliveries()...)
	s.f.onConsumerClosed(&event{consumer: consumer}, now)
	s.f.freeBuffers()
	s.f.reporter.mu.Lock()
	s.f.reporter.snapshot.consumer = consumer // Status still finds the backlog through it
	s.f.reporter.mu.Unlock()
	s.f.attach(now)
}

// freeBuffers releases what an empty window has grown to.
func (f *forwarder) freeBuffers() {
	f.planner.Window.Free()
	f.reader.scratch = nil
}

// resume lets the broker deliver to a suspended forwarder again, if it may connect and has a slot.
func (s *slot) resume(now time.Time) {
	if s.f.consumer == nil || s.f.blocked() {
		return
	}
	if reason := s.f.up.blockedReason(); reason != "" && !now.Before(s.f.retryAt) {
		s.f.backOff(now, s.f.up.opts.BackoffMax, api.Waiting, reason)
		s.release()
	}
	if !now.Before(s.f.retryAt) && s.acquire(!s.f.hasBacklog()) {
		s.readBy = now.Add(s.f.up.opts.ProducerTurn)
		s.suspended.Store(false)
		s.f.consumer.consumer.Wake()
	}
}

// leavePool releases everything that a forwarder holds in the pool when it ends.
func (s *slot) leavePool() {
	s.setStandby(false)
	s.release()
}

// describeQueued fills in the state of a topic that waits for a slot. While the
// cloud is unreachable, that is the reason; the slots just happen to be taken.
func (s *slot) describeQueued(t *TopicStatus) {
	if t.Queued = s.state.Load() == slotQueued; !t.Queued {
		return
	}
	switch reason, refused, until := s.f.up.pool.Breaker.State(); {
	case reason != "" && refused:
		t.State, t.Reason, t.RetrySeconds = api.Refused, reason, secondsUntil(until)
	case reason != "":
		t.State, t.Reason, t.RetrySeconds = api.BackingOff, reason, secondsUntil(until)
	case t.State != api.Refused: // any other failure may have ended long before its turn
		t.State, t.Reason = api.Connecting, "waiting for its turn to open a producer"
	}
}
