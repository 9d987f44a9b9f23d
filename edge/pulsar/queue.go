package pulsar

import (
	"sync"

	"wayside/edge"
)

// delivery is an entry queued for a consumer.
type item struct {
	to *consumer
	d  edge.Delivery
}

// cost returns the bytes that the delivery counts against outbox.limit.
func (i *item) cost() int64 { return int64(len(i.d.Entry.Data)) + entryOverhead }

// deliveryQueue is a FIFO queue built from pooled chunks, so that it shrinks as a slow client
// catches up. chunks must be set before use.
type queue struct {
	pieces     *sync.Pool
	head, tail *piece
	first      int // read index in head
	next       int // write index in tail
}

// queueChunk is a segment of a deliveryQueue. It is short because a delivery is a few hundred
// bytes.
type piece struct {
	items [8]item
	more  *piece
}

func (q *queue) empty() bool { return q.head == nil }

func (q *queue) push(it item) {
	if q.tail == nil || q.next == len(q.tail.items) {
		p := q.pieces.Get().(*piece)
		if q.tail == nil {
			q.head, q.first = p, 0
		} else {
			q.tail.more = p
		}
		q.tail, q.next = p, 0
	}
	q.tail.items[q.next] = it
	q.next++
}

// pop removes the oldest delivery. The queue must not be empty.
func (q *queue) pop() item {
	p := q.head
	it := p.items[q.first]
	p.items[q.first] = item{}
	q.first++
	if last := p == q.tail; last && q.first == q.next || q.first == len(p.items) {
		q.head, q.first = p.more, 0
		if last {
			q.tail = nil
		}
		p.more = nil
		q.pieces.Put(p)
	}
	return it
}
