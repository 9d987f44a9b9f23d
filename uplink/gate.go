package uplink

import (
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// gate lets forwarders connect. While the cloud cannot be reached one at a time may
// try, so that a dead link costs the same however many topics wait for it; the first
// receipt opens it for all.
type gate struct {
	most        time.Duration // bound of pauses while unreachable
	mostRefused time.Duration // while the credentials are refused

	mu       sync.Mutex
	back     pauses
	ration   ration // of connection attempts while there is trouble
	shut     bool
	probing  bool
	until    time.Time // no try before
	shutAt   time.Time
	reason   string
	refused  bool          // the cloud answered, and does not accept who we are
	changed  chan struct{} // closed when waiting forwarders shall ask again
	progress time.Time     // of the last receipt

	early   *rate.Limiter // of tries that a new route brings forward
	earlyAt time.Time     // when such a one is due, zero for none
	calmTo  time.Time     // before which there are none: power may have come back to a fleet
}

func newGate(o *linkConfig) *gate {
	return &gate{
		most: o.BackoffMax, mostRefused: o.RefusedBackoffMax,
		back:    pauses{min: o.BackoffMin},
		ration:  ration{limit: o.ReconnectsPerMinute, span: o.ReconnectWindow},
		shut:    true, // the first topic tries for all
		changed: make(chan struct{}),
		early:   rate.NewLimiter(rate.Every(earlyEvery), earlyBurst),
	}
}

// afterPower is for how long after the machine's start that may have been a power cut's end, for a whole
// fleet in one moment.
const afterPower = 3 * time.Minute

// powered has the first try wait for a moment of its own, if the machine has been up for so long only.
func (g *gate) powered(up time.Duration, now time.Time) {
	if up < afterPower {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.until, g.calmTo = now.Add(rand.N(g.most)), now.Add(afterPower-up)
	}
}

// A new route brings a try forward: so many in a row, then one in such a time, however a link flaps. It waits a
// moment, or up to twice that, for what comes with a route: further ones, name servers.
const (
	earlyBurst = 2
	earlyEvery = time.Minute
	earlyPause = 200 * time.Millisecond
)

// routed tells of a new route, which may be the one to a cloud that could not be reached.
func (g *gate) routed(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.shut && !g.refused && g.earlyAt.IsZero() && !now.Before(g.calmTo) && g.early.AllowN(now, 1) {
		g.earlyAt = now.Add(earlyPause + rand.N(earlyPause))
		g.wakeLocked()
	}
}

// dueLocked is when the next try may begin.
func (g *gate) dueLocked() time.Time {
	if !g.earlyAt.IsZero() && !g.refused && g.earlyAt.Before(g.until) {
		return g.earlyAt
	}
	return g.until
}

// enter asks to connect. If that may not be now, it says how long to wait at most,
// and gives a channel that closes when it is worth asking before. Who was let in
// tells the outcome by failed or passed.
func (g *gate) enter(now time.Time) (ok bool, pause time.Duration, changed <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch due := g.dueLocked(); {
	case !g.shut:
		return true, 0, nil
	case g.probing:
		return false, g.most, g.changed
	case now.Before(due):
		return false, due.Sub(now), g.changed
	case !now.Before(g.earlyAt): // else this one may be too early for the new route
		g.earlyAt = time.Time{}
	}
	g.probing = true
	g.ration.spend(now)
	return true, 0, nil
}

// failed tells that the cloud refuses us, or that a connection has ended, which began at since.
// Many topics lose one connection: only the first of them counts.
func (g *gate) failed(now, since time.Time, refused bool, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.shutLocked(now, since, 0, refused, reason)
}

// missed tells that a try which began at since has not reached the cloud. What it has waited counts
// towards the pause: a cloud that starts takes connections long before it answers.
func (g *gate) missed(now, since time.Time, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	waited := now.Sub(since)
	if since.Before(g.shutAt) { // one of many that wait side by side
		waited = 0
	}
	g.shutLocked(now, since, waited, false, reason)
}

func (g *gate) shutLocked(now, since time.Time, waited time.Duration, refused bool, reason string) {
	if g.shut && !g.probing && since.Before(g.shutAt) {
		return
	}
	most := g.most
	if refused {
		most = g.mostRefused
	}
	longest := most
	// It had let us in, without any use: no link is down that could be back at any moment.
	if !g.shut && !g.progress.After(g.shutAt) && waited < most {
		g.ration.spend(now) // the client's connection, after that of knock
		g.ration.spend(now) // another, by topics that were still opening producers when it ended
		longest = 2 * g.ration.span
	}
	g.shut, g.probing, g.shutAt, g.reason, g.refused = true, false, now, reason, refused
	from := now.Add(-waited)
	g.until = now.Add(rand.N(min(waited, most)/8 + 1)) // a fleet whose time has run out together
	g.until = later(g.until, from.Add(max(g.back.next(most), g.ration.pause(from, longest))))
	g.wakeLocked()
}

// passed tells that a producer was created. The pauses stay long until a receipt
// comes: a cloud that accepts and then closes is no progress.
func (g *gate) passed() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.shut {
		g.shut, g.probing, g.earlyAt = false, false, time.Time{}
		g.wakeLocked()
	}
}

// left tells that a try ended without a word about the link: the topic was refused, or
// the uplink stops.
func (g *gate) left() { g.passed() }

// received tells of a receipt.
func (g *gate) received(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.back.reset()
	g.progress = now
	g.reason = ""
	if g.shut {
		g.shut, g.probing, g.earlyAt = false, false, time.Time{}
		g.wakeLocked()
	}
}

// quietSince reports whether no receipt has come on any topic behind that moment, which may be that
// of the last one.
func (g *gate) quietSince(t time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.progress.After(t)
}

// trouble tells why nobody may pass, "" when that is not so or not known, and when the
// next try is due.
func (g *gate) trouble() (reason string, refused bool, until time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.shut {
		return "", false, time.Time{}
	}
	return g.reason, g.refused, g.dueLocked()
}

// again lets somebody try at once: a person has changed something.
func (g *gate) again() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.until = time.Time{}
	g.wakeLocked()
}

func (g *gate) wakeLocked() {
	close(g.changed)
	g.changed = make(chan struct{})
}
