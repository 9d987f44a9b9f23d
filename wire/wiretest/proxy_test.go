package wiretest_test

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// testTimeout limits every wait.
const testTimeout = 10 * time.Second

// fixture is a client connected to a server through a proxy.
type fixture struct {
	t              *testing.T
	proxy          *wiretest.Proxy
	listener       *wiretest.Listener
	client, server *wiretest.Peer
}

func newFixture(t *testing.T, raw bool) *fixture {
	t.Helper()
	ln, err := wiretest.Listen(testTimeout)
	if err != nil {
		t.Fatal(err)
	}

	p, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: ln.Addr(), Listen: wiretest.ReservedAddr(t), Raw: raw})
	if err != nil {
		t.Fatal(err)
	}

	s := &fixture{t: t, proxy: p, listener: ln}
	t.Cleanup(func() {
		p.Close()
		ln.Close()
	})
	s.client = s.dial()
	s.server = s.accept()

	return s
}

func (f *fixture) dial() *wiretest.Peer {
	f.t.Helper()
	c, err := wiretest.Dial(f.proxy.Addr(), testTimeout)
	if err != nil {
		f.t.Fatal(err)
	}

	f.t.Cleanup(func() { c.Close() })

	return c
}

func (f *fixture) accept() *wiretest.Peer {
	f.t.Helper()
	c, err := f.listener.Accept()
	if err != nil {
		f.t.Fatal(err)
	}

	f.t.Cleanup(func() { c.Close() })

	return c
}

func (f *fixture) setMode(m wiretest.Mode) {
	f.t.Helper()
	if err := f.proxy.SetMode(m); err != nil {
		f.t.Fatal(err)
	}
}

// send sends SUCCESS with request ID n, and expect expects it.
func (f *fixture) send(p *wiretest.Peer, n uint64) {
	f.t.Helper()
	if err := p.Send(&pulsarpb.CommandSuccess{RequestId: &n}); err != nil {
		f.t.Fatalf("send %d: %v", n, err)
	}
}

func (f *fixture) expect(p *wiretest.Peer, n uint64) {
	f.t.Helper()
	got, err := p.Expect(pulsarpb.BaseCommand_SUCCESS)
	if err != nil {
		f.t.Fatalf("expect %d: %v", n, err)
	}

	if got.GetSuccess().GetRequestId() != n {
		f.t.Fatalf("got %d, want %d", got.GetSuccess().GetRequestId(), n)
	}
}

// waitDropped waits until the given numbers of frames have been dropped in mode m.
func (f *fixture) waitDropped(m wiretest.Mode, up, down int64) {
	f.t.Helper()
	f.eventually(func() bool { return f.proxy.Counts(m).Dropped == [2]int64{up, down} }, "%+v", f.proxy.Counts(m))
}

