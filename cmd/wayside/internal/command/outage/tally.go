package outage

import (
	"sync"
	"time"
)

// stallTime is the shortest pause between two arrivals in the cloud that counts as an outage.
const stallTime = 5 * time.Second

// Counts holds the results of a test. Each is a number of messages unless it says otherwise.
type Counts struct {
	Sent      int `json:"sent"`
	Confirmed int `json:"confirmed"` // the broker has sent a receipt
	Arrived   int `json:"arrived"`   // These are in the cloud at least once, confirmed or not.

	Lost        int `json:"lost"`        // confirmed and missing, although a later message has arrived
	Undelivered int `json:"undelivered"` // confirmed and missing, like all later messages
	Duplicated  int `json:"duplicated"`  // further copies of one stored message
	OutOfOrder  int `json:"outOfOrder"`  // first arrived after a later message
	Retried     int `json:"retried"`     // further copies that the publisher sent because a receipt was lost

	Kills      int `json:"kills"`      // times that the child was killed
	Cuts       int `json:"cuts"`       // times that the child's open cloud connections were shut down
	Reconnects int `json:"reconnects"` // times that the publisher lost its connection
	Stalls     int `json:"stalls"`     // pauses of at least stallTime between arrivals
}

// maxExamples bounds the lost messages that a report names.
const maxExamples = 10

// tally compares receipts with arrivals. It takes 9 bytes per message and is safe for concurrent use.
type tally struct {
	mu        sync.Mutex
	counts    Counts // without Lost and Undelivered
	answered  int    // sends that have a receipt or an error
	sendErr   error  // the latest
	confirmed []bool
	// copies holds, for each message, 0 if it has not arrived, or else 1 + the highest index in the
	// broker's topic under which it has.
	copies    []uint64
	highest   int // the highest number that has arrived, or -1
	arrivedAt time.Time
	unindexed bool // a duplicate had no index, so it may have been a retry
}

func newTally(messages int) *tally {
	return &tally{confirmed: make([]bool, messages), copies: make([]uint64, messages), highest: -1}
}

// next returns the number of a new message. It returns false if maxPending messages are unanswered.
func (t *tally) next(maxPending int) (n int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.counts.Sent-t.answered >= maxPending || t.counts.Sent == len(t.copies) {
		return 0, false
	}

	t.counts.Sent++

	return t.counts.Sent - 1, true
}

// answer records the receipt for message n, or its failure.
func (t *tally) answer(n int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.answered++
	if err != nil {
		t.sendErr = err
		return
	}

	t.confirmed[n] = true
	t.counts.Confirmed++
}

// arrive records a copy of message n in the cloud. index is its position in the broker's topic, if
// indexed is true. A retry of the publisher is stored again, so it has a higher index.
func (t *tally) arrive(n int, index uint64, indexed bool, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if n < 0 || n >= t.counts.Sent {
		return
	}

	if t.counts.Arrived > 0 && now.Sub(t.arrivedAt) >= stallTime {
		t.counts.Stalls++
	}

	t.arrivedAt = now
	switch {
	case t.copies[n] == 0:
		t.counts.Arrived++
		if n < t.highest {
			t.counts.OutOfOrder++
		}

		t.highest = max(t.highest, n)
	case indexed && index >= t.copies[n]:
		t.counts.Retried++
	default:
		t.counts.Duplicated++
		t.unindexed = t.unindexed || !indexed
	}

	t.copies[n] = max(t.copies[n], index+1, 1)
}

// update changes the counts of faults.
func (t *tally) update(change func(*Counts)) {
	t.mu.Lock()
	defer t.mu.Unlock()

	change(&t.counts)
}

// progress returns the counts without Lost and Undelivered.
func (t *tally) progress() Counts {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.counts
}

// outcome is the state of a tally, from which the verdict follows.
type outcome struct {
	Counts
	firstLost []int
	drained   bool
	unindexed bool
	sendErr   error
}

// drained reports whether every send is answered and the latest message has arrived.
func (t *tally) drained() bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.drainedLocked()
}

func (t *tally) drainedLocked() bool {
	return t.answered == t.counts.Sent && t.highest == t.counts.Sent-1
}

// outcome takes time in proportion to the number of messages.
func (t *tally) outcome() outcome {
	t.mu.Lock()
	defer t.mu.Unlock()

	o := outcome{Counts: t.counts, unindexed: t.unindexed, sendErr: t.sendErr}
	o.drained = t.drainedLocked()
	for n, confirmed := range t.confirmed[:o.Sent] {
		switch {
		case !confirmed || t.copies[n] != 0:
		case n > t.highest:
			o.Undelivered++
		default:
			o.Lost++
			if o.Lost <= maxExamples {
				o.firstLost = append(o.firstLost, n)
			}
		}
	}

	return o
}
