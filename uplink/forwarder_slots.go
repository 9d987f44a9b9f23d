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
//   - A forwarder needs a slot to open a producer. Slots are granted in FIFO order,
//     to routes of high priority first, except for every tenth.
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
	*stream
	budget *budget

	state  atomic.Int32  // written with slotPool.mu held
	weight int           // while it is queued or counts in slotPool.starting, guarded by slotPool.mu
	bytes  int64         // the memory that it reserves, written by the forwarder with slotPool.mu held
	offer  *list.Element // its element of slotPool.offers, guarded by slotPool.mu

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
	logged  sync.Once       // logged reports once that topics have to wait for a slot
	standby atomic.Int64    // weight of the forwarders that keep entries without a slot

	mu       sync.Mutex
	held     int64     // bytes of the slots in state slotHeld
	yielding int64     // bytes of the slots in state slotYielding
	queued   int64     // bytes of the slots in state slotQueued
	starting int       // weight of the holders that have neither drained nor offered their slot yet
	queue    []*slot   // the queued slots, oldest first
	high     int       // the number of queued slots of high priority
	overtook int       // the consecutive grants that have passed the head of the queue
	offers   list.List // the holders (*slot) that would yield, oldest first
}

// acquire reports whether s is held for a producer of the given bytes. If not, s is queued, and its
// forwarder is woken when s is granted.
func (p *slotPool) acquire(s *slot, bytes int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch state := s.state.Load(); {
	case state == slotQueued && bytes > s.bytes: // never less: a suspended forwarder does not know the size of its entries
		p.queued, s.bytes = p.queued+bytes-s.bytes, bytes
	case state == slotNone:
		s.state.Store(slotQueued)
		p.queued, s.bytes = p.queued+bytes, bytes
		p.countHighLocked(s, 1)
		if s.budget.turn.progressAt.IsZero() {
			s.weight = s.currentWeight()
			p.queue = append(p.queue, s)
		} else { // slot holders may be waiting for its turn in the oversizedQueue to end
			p.queue = slices.Insert(p.queue, 0, s)
		}
	}
	p.balanceLocked()
	return s.state.Load() == slotHeld
}

// offer sets whether the holder of s would yield it to a queued forwarder.
func (p *slotPool) offer(s *slot, willing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.withdrawLocked(s)
	if willing && s.state.Load() == slotHeld {
		s.offer = p.offers.PushBack(s)
		p.endStartLocked(s)
	}
}

// endStart lets others start, because the holder of s has sent the entries that it had.
func (p *slotPool) endStart(s *slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.state.Load() == slotHeld {
		p.endStartLocked(s)
	}
}

func (p *slotPool) endStartLocked(s *slot) {
	p.starting -= s.weight
	s.weight = 0
	p.balanceLocked()
}

// withdrawLocked removes the offer of s, if it has made one.
func (p *slotPool) withdrawLocked(s *slot) {
	if s.offer != nil {
		p.offers.Remove(s.offer)
		s.offer = nil
	}
}

// release gives up a slot or its place in the queue.
func (p *slotPool) release(s *slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch s.state.Swap(slotNone) {
	case slotQueued:
		p.queued -= s.bytes
		p.countHighLocked(s, -1)
		p.queue = slices.DeleteFunc(p.queue, func(other *slot) bool { return other == s })
	case slotHeld:
		p.held -= s.bytes
		p.starting -= s.weight
		p.withdrawLocked(s)
	case slotYielding:
		p.yielding -= s.bytes
	}
	s.weight = 0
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
		i := p.nextLocked()
		s := p.queue[i]
		if p.held+p.yielding+s.bytes > budget || p.starting+s.weight > p.limit {
			break
		}
		if i == 0 {
			p.queue[0], p.queue, p.overtook = nil, p.queue[1:], 0
		} else {
			p.queue, p.overtook = slices.Delete(p.queue, i, i+1), p.overtook+1
		}
		p.countHighLocked(s, -1)
		p.queued, p.held, p.starting = p.queued-s.bytes, p.held+s.bytes, p.starting+s.weight
		s.state.Store(slotHeld)
		s.mailbox.wake()
	}
	for p.offers.Len() > 0 && p.held+p.queued > budget {
		s := p.offers.Front().Value.(*slot)
		p.withdrawLocked(s)
		p.held, p.yielding = p.held-s.bytes, p.yielding+s.bytes
		s.state.Store(slotYielding)
		s.mailbox.wake()
	}
}

// maxOvertakes is how many slots in a row go to routes of high priority while an older request waits.
const maxOvertakes = 9

// nextLocked returns the index in the queue of the slot to grant next.
func (p *slotPool) nextLocked() int {
	if p.high == 0 || p.overtook >= maxOvertakes || p.queue[0].weight == 0 { // see acquire for a slot without weight
		return 0
	}
	return slices.IndexFunc(p.queue, func(s *slot) bool { return s.route.High() })
}

func (p *slotPool) countHighLocked(s *slot, change int) {
	if s.route.High() {
		p.high += change
	}
}

// currentWeight is how many forwarders this one counts for, from 1 to the pool's limit. A
// suspended one is judged by the last entry that it read.
func (s *slot) currentWeight() int {
	bytes := max(s.budget.heldBytes.Load(), s.budget.lastCost.Load()/copiesOfEntry)
	return int(min(1+bytes/bytesPerWeight, int64(s.link.slots.limit)))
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
	if s.link.slots.acquire(s, bytes) {
		return true
	}
	s.link.slots.logged.Do(func() {
		s.link.opts.Logger.Info("not all topics can have a producer in the cloud at once, so they take turns; if that lasts, raise limits.memory")
	})
	return false
}