func (f *fixture) eventually(cond func() bool, format string, args ...any) {
	f.t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()

	for end := time.Now().Add(testTimeout); !cond(); <-tick.C {
		if time.Now().After(end) {
			f.t.Fatalf(format, args...)
		}
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestProxyPass(t *testing.T) {
	for _, raw := range []bool{false, true} {
		s := newFixture(t, raw)
		for i := range uint64(100) {
			s.send(s.client, i)
			s.send(s.server, i)
			s.expect(s.server, i)
			s.expect(s.client, i)
		}

		s.eventually(func() bool { // a frame is counted after it is forwarded
			c := s.proxy.Counts(wiretest.Pass)
			return (raw || c.Frames == [2]int64{100, 100}) && c.Bytes[0] == c.Bytes[1] && c.Accepted == 1
		}, "%+v", s.proxy.Counts(wiretest.Pass))
		// A half-close leaves the other direction open.
		if err := s.client.Conn().(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}

		if err := s.server.ExpectClose(); err != nil {
			t.Error(err)
		}

		s.send(s.server, 7)
		s.expect(s.client, 7)
		s.server.Close()
		if err := s.client.ExpectClose(); err != nil {
			t.Error(err)
		}

		s.eventually(func() bool { return s.proxy.Open() == 0 }, "the link is still open")
	}
}

func TestProxyRefuse(t *testing.T) {
	s := newFixture(t, false)
	s.setMode(wiretest.Refuse)
	if c, err := net.Dial("tcp", s.proxy.Addr()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("%v, %v", c, err)
	}

	s.send(s.client, 1)
	s.expect(s.server, 1)
	s.setMode(wiretest.Pass)
	c := s.dial()
	s.send(c, 2)
	s.expect(s.accept(), 2)
}

func TestProxyReset(t *testing.T) {
	s := newFixture(t, false)
	s.send(s.client, 1)
	s.expect(s.server, 1)
	s.setMode(wiretest.Reset)

	for name, p := range map[string]*wiretest.Peer{"client": s.client, "server": s.server} {
		if _, err := p.Next(); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%s: %v", name, err)
		}
	}

	late, err := wiretest.Dial(s.proxy.Addr(), testTimeout)
	if err == nil { // otherwise it was reset while connecting
		defer late.Close()

		_, err = late.Next()
	}

	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("new connection: %v", err)
	}

	s.setMode(wiretest.Pass)
	c := s.dial()
	s.send(c, 2)
	s.expect(s.accept(), 2)

	for end := time.Now().Add(testTimeout); s.proxy.Open() > 1 && time.Now().Before(end); {
		runtime.Gosched() // wait until the reset links are removed
	}

	if n := s.proxy.ResetAll(); n != 1 {
		t.Errorf("%d connections reset", n)
	}

	if _, err := c.Next(); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("ResetAll: %v", err)
	}
}

func TestProxyAcceptClose(t *testing.T) {
	s := newFixture(t, false)
	s.setMode(wiretest.AcceptClose)
	if _, err := s.dial().Next(); err != io.EOF && !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("new connection: %v", err)
	}

	s.send(s.client, 1)
	s.expect(s.server, 1)
	if c := s.proxy.Counts(wiretest.AcceptClose); c.Accepted != 1 {
		t.Errorf("%+v", c)
	}
}

// Frames sent in a dropping mode are lost; frames sent after it arrive.
func TestProxyDroppingModes(t *testing.T) {
	for _, c := range []struct {
		mode     wiretest.Mode
		up, down bool // dropped
	}{
		{wiretest.Blackhole, true, true}, {wiretest.DropUp, true, false}, {wiretest.DropDown, false, true},
	} {
		s := newFixture(t, false)
		s.setMode(c.mode)
		s.send(s.client, 1)
		s.send(s.server, 1)
		if !c.up {
			s.expect(s.server, 1)
		}

		if !c.down {
			s.expect(s.client, 1)
		}

		count := map[bool]int64{true: 1}
		s.waitDropped(c.mode, count[c.up], count[c.down])
		s.setMode(wiretest.Pass)
		s.send(s.client, 2)
		s.send(s.server, 2)
		s.expect(s.server, 2)
		s.expect(s.client, 2)
	}
}

// A close is not propagated until the mode changes.
func TestProxyBlackholeHidesClose(t *testing.T) {
	s := newFixture(t, false)
	s.setMode(wiretest.Blackhole)
	s.send(s.client, 1)
	s.client.Close()
	s.waitDropped(wiretest.Blackhole, 1, 0)
	s.send(s.server, 1)
	s.waitDropped(wiretest.Blackhole, 1, 1)
	if err := s.server.ExpectQuiet(50 * time.Millisecond); err != nil {
		t.Error(err)
	}

	blackholed := s.dial() // never reaches the server
	s.send(blackholed, 1)
	s.waitDropped(wiretest.Blackhole, 2, 1)
	s.setMode(wiretest.Pass)
	if err := s.server.ExpectClose(); err != nil {
		t.Error(err)
	}

	late := s.dial()
	s.send(late, 5)
	s.expect(s.accept(), 5) // the server's second connection
	s.send(blackholed, 2)
	s.eventually(func() bool {
		return s.proxy.Counts(wiretest.Pass).Dropped[wiretest.Up] == 1
	}, "the frame was not dropped")
}

