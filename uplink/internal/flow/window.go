package flow

import (
	"container/list"
	"slices"
	"sync"
	"time"

	"wayside/uplink/internal/priority"
)

// The sizes of a Window and its grants, in bytes before compression.
const (
	MinWindow     = 1 << 10
	initialWindow = 8 << 10
	MaxBatch      = 1 << 20
)

// Window limits the bytes that all topics have in flight, and so the size of their batches. It doubles while receipts
// are prompt and either the window or a topic's share of it is well used. It is halved when a receipt is late.
// It is safe for concurrent use.
//
// Requests are granted in order, except that topics which were up to date go before those that drain a backlog.
// Those of high priority do not wait for normal ones, which keep a tenth of the window.
type Window struct {
	maxLimit int
	slack    time.Duration

	mu        sync.Mutex
	limit     int
	maxShare  int           // the largest share; see growLocked
	changedAt time.Time     // only sends that began later say anything about limit
	filledAt  time.Time     // when a send that was not small last brought half of limit in flight
	roundTrip time.Duration // the shortest time to a receipt; 0 while unknown
	normal    class
	high      class
	urgent    int       // see SetUrgent
	sentBytes int       // of the grants that are sent
	lateBytes int       // of those of them that are late
	prompt    list.List // the others (*Grant), oldest first
	timer     *time.Timer
}

// class holds the requests of one priority.
type class struct {
	bytes   int // of its grants that are neither late nor done
	granted int // its grants that are not done
	queue   []*Grant
}

// Grant is a request for room in a Window.
type Grant struct {
	// Ready is closed when the request is granted. Bytes is valid from then on.
	Ready chan struct{}
	Bytes int

	window   *Window
	class    *class
	behind   bool // see Request
	share    int  // the bytes that it was offered
	yielded  bool // its share was reduced in favor of high priority, or because of late sends
	granted  bool
	late     bool
	sentAt   time.Time
	inFlight int           // Window.sentBytes when it was sent
	small    bool          // it has less than half the average size of those sends
	element  *list.Element // in Window.prompt
}

// NewWindow returns a window of at most maxLimit bytes. A receipt is prompt if it takes no more than slack, or a round
// trip if that is longer, in addition to the round trip. After twice that time it is late.
func NewWindow(maxLimit int, slack time.Duration) *Window {
	return &Window{maxLimit: maxLimit, slack: slack, limit: min(initialWindow, maxLimit), maxShare: initialWindow}
}

