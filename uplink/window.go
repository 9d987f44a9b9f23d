package uplink

import (
	"slices"
	"sort"
)

// item is one place in the line: a message, or an entry that is parked whole.
type item struct {
	first, last uint64  // topic-wide index; they differ for an entry that is parked whole
	size        int     // bytes in a batch, header included
	alone       bool    // never shares a batch
	group       string  // messages of one batch have the same: schema version, ordering key
	schema      bool    // by itself it goes as a batch of one, which keeps its schema version or its encrypted framing
	family      string  // schema type, of which a producer can use only one
	park        string  // why it does not go to the cloud; "" for all that do
	whole       bool    // an entry as it is, not a message out of it
	msg         message // the caller's data; the planner does not look at it

	tried    bool // an earlier send of it ended unanswered
	found    bool // in the cloud, by reading back
	late     bool // stored after a message with a higher index
	repeated bool // it may have been stored more than once
	answered bool
}

// window is the line of messages between the core and the cloud, in index order. Its
// head leaves only when settled; what lies before sent is in the producer's hands.
type window struct {
	items      []item
	head, sent int
	unanswered int // of items[head:sent]
	bytes      int // of items[head:]
	away       int // bytes of items[head:sent]
}

func (w *window) add(it *item) {
	if len(w.items) == cap(w.items) {
		w.makeRoom()
	}
	w.items = append(w.items, *it)
	w.bytes += it.size
}

// makeRoom moves the items up, and takes more memory only if that leaves little: they are large.
func (w *window) makeRoom() {
	w.items, w.sent, w.head = slices.Delete(w.items, 0, w.head), w.sent-w.head, 0
	n := len(w.items)
	more := n / 4
	if n+more/2 >= cap(w.items) {
		w.items = append(make([]item, 0, n+more+2), w.items...)
	}
}

// empty reports whether nothing is held.
func (w *window) empty() bool { return w.head == len(w.items) }

// unsent are the items that are not in the producer's hands.
func (w *window) unsent() []item { return w.items[w.sent:] }

// send hands n more to the producer.
func (w *window) send(n int) {
	w.away += bytesOf(w.unsent()[:n])
	w.sent += n
	w.unanswered += n
}

// unsend takes the last one back, which has no answer.
func (w *window) unsend() {
	w.sent--
	w.unanswered--
	w.away -= w.items[w.sent].size
}

// at finds the item with an index among those in the producer's hands.
func (w *window) at(index uint64) *item {
	flying := w.items[w.head:w.sent]
	if i := len(flying) - w.unanswered; w.unanswered > 0 && flying[i].first == index { // receipts come in order
		return &flying[i]
	}
	if n := upTo(flying, index); n > 0 && flying[n-1].last >= index {
		return &flying[n-1]
	}
	return nil
}

// upTo counts the items that begin at an index or below.
func upTo(items []item, index uint64) int {
	return sort.Search(len(items), func(i int) bool { return items[i].first > index })
}

// answer notes a receipt. It returns false for one that is not waited for.
func (w *window) answer(it *item) bool {
	if it == nil || it.answered {
		return false
	}
	it.answered = true
	w.unanswered--
	return true
}

// lost ends all sends without an answer: they go again from the head.
func (w *window) lost() {
	for i := w.head; i < w.sent; i++ {
		w.items[i].tried = true
		w.items[i].answered = false
	}
	w.sent, w.unanswered, w.away = w.head, 0, 0
}

// pop lets the head leave.
func (w *window) pop() {
	size := w.items[w.head].size
	w.items[w.head] = item{}
	if w.head++; w.head <= w.sent {
		w.away -= size
	}
	w.bytes -= size
	if w.head == len(w.items) {
		w.items, w.head, w.sent = w.items[:0], 0, 0
	}
}

// all returns the items that are not committed.
func (w *window) all() []item { return w.items[w.head:] }

// oldest returns the first item. The window must not be empty.
func (w *window) oldest() *item { return &w.items[w.head] }

// newest returns the last item. The window must not be empty.
func (w *window) newest() *item { return &w.items[len(w.items)-1] }

// lastSent returns the n items that were sent last.
func (w *window) lastSent(n int) []item { return w.items[w.sent-n : w.sent] }

// free releases the memory of an empty window.
func (w *window) free() { *w = window{} }
