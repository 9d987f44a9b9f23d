package pulsar

import (
	"wayside/edge"
	"wayside/edge/memory"
)

// stall handles a client that has stopped reading. It returns all entries whose frames have not
// been started to their subscriptions, keeping only the current frame, and pauses deliveries until
// a write succeeds.
func (w *writer) standStill(b *batch) {
	o := w.out
	b.retire(o)
	back := b.shorten()
	o.mu.Lock()
	if !o.stalled {
		o.stalled = true
		o.free.Add(-closed)
	}
	o.mu.Unlock()
	if b.lent != nil {
		o.control.pool.put(b.lent)
		b.lent = nil
	}
	// Deliveries dispatched before the pause can still arrive while the others are being returned.
	// They must be returned too, or they would overtake them.
	for back = o.withdraw(back); len(back) > 0; back = o.withdraw(nil) {
		returned, dropped := sortByConsumer(o, back)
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
func (o *outbox) withdraw(items []item) []item {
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
func sortByConsumer(o *outbox, items []item) (returned map[*consumer][]edge.Delivery, dropped []memory.Lease) {
	o.mu.Lock()
	defer o.mu.Unlock()
	returned = map[*consumer][]edge.Delivery{}
	for _, it := range items {
		if it.to.dead {
			dropped = append(dropped, it.d.Lease)
			continue
		}
		returned[it.to] = append(returned[it.to], it.d)
	}
	return returned, dropped
}
