package topic

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Subscription is a named reader of a topic. What it decides stands in dispatch.go,
// ack.go, redeliver.go and seek.go; here is who may join, and what happens when they leave.
type Subscription struct {
	topic   *Topic
	name    string
	durable bool
	counts  counters
	// markDelete is the mark-delete for those who follow it without the lock.
	markDelete atomic.Pointer[edge.Position]
	// followers read only up to marked; replaced as a whole under the topic's lock.
	followers atomic.Pointer[[]*Subscription]
	removed   atomic.Bool // no longer the topic's: nobody may begin to follow it
	save      func() edge.CursorState

	mu             sync.Mutex
	closed         error         // why nothing works any more
	fenced         chan struct{} // open while being created or sought; waiters look again when it closes
	cursor         *cursor.Cursor
	subType        edge.SubscriptionType
	typed          bool // kind is meant: a consumer came since the load
	sticky         bool
	outOfOrder     bool
	consumers      []*Consumer // by priority, then as they came
	dispatcher     dispatch.Dispatcher
	readGeneration uint64        // raised by everything that makes a running read stale
	follow         *Subscription // only up to its mark-delete, nil for all
	memory         memory.Charge
	fixedMemory    int64     // see subscriptionMemory
	lastDisconnect time.Time // when its last consumer left, zero if none came since the load
	keptUntil      time.Time // of a sought non-durable position without consumers
	lastMove       atomic.Int64
	lastAck        atomic.Int64
	lastFlow       atomic.Int64
	lastSent       atomic.Int64
	redelivered    atomic.Int64
	expired        atomic.Int64 // entries
	// lastExpired is when some did, ms since 1970.
	lastExpired atomic.Int64

	compacted compactedReader
	gaps      gapTracker
	pauses    pauseTracker
	loop      readLoop
	txnAcks   txnAcks
}

// seekRetention is how long a sought position of a non-durable subscription waits for its
// reader to come back (protocol 3.13).
const seekRetention = time.Minute

func newSubscription(t *Topic, name string, durable bool, c *cursor.Cursor) *Subscription {
	s := &Subscription{topic: t, name: name, durable: durable, cursor: c}
	s.loop.sub, s.pauses.sub, s.gaps.sub, s.compacted.sub, s.txnAcks.sub = s, s, s, s, s
	s.loop.messagesPerEntry = 1
	s.memory, s.fixedMemory = t.account.NewCharge(), subscriptionMemory(name, c.Properties())
	s.save, s.loop.runFunc = s.snapshot, s.loop.run
	s.dispatcher = dispatchHost{s}.newSingleActive()
	s.publishMarkDeleteLocked()
	return s
}

// snapshot is what the store asks for when it writes the cursor.
func (s *Subscription) snapshot() edge.CursorState {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := s.cursor.State()
	state.Delivered = s.dispatcher.Delivered(s.topic.log.Ledgers())
	if s.compacted.cursor != nil {
		state.Attachment = s.compacted.cursor.Encode()
	}
	return state
}

// Name is the subscription's name.
func (s *Subscription) Name() string { return s.name }

func (s *Subscription) publishMarkDeleteLocked() {
	mark := s.cursor.MarkDelete()
	old := s.markDelete.Load()
	if old != nil && *old == mark {
		return
	}
	s.markDelete.Store(&mark)
	if old != nil { // it is no move to come into being
		s.noteTime(&s.lastMove)
	}
	if list := s.followers.Load(); list != nil {
		for _, f := range *list {
			f.wake()
		}
	}
}

// cursorChangedLocked makes a change of the cursor known: to followers, and to the store.
// done may be nil; with one a commit is brought on. What is closed is never saved: its
// cursor may be deleted already.
func (s *Subscription) cursorChangedLocked(done func(error)) {
	s.publishMarkDeleteLocked()
	s.chargeLocked()
	switch {
	case s.closed != nil:
		if done != nil {
			done(s.closed)
		}
	case s.durable && done != nil:
		s.topic.log.SaveCursor(s.name, s.save, func(err error) { s.onSaved(err); done(err) })
	case s.durable:
		s.topic.log.SaveCursor(s.name, s.save, nil)
	case done != nil:
		done(nil)
	}
}

// onSaved runs on the store's goroutine. What could not be written is to be written later:
// it has changed in memory, whatever its client was told.
func (s *Subscription) onSaved(err error) {
	if err == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed == nil {
		s.topic.log.SaveCursor(s.name, s.save, nil)
	}
}

func (s *Subscription) consumerCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.consumers)
}

// clientCount counts the consumers that are not the broker's own.
func (s *Subscription) clientCount() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.consumers {
		if !c.opts.System {
			n++
		}
	}
	return n
}