func TestProxyHalfOpen(t *testing.T) {
	s := newFixture(t, false)
	s.setMode(wiretest.HalfOpen)
	if err := s.server.ExpectClose(); err != nil {
		t.Error(err)
	}

	s.send(s.client, 1)
	s.waitDropped(wiretest.HalfOpen, 1, 0)
	s.setMode(wiretest.Pass)
	s.send(s.client, 2) // the link stays severed
	s.waitDropped(wiretest.Pass, 1, 0)
	if err := s.client.ExpectQuiet(50 * time.Millisecond); err != nil {
		t.Error(err)
	}

	s.client.Close()
	s.eventually(func() bool { return s.proxy.Open() == 0 }, "the link is still open")
}

func TestProxyStall(t *testing.T) {
	s := newFixture(t, false)
	s.setMode(wiretest.Stall)
	s.send(s.client, 1)
	s.send(s.server, 1)
	late := s.dial()
	s.send(late, 3)
	if err := s.server.ExpectQuiet(50 * time.Millisecond); err != nil {
		t.Error(err)
	}

	s.setMode(wiretest.Pass)
	s.expect(s.server, 1)
	s.expect(s.client, 1)
	s.expect(s.accept(), 3)
}

func TestProxyRateLimit(t *testing.T) {
	s := newFixture(t, false)
	s.proxy.SetRate(20_000)
	start := time.Now()
	long := &pulsarpb.CommandError{RequestId: proto.Uint64(1), Error: pulsarpb.ServerError_UnknownError.Enum(),
		Message: proto.String(strings.Repeat("x", 4000))}
	if err := s.client.Send(long); err != nil {
		t.Fatal(err)
	}

	if _, err := s.server.Expect(pulsarpb.BaseCommand_ERROR); err != nil {
		t.Fatal(err)
	}

	if took := time.Since(start); took < 150*time.Millisecond {
		t.Errorf("4000 bytes at 20,000 per second took %s", took)
	}

	s.proxy.SetRate(1) // would take an hour; Close interrupts it
	if err := s.client.Send(long); err != nil {
		t.Fatal(err)
	}
}

func TestProxyDropFrames(t *testing.T) {
	s := newFixture(t, false)
	receipt := func(n int64) {
		t.Helper()
		if err := s.server.SendFrame(wire.AppendSendReceipt(nil, 1, n, 0, 5, n)); err != nil {
			t.Fatal(err)
		}
	}
	s.proxy.DropFrames(wiretest.NextOf(2, pulsarpb.BaseCommand_SEND_RECEIPT))
	receipt(0)
	s.send(s.server, 0)
	receipt(1)
	receipt(2)
	s.expect(s.client, 0)
	got, err := s.client.Expect(pulsarpb.BaseCommand_SEND_RECEIPT)
	if err != nil || got.GetSendReceipt().GetSequenceId() != 2 {
		t.Errorf("%v, %v", got, err)
	}

	s.waitDropped(wiretest.Pass, 0, 2)
	s.proxy.DropFrames(func(d wiretest.Direction, f wire.Frame) bool {
		return d == wiretest.Up && f.Type == pulsarpb.BaseCommand_SUCCESS
	})
	s.send(s.client, 1)
	s.send(s.server, 1)
	s.expect(s.client, 1)
	s.waitDropped(wiretest.Pass, 1, 2)
	s.proxy.DropFrames(nil)
	s.send(s.client, 2)
	s.expect(s.server, 2)
}

