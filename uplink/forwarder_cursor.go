package uplink

import (
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/api"
)

// cursor is a forwarder's position in the local topic. It commits finished messages, saves the plan in
// the subscription, and asks the broker for more entries.
type cursor struct {
	*stream
	planner *planner
	budget  *budget

	consumer    *localConsumer // consumer is nil while the forwarder is not subscribed
	topic       *topic.Topic
	incarnation string // the incarnation ID of the topic

	decodedBelow uint64         // every lower index is decoded or belongs to another shard
	ackUpTo      *edge.Position // the committed position that the subscription does not have yet, or nil
	ackPosition  edge.Position  // the storage for ackUpTo
	skipped      int            // the entries that were skipped since the subscription was last updated
	skipAt       time.Time      // the deadline for that update, or zero
	permits      int            // the flow permits to return
	roomFreed    bool           // window space was freed since the last requestEntries
}

// save passes the plan and the committed position to the subscription. If synced is not nil, it is
// called when they are durable.
func (c *cursor) save(synced func(error)) {
	c.consumer.consumer.SaveAttachment(c.planner.Plan.EncodeFor(c.incarnation), c.planner.Plan.Next, c.ackUpTo, synced)
	c.ackUpTo = nil
}

// sync saves, and posts an event of the given kind with the result of the fsync.
func (c *cursor) sync(kind eventKind) {
	consumer := c.consumer
	c.save(func(err error) { c.mailbox.post(event{kind: kind, consumer: consumer, err: err}) })
}

// release empties the window and forgets the consumer, which must be closed.
func (c *cursor) release() {
	for w := &c.planner.Window; !w.Empty(); {
		ref := w.Oldest().Msg.entry
		w.Pop()
		ref.refs--
		if ref.refs == 0 {
			c.budget.drop(ref)
		}
	}
	c.consumer, c.ackUpTo, c.permits, c.skipped, c.skipAt = nil, nil, 0, 0, time.Time{}
}

// commit releases finished messages and advances the cursor, without waiting for an fsync. If a
// crash loses the update, the messages are resent and the cloud deduplicates them.
func (c *cursor) commit() {
	if c.consumer == nil {
		return
	}
	var released entryRef // collects the memory, to release it at once
	moved := c.planner.Commit(func(it *item) {
		c.permits += int(it.Last - it.First + 1)
		c.countAltered(it)
		if it.Found {
			c.counters.Update(func(total *api.TopicCounters) { total.Duplicates++ })
		}
		if it.Repeated {
			c.counters.Update(func(total *api.TopicCounters) { total.Repeated++ })
		}
		if it.Reordered {
			c.counters.Update(func(total *api.TopicCounters) { total.Reordered++ })
		}
		it.Msg.entry.refs--
		if it.Msg.entry.refs == 0 {
			c.ackPosition, c.ackUpTo = it.Msg.entry.ackPosition, &c.ackPosition
			released.merge(it.Msg.entry)
		}
	})
	c.budget.drop(&released)
	if c.planner.Window.Empty() && !c.planner.DeadLettering {
		c.planner.Plan.Commit(c.decodedBelow)
	}
	c.budget.draining = c.budget.draining && len(c.planner.Window.Unsent()) > 0
	skipped := c.ackUpTo != nil
	if moved || c.skippedDue() {
		c.save(nil)
		c.skipped, c.skipAt = 0, time.Time{}
		c.assignment.Commit(c.shard, c.planner.Plan.Next)
	}
	c.roomFreed = c.roomFreed || moved || skipped
}

// requestEntries returns flow permits and wakes the dispatcher. It is called after the sends, so
// that reading does not compete with them for the CPU.
func (c *cursor) requestEntries() {
	if c.permits > 0 {
		c.consumer.consumer.Flow(c.permits)
		c.permits = 0
	}
	if c.roomFreed && c.budget.full.Swap(false) {
		c.consumer.consumer.Wake()
	}
	c.roomFreed = false
}

// hasBacklog reports whether the topic has more unconfirmed messages than a small producer can queue.
func (c *cursor) hasBacklog() bool {
	return nextIndex(c.topic) > c.planner.Plan.Next+smallProducerMessages
}

// Cursor updates for entries of other shards are batched, because each would cost a write.
const (
	skipInterval = time.Second
	maxSkipped   = 256
)

// skipTo lets the cursor advance to an entry that has nothing to forward, once all items in the
// window are committed.
func (c *cursor) skipTo(p edge.Position, now time.Time) {
	if w := &c.planner.Window; !w.Empty() {
		last := w.Newest().Msg.entry
		last.ackPosition = edge.Max(last.ackPosition, p)
		return
	}
	c.ackPosition, c.ackUpTo = p, &c.ackPosition
	c.skipped++
	if c.skipAt.IsZero() {
		c.skipAt = now.Add(skipInterval)
	}
}

// skippedDue reports whether the cursor should now advance past the skipped entries.
func (c *cursor) skippedDue() bool {
	timedOut := !c.skipAt.IsZero() && !c.now.Before(c.skipAt)
	return c.ackUpTo != nil && (c.skipped >= maxSkipped || c.assignment.Unsharded() || timedOut)
}

// nextIndex returns the index that the next message of t will get.
func nextIndex(t *topic.Topic) uint64 {
	open := t.Ledgers().Open
	return uint64(open.MessagesBefore + open.Messages)
}
