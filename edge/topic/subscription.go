package topic

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/internal/ratelimit"
	"wayside/edge/memory"
	"wayside/edge/txn"
)

// Subscription is a named reader of a topic. What it decides stands in dispatch.go,
// ack.go, redeliver.go and seek.go; here is who may join, and what happens when they leave.
type Subscription struct {
	topic   *Topic
	name    string
	durable bool
	counts  counters
	// marked is the mark-delete for those who follow it without the lock.
	marked atomic.Pointer[edge.Position]
	// followers read only up to marked; replaced as a whole under the topic's lock.
	followers     atomic.Pointer[[]*Subscription]
	dropped       atomic.Bool // no longer the topic's: nobody may begin to follow it
	loop          readLoop
	ignoreAppends atomic.Bool // new entries change nothing until something else wakes it
	save          func() edge.CursorState
	readHint      compaction.ReadHint // where reading goes on; owned by the read loop

	mu               sync.Mutex
	closed           error         // why nothing works any more
	pause            chan struct{} // open while being created or sought; waiters look again when it closes
	cursor           *cursor.Cursor
	txns             *txn.PendingAcks // nil as long as no transaction has acknowledged anything
	kind             edge.SubscriptionType
	typed            bool // kind is meant: a consumer came since the load
	sticky           bool
	outOfOrder       bool
	consumers        []*Consumer // by priority, then as they came
	dispatcher       dispatch.Dispatcher
	unflushed        []edge.Receiver // got a delivery in the current step
	generation       uint64          // raised by everything that makes a running read stale
	timer            *time.Timer
	dispatchLimiter  ratelimit.DispatchLimiter
	follow           *Subscription              // only up to its mark-delete, nil for all
	brought          uint64                     // the consumer is done with every message below this index
	told             [edge.NumDropReasons]int64 // messages of gaps that somebody has told of
	memory           memory.Charge
	fixedMemory      int64            // see subscriptionMemory
	paused           edge.PauseReason // as of the last plan
	pauseLogged      bool
	pausedSince      time.Time
	pauseLog         quietly
	left             time.Time          // when its last consumer left, zero if none came since the load
	keptUntil        time.Time          // of a sought non-durable position without consumers
	messagesPerEntry float64            // messages per entry, to read what permits allow
	compactedCursor  *compaction.Cursor // among what only the compacted form holds, nil if it is past that
	lastMove         atomic.Int64
	lastAck          atomic.Int64
	lastFlow         atomic.Int64
	lastSent         atomic.Int64
	redelivers       atomic.Int64
	expired          atomic.Int64 // entries
	// lastExpired is when some did, ms since 1970.
	lastExpired atomic.Int64
}

// keptSeek is how long a sought position of a non-durable subscription waits for its
// reader to come back (protocol 3.13).
const keptSeek = time.Minute

func newSubscription(t *Topic, name string, durable bool, c *cursor.Cursor) *Subscription {
	s := &Subscription{topic: t, name: name, durable: durable, cursor: c, messagesPerEntry: 1}
	s.memory, s.fixedMemory = t.account.NewCharge(), subscriptionMemory(name, c.Properties())
	s.save = s.snapshot
	s.dispatcher = dispatchHost{s}.newSingleActive()
	s.noteMarkLocked()
	return s
}

// snapshot is what the store asks for when it writes the cursor.
func (s *Subscription) snapshot() edge.CursorState {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := s.cursor.State()
	state.Delivered = s.dispatcher.Delivered(s.topic.ledger.Ledgers())
	if s.compactedCursor != nil {
		state.Attachment = s.compactedCursor.Encode()
	}
	return state
}

// Name is the subscription's name.
func (s *Subscription) Name() string { return s.name }

func (s *Subscription) noteMarkLocked() {
	mark := s.cursor.MarkDelete()
	old := s.marked.Load()
	if old != nil && *old == mark {
		return
	}
	s.marked.Store(&mark)
	if old != nil { // it is no move to come into being
		s.noteTime(&s.lastMove)
	}
	if list := s.followers.Load(); list != nil {
		for _, f := range *list {
			f.wake()
		}
	}
}

// changedLocked makes a change of the cursor known: to followers, and to the store.
// done may be nil; with one a commit is brought on. What is closed is never saved: its
// cursor may be deleted already.
func (s *Subscription) changedLocked(done func(error)) {
	s.noteMarkLocked()
	s.accountLocked()
	switch {
	case s.closed != nil:
		if done != nil {
			done(s.closed)
		}
	case s.durable && done != nil:
		s.topic.ledger.SaveCursor(s.name, s.save, func(err error) { s.saved(err); done(err) })
	case s.durable:
		s.topic.ledger.SaveCursor(s.name, s.save, nil)
	case done != nil:
		done(nil)
	}
}