// In raw mode, a direction that has lost data stays dead while the other continues.
func TestProxyRawDropsRestOfStream(t *testing.T) {
	s := newFixture(t, true)
	s.setMode(wiretest.DropUp)
	s.send(s.client, 1)
	s.eventually(func() bool {
		return s.proxy.Counts(wiretest.DropUp).DroppedBytes[wiretest.Up] > 0
	}, "nothing was dropped")
	s.setMode(wiretest.Pass)
	s.send(s.client, 2)
	s.eventually(func() bool {
		return s.proxy.Counts(wiretest.Pass).DroppedBytes[wiretest.Up] > 0
	}, "later data was not dropped")
	s.send(s.server, 2)
	s.expect(s.client, 2)
	c := s.dial()
	s.send(c, 3)
	s.expect(s.accept(), 3)
}

func TestProxyUnreachable(t *testing.T) {
	p, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: wiretest.ReservedAddr(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	s := &fixture{t: t, proxy: p}
	if err := s.dial().ExpectClose(); err != nil {
		t.Error(err)
	}

	if c := s.proxy.Counts(wiretest.Pass); c.Unreachable != 1 {
		t.Errorf("%+v", c)
	}
}

func TestProxyOnFrame(t *testing.T) {
	ln, err := wiretest.Listen(testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	lines := make(chan string, 1)
	p, err := wiretest.StartProxy(wiretest.ProxyOptions{
		Target: ln.Addr(),
		OnFrame: func(d wiretest.Direction, frame []byte) {
			lines <- fmt.Sprint(d, " ", wire.Dump(frame))
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	c, err := wiretest.Dial(p.Addr(), testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if err := c.SendFrame([]byte(wire.PingFrame)); err != nil {
		t.Fatal(err)
	}

	if got := <-lines; got != "up PING {}" {
		t.Error(got)
	}
}

func TestProxyClosed(t *testing.T) {
	s := newFixture(t, false)
	s.setMode(wiretest.Stall)
	s.send(s.client, 1)
	if err := s.proxy.Close(); err != nil {
		t.Error(err)
	}

	if err := s.client.ExpectClose(); err != nil {
		t.Error(err)
	}

	if err := s.proxy.SetMode(wiretest.Pass); err == nil {
		t.Error("SetMode succeeded on a closed proxy")
	}

	if _, err := net.Dial("tcp", s.proxy.Addr()); err == nil {
		t.Error("a closed proxy accepts connections")
	}
}

// Under random mode changes, nothing hangs or leaks, and frames are never reordered.
func TestProxyRandomModeChanges(t *testing.T) {
	s := newFixture(t, false)
	s.client.Close()
	random := rand.New(rand.NewPCG(1, 2))
	var all sync.WaitGroup
	done := make(chan struct{})
	all.Go(func() { serveCounting(t, s.listener) })

	for range 4 {
		all.Go(func() { sendCounting(s.proxy.Addr(), done) })
	}

	for range 300 {
		m := wiretest.Mode(random.IntN(9))
		if err := s.proxy.SetMode(m); err != nil {
			t.Fatalf("%s: %v", m, err)
		}

		s.proxy.Open()
	}

	s.setMode(wiretest.Pass)
	close(done)
	s.listener.Close()
	s.proxy.Close()
	all.Wait()
}

// sendCounting sends increasing numbers on one connection after another.
func sendCounting(addr string, done <-chan struct{}) {
	for n := uint64(1); ; {
		select {
		case <-done:
			return
		default:
		}

		c, err := wiretest.Dial(addr, 100*time.Millisecond)
		if err != nil {
			continue
		}

		for err == nil && n%50 > 0 {
			err = c.Send(&pulsarpb.CommandSuccess{RequestId: &n})
			n++
		}

		n++
		c.Close()
	}
}

// serveCounting checks that the numbers on each connection increase.
func serveCounting(t *testing.T, ln *wiretest.Listener) {
	var all sync.WaitGroup
	defer all.Wait()

	for {
		p, err := ln.Accept()
		if err != nil {
			return
		}

		all.Go(func() {
			defer p.Close()

			for last := uint64(0); ; {
				got, err := p.Next()
				if err != nil {
					return
				}

				if n := got.GetSuccess().GetRequestId(); n <= last {
					t.Errorf("got %d after %d", n, last)
				} else {
					last = n
				}
			}
		})
	}
}