// Request asks for a share of the window, and for at least need bytes. behind means that the topic has not been up to
// date since its last grant. Request does not block. The caller must call Done.
func (w *Window) Request(prio priority.Priority, behind bool, need int) *Grant {
	g := &Grant{Ready: make(chan struct{}), Bytes: need, window: w, class: &w.normal, behind: behind}
	if prio == priority.High {
		g.class = &w.high
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	at := len(g.class.queue)
	for !behind && at > 1 && g.class.queue[at-1].behind { // the first keeps its place: it may need the whole window
		at--
	}

	g.class.queue = slices.Insert(g.class.queue, at, g)
	w.grantLocked()

	return g
}

// capacityLocked returns the bytes that a class may have in flight. Late sends take at most half of the window, because
// the cause may be one cloud topic.
func (w *Window) capacityLocked(c *class) int {
	limit := w.limit - min(w.lateBytes, w.limit/2)
	switch {
	case c == &w.high:
		return limit - limit/10
	case w.urgent > 0:
		return limit / 10
	}

	return max(limit-w.high.bytes, limit/10)
}

// fitsLocked reports whether a class that has used bytes in flight may add more. A message that is larger than the
// window is sent alone.
func (w *Window) fitsLocked(c *class, used, more int) bool {
	return used+more <= w.capacityLocked(c) || (used == 0 && (c == &w.high || w.lateBytes <= w.limit))
}

// maxShares is the number of parts into which the window is divided at most, so that batches stay efficient.
const maxShares = 8

func (w *Window) grantLocked() {
	w.markLateLocked()

	for _, c := range []*class{&w.high, &w.normal} {
		for len(c.queue) > 0 {
			g := c.queue[0]
			share := min(w.capacityLocked(c)/min(c.granted+len(c.queue), maxShares), w.maxShare, MaxBatch)
			bytes := max(share, g.Bytes, 1)
			if !w.fitsLocked(c, c.bytes, bytes) {
				break
			}

			c.queue[0] = nil
			c.queue = c.queue[1:]
			c.bytes += bytes
			c.granted++
			g.Bytes = bytes
			g.share = share
			g.yielded = w.capacityLocked(c) <= w.limit/2
			g.granted = true
			close(g.Ready)
		}
	}

	if oldest := w.prompt.Front(); oldest != nil && len(w.high.queue)+len(w.normal.queue) > 0 {
		w.grantAtLocked(oldest.Value.(*Grant).sentAt.Add(w.lateAfterLocked()))
	}
}

func (w *Window) grantAtLocked(at time.Time) {
	if w.timer != nil {
		w.timer.Reset(time.Until(at))
		return
	}

	w.timer = time.AfterFunc(time.Until(at), func() {
		w.mu.Lock()
		defer w.mu.Unlock()

		w.grantLocked()
	})
}

func (w *Window) promptWithinLocked() time.Duration { return w.roundTrip + max(w.slack, w.roundTrip) }

func (w *Window) lateAfterLocked() time.Duration { return w.roundTrip + 2*max(w.slack, w.roundTrip) }

func (w *Window) markLateLocked() {
	for e := w.prompt.Front(); e != nil &&
		time.Since(e.Value.(*Grant).sentAt) >= w.lateAfterLocked(); e = w.prompt.Front() {
		g := w.prompt.Remove(e).(*Grant)
		g.late = true
		g.class.bytes -= g.Bytes
		w.lateBytes += g.Bytes
	}
}

// Resize sets the grant to the size of the batch that was built. It returns false, and changes nothing, if there is no
// room for that.
func (g *Grant) Resize(bytes int) bool {
	w := g.window
	w.mu.Lock()
	defer w.mu.Unlock()

	if bytes > g.Bytes && !w.fitsLocked(g.class, g.class.bytes-g.Bytes, bytes) {
		return false
	}

	g.class.bytes += bytes - g.Bytes
	g.Bytes = bytes
	w.grantLocked()

	return true
}

// Sending is called just before the batch is sent.
func (g *Grant) Sending() {
	w := g.window
	w.mu.Lock()
	defer w.mu.Unlock()

	w.sentBytes += g.Bytes
	g.inFlight = w.sentBytes
	g.sentAt = time.Now()
	g.element = w.prompt.PushBack(g)
	g.small = g.Bytes < g.inFlight/(2*w.prompt.Len())
	if !g.small && g.inFlight >= w.limit/2 {
		w.filledAt = g.sentAt
	}

	w.grantLocked()
}

// Confirmed adapts the window to the time that the receipt has taken.
func (g *Grant) Confirmed() {
	w := g.window
	w.mu.Lock()
	defer w.mu.Unlock()

	took := time.Since(g.sentAt)
	w.noteRoundTripLocked(took)

	// Quiet topics leave most of their shares unused, so a single busy topic never fills half of the window.
	// If later sends have filled it, only their receipts show whether the link can carry more.
	limitedByShare := g.Bytes >= g.share/2 && !g.yielded && w.filledAt.Before(g.sentAt)
	wellUsed := g.inFlight >= w.limit/2 || limitedByShare

	switch isLate := took >= w.lateAfterLocked(); {
	case isLate && g.inFlight <= MinWindow: // it has not waited behind other sends
		w.roundTrip = took
	case g.sentAt.Before(w.changedAt):
	case isLate:
		w.setLimitLocked(max(min(w.limit, g.inFlight)/2, w.limit/maxShares))
	case g.small: // it is prompt whenever the larger sends before it were nearly through
	case took <= w.promptWithinLocked() && wellUsed:
		w.growLocked(g)
	}
}

// growLocked doubles the window after the prompt receipt of g. The link may have carried only one share of the window.
// maxShare therefore keeps a topic from sending the whole window at once when its neighbors pause.
func (w *Window) growLocked(g *Grant) {
	w.maxShare = max(w.maxShare, 2*g.share, 2*g.inFlight)
	w.setLimitLocked(2 * w.limit)
}

func (w *Window) setLimitLocked(limit int) {
	w.limit = max(min(limit, w.maxLimit), MinWindow)
	w.maxShare = min(w.maxShare, w.limit)
	w.changedAt = time.Now()
}

// Done withdraws the request, or returns the granted bytes.
func (g *Grant) Done() {
	w := g.window
	w.mu.Lock()
	defer w.mu.Unlock()
	defer w.grantLocked()

	if !g.granted {
		g.class.queue = slices.DeleteFunc(g.class.queue, func(other *Grant) bool { return other == g })
		return
	}

	g.class.granted--
	if g.late {
		w.lateBytes -= g.Bytes
	} else {
		g.class.bytes -= g.Bytes
	}

	if g.element != nil {
		w.sentBytes -= g.Bytes
		w.prompt.Remove(g.element) // it does nothing for a late one
	}
}

// NoteRoundTrip reports the time that a small request has taken.
func (w *Window) NoteRoundTrip(took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.noteRoundTripLocked(took)
}

func (w *Window) noteRoundTripLocked(took time.Duration) {
	if w.roundTrip == 0 || took < w.roundTrip {
		w.roundTrip = took
	}
}

// Reset starts again from the smallest batch, and forgets the round trip. It is called after a timeout.
func (w *Window) Reset() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.setLimitLocked(MinWindow)
	w.roundTrip = 0
}

// SetUrgent reports that a topic of high priority has begun to connect or to send a backlog, or has ended that.
// While any does, normal topics get only their tenth.
func (w *Window) SetUrgent(begun bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if begun {
		w.urgent++
	} else {
		w.urgent--
	}

	w.grantLocked()
}
