package plan

import (
	"slices"
	"sort"
)

// Item is one place in the line: a message, or an entry that is parked whole.
type Item[T any] struct {
	First, Last uint64 // topic-wide index; they differ for an entry that is parked whole
	Size        int    // bytes in a batch, header included
	Unbatchable bool   // never shares a batch
	BatchKey    string // messages of one batch have the same: schema version, ordering key
	BatchOfOne  bool   // by itself it goes as a batch of one, which keeps its schema version or its encrypted framing
	SchemaType  string // schema type, of which a producer can use only one
	DeadLetter  string // why it does not go to the cloud; "" for all that do
	Undecoded   bool   // an entry as it is, not a message out of it
	Msg         T      // the caller's data; the planner does not look at it

	attempted bool // an earlier send of it ended unanswered
	Found     bool // in the cloud, by reading back
	Reordered bool // stored after a message with a higher index
	Repeated  bool // it may have been stored more than once
	acked     bool
}

// Window is the line of messages between the core and the cloud, in index order. Its
// head leaves only when settled; what lies before sent is in the producer's hands.
type Window[T any] struct {
	items      []Item[T]
	head, sent int
	InFlight   int // of items[head:sent]
	Bytes      int // of items[head:]
	SentBytes  int // bytes of items[head:sent]
}

func (w *Window[T]) Add(it *Item[T]) {
	if len(w.items) == cap(w.items) {
		w.grow()
	}
	w.items = append(w.items, *it)
	w.Bytes += it.Size
}

// grow moves the items up, and takes more memory only if that leaves little: they are large.
func (w *Window[T]) grow() {
	w.items, w.sent, w.head = slices.Delete(w.items, 0, w.head), w.sent-w.head, 0
	n := len(w.items)
	more := n / 4
	if n+more/2 >= cap(w.items) {
		w.items = append(make([]Item[T], 0, n+more+2), w.items...)
	}
}

// Empty reports whether nothing is held.
func (w *Window[T]) Empty() bool { return w.head == len(w.items) }

// Unsent are the items that are not in the producer's hands.
func (w *Window[T]) Unsent() []Item[T] { return w.items[w.sent:] }

// send hands n more to the producer.
func (w *Window[T]) send(n int) {
	w.SentBytes += TotalSize(w.Unsent()[:n])
	w.sent += n
	w.InFlight += n
}

// unsend takes the last one back, which has no answer.
func (w *Window[T]) unsend() {
	w.sent--
	w.InFlight--
	w.SentBytes -= w.items[w.sent].Size
}

// At finds the item with an index among those in the producer's hands.
func (w *Window[T]) At(index uint64) *Item[T] {
	flying := w.items[w.head:w.sent]
	if i := len(flying) - w.InFlight; w.InFlight > 0 && flying[i].First == index { // receipts come in order
		return &flying[i]
	}
	if n := countUpTo(flying, index); n > 0 && flying[n-1].Last >= index {
		return &flying[n-1]
	}
	return nil
}

// countUpTo counts the items that begin at an index or below.
func countUpTo[T any](items []Item[T], index uint64) int {
	return sort.Search(len(items), func(i int) bool { return items[i].First > index })
}

// ack notes a receipt. It returns false for one that is not waited for.
func (w *Window[T]) ack(it *Item[T]) bool {
	if it == nil || it.acked {
		return false
	}
	it.acked = true
	w.InFlight--
	return true
}

// rewind ends all sends without an answer: they go again from the head.
func (w *Window[T]) rewind() {
	for i := w.head; i < w.sent; i++ {
		w.items[i].attempted = true
		w.items[i].acked = false
	}
	w.sent, w.InFlight, w.SentBytes = w.head, 0, 0
}

// Pop lets the head leave.
func (w *Window[T]) Pop() {
	size := w.items[w.head].Size
	w.items[w.head] = Item[T]{}
	if w.head++; w.head <= w.sent {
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
