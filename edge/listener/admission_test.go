package listener

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// fakeConn is a connection from a numbered host.
type fakeConn struct {
	net.Conn
	host   byte
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host)} }

func (c *fakeConn) LocalAddr() net.Addr { return &net.TCPAddr{} }

func (c *fakeConn) Close() error { c.closed = true; return nil }

func TestAdmissionSharesSlotsAmongHosts(t *testing.T) {
	const timeout = time.Minute
	for name, c := range map[string]struct {
		hosts  []byte // all but the last fill the Admission
		leaves time.Duration
		closed int // index of the closed connection, or -1
		after  time.Duration
	}{
		"burst waits":                          {[]byte{1, 1, 1, 1}, time.Millisecond, -1, time.Millisecond},
		"host with a slot is rejected":         {[]byte{1, 1, 1, 1}, 0, 3, overloadAfter},
		"host with most slots is evicted":      {[]byte{1, 1, 2, 2, 2, 3}, 0, 2, overloadAfter},
		"eviction for a host with fewer slots": {[]byte{1, 2, 2, 2, 1}, 0, 1, overloadAfter},
		"equal hosts do not evict each other":  {[]byte{1, 1, 2, 2}, 0, 3, overloadAfter},
		"only connection is never evicted":     {[]byte{1, 2, 3, 4}, 20 * time.Second, -1, 20 * time.Second},
		"context ends":                         {[]byte{1, 2, 3, 4}, 0, 3, timeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			l, began := NewAdmission(len(c.hosts)-1, &LogLimiter{Log: slog.New(slog.DiscardHandler)}), time.Now()
			var conns []*fakeConn
			var leaves []func()
			for i, host := range c.hosts {
				conns = append(conns, &fakeConn{host: host})
				if leave := l.Enter(ctx, conns[i]); leave != nil {
					leaves = append(leaves, leave, leave)
				}
				if i == 0 && c.leaves > 0 {
					time.AfterFunc(c.leaves, leaves[0])
				}
			}
			for i, each := range conns {
				if each.closed != (i == c.closed) || time.Since(began) != c.after {
					t.Errorf("%s: connection %d closed: %v, after %v", name, i, each.closed, time.Since(began))
				}
			}
			for _, leave := range leaves {
				leave()
			}
			if len(l.conns)+len(l.hosts) > 0 {
				t.Errorf("%s: slots still in use: %v", name, l.hosts)
			}
		})
	}
}

// A host that releases each slot quickly but has thousands of connections queued does not delay
// others. After it stops, its bursts are admitted again.
func TestAdmissionResistsShortLivedConnectionFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := NewAdmission(32, &LogLimiter{Log: slog.New(slog.DiscardHandler)}), time.Now()
		burst := func(n int) (refused int) {
			for range n {
				if leave := l.Enter(t.Context(), &fakeConn{host: 1}); leave != nil {
					time.AfterFunc(overloadAfter/10, leave)
				} else {
					refused++
				}
			}
			return refused
		}
		if burst(4096); l.Enter(t.Context(), &fakeConn{host: 2}) == nil || time.Since(began) > overloadAfter {
			t.Errorf("another host waited %v", time.Since(began))
		}
		if time.Sleep(2 * recoverAfter); burst(100) > 0 {
			t.Error("the host is still rejected after recovery")
		}
	})
}

func TestAdmissionLetsATrustedHostWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewAdmission(4, &LogLimiter{Log: slog.New(slog.DiscardHandler)})
		// Each connection takes half a second, so the burst overloads l.
		burst := func(authorized bool) (closed int) {
			conns := make([]fakeConn, 100)
			for i := range conns {
				conns[i].host = 1
				if leave := l.Enter(t.Context(), &conns[i]); leave != nil {
					time.AfterFunc(overloadAfter/2, func() {
						if authorized {
							l.Trust("10.0.0.1")
						}
						leave()
					})
				}
			}
			time.Sleep(overloadAfter)
			for _, c := range conns {
				if c.closed {
					closed++
				}
			}
			return closed
		}
		if n := burst(true); n > 0 {
			t.Errorf("%d connections of an authorized burst were closed", n)
		}
		if burst(false) == 0 {
			t.Error("the host is still trusted without authorized requests")
		}
	})
}

func TestLogLimiterIsBoundedForManyHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		c := LogLimiter{Log: slog.New(slog.NewTextHandler(&log, nil))}
		for minute := 1; minute <= 2; minute++ {
			for i := range 10 * maxLogKeys {
				c.Warn(fmt.Sprint(minute, i), "garbage")
			}
			if got := strings.Count(log.String(), "\n"); got != minute*(maxLogKeys+1) {
				t.Errorf("%d lines in %d minutes", got, minute)
			}
			time.Sleep(logInterval)
		}
	})
}

// admittedConn is a connection that another Admission already limits.
type admittedConn struct{ net.Conn }

func (admittedConn) Busy() bool { return false }

// queueListener accepts the connections in a channel.
type queueListener struct {
	net.Listener
	conns chan net.Conn
}

func (l queueListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l queueListener) Close() error { close(l.conns); return nil }

func TestTLSListenerDoesNotEvictAdmittedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		inner := queueListener{conns: make(chan net.Conn)}
		l := NewTLS(inner, TLSConfig{HandshakeTimeout: time.Hour, Log: &LogLimiter{Log: slog.New(slog.NewTextHandler(&log, nil))}})
		for range 2 * maxHandshakes {
			_, conn := net.Pipe()
			inner.conns <- admittedConn{conn}
		}
		time.Sleep(2 * overloadAfter)
		if l.Close(); log.Len() > 0 {
			t.Error(log.String())
		}
	})
}
