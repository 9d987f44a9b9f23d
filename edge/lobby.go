package edge

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

// lingering is how long a connection may take in a full Lobby before that is held against its
// host. Most logins take a round trip or three.
const lingering = time.Second

// Lobby bounds the connections of which a front end does not know yet whether they are
// welcome, and shares the room among hosts. While it is full:
//
//   - a newcomer takes the place of one that lingers, if that one's host has two more than its own;
//   - else a host whose connections linger gets no more, so the kernel's queue moves on however
//     many it makes;
//   - else the newcomer waits. No host loses its only connection, so a thousand devices that
//     come back at once to a slow machine all get their turn.
type Lobby struct {
	seats      int
	complaints *Complaints
	freed      chan struct{} // wakes who waits

	mu     sync.Mutex
	guests []*guest       // oldest first
	hosts  map[string]int // how many of them each has
}

type guest struct {
	conn  net.Conn
	host  string
	since time.Time
}

// NewLobby makes one for so many connections, at least one.
func NewLobby(seats int, complaints *Complaints) *Lobby {
	return &Lobby{seats: max(seats, 1), complaints: complaints, freed: make(chan struct{}, 1), hosts: map[string]int{}}
}

// Enter finds room for a connection that was just accepted, and may wait for it. Until leave is
// called, once or more often, the lobby may close the connection for another's sake. Where there
// is none for it, or the context ends, it is closed and leave is nil.
func (l *Lobby) Enter(ctx context.Context, conn net.Conn) (leave func()) {
	g := &guest{conn: conn, host: HostOf(conn.RemoteAddr())}
	for {
		seated, out := l.seat(g)
		if out != nil {
			_ = out.conn.Close() // whoever reads from it is told
			l.complaints.About(out.host, "connection closed: there is no room for new ones, and those of this host linger",
				"peer", out.conn.RemoteAddr(), "listener", out.conn.LocalAddr())
		}
		switch {
		case seated:
			return func() { l.leave(g) }
		case out == g:
			return nil
		}
		select {
		case <-l.freed:
		case <-time.After(lingering / 4):
		case <-ctx.Done():
			_ = conn.Close() // nobody has spoken to it
			return nil
		}
	}
}

// seat tries once, and says who has to go, if anybody.
func (l *Lobby) seat(g *guest) (seated bool, out *guest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g.since = time.Now()
	if len(l.guests) >= l.seats {
		if out = l.loserLocked(g); out == nil || out == g {
			return false, out
		}
		l.removeLocked(out)
	}
	l.guests = append(l.guests, g)
	l.hosts[g.host]++
	return true, out
}

// loserLocked chooses among a newcomer and those who linger; nil is nobody yet.
func (l *Lobby) loserLocked(g *guest) (loser *guest) {
	most := l.hosts[g.host] + 1
	for _, other := range l.guests {
		switch {
		case g.since.Sub(other.since) < lingering:
		case l.hosts[other.host] > most:
			loser, most = other, l.hosts[other.host]
		case loser == nil && other.host == g.host:
			loser = g
		}
	}
	return loser
}

func (l *Lobby) leave(g *guest) {
	l.mu.Lock()
	l.removeLocked(g)
	l.mu.Unlock()
	select {
	case l.freed <- struct{}{}:
	default:
	}
}

func (l *Lobby) removeLocked(g *guest) {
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
