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

// CircuitBreaker controls connection attempts. While it is tripped, it allows one attempt at a
// time, so an outage costs the same traffic for any number of topics. A successful attempt or a
// receipt closes it. It is safe for concurrent use.
type CircuitBreaker struct {
	maxBackoff        time.Duration // while the cloud is unreachable
	maxRefusedBackoff time.Duration // while the credentials are refused

	mu          sync.Mutex
	backoff     flow.Backoff
	limiter     flow.ReconnectLimiter // limits connection attempts during an outage
	tripped     bool
	probing     bool
	until       time.Time // earliest time of the next attempt
	trippedAt   time.Time
	reason      string
	refused     bool          // the cloud has rejected the credentials
	changed     chan struct{} // closed when waiters should call Allow again
	lastReceipt time.Time

	early         *rate.Limiter // limits the early retries that new IP routes trigger
	earlyAt       time.Time     // time of the pending early retry, or zero
	bootWindowEnd time.Time     // no early retries before this time; see bootWindow
}

func newCircuitBreaker(o *Config) *CircuitBreaker {
	return &CircuitBreaker{
		maxBackoff: o.BackoffMax, maxRefusedBackoff: o.RefusedBackoffMax,
		backoff: flow.Backoff{Min: o.BackoffMin},
		limiter: flow.ReconnectLimiter{Limit: o.ReconnectsPerMinute, Window: o.ReconnectWindow},
		tripped: true, // the first topic probes for all
		changed: make(chan struct{}),
		early:   rate.NewLimiter(rate.Every(earlyEvery), earlyBurst),
	}
}

// bootWindow is the time after boot in which a whole fleet may be recovering from the same power
// cut.
const bootWindow = 3 * time.Minute

// DelayAfterBoot delays the first attempt by a random time if the system uptime is less than
// bootWindow.
func (g *CircuitBreaker) DelayAfterBoot(up time.Duration, now time.Time) {
	if up < bootWindow {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.until, g.bootWindowEnd = now.Add(rand.N(g.maxBackoff)), now.Add(bootWindow-up)
	}
}

// A new IP route triggers an early retry. earlyBurst and earlyEvery limit those on a flapping link.
// The retry waits for one to two earlyDelay, so that further routes and DNS servers can be
// configured.
const (
	earlyBurst = 2
	earlyEvery = time.Minute
	earlyDelay = 200 * time.Millisecond
)

// onNewRoute schedules an early retry, because a new IP route may make the cloud reachable.
func (g *CircuitBreaker) onNewRoute(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.tripped && !g.refused && g.earlyAt.IsZero() && !now.Before(g.bootWindowEnd) && g.early.AllowN(now, 1) {
		g.earlyAt = now.Add(earlyDelay + rand.N(earlyDelay))
		g.wakeLocked()
	}
}

// dueLocked returns the earliest time of the next attempt.
func (g *CircuitBreaker) dueLocked() time.Time {
	if !g.earlyAt.IsZero() && !g.refused && g.earlyAt.Before(g.until) {
		return g.earlyAt
	}
	return g.until
}

// Allow reports whether the caller may connect now. If so, the caller must report the outcome with
// one of the On methods. If not, it should call again after delay, or when changed is closed.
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
	case !now.Before(g.earlyAt): // otherwise keep the early retry: the new route may not be usable yet
		g.earlyAt = time.Time{}
	}
	g.probing = true
	g.limiter.Record(now)
	return true, 0, nil
}

// OnFailure reports rejected credentials, or the loss of a connection that was opened at since.
// When many topics lose the same connection, only the first report counts.
func (g *CircuitBreaker) OnFailure(now, since time.Time, refused bool, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tripLocked(now, since, 0, refused, reason)
}

