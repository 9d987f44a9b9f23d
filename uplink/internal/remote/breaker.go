package remote

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/netlink"
)

// CircuitBreaker lets forwarders connect. While the cloud cannot be reached one at a time may
// try, so that a dead link costs the same however many topics wait for it; the first
// receipt opens it for all.
type CircuitBreaker struct {
	maxBackoff        time.Duration // bound of pauses while unreachable
	maxRefusedBackoff time.Duration // while the credentials are refused

	mu          sync.Mutex
	backoff     flow.Backoff
	limiter     flow.ReconnectLimiter // of connection attempts while there is trouble
	tripped     bool
	probing     bool
	until       time.Time // no try before
	trippedAt   time.Time
	reason      string
	refused     bool          // the cloud answered, and does not accept who we are
	changed     chan struct{} // closed when waiting forwarders shall ask again
	lastReceipt time.Time     // of the last receipt

	early         *rate.Limiter // of tries that a new route brings forward
	earlyAt       time.Time     // when such a one is due, zero for none
	bootWindowEnd time.Time     // before which there are none: power may have come back to a fleet
}

func newCircuitBreaker(o *Config) *CircuitBreaker {
	return &CircuitBreaker{
		maxBackoff: o.BackoffMax, maxRefusedBackoff: o.RefusedBackoffMax,
		backoff: flow.Backoff{Min: o.BackoffMin},
		limiter: flow.ReconnectLimiter{Limit: o.ReconnectsPerMinute, Window: o.ReconnectWindow},
		tripped: true, // the first topic tries for all
		changed: make(chan struct{}),
		early:   rate.NewLimiter(rate.Every(earlyEvery), earlyBurst),
	}
}

// bootWindow is for how long after the machine's start that may have been a power cut's end, for a whole
// fleet in one moment.
const bootWindow = 3 * time.Minute

// DelayAfterBoot has the first try wait for a moment of its own, if the machine has been up for so long only.
func (g *CircuitBreaker) DelayAfterBoot(up time.Duration, now time.Time) {
	if up < bootWindow {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.until, g.bootWindowEnd = now.Add(rand.N(g.maxBackoff)), now.Add(bootWindow-up)
	}
}

// A new route brings a try forward: so many in a row, then one in such a time, however a link flaps. It waits a
// moment, or up to twice that, for what comes with a route: further ones, name servers.
const (
	earlyBurst = 2
	earlyEvery = time.Minute
	earlyDelay = 200 * time.Millisecond
)

// onNewRoute tells of a new route, which may be the one to a cloud that could not be reached.
func (g *CircuitBreaker) onNewRoute(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.tripped && !g.refused && g.earlyAt.IsZero() && !now.Before(g.bootWindowEnd) && g.early.AllowN(now, 1) {
		g.earlyAt = now.Add(earlyDelay + rand.N(earlyDelay))
		g.wakeLocked()
	}
}

// dueLocked is when the next try may begin.
func (g *CircuitBreaker) dueLocked() time.Time {
	if !g.earlyAt.IsZero() && !g.refused && g.earlyAt.Before(g.until) {
		return g.earlyAt
	}
	return g.until
}

// Allow asks to connect. If that may not be now, it says how long to wait at most,
// and gives a channel that closes when it is worth asking before. Who was let in
// tells the outcome by failed or passed.
func (g *CircuitBreaker) Allow(now time.Time) (ok bool, pause time.Duration, changed <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch due := g.dueLocked(); {
	case !g.tripped:
		return true, 0, nil
	case g.probing:
		return false, g.maxBackoff, g.changed
	case now.Before(due):
		return false, due.Sub(now), g.changed
	case !now.Before(g.earlyAt): // else this one may be too early for the new route
		g.earlyAt = time.Time{}
	}
	g.probing = true
	g.limiter.Record(now)
	return true, 0, nil
}

// OnFailure tells that the cloud refuses us, or that a connection has ended, which began at since.
// Many topics lose one connection: only the first of them counts.
func (g *CircuitBreaker) OnFailure(now, since time.Time, refused bool, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tripLocked(now, since, 0, refused, reason)
}

// onUnreachable tells that a try which began at since has not reached the cloud. What it has waited counts
// towards the pause: a cloud that starts takes connections long before it answers.
func (g *CircuitBreaker) onUnreachable(now, since time.Time, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	waited := now.Sub(since)
	if since.Before(g.trippedAt) { // one of many that wait side by side
		waited = 0
	}
	g.tripLocked(now, since, waited, false, reason)
}

