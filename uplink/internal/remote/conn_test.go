package remote

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func TestConnPingsOnlyWhileTheBrokerDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, broker := net.Pipe()
		defer near.Close()

		pool := NewPool(testConfig("pulsar://cloud"), new(sync.WaitGroup))
		interval := pool.cfg.KeepAlive
		c := &Conn{pool: pool, conn: near, pingTimer: time.NewTimer(interval)}
		c.Reader = wire.NewReader(c, maxCommandSize)
		go c.ping(t.Context())
		go c.Next()

		var pings atomic.Int32
		go func() {
			frames := wire.NewReader(broker, maxCommandSize)
			for h, err := frames.Next(); err == nil; h, err = frames.Next() {
				if h.Type == pulsarpb.BaseCommand_PING {
					pings.Add(1)
				}
			}
		}()

		time.Sleep(interval / 2)

		for range 10 {
			broker.Write([]byte(wire.PongFrame + wire.PingFrame)) // as when both sides ping at the same time
			time.Sleep(interval)
		}

		if n := pings.Load(); n != 0 {
			t.Errorf("%d PINGs beside those of the broker", n)
		}

		time.Sleep(interval * 3 / 2)
		if n := pings.Load(); n != 2 {
			t.Errorf("%d PINGs to a silent broker, want 2", n)
		}
	})
}

func TestOnlyARecentHandshakeReplacesThePreflight(t *testing.T) {
	for name, c := range map[string]struct {
		then func(*linkDoubt)
		want bool
	}{
		"recent":        {func(*linkDoubt) {}, true},
		"old":           {func(*linkDoubt) { time.Sleep(time.Hour) }, false},
		"later failure": {func(d *linkDoubt) { d.onHandshake(time.Now(), io.EOF) }, false},
		"begun before the doubt": {func(d *linkDoubt) {
			d.raise()
			d.onHandshake(time.Now().Add(-time.Second), nil)
		}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var d linkDoubt
			d.raise()
			time.Sleep(time.Second)
			d.onHandshake(time.Now(), nil)
			c.then(&d)

			if raised, answered := d.take(time.Minute); !raised || answered != c.want {
				t.Errorf("%s: raised %t, answered %t", name, raised, answered)
			}
		})
	}
}