// onUnreachable reports that an attempt started at since did not reach the cloud. Its duration
// counts toward the backoff, because a starting broker accepts connections long before it answers.
func (g *CircuitBreaker) onUnreachable(now, since time.Time, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	waited := now.Sub(since)
	if since.Before(g.trippedAt) { // one of several concurrent attempts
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
	// The cloud accepted the connection but sent no receipt. The link is up, so a fast retry gains
	// nothing.
	if !g.tripped && !g.lastReceipt.After(g.trippedAt) && waited < most {
		g.limiter.Record(now) // the client's connection, which followed the preflight
		g.limiter.Record(now) // another one, by topics that were still opening producers
		longest = 2 * g.limiter.Window
	}
	g.tripped, g.probing, g.trippedAt, g.reason, g.refused = true, false, now, reason, refused
	from := now.Add(-waited)
	g.until = now.Add(rand.N(min(waited, most)/8 + 1)) // jitter for a fleet that timed out together
	g.until = flow.Later(g.until, from.Add(max(g.backoff.Next(most), g.limiter.Delay(from, longest))))
	g.wakeLocked()
}

// OnConnected reports that a producer or consumer was created. Only a receipt resets the backoff,
// because a cloud may accept connections and then close them.
func (g *CircuitBreaker) OnConnected() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.tripped {
		g.tripped, g.probing, g.earlyAt = false, false, time.Time{}
		g.wakeLocked()
	}
}

// OnInconclusive reports an attempt that revealed nothing about the link, because the topic was
// refused or the uplink is stopping.
func (g *CircuitBreaker) OnInconclusive() { g.OnConnected() }

// OnReceipt reports a receipt, which closes the breaker and resets the backoff.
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

// NoReceiptSince reports whether no topic has had a receipt strictly after t.
func (g *CircuitBreaker) NoReceiptSince(t time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.lastReceipt.After(t)
}

// State returns why the breaker is tripped and when the next attempt is due. reason is "" if it is
// closed or no attempt has failed yet.
func (g *CircuitBreaker) State() (reason string, refused bool, until time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.tripped {
		return "", false, time.Time{}
	}
	return g.reason, g.refused, g.dueLocked()
}

// RetryNow allows an immediate attempt, for example after an operator has changed the
// configuration.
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

// When a local link (modem, Wi-Fi, tunnel) comes up, the kernel announces a new IP route. The end
// of an outage elsewhere can only be detected by retrying.

// WatchRoutes reports new IP routes to the circuit breaker until ctx is canceled. If the kernel
// does not provide them, the normal backoff applies.
func (l *Pool) WatchRoutes(ctx context.Context) {
	news, err := listenRoutes()
	if err != nil {
		l.cfg.Logger.Debug("cannot subscribe to IP route changes", "error", err)
		return
	}
	readRouteEvents(ctx, news, l.Breaker)
}

// listenRoutes subscribes to IP route changes. It needs no privileges.
func listenRoutes() (*os.File, error) {
	return netlink.Listen(unix.NETLINK_ROUTE, unix.RTMGRP_IPV4_ROUTE|unix.RTMGRP_IPV6_ROUTE)
}

// readRouteEvents reads events until ctx is canceled, and then closes the file.
func readRouteEvents(run context.Context, news *os.File, g *CircuitBreaker) {
	defer news.Close()
	defer context.AfterFunc(run, func() { _ = news.SetReadDeadline(time.Now()) })()
	for b := make([]byte, routeHeaderSize); ; { // longer messages are truncated
		n, err := news.Read(b)
		switch {
		case errors.Is(err, unix.ENOBUFS) || isNewExternalRoute(b[:max(n, 0)]): // a dropped event may have been a new route
			g.onNewRoute(time.Now())
		case err != nil:
			return
		}
	}
}

// Offsets in an rtnetlink(7) message: struct nlmsghdr, then struct rtmsg.
const (
	routeMsgType    = 4
	routeFamily     = 16
	routePrefix     = routeFamily + 1
	routeType       = routeFamily + 7
	routeHeaderSize = routeFamily + 12
)

// isNewExternalRoute reports whether b announces a new route to other hosts. For IPv6 only a
// default route counts, because every interface gets a link-local route long before it is usable.
func isNewExternalRoute(b []byte) bool {
	return len(b) >= routeHeaderSize && binary.NativeEndian.Uint16(b[routeMsgType:]) == unix.RTM_NEWROUTE &&
		b[routeType] == unix.RTN_UNICAST && (b[routeFamily] == unix.AF_INET || b[routePrefix] == 0)
}
