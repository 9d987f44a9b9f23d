package topic

import (
	"wayside/edge"
	"wayside/edge/internal/dispatch"
)

// Redeliver gives entries back for another delivery (protocol 3.9). On kinds that
// share these are the given ones, or all for nil, as far as this consumer holds them,
// and their count rises. On the others everything unacknowledged is read anew, and
// epoch, if it is higher, is what deliveries carry from then on.
func (c *Consumer) Redeliver(ids []edge.Position, epoch int64) {
	s := c.sub
	s.mu.Lock()
	if c.gone || s.closed != nil || s.pause != nil {
		s.mu.Unlock()
		return
	}
	c.epoch = max(c.epoch, epoch)
	if s.dispatcher.Redeliver(c.flow, ids) {
		s.changedLocked(nil)
	}
	s.mu.Unlock()
	s.wake()
}

// Return returns deliveries that never reached the client. Permits are restored and
// counts stay; the grants are released.
func (c *Consumer) Return(ds []edge.Delivery) {
	s := c.sub
	for i := range ds {
		ds[i].Lease.Release()
	}
	s.mu.Lock()
	if c.gone || s.closed != nil {
		s.mu.Unlock()
		return
	}
	for i := range ds {
		s.backLocked(c, &ds[i])
	}
	s.mu.Unlock()
	s.wake()
}

func (s *Subscription) backLocked(c *Consumer, d *edge.Delivery) {
	s.countLocked(c, -dispatch.UnackedMessages(&d.Entry, d.AckSet), -len(d.Entry.Data), d.Redelivered > 0)
	if !s.topic.name.IsPersistent() { // nobody has it any more
		s.counts.dropped.Add(int64(d.Entry.Meta.Messages))
		s.topic.counts.dropped.Add(int64(d.Entry.Meta.Messages))
	}
	s.dispatcher.Return(c.flow, d.Entry.Position)
}
