package topic

import (
	"log/slog"
	"math"
	"time"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// dispatchHost adapts a subscription to its dispatcher. s.mu is held in all methods.
type dispatchHost struct{ s *Subscription }

func (h dispatchHost) newSingleActive() dispatch.Dispatcher {
	return dispatch.NewSingleActive(h, h.s.cursor, dispatch.FailoverConfig{
		Topic: h.s.topic.name,
		Delay: h.s.topic.env.cfg.FailoverDelay,
	})
}

func (h dispatchHost) AckSet(p edge.Position) []uint64 {
	ackSet, _ := h.s.txnAcks.deliverableLocked(p)
	return ackSet
}

func (h dispatchHost) UnackedLimits() (perConsumer, perSubscription int) {
	if !h.s.durable {
		return 0, 0
	}

	defaults := &h.s.topic.env.cfg
	policies := h.s.topic.policies.Load()
	perConsumer = unackedLimit(policies.UnackedPerConsumer, defaults.UnackedPerConsumer)
	perSubscription = unackedLimit(policies.UnackedPerSubscription, defaults.UnackedPerSubscription)

	return perConsumer, perSubscription
}

func (h dispatchHost) RewindPosition() edge.Position {
	if h.s.compacted.cursor != nil {
		return h.s.compacted.cursor.MarkDelete().Next()
	}

	return h.s.cursor.MarkDelete()
}

func (h dispatchHost) AckMemoryFull() bool { return h.s.ackMemoryFullLocked() }

func (h dispatchHost) Seeking() bool { return h.s.fenced != nil }

func (h dispatchHost) InvalidateRead() { h.s.readGeneration++ }

func (h dispatchHost) WakeAt(t time.Time) { h.s.loop.wakeAtLocked(t, time.Now()) }

// consumerSink adapts a consumer to the dispatcher. The subscription's lock is held in all methods.
type consumerSink struct{ c *Consumer }

func (cs consumerSink) WritableBytes() int { return cs.c.receiver.WritableBytes() }

func (cs consumerSink) ActiveChanged(active bool) { cs.c.receiver.ActiveChanged(active) }

func (cs consumerSink) Deliver(
	bounds *dispatch.Bounds, e *edge.Entry, ackSet []uint64, count uint32, lease *memory.Lease,
) {
	c := cs.c
	s := c.sub

	messages := dispatch.UnackedMessages(e, ackSet)
	s.countDeliveryLocked(c, messages, len(e.Data), count > 0)
	s.loop.consumeRateLocked(messages, len(e.Data))
	c.lastSent.Store(bounds.WallMillis)
	s.lastSent.Store(bounds.WallMillis)

	size := int64(len(e.Data))
	if !c.opts.System { // small entries take more in a client's queue than their data
		size = max(size, queuedEntryBytes)
	}

	c.receiver.Deliver(edge.Delivery{
		Entry: *e, Redelivered: count, AckSet: ackSet, Epoch: c.deliveredEpoch(),
		Lease: lease.Split(size),
	})

	// Consecutive deliveries to a receiver share one flush at the end of the step.
	if n := len(s.loop.unflushed); n == 0 || s.loop.unflushed[n-1] != c.receiver {
		s.loop.unflushed = append(s.loop.unflushed, c.receiver)
	}
}

// Blocked logs, at most once a minute, which consumer is blocked. Other consumers may
// keep the subscription from being paused.
func (cs consumerSink) Blocked() {
	c := cs.c
	c.sub.pauses.logLimited(slog.LevelWarn, edge.PausedConsumerUnacked,
		"consumer", c.opts.Consumer, "peer", c.peer.Address(), "unacknowledged", c.flow.Unacked())
}

// applyPolicies applies the current limits on unacknowledged messages.
func (s *Subscription) applyPolicies() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if d, ok := s.dispatcher.(*dispatch.Shared); ok {
		d.ApplyLimits()
	}
}

// unackedLimit returns the policy's limit if it is set, or else the broker's default. 0 means no
// limit.
func unackedLimit(policy *int64, fallback int) int {
	if policy == nil {
		return fallback
	}

	return int(min(*policy, math.MaxInt32))
}

// queuedEntryBytes is the minimum memory charged for a delivery in a client's queue.
const queuedEntryBytes = 384

// countDeliveryLocked counts a delivery. Negative arguments undo one.
func (s *Subscription) countDeliveryLocked(c *Consumer, messages, bytes int, redelivery bool) {
	c.flow.UsePermits(messages)

	// The statistics already include the messages that PullConsumer.Unread has taken back.
	if c.counted.messages > 0 && messages > 0 {
		m := min(messages, c.counted.messages)
		b := min(bytes, c.counted.bytes)
		c.counted.messages -= m
		c.counted.bytes -= b
		messages -= m
		bytes -= b
	}

	c.msgOut.Add(int64(messages))
	c.bytesOut.Add(int64(bytes))
	s.counts.addOut(int64(messages), int64(bytes))
	s.topic.counts.addOut(int64(messages), int64(bytes))
	if !c.opts.System { // see Env.CountSent
		s.topic.env.counts.addOut(int64(messages), int64(bytes))
	}

	if redelivery {
		c.redelivered.Add(int64(messages))
	}
}

func (c *Consumer) deliveredEpoch() int64 {
	if c.opts.Type.IsShared() {
		return -1
	}

	return c.epoch
}
