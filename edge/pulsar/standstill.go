package pulsar

import (
	"wayside/edge"
	"wayside/edge/memory"
)

// stall handles a client that has stopped reading. It returns all entries whose frames have not
// been started to their subscriptions, keeping only the current frame, and pauses deliveries until
// a write succeeds.
func (w *writer) stall(b *writeBatch) {
	o := w.out
	b.releaseWritten(o)
	unwritten := b.truncate()
	o.mu.Lock()
	if !o.stalled {
		o.stalled = true
		o.free.Add(-pausedBias)
	}
	o.mu.Unlock()
	if b.pooled != nil {
		o.control.pool.put(b.pooled)
		b.pooled = nil
	}
	// Deliveries dispatched before the pause can still arrive while the others are being returned.
	// They must be returned too, or they would overtake them.
	for unwritten = o.withdraw(unwritten); len(unwritten) > 0; unwritten = o.withdraw(nil) {
		returned, dropped := groupByConsumer(o, unwritten)
		for _, g := range dropped {
			g.Release()
		}
		for c, ds := range returned {
			c.core.Return(ds)
		}
	}
}

// withdraw empties the queue, appends its content to the unwritten deliveries in items, and frees
// the space of all of them.
func (o *outbox) withdraw(items []delivery) []delivery {
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.queue.empty() {
		items = append(items, o.queue.pop())
	}
	freed := int64(0)
	for i := range items {
		freed += items[i].cost()
	}
	o.free.Add(freed)
	return items
}

// groupByConsumer groups deliveries by consumer. For closed consumers it returns only the leases.
func groupByConsumer(o *outbox, items []delivery) (returned map[*consumer][]edge.Delivery, dropped []memory.Lease) {
	o.mu.Lock()
	defer o.mu.Unlock()
	returned = map[*consumer][]edge.Delivery{}
	for _, it := range items {
		if it.consumer.stopped {
			dropped = append(dropped, it.d.Lease)
			continue
		}
		returned[it.consumer] = append(returned[it.consumer], it.d)
	}
	return returned, dropped
}