func (g *CircuitBreaker) tripLocked(now, since time.Time, waited time.Duration, refused bool, reason string) {
	if g.tripped && !g.probing && since.Before(g.trippedAt) {
		return
	}
	most := g.maxBackoff
	if refused {
		most = g.maxRefusedBackoff
	}
	longest := most
	// It had let us in, without any use: no link is down that could be back at any moment.
	if !g.tripped && !g.lastReceipt.After(g.trippedAt) && waited < most {
		g.limiter.Record(now) // the client's connection, after that of knock
		g.limiter.Record(now) // another, by topics that were still opening producers when it ended
		longest = 2 * g.limiter.Window
	}
	g.tripped, g.probing, g.trippedAt, g.reason, g.refused = true, false, now, reason, refused
	from := now.Add(-waited)
	g.until = now.Add(rand.N(min(waited, most)/8 + 1)) // a fleet whose time has run out together
	g.until = flow.Later(g.until, from.Add(max(g.backoff.Next(most), g.limiter.Delay(from, longest))))
	g.wakeLocked()
}

// OnConnected tells that a producer was created. The pauses stay long until a receipt
// comes: a cloud that accepts and then closes is no progress.
func (g *CircuitBreaker) OnConnected() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.tripped {
		g.tripped, g.probing, g.earlyAt = false, false, time.Time{}
		g.wakeLocked()
	}
}

// OnInconclusive tells that a try ended without a word about the link: the topic was refused, or
// the uplink stops.
func (g *CircuitBreaker) OnInconclusive() { g.OnConnected() }

// OnReceipt tells of a receipt.
func (g *CircuitBreaker) OnReceipt(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.backoff.Reset()
	g.lastReceipt = now
	g.reason = ""
	if g.tripped {
		g.tripped, g.probing, g.earlyAt = false, false, time.Time{}
		g.wakeLocked()
	}
}

// NoReceiptSince reports whether no receipt has come on any topic behind that moment, which may be that
// of the last one.
func (g *CircuitBreaker) NoReceiptSince(t time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.lastReceipt.After(t)
}

// State tells why nobody may pass, "" when that is not so or not known, and when the
// next try is due.
func (g *CircuitBreaker) State() (reason string, refused bool, until time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.tripped {
		return "", false, time.Time{}
	}
	return g.reason, g.refused, g.dueLocked()
}

// RetryNow lets somebody try at once: a person has changed something.
func (g *CircuitBreaker) RetryNow() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.until = time.Time{}
	g.wakeLocked()
}

func (g *CircuitBreaker) wakeLocked() {
	close(g.changed)
	g.changed = make(chan struct{})
}

// A link that comes back at this machine (a modem that has dialled, a WLAN, a tunnel) brings a route of IP, and the kernel
// tells of that. One that comes back further away can only be tried.

// WatchRoutes tells the gate of new routes until ctx ends. Where the kernel does not tell, the pauses hold.
func (l *Pool) WatchRoutes(ctx context.Context) {
	news, err := listenRoutes()
	if err != nil {
		l.cfg.Logger.Debug("the kernel does not tell of new routes", "error", err)
		return
	}
	readRouteEvents(ctx, news, l.Breaker)
}

// listenRoutes asks the kernel to tell of routes. It needs no rights.
func listenRoutes() (*os.File, error) {
	return netlink.Listen(unix.NETLINK_ROUTE, unix.RTMGRP_IPV4_ROUTE|unix.RTMGRP_IPV6_ROUTE)
}

// readRouteEvents reads until run ends, and closes news.
func readRouteEvents(run context.Context, news *os.File, g *CircuitBreaker) {
	defer news.Close()
	defer context.AfterFunc(run, func() { _ = news.SetReadDeadline(time.Now()) })()
	for b := make([]byte, routeHeaderSize); ; { // what is beyond is cut off
		n, err := news.Read(b)
		switch {
		case errors.Is(err, unix.ENOBUFS) || isNewExternalRoute(b[:max(n, 0)]): // of those that were missed any may have
			g.onNewRoute(time.Now())
		case err != nil:
			return
		}
	}
}

// Where things are in a message of rtnetlink(7): struct nlmsghdr, then struct rtmsg.
const (
	routeMsgType    = 4
	routeFamily     = 16
	routePrefix     = routeFamily + 1
	routeType       = routeFamily + 7
	routeHeaderSize = routeFamily + 12
)

// isNewExternalRoute reports whether a message tells of a new route to other machines. Of IPv6 only a default route counts: every
// interface gets one to its neighbours, long before it is of use.
func isNewExternalRoute(b []byte) bool {
	return len(b) >= routeHeaderSize && binary.NativeEndian.Uint16(b[routeMsgType:]) == unix.RTM_NEWROUTE &&
		b[routeType] == unix.RTN_UNICAST && (b[routeFamily] == unix.AF_INET || b[routePrefix] == 0)
}