// checkConsumerLocked says why a consumer is not admitted.
func (s *Subscription) checkConsumerLocked(o *edge.SubscribeOptions) error {
	switch {
	case s.durable != o.Durable:
		return fmt.Errorf("%w: subscription %s is durable: %t", edge.ErrNotAllowed, s.name, s.durable)
	case len(s.consumers) == 0:
		return nil
	case s.subType != o.Type:
		return fmt.Errorf("%w: Subscription is of different type: %s is %s", edge.ErrTypeMismatch, s.name, s.subType)
	case o.Type == edge.Exclusive:
		return &edge.InUseError{Err: edge.ErrConsumerBusy, Resource: "Exclusive consumer is already connected", Holder: s.consumers[0].peer}
	case o.Type == edge.KeyShared && (s.sticky != o.Sticky || s.outOfOrder != o.OutOfOrder):
		return fmt.Errorf("%w: Subscription is of different type: another key-shared mode", edge.ErrTypeMismatch)
	case len(s.consumers) >= catalog.EffectiveLimit(s.topic.policies.Load().ConsumersPerSubscription, s.topic.env.cfg.ConsumersPerSubscription):
		return fmt.Errorf("%w: Subscription reached max consumers limit", edge.ErrConsumerBusy)
	}
	return nil
}

// addConsumerLocked admits a consumer; checkConsumerLocked was asked.
func (s *Subscription) addConsumerLocked(c *Consumer) error {
	if len(s.consumers) == 0 {
		s.resetDispatcherLocked(&c.opts)
	}
	if err := s.dispatcher.AddConsumer(c.flow); err != nil {
		return err
	}
	i, _ := slices.BinarySearchFunc(s.consumers, c, func(a, b *Consumer) int { return a.flow.Compare(b.flow) })
	s.consumers = slices.Insert(s.consumers, i, c)
	s.keptUntil = time.Time{}
	return nil
}

// resetDispatcherLocked gives an empty subscription the shape that its first consumer wants. All
// that is unacknowledged is read anew.
func (s *Subscription) resetDispatcherLocked(o *edge.SubscribeOptions) {
	s.subType, s.typed, s.sticky, s.outOfOrder = o.Type, true, o.Sticky, o.OutOfOrder
	s.dispatcher.Reset()
	if o.Type.IsShared() {
		s.dispatcher = dispatch.NewShared(dispatchHost{s}, s.cursor, s.topic.env.limiter, o)
	} else {
		s.dispatcher = dispatchHost{s}.newSingleActive()
	}
	s.readGeneration++
}

// removeConsumerLocked takes a consumer out. What it holds goes to the others, or is read anew
// once somebody comes. With the last one redelivery counts go, unless the broker stops.
func (s *Subscription) removeConsumerLocked(c *Consumer) {
	i := slices.Index(s.consumers, c)
	if c.removed || i < 0 {
		return
	}
	c.removed = true
	s.consumers = slices.Delete(s.consumers, i, i+1)
	s.dispatcher.RemoveConsumer(c.flow)
	if len(s.consumers) == 0 {
		s.lastDisconnect = time.Now()
		s.cursor.Gaps.AbandonInFlight()
		s.gaps.forwarded = 0
		s.dispatcher.Reset()
		s.readGeneration++
		if s.subType.IsShared() && !s.topic.env.stopping.Load() {
			s.cursor.ClearRedeliveryCounts()
			s.cursorChangedLocked(nil)
		}
	}
}

// close removes all consumers with a reason and refuses everything from now on.
func (s *Subscription) close(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeLocked(reason, nil)
}

// closeLocked does it; but, if not nil, is a consumer that is not told. Redelivery
// counts stay: a stop of the broker is not the last consumer's leave.
func (s *Subscription) closeLocked(reason error, but *Consumer) {
	s.closed = reason
	s.chargeLocked()
	s.readGeneration++
	s.dispatcher.Reset()
	all := s.consumers
	s.consumers = nil
	s.dispatcher = dispatchHost{s}.newSingleActive()
	for _, c := range all {
		c.removed = true
		if c != but {
			c.receiver.Closed(reason)
		}
	}
	if s.loop.timer != nil {
		s.loop.timer.Stop()
	}
}

// followLocked lets s read only what other has acknowledged, or all for nil. The
// topic's lock and s.mu are held.
func (s *Subscription) followLocked(other *Subscription) {
	if s.follow == other {
		return
	}
	if s.follow != nil {
		s.follow.setFollower(s, false)
	}
	if s.follow = other; other != nil {
		other.setFollower(s, true)
	}
}

// setFollower adds or removes a follower. The topic's lock is held.
func (s *Subscription) setFollower(f *Subscription, add bool) {
	var list []*Subscription
	if old := s.followers.Load(); old != nil {
		list = slices.DeleteFunc(slices.Clone(*old), func(x *Subscription) bool { return x == f })
	}
	if add {
		list = append(list, f)
	}
	s.followers.Store(&list)
}
