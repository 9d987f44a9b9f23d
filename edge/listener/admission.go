package listener

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// lobbyPatience is how long newcomers may have waited in all before a Lobby is crowded: a
	// burst of logins is over by then.
	lobbyPatience = time.Second
	// lobbyCalm is how long nobody has to find it full for that to be forgotten.
	lobbyCalm = 5 * time.Second
)

// Admission bounds the connections of which a front end does not know yet whether they are
// welcome, and shares the room among hosts. While it is full newcomers wait, and all behind them
// in the kernel's queue. When that lasts it is crowded:
//
//   - a newcomer takes the oldest place of the host that has most, if that is two more than its own;
//   - else a host that has a place gets no more, so the queue moves on however many it makes;
//   - else the newcomer waits. No host loses its only connection, so a thousand devices that
//     come back at once to a slow machine all get their turn.
//
// A host that has to give up a connection loses its oldest Evictable one that is not busy, if it
// has one. A host's stalled connections therefore do not lock out its new ones.
type Admission struct {
	seats      int
	complaints *LogLimiter
	freed      chan struct{} // wakes who waits

	mu     sync.Mutex
	guests []*pendingConn // oldest first
	hosts  map[string]int // how many of them each has
	full   time.Time      // when somebody last found it so
	waited time.Duration  // by newcomers since it was calm
}

// Evictable is implemented by connections that a Lobby should close first while they are not busy.
type Evictable interface {
	// Busy reports whether a complete request is being served. It must not block.
	Busy() bool
}

type pendingConn struct {
	conn net.Conn
	host string
}

// NewAdmission makes one for so many connections, at least one.
func NewAdmission(seats int, complaints *LogLimiter) *Admission {
	return &Admission{seats: max(seats, 1), complaints: complaints, freed: make(chan struct{}, 1), hosts: map[string]int{}}
}

// Enter finds room for a connection that was just accepted, and may wait for it. Until leave is
// called, once or more often, the lobby may close the connection for another's sake. Where there
// is none for it, or the context ends, it is closed and leave is nil.
func (l *Admission) Enter(ctx context.Context, conn net.Conn) (leave func()) {
	g := &pendingConn{conn: conn, host: HostOf(conn.RemoteAddr())}
	for waited := time.Duration(0); ; {
		seated, out := l.seat(g, waited)
		if out != nil {
			_ = out.conn.Close() // whoever reads from it is told
			l.complaints.About(out.host, "connection closed: there is no room for new ones, and this host has its share",
				"peer", out.conn.RemoteAddr(), "listener", out.conn.LocalAddr())
		}
		switch {
		case seated:
			return func() { l.leave(g) }
		case out == g:
			return nil
		}
		began := time.Now()
		select {
		case <-l.freed:
		case <-time.After(lobbyPatience / 4):
		case <-ctx.Done():
			_ = conn.Close() // nobody has spoken to it
			return nil
		}
		waited = time.Since(began)
	}
}

// seat tries once more after a wait, and says who has to go, if anybody.
func (l *Admission) seat(g *pendingConn, waited time.Duration) (seated bool, out *pendingConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.waited += waited; time.Since(l.full) > lobbyCalm {
		l.waited = 0
	}
	if len(l.guests) >= l.seats {
		l.full = time.Now()
		if out = l.loserLocked(g); out == nil || out == g {
			return false, out
		}
		l.removeLocked(out)
	}
	l.guests = append(l.guests, g)
	l.hosts[g.host]++
	return true, out
}

// loserLocked chooses among a newcomer and those who are there; nil is nobody yet.
func (l *Admission) loserLocked(g *pendingConn) (loser *pendingConn) {
	if l.waited < lobbyPatience {
		return nil
	}
	most := l.hosts[g.host] + 1
	if most > 1 {
		loser = g
	}
	for _, other := range l.guests {
		if n := l.hosts[other.host]; n > most {
			loser, most = other, n
		}
	}
	if loser == nil {
		return nil
	}
	for _, other := range l.guests {
		if c, ok := other.conn.(Evictable); ok && other.host == loser.host && !c.Busy() {
			return other
		}
	}
	return loser
}

func (l *Admission) leave(g *pendingConn) {
	l.mu.Lock()
	l.removeLocked(g)
	l.mu.Unlock()
	select {
	case l.freed <- struct{}{}:
	default:
	}
}

func (l *Admission) removeLocked(g *pendingConn) {
	i := slices.Index(l.guests, g)
	if i < 0 {
		return
	}
	l.guests = slices.Delete(l.guests, i, i+1)
	if l.hosts[g.host]--; l.hosts[g.host] == 0 {
		delete(l.hosts, g.host)
	}
}

// HostOf is an address without its port.
func HostOf(a net.Addr) string {
	host, _, err := net.SplitHostPort(a.String())
	if err != nil {
		return a.String()
	}
	return host
}
