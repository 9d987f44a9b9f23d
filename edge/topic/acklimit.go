package topic

import (
	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
	"wayside/edge/txn"
)

const (
	// freeAckBytes is the acknowledgement state that never pauses a subscription.
	freeAckBytes = 256
	// largeAckBytes is the acknowledgement state from which a subscription must leave memory for
	// new clients. Otherwise a few subscriptions could lock out the consumers that drain them.
	largeAckBytes = 10_000 * cursor.RangeBytes
)

// ackMemoryFullLocked reports whether the cursor's ranges and ack sets must not grow by
// further deliveries.
func (s *Subscription) ackMemoryFullLocked() bool {
	size := s.cursor.AckBytes()
	return size > freeAckBytes && s.topic.account.Exceeded(0) != nil || s.crowdsOutClientsLocked(3)
}

// crowdsOutClientsLocked reports whether the cursor is large while fewer than so many 32nds of
// the memory for objects are free. Idle topics never take the last four.
func (s *Subscription) crowdsOutClientsLocked(parts int64) bool {
	used, limit := s.topic.env.limiter.Objects().Usage()
	return s.cursor.MemoryBytes() > largeAckBytes && limit-used < limit/32*parts
}

// ackExceedsLocked returns the account whose margin has no room for an acknowledgement, or nil.
// A pending entry of a Shared subscription can always be acknowledged as a whole, because
// that frees as much as it takes.
func (s *Subscription) ackExceedsLocked(v *dispatch.Bounds, p edge.Position, rest []uint64) *memory.Account {
	full := s.topic.account.ExceededWithGrace(8 * int64(len(rest)))
	if full == nil && s.crowdsOutClientsLocked(2) {
		full = s.topic.env.limiter.Objects()
	}
	if full == nil || !s.cursor.AckGrowsState(v.Ledgers, p, rest) {
		return nil
	}
	if d, ok := s.dispatcher.(*dispatch.Shared); ok && len(rest) == 0 && d.IsPending(p) {
		return nil
	}
	return full
}

// checkTxnAcksLocked refuses acknowledgements in a transaction that may not fit into memory.
func (s *Subscription) checkTxnAcksLocked(parts []edge.AckID) error {
	n := txn.AcksBytes(parts)
	return s.topic.env.Pressure.Refuse(s.topic.account.ExceededWithGrace(n), "acknowledgements in a transaction")
}

// disconnectAfterRefusedAckLocked closes a consumer whose client cannot be told that its
// acknowledgement was refused. The client reconnects and receives the messages again.
func (s *Subscription) disconnectAfterRefusedAckLocked(c *Consumer, err error) {
	s.topic.env.refusedAcks.Warn(s.topic.name.String(), "acknowledgement refused; closing the consumer so that its messages are redelivered",
		"topic", s.topic.name.String(), "subscription", s.name, "peer", c.peer.Address(), "err", err)
	s.leaveLocked(c)
	c.recv.Closed(err)
}
