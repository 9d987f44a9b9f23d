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

// caller is a connection from a host with a number.
type caller struct {
	net.Conn
	host   byte
	closed bool
}

func (c *caller) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host)} }

func (c *caller) LocalAddr() net.Addr { return &net.TCPAddr{} }

func (c *caller) Close() error { c.closed = true; return nil }

func TestLobbySharesItsRoom(t *testing.T) {
	const giveUp = time.Minute
	for name, c := range map[string]struct {
		hosts  []byte // fill it, but for the last, which comes then
		leaves time.Duration
		closed int // which of them, −1 for none
		after  time.Duration
	}{
		"a burst waits its turn":             {[]byte{1, 1, 1, 1}, time.Millisecond, -1, time.Millisecond},
		"who lingers gets no more":           {[]byte{1, 1, 1, 1}, 0, 3, lobbyPatience},
		"who has most makes room":            {[]byte{1, 1, 2, 2, 2, 3}, 0, 2, lobbyPatience},
		"also for one that has a few":        {[]byte{1, 2, 2, 2, 1}, 0, 1, lobbyPatience},
		"equals do not drive each other out": {[]byte{1, 1, 2, 2}, 0, 3, lobbyPatience},
		"slow devices keep their only one":   {[]byte{1, 2, 3, 4}, 20 * time.Second, -1, 20 * time.Second},
		"until the listener ends":            {[]byte{1, 2, 3, 4}, 0, 3, giveUp},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), giveUp)
			defer cancel()
			l, began := NewAdmission(len(c.hosts)-1, &LogLimiter{Log: slog.New(slog.DiscardHandler)}), time.Now()
			var callers []*caller
			var leaves []func()
			for i, host := range c.hosts {
				callers = append(callers, &caller{host: host})
				if leave := l.Enter(ctx, callers[i]); leave != nil {
					leaves = append(leaves, leave, leave)
				}
				if i == 0 && c.leaves > 0 {
					time.AfterFunc(c.leaves, leaves[0])
				}
			}
			for i, each := range callers {
				if each.closed != (i == c.closed) || time.Since(began) != c.after {
					t.Errorf("%s: connection %d closed: %v, after %v", name, i, each.closed, time.Since(began))
				}
			}
			for _, leave := range leaves {
				leave()
			}
			if len(l.guests)+len(l.hosts) > 0 {
				t.Errorf("%s: %v are left", name, l.hosts)
			}
		})
	}
}

// A host that gives each place back soon, and has thousands more in the queue, holds nobody up
// either; when it has stopped, its bursts wait their turn again.
func TestLobbyIsNotFooledByShortStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := NewAdmission(32, &LogLimiter{Log: slog.New(slog.DiscardHandler)}), time.Now()
		burst := func(n int) (refused int) {
			for range n {
				if leave := l.Enter(t.Context(), &caller{host: 1}); leave != nil {
					time.AfterFunc(lobbyPatience/10, leave)
				} else {
					refused++
				}
			}
			return refused
		}
		if burst(4096); l.Enter(t.Context(), &caller{host: 2}) == nil || time.Since(began) > lobbyPatience {
			t.Errorf("another host has waited %v", time.Since(began))
		}
		if time.Sleep(2 * lobbyCalm); burst(100) > 0 {
			t.Error("it is held against the host for ever")
		}
	})
}

func TestComplaintsAboutManyHostsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		c := LogLimiter{Log: slog.New(slog.NewTextHandler(&log, nil))}
		for minute := 1; minute <= 2; minute++ {
			for i := range 10 * maxComplaints {
				c.About(fmt.Sprint(minute, i), "garbage")
			}
			if got := strings.Count(log.String(), "\n"); got != minute*(maxComplaints+1) {
				t.Errorf("%d lines in %d minutes", got, minute)
			}
			time.Sleep(complaintPause)
		}
	})
}
