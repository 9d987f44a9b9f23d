package topic

import (
	"context"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
)

// Seek moves the subscription's cursor and blocks until that is durable. Before it returns, it
// disconnects all consumers except Failover standbys through Receiver.Closed.
func (c *Consumer) Seek(ctx context.Context, to edge.SeekTarget) error {
	return c.sub.seek(ctx, to, c)
}

func (s *Subscription) seek(ctx context.Context, to edge.SeekTarget, by *Consumer) error {
	s.mu.Lock()
	switch {
	case s.closed != nil:
		defer s.mu.Unlock()

		return s.closed
	case s.fenced != nil:
		defer s.mu.Unlock()

		return fmt.Errorf("%w: subscription %s is being reset", edge.ErrBadRequest, s.name)
	case by != nil && by.removed:
		defer s.mu.Unlock()

		return edge.ErrConsumerNotFound
	case !s.topic.name.IsPersistent(): // Pulsar 4.0.7 also reports success
		defer s.mu.Unlock()

		return nil
	}

	s.fenced = make(chan struct{})
	for _, c := range s.consumersToDisconnectLocked() {
		s.disconnectLocked(c, edge.ErrUnloaded)
	}

	s.mu.Unlock()

	next, err := s.resolveSeek(to, by != nil && by.opts.ReadCompacted)
	if err == nil {
		err = async.Wait(ctx, func(done func(error)) { s.reset(next, to.AckSet, done) })
	}

	s.unfence()
	s.wake()
	if err != nil {
		return fmt.Errorf("seek subscription %s: %w", s.name, err)
	}

	return nil
}

// consumersToDisconnectLocked returns the consumers that a seek disconnects: all but Failover standbys.
func (s *Subscription) consumersToDisconnectLocked() []*Consumer {
	d, ok := s.dispatcher.(*dispatch.SingleActive)
	return slices.DeleteFunc(slices.Clone(s.consumers), func(c *Consumer) bool { return ok && c.flow != d.Active() })
}

// resolveSeek returns the position of a seek target. A seek by time reads from the store and, with
// readCompacted, also searches the compacted ledger.
func (s *Subscription) resolveSeek(to edge.SeekTarget, readCompacted bool) (edge.Position, error) {
	if !to.ByTime {
		return to.Position, nil
	}

	ledgers := s.topic.log.Ledgers()
	if compacted := s.topic.compactor.Ledger(); compacted != nil && readCompacted {
		p, ok, err := compacted.FindByTime(to.Time)
		if err == nil && ok && !ledgers.Start().Less(p) {
			return p, nil
		}
	}

	p, ok, err := s.topic.log.Find(ledgers.Start(), to.Time)
	if err != nil {
		return edge.Position{}, fmt.Errorf("search by publish time: %w", err)
	}

	if !ok {
		return edge.Latest, nil
	}

	return p, nil
}

// reset moves the cursor to next and saves it.
func (s *Subscription) reset(next edge.Position, ackSet []uint64, done func(error)) {
	ledgers := s.topic.log.Ledgers()
	updateGaps := s.gaps.prepareSeek(ledgers, next)
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closed != nil {
		done(s.closed)
		return
	}

	s.cursor.Reset(s.topic.log.Ledgers(), next, cursor.ClampAckSet(ledgers, next, ackSet))
	if bookmarkBytes(s.cursor) > 0 {
		// The bookmark may be inside the batch, so drop it even if the cursor stays. HasBookmark needs the prefix.
		s.cursor.SetAttachment([]byte(bookmarkPrefix))
	}

	updateGaps(s.cursor)
	s.compacted.cursor = s.topic.compactedCursorAt(next)
	s.dispatcher.Reset()
	s.readGeneration++
	for _, c := range s.consumers {
		c.endNotified = false
	}

	if !s.durable {
		s.keptUntil = time.Now().Add(seekRetention)
	}

	s.cursorChangedLocked(done)
}

// LastID returns the topic's last entry and the subscription's mark-delete position.
func (c *Consumer) LastID() edge.LastID {
	s := c.sub
	s.mu.Lock()
	defer s.mu.Unlock()

	id := edge.LastID{Last: edge.Earliest, MarkDelete: s.cursor.MarkDelete()}
	if last, ok := s.topic.tail.lastVisible(); ok {
		id.Last = last.Position
		id.Messages = last.Messages
		id.Batch = last.Batch
	}

	if c.opts.ReadCompacted {
		s.compacted.adjustLastIDLocked(&id)
	}

	return id
}

// Reset seeks a subscription on behalf of an administrator.
func (ss *SubscriptionSet) Reset(ctx context.Context, name string, to edge.SeekTarget) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}

	return s.seek(ctx, to, nil)
}