// saved runs on the store's goroutine. What could not be written is to be written later:
// it has changed in memory, whatever its client was told.
func (s *Subscription) saved(err error) {
	if err == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed == nil {
		s.topic.ledger.SaveCursor(s.name, s.save, nil)
	}
}

func (s *Subscription) consumerCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.consumers)
}

// clients counts the consumers that are not the broker's own.
func (s *Subscription) clients() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.consumers {
		if !c.opts.Own {
			n++
		}
	}
	return n
}

// mayJoinLocked says why a consumer is not admitted.
func (s *Subscription) mayJoinLocked(o *edge.SubscribeOptions) error {
	switch {
	case s.durable != o.Durable:
		return fmt.Errorf("%w: subscription %s is durable: %t", edge.ErrNotAllowed, s.name, s.durable)
	case len(s.consumers) == 0:
		return nil
	case s.kind != o.Type:
		return fmt.Errorf("%w: Subscription is of different type: %s is %s", edge.ErrTypeMismatch, s.name, s.kind)
	case o.Type == edge.Exclusive:
		return &edge.InUseError{edge.ErrConsumerBusy, "Exclusive consumer is already connected", s.consumers[0].peer}
	case o.Type == edge.KeyShared && (s.sticky != o.Sticky || s.outOfOrder != o.OutOfOrder):
		return fmt.Errorf("%w: Subscription is of different type: another key-shared mode", edge.ErrTypeMismatch)
	case len(s.consumers) >= catalog.EffectiveLimit(s.topic.policies.Load().ConsumersPerSubscription, s.topic.env.cfg.ConsumersPerSubscription):
		return fmt.Errorf("%w: Subscription reached max consumers limit", edge.ErrConsumerBusy)
	}
	return nil
}

// joinLocked admits a consumer; mayJoinLocked was asked.
func (s *Subscription) joinLocked(c *Consumer) error {
	if len(s.consumers) == 0 {
		s.formLocked(&c.opts)
	}
	if err := s.dispatcher.AddConsumer(c.flow); err != nil {
		return err
	}
	i, _ := slices.BinarySearchFunc(s.consumers, c, func(a, b *Consumer) int { return a.flow.Compare(b.flow) })
	s.consumers = slices.Insert(s.consumers, i, c)
	s.keptUntil = time.Time{}
	return nil
}

// formLocked gives an empty subscription the shape that its first consumer wants. All
// that is unacknowledged is read anew.
func (s *Subscription) formLocked(o *edge.SubscribeOptions) {
	s.kind, s.typed, s.sticky, s.outOfOrder = o.Type, true, o.Sticky, o.OutOfOrder
	s.dispatcher.Reset()
	if o.Type.IsShared() {
		s.dispatcher = dispatch.NewShared(dispatchHost{s}, s.cursor, s.topic.env.limiter, o)
	} else {
		s.dispatcher = dispatchHost{s}.newSingleActive()
	}
	s.generation++
}

// leaveLocked takes a consumer out. What it holds goes to the others, or is read anew
// once somebody comes. With the last one redelivery counts go, unless the broker stops.
func (s *Subscription) leaveLocked(c *Consumer) {
	i := slices.Index(s.consumers, c)
	if c.gone || i < 0 {
		return
	}
	c.gone = true
	s.consumers = slices.Delete(s.consumers, i, i+1)
	s.dispatcher.RemoveConsumer(c.flow)
	if len(s.consumers) == 0 {
		s.left = time.Now()
		s.cursor.Gaps.AbandonInFlight()
		s.brought = 0
		s.dispatcher.Reset()
		s.generation++
		if s.kind.IsShared() && !s.topic.env.stopping.Load() {
			s.cursor.ClearRedeliveryCounts()
			s.changedLocked(nil)
		}
	}
}

// letGo removes all consumers with a reason and refuses everything from now on.
func (s *Subscription) letGo(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.letGoLocked(reason, nil)
}

// letGoLocked does it; but, if not nil, is a consumer that is not told. Redelivery
// counts stay: a stop of the broker is not the last consumer's leave.
func (s *Subscription) letGoLocked(reason error, but *Consumer) {
	s.closed = reason
	s.accountLocked()
	s.generation++
	s.dispatcher.Reset()
	all := s.consumers
	s.consumers = nil
	s.dispatcher = dispatchHost{s}.newSingleActive()
	for _, c := range all {
		c.gone = true
		if c != but {
			c.recv.Closed(reason)
		}
	}
	if s.timer != nil {
		s.timer.Stop()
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
