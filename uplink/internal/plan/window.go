package plan

import (
	"slices"
	"sort"
)

// Item is an element of the window: a message, or an entry that is dead-lettered whole.
type Item[T any] struct {
	First, Last uint64 // message indexes; they differ only for a whole entry
	Size        int    // bytes in a batch, header included
	Unbatchable bool   // never shares a batch
	BatchKey    string // equal for all messages of a batch: schema version, and ordering key or key
	BatchOfOne  bool   // a single is sent in a batch of one to keep its schema version or encrypted framing
	SchemaType  string // a producer can use only one schema type
	DeadLetter  string // the reason to dead-letter it; "" to forward it
	Invalid     string // the reason to dead-letter it unless an earlier send was stored
	Undecoded   bool   // a raw entry rather than a decoded message
	Msg         T      // the caller's data, opaque to the planner

	attempted bool // an earlier send ended without a receipt
	Found     bool // a read-back found it in the cloud
	Reordered bool // stored after a message with a higher index
	Repeated  bool // the message may have been stored more than once
	acked     bool
}

// Window is the queue of uncommitted messages, in index order. items[head:sent] have been passed to
// the producer, and items[sent:] are unsent.
type Window[T any] struct {
	items      []Item[T]
	head, sent int
	InFlight   int // unacknowledged items in items[head:sent]
	Bytes      int // size of items[head:]
	SentBytes  int // size of items[head:sent]
}

// Add appends a copy of the item.
func (w *Window[T]) Add(it *Item[T]) {
	if len(w.items) == cap(w.items) {
		w.grow()
	}
	w.items = append(w.items, *it)
	w.Bytes += it.Size
}

// grow compacts the slice, and reallocates only if that frees little room, because items are large.
func (w *Window[T]) grow() {
	w.items, w.sent, w.head = slices.Delete(w.items, 0, w.head), w.sent-w.head, 0
	n := len(w.items)
	more := n / 4
	if n+more/2 >= cap(w.items) {
		w.items = append(make([]Item[T], 0, n+more+1), w.items...)
	}
}

// Empty reports whether the window has no items.
func (w *Window[T]) Empty() bool { return w.head == len(w.items) }

// Unsent returns the items that have not been passed to the producer.
func (w *Window[T]) Unsent() []Item[T] { return w.items[w.sent:] }

// send marks the next n items as sent.
func (w *Window[T]) send(n int) {
	w.SentBytes += TotalSize(w.Unsent()[:n])
	w.sent += n
	w.InFlight += n
}

// unsend reverts the send of the last item, which must be unacknowledged.
func (w *Window[T]) unsend() {
	w.sent--
	w.InFlight--
	w.SentBytes -= w.items[w.sent].Size
}

// At returns the sent item that contains index, or nil.
func (w *Window[T]) At(index uint64) *Item[T] {
	sent := w.items[w.head:w.sent]
	if i := len(sent) - w.InFlight; w.InFlight > 0 && sent[i].First == index { // receipts usually arrive in order
		return &sent[i]
	}
	if n := countUpTo(sent, index); n > 0 && sent[n-1].Last >= index {
		return &sent[n-1]
	}
	return nil
}

// countUpTo counts the items that start at or below index.
func countUpTo[T any](items []Item[T], index uint64) int {
	return sort.Search(len(items), func(i int) bool { return items[i].First > index })
}

// ack marks an item as acknowledged. It returns false if the item is not in flight.
func (w *Window[T]) ack(it *Item[T]) bool {
	if it == nil || it.acked {
		return false
	}
	it.acked = true
	w.InFlight--
	return true
}

// rewind marks all sent items as attempted and unsent.
func (w *Window[T]) rewind() {
	for i := w.head; i < w.sent; i++ {
		w.items[i].attempted = true
		w.items[i].acked = false
	}
	w.sent, w.InFlight, w.SentBytes = w.head, 0, 0
}

// Pop removes the oldest item.
func (w *Window[T]) Pop() {
	size := w.items[w.head].Size
	w.items[w.head] = Item[T]{}
	w.head++
	if w.head <= w.sent {
		w.SentBytes -= size
	}
	w.Bytes -= size
	if w.head == len(w.items) {
		w.items, w.head, w.sent = w.items[:0], 0, 0
	}
}

// All returns the items that are not committed.
func (w *Window[T]) All() []Item[T] { return w.items[w.head:] }

// Oldest returns the first item. The window must not be empty.
func (w *Window[T]) Oldest() *Item[T] { return &w.items[w.head] }

// Newest returns the last item. The window must not be empty.
func (w *Window[T]) Newest() *Item[T] { return &w.items[len(w.items)-1] }

// LastSent returns the n items that were sent last.
func (w *Window[T]) LastSent(n int) []Item[T] { return w.items[w.sent-n : w.sent] }

// Free releases the memory of an empty window.
func (w *Window[T]) Free() { *w = Window[T]{} }
