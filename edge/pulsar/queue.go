package pulsar

import (
	"sync"

	"wayside/edge"
)

// delivery is an entry queued for a consumer.
type delivery struct {
	consumer *consumer
	d        edge.Delivery
}

// cost returns the bytes that the delivery counts against outbox.limit.
func (i *delivery) cost() int64 { return int64(len(i.d.Entry.Data)) + entryOverhead }

// deliveryQueue is a FIFO queue built from pooled chunks, so that it shrinks as a slow client
// catches up. chunks must be set before use.
type deliveryQueue struct {
	chunks     *sync.Pool
	head, tail *queueChunk
	first      int // read index in head
	next       int // write index in tail
}

// queueChunk is a segment of a deliveryQueue. It is short because a delivery is a few hundred
// bytes.
type queueChunk struct {
	items [8]delivery
	next  *queueChunk
}

func (q *deliveryQueue) empty() bool { return q.head == nil }

func (q *deliveryQueue) push(it delivery) {
	if q.tail == nil || q.next == len(q.tail.items) {
		p := q.chunks.Get().(*queueChunk)
		if q.tail == nil {
			q.head, q.first = p, 0
		} else {
			q.tail.next = p
		}
		q.tail, q.next = p, 0
	}
	q.tail.items[q.next] = it
	q.next++
}

// pop removes the oldest delivery. The queue must not be empty.
func (q *deliveryQueue) pop() delivery {
	p := q.head
	it := p.items[q.first]
	p.items[q.first] = delivery{}
	q.first++
	if last := p == q.tail; last && q.first == q.next || q.first == len(p.items) {
		q.head, q.first = p.next, 0
		if last {
			q.tail = nil
		}
		p.next = nil
		q.chunks.Put(p)
	}
	return it
}
