package listener

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// overloadAfter is the total waiting time of new connections after which an Admission is
	// overloaded. A normal burst of connections ends sooner.
	overloadAfter = time.Second
	// recoverAfter is how long no connection must find it full for the waiting time to be reset.
	recoverAfter = 5 * time.Second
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
// one. A host's stalled connections therefore do not lock out its new ones.
type Admission struct {
	slots int
	log   *LogLimiter
	freed chan struct{} // wakes a waiting Enter

	mu       sync.Mutex
	conns    []*pendingConn // oldest first
	hosts    map[string]int // slots in use per host
	lastFull time.Time      // when a connection last found no free slot
	waited   time.Duration  // total wait since the last recovery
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
	return &Admission{slots: max(slots, 1), log: log, freed: make(chan struct{}, 1), hosts: map[string]int{}}
}

// Enter takes a slot for a newly accepted connection, blocking if necessary. Until leave is called,
// conn may be closed to make room for another connection. leave is idempotent. If conn is rejected
// or ctx ends, Enter closes conn and returns nil.
func (l *Admission) Enter(ctx context.Context, conn net.Conn) (leave func()) {
	c := &pendingConn{conn: conn, host: HostOf(conn.RemoteAddr())}
	for waited := time.Duration(0); ; {
		admitted, victim := l.tryEnter(c, waited)
		if victim != nil {
			_ = victim.conn.Close()
			l.log.Warn(victim.host, "connection closed: too many pending connections from this host",
				"peer", victim.conn.RemoteAddr(), "listener", victim.conn.LocalAddr())
		}
		switch {
		case admitted:
			return func() { l.leave(c) }
		case victim == c:
			return nil
		}
		began := time.Now()
		select {
		case <-l.freed:
		case <-time.After(overloadAfter / 4):
		case <-ctx.Done():
			_ = conn.Close()
			return nil
		}
		waited = time.Since(began)
	}
}

// tryEnter tries to take a slot for c, and returns the connection to close, which may be c.
func (l *Admission) tryEnter(c *pendingConn, waited time.Duration) (admitted bool, victim *pendingConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.waited += waited; time.Since(l.lastFull) > recoverAfter {
		l.waited = 0
	}
	if len(l.conns) >= l.slots {
		l.lastFull = time.Now()
		if victim = l.victimLocked(c); victim == nil || victim == c {
			return false, victim
		}
		l.removeLocked(victim)
	}
	l.conns = append(l.conns, c)
	l.hosts[c.host]++
	return true, victim
}

// victimLocked returns c or the admitted connection to evict for it, or nil if c must wait.
func (l *Admission) victimLocked(g *pendingConn) (victim *pendingConn) {
	if l.waited < overloadAfter {
		return nil
	}
	most := l.hosts[g.host] + 1
	if most > 1 {
		victim = g
	}
	for _, other := range l.conns {
		if n := l.hosts[other.host]; n > most {
			victim, most = other, n
		}
	}
	if victim == nil {
		return nil
	}
	for _, other := range l.conns {
		if e, ok := other.conn.(Evictable); ok && other.host == victim.host && !e.Busy() {
			return other
		}
	}
	return victim
}

func (l *Admission) leave(c *pendingConn) {
	l.mu.Lock()
	l.removeLocked(c)
	l.mu.Unlock()
	select {
	case l.freed <- struct{}{}:
	default:
	}
}

func (l *Admission) removeLocked(c *pendingConn) {
	i := slices.Index(l.conns, c)
	if i < 0 {
		return
	}
	l.conns = slices.Delete(l.conns, i, i+1)
	if l.hosts[c.host]--; l.hosts[c.host] == 0 {
		delete(l.hosts, c.host)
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
