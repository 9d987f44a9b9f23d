package topic

import (
	"math"
	"time"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// dispatchHost adapts a subscription to its dispatcher. s.mu is held in all methods.
type dispatchHost struct{ s *Subscription }

func (h dispatchHost) newSingleActive() dispatch.Dispatcher {
	s := h.s
	return dispatch.NewSingleActive(h, s.cursor, dispatch.FailoverConfig{Topic: s.topic.name, Delay: s.topic.env.cfg.FailoverDelay})
}

func (h dispatchHost) AckSet(p edge.Position) []uint64 {
	ackSet, _ := h.s.leftLocked(p)
	return ackSet
}

func (h dispatchHost) UnackedLimits() (perConsumer, perSubscription int) {
	if !h.s.durable {
		return 0, 0
	}
	o, p := &h.s.topic.env.cfg, h.s.topic.policies.Load()
	return unackedLimit(p.UnackedPerConsumer, o.UnackedPerConsumer), unackedLimit(p.UnackedPerSubscription, o.UnackedPerSubscription)
}

func (h dispatchHost) RewindPosition() edge.Position {
	if h.s.compactedCursor != nil {
		return h.s.compactedCursor.MarkDelete().Next()
	}
	return h.s.cursor.MarkDelete()
}

func (h dispatchHost) AckMemoryFull() bool { return h.s.ackMemoryFullLocked() }

func (h dispatchHost) Seeking() bool { return h.s.pause != nil }

func (h dispatchHost) InvalidateRead() { h.s.generation++ }

func (h dispatchHost) WakeAt(t time.Time) { h.s.wakeAtLocked(t, time.Now()) }

// consumerSink adapts a consumer to the dispatcher. The subscription's lock is held in all methods.
type consumerSink struct{ c *Consumer }

func (k consumerSink) WritableBytes() int { return k.c.recv.WritableBytes() }

func (k consumerSink) ActiveChanged(active bool) { k.c.recv.ActiveChanged(active) }

func (k consumerSink) Deliver(v *dispatch.Bounds, e *edge.Entry, rest []uint64, count uint32, g *memory.Lease) {
	c, s := k.c, k.c.sub
	s.countLocked(c, dispatch.UnackedMessages(e, rest), len(e.Data), count > 0)
	s.consumeRateLocked(dispatch.UnackedMessages(e, rest), len(e.Data))
	c.lastSent.Store(v.WallMillis)
	s.lastSent.Store(v.WallMillis)
	size := int64(len(e.Data))
	if !c.opts.Own { // small entries take more in a client's queue than their data
		size = max(size, queuedEntryBytes)
	}
	c.recv.Deliver(edge.Delivery{
		Entry: *e, Redelivered: count, AckSet: rest, Epoch: c.deliveredEpoch(),
		Lease: g.Split(size),
	})
	if n := len(s.unflushed); n == 0 || s.unflushed[n-1] != c.recv {
		s.unflushed = append(s.unflushed, c.recv)
	}
}

// Blocked logs, at most once a minute, which consumer is blocked. Other consumers may
// keep the subscription from being paused.
func (k consumerSink) Blocked() {
	c, s := k.c, k.c.sub
	if _, tell := s.pauseLog.again(time.Now()); tell {
		s.topic.env.cfg.Logger.Warn("delivery is paused: "+edge.PausedConsumerUnacked.String(), "topic", s.topic.name.String(), "subscription", s.name,
			"reason", edge.PausedConsumerUnacked.Label(), "consumer", c.opts.Consumer, "peer", c.peer.Address(), "unacknowledged", c.flow.Unacked())
	}
}

// adopt obeys the limits that hold now.
func (s *Subscription) adopt() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d, ok := s.dispatcher.(*dispatch.Shared); ok {
		d.ApplyLimits()
	}
}

// unackedLimit gives a limit that is set, or the broker's own; 0 is none.
func unackedLimit(set *int64, own int) int {
	if set == nil {
		return own
	}
	return int(min(*set, math.MaxInt32))
}