// beginTurn notes that a producer was opened. Further producers in the same slot share its turn.
func (s *slot) beginTurn(lastSend uint64, now time.Time) {
	if s.turnEnd.IsZero() {
		s.turnEnd, s.lastSend = now.Add(s.link.opts.ProducerTurn), lastSend
	}
}

// release gives up the forwarder's slot, or its place in the queue, and ends its turn.
func (s *slot) release() {
	s.turnEnd = time.Time{}
	s.link.slots.release(s)
}

// setOffered sets whether the forwarder would yield its slot to a queued one.
func (s *slot) setOffered(willing bool) {
	if willing != s.offered {
		s.offered = willing
		s.link.slots.offer(s, willing)
	}
}

// setStandby sets whether the forwarder keeps entries without a slot. It returns
// false if too many do so already.
func (s *slot) setStandby(on bool) bool {
	pool := &s.link.slots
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

// leavePool releases everything that a forwarder holds in the pool when it ends.
func (s *slot) leavePool() {
	s.setStandby(false)
	s.release()
}

// describeQueued fills in the state of a topic that waits for a slot. While the
// cloud is unreachable, that is the reason; the slots just happen to be taken.
func (s *slot) describeQueued(t *TopicStatus) {
	t.Queued = s.state.Load() == slotQueued
	if !t.Queued {
		return
	}
	switch reason, state, until := s.link.pool.Breaker.State(); {
	case reason != "":
		t.State, t.Reason, t.RetrySeconds = state, reason, secondsUntil(until)
	case t.State != api.Refused: // any other failure may have ended long before its turn
		t.State, t.Reason = api.Connecting, "waiting for its turn to open a producer"
	}
}

// scheduleSlot offers or releases the forwarder's slot, and suspends or resumes the
// forwarder. It runs after each round of work.
func (f *forwarder) scheduleSlot(now time.Time) {
	if f.sender.producer != nil || f.sender.opening {
		f.slot.setStandby(false)
		if f.idle() {
			f.link.slots.endStart(&f.slot)
		}
		f.slot.setOffered(f.sender.producer != nil && f.wouldYield(now))
		return
	}
	f.slot.setOffered(false)
	hasEntries := f.hasEntries()
	if hasEntries {
		f.slot.readBy = time.Time{}
	}
	blocked := f.deleted || f.blocked() || now.Before(f.retry.at)
	needsSlot := hasEntries || f.budget.suspended.Load() || now.Before(f.slot.readBy)
	if f.slot.state.Load() != slotNone && (blocked || !needsSlot) {
		if f.slot.state.Load() == slotYielding {
			f.mailbox.wake() // The next round queues it again.
		}
		f.slot.release()
	}
	if !f.slot.setStandby(hasEntries && f.slot.state.Load() != slotHeld) && f.maySuspend() {
		f.suspend(now)
	}
	if f.budget.suspended.Load() {
		f.resume(now)
	}
}

// wouldYield reports whether the open producer has had its turn, or has nothing more to send.
func (f *forwarder) wouldYield(now time.Time) bool {
	triedToSend := f.sender.lastSend != f.slot.lastSend || f.sender.shortfall != shortfallNone
	hadTurn := triedToSend && !now.Before(f.slot.turnEnd)
	return hadTurn || f.idle() && !now.Before(f.keepSlotUntil())
}

// keepSlotUntil returns until when an idle forwarder keeps its slot from others. A small producer waits for the
// next message if that is likely to come soon. Otherwise a topic that sends continuously would open one for each.
func (f *forwarder) keepSlotUntil() time.Time {
	soon := f.link.opts.ProducerTurn / 5
	if !f.sender.config.small || f.reader.lastInterval > soon {
		return time.Time{}
	}
	return f.sender.lastUsed.Add(soon)
}

// maySuspend reports whether the saved plan holds all that is known about the
// forwarder's entries. Unconfirmed sends are in the plan, but the decision to
// dead-letter a message is kept only in memory.
func (f *forwarder) maySuspend() bool {
	unsaved := f.deadLetters.busy || f.planner.Saving || f.planner.Dirty
	refused := func(it item) bool { return it.Msg.sendEnd != 0 && it.DeadLetter != "" }
	return f.cursor.consumer != nil && !unsaved && !slices.ContainsFunc(f.planner.Window.All(), refused)
}

// suspend drops the forwarder's entries. It closes the consumer as a clean stop does and subscribes
// again, so the broker redelivers them after resume.
func (f *forwarder) suspend(now time.Time) {
	consumer := f.cursor.consumer
	f.publishStatus(now)
	f.budget.suspended.Store(true)
	f.planner.Plan.Trim()
	f.cursor.save(nil)
	consumer.consumer.Close()
	f.reader.undecoded = append(f.reader.undecoded, f.mailbox.takeDeliveries()...)
	f.onConsumerClosed(&event{consumer: consumer}, now)
	f.freeBuffers()
	f.reporter.setConsumer(consumer) // Status still finds the backlog through it
	f.attach(now)
}

// resume lets the broker deliver to a suspended forwarder again, if it may connect and has a slot.
func (f *forwarder) resume(now time.Time) {
	if f.cursor.consumer == nil || f.blocked() {
		return
	}
	if reason := f.link.blockedReason(); reason != "" && !now.Before(f.retry.at) {
		f.sender.backOff(now, f.link.opts.BackoffMax, api.Waiting, reason)
		f.slot.release()
	}
	if !now.Before(f.retry.at) && f.sender.acquireSlot(!f.cursor.hasBacklog()) {
		f.slot.readBy = now.Add(f.link.opts.ProducerTurn)
		f.budget.suspended.Store(false)
		f.cursor.consumer.consumer.Wake()
	}
}

// freeBuffers releases what an empty window has grown to.
func (f *forwarder) freeBuffers() {
	f.planner.Window.Free()
	f.reader.scratch = nil
}
