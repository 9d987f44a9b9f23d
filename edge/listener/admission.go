package listener

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"wayside/edge/clients"
)

const (
	// overloadAfter is the default of Admission.OverloadAfter. A normal burst of connections ends sooner.
	overloadAfter = time.Second
	// recoverAfter is how long no connection must find it full for the waiting time to be reset.
	recoverAfter = 5 * time.Second
	// trustFor is how long Trust protects a host.
	trustFor = 5 * time.Second
)

// Admission limits the connections that have not authenticated yet, and shares the slots fairly
// among hosts. While it is full, a new connection waits, and later ones stay in the kernel's accept
// queue. If that lasts, it is overloaded and applies the first matching rule:
//
//   - If some host has at least two slots more than the new connection's host, the oldest
//     connection of the host with the most slots is evicted.
//   - If the new connection's host already has a slot, the new connection is closed. The queue
//     therefore advances however many connections one host opens.
//   - Otherwise the new connection waits. No host loses its only connection, so a thousand devices
//     that reconnect at once to a slow broker all succeed.
//
// A host that must give up a connection loses its oldest Evictable one that is not busy, if it has
// one. A host's stalled connections therefore do not lock out its new ones. A host for which
// [Admission.Trust] was called recently gives up none.
type Admission struct {
	// OverloadAfter is the total waiting time of new connections after which the Admission is
	// overloaded. It may be changed before the first Enter.
	OverloadAfter time.Duration
	// Clients records the evicted connections. It may be set before the first Enter.
	Clients clients.FrontEnd

	slots int
	log   *LogLimiter
	freed chan struct{} // wakes a waiting Enter

	mu       sync.Mutex
	conns    []*pendingConn       // oldest first
	hosts    map[string]int       // slots in use per host
	trusted  map[string]time.Time // when Trust was last called for a host
	lastFull time.Time            // when a connection last found no free slot
	waited   time.Duration        // total wait since the last recovery
}

// Evictable is implemented by connections that an Admission should close first while they are not
// busy.
type Evictable interface {
	// Busy reports whether a complete request is being served. It must not block.
	Busy() bool
}

type pendingConn struct {
	conn net.Conn
	host string
}

// NewAdmission returns an Admission with the given number of slots, at least one. Evictions are
// logged to log.
func NewAdmission(slots int, log *LogLimiter) *Admission {
	return &Admission{
		OverloadAfter: overloadAfter, slots: max(slots, 1), log: log, freed: make(chan struct{}, 1),
		hosts: map[string]int{}, trusted: map[string]time.Time{},
	}
}

// Trust records that a connection from host, which still has its slot, has made an authorized request.
// For the next few seconds, that host's connections wait instead of being closed: a gateway or proxy
// that sends a burst is not a flood.
func (a *Admission) Trust(host string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.isTrustedLocked(host) {
		if a.hosts[host] < 2 { // it cannot be evicted, so the map need not grow
			return
		}
		maps.DeleteFunc(a.trusted, func(other string, _ time.Time) bool { return !a.isTrustedLocked(other) })
	}
	a.trusted[host] = time.Now()
}

func (a *Admission) isTrustedLocked(host string) bool {
	at, ok := a.trusted[host]
	return ok && time.Since(at) < trustFor
}

// Enter takes a slot for a newly accepted connection, blocking if necessary. Until leave is called,
// conn may be closed to make room for another connection. leave is idempotent. If conn is rejected
// or ctx ends, Enter closes conn and returns nil.
func (a *Admission) Enter(ctx context.Context, conn net.Conn) (leave func()) {
	c := &pendingConn{conn: conn, host: HostOf(conn.RemoteAddr())}
	for waited := time.Duration(0); ; {
		admitted, victim := a.tryEnter(c, waited)
		if victim != nil {
			_ = victim.conn.Close()
			a.log.Warn(victim.host, "connection closed: too many pending connections from this host",
				"peer", victim.conn.RemoteAddr().String(), "listener", victim.conn.LocalAddr().String())
			a.Clients.Refuse(clients.Peer{Address: victim.conn.RemoteAddr().String()}, clients.ReasonLimit, "",
				"too many connections from this host have not completed their handshake")
		}
		switch {
		case admitted:
			return func() { a.leave(c) }
		case victim == c:
			return nil
		}
		began := time.Now()
		select {
		case <-a.freed:
		case <-time.After(overloadAfter / 4):
		case <-ctx.Done():
			_ = conn.Close()
			return nil
		}
		waited = time.Since(began)
	}
}

// tryEnter tries to take a slot for c, and returns the connection to close, which may be c.
func (a *Admission) tryEnter(c *pendingConn, waited time.Duration) (admitted bool, victim *pendingConn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waited += waited; time.Since(a.lastFull) > recoverAfter {
		a.waited = 0
	}
	if len(a.conns) >= a.slots {
		a.lastFull = time.Now()
		if victim = a.victimLocked(c); victim == nil || victim == c {
			return false, victim
		}
		a.removeLocked(victim)
	}
	a.conns = append(a.conns, c)
	a.hosts[c.host]++
	return true, victim
}

// victimLocked returns c or the admitted connection to evict for it, or nil if c must wait.
func (a *Admission) victimLocked(c *pendingConn) (victim *pendingConn) {
	if a.waited < a.OverloadAfter {
		return nil
	}
	most := a.hosts[c.host] + 1
	if most > 1 && !a.isTrustedLocked(c.host) {
		victim = c
	}
	for _, other := range a.conns {
		if n := a.hosts[other.host]; n > most && !a.isTrustedLocked(other.host) {
			victim, most = other, n
		}
	}
	if victim == nil {
		return nil
	}
	for _, other := range a.conns {
		if e, ok := other.conn.(Evictable); ok && other.host == victim.host && !e.Busy() {
			return other
		}
	}
	return victim
}

func (a *Admission) leave(c *pendingConn) {
	a.mu.Lock()
	a.removeLocked(c)
	a.mu.Unlock()
	select {
	case a.freed <- struct{}{}:
	default:
	}
}

func (a *Admission) removeLocked(c *pendingConn) {
	i := slices.Index(a.conns, c)
	if i < 0 {
		return
	}
	a.conns = slices.Delete(a.conns, i, i+1)
	if a.hosts[c.host]--; a.hosts[c.host] == 0 {
		delete(a.hosts, c.host)
	}
}

// HostOf returns the address without its port.
func HostOf(a net.Addr) string {
	host, _, err := net.SplitHostPort(a.String())
	if err != nil {
		return a.String()
	}
	return host
}
