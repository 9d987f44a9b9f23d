package remote

import (
	"net"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

// A Pulsar broker sends a PING in each of its keepalive intervals, whatever the traffic. PINGs of the official client
// would double the cost of an idle connection, so it sends them only to a cloud whose own are rare.
//
// Without its PINGs, the client neither closes a silent connection nor limits a handshake. These take their place:
//
//   - A socketWatch closes a silent connection that has carried a producer.
//   - client.retireIfUnanswered covers the connections that have carried none.
//   - client.abandonIfSilent ends a request whose handshake hangs.

// stoppedResponding is the hint about a connection that was closed because it was silent.
const stoppedResponding = "the connection stopped responding"

// pingInterval returns the client's KeepAliveInterval.
func (c *client) pingInterval() time.Duration {
	if c.sendsPings {
		return c.pool.cfg.KeepAlive
	}

	return never
}

// socketWatch follows the data that arrives on one connection of the official client.
type socketWatch struct {
	client *client
	socket *net.TCPConn
	local  string      // the address of the client's end, which with a relay is not that of the socket
	pinged atomic.Bool // the cloud has sent a PING
}

// watchSocket starts a watch, unless the socket has one. The watch ends by itself once the socket is closed.
func (c *client) watchSocket(local net.Addr, socket *net.TCPConn) {
	c.watchMu.Lock()
	defer c.watchMu.Unlock()

	if slices.ContainsFunc(c.watches, func(w *socketWatch) bool { return w.socket == socket }) {
		return
	}

	w := &socketWatch{client: c, socket: socket, local: local.String()}
	c.watches = slices.DeleteFunc(c.watches, func(old *socketWatch) bool { return !isOpen(old.socket) })
	c.watches = append(c.watches, w)
	time.AfterFunc(c.pool.cfg.KeepAlive*5/4, w.checkFirstPing)
}

// observePing takes a command that has arrived on the connection with the given local address.
func (c *client) observePing(local net.Addr, command proto.Message) {
	if local == nil || convertCommand(command, pulsarpb.BaseCommand_PING) == nil {
		return
	}

	c.watchMu.Lock()
	defer c.watchMu.Unlock()

	for _, w := range c.watches {
		if w.local == local.String() {
			w.pinged.Store(true)
		}
	}
}

// checkFirstPing runs when the cloud's first PING is overdue, and decides whether the next client sends its own. An
// outage before that PING looks like a cloud whose PINGs are rare. The next connection corrects that decision.
func (w *socketWatch) checkFirstPing() {
	if !isOpen(w.socket) {
		return
	}

	w.client.pool.ownPings.Store(!w.pinged.Load())
	if !w.client.sendsPings {
		w.checkSilence()
	}
}

// checkSilence closes the socket once nothing has arrived for two and a half keepalive intervals. The client then
// reports the disconnect to its producers.
func (w *socketWatch) checkSilence() {
	pool := w.client.pool
	limit := pool.cfg.KeepAlive * 5 / 2

	switch state, open := readSocketState(w.socket); {
	case !open:
	case state.silence < limit:
		time.AfterFunc(limit-state.silence, w.checkSilence)
	default:
		pool.setHint(stoppedResponding, false)
		_ = w.socket.Close() // it may be closed already
	}
}

// retireIfUnanswered takes the result of a request that began at the given time. It retires the client once all its
// requests have timed out for two keepalive intervals, even if its producers get receipts on other connections.
func (c *client) retireIfUnanswered(began time.Time, timedOut bool) {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()

	switch {
	case !timedOut:
		c.unansweredSince = time.Time{}
	case c.unansweredSince.IsZero():
		c.unansweredSince = began
	case time.Since(c.unansweredSince) >= 2*c.pool.cfg.KeepAlive:
		c.retireLocked()
	}
}
