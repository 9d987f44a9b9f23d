package admin

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"wayside/edge/listener"
	"wayside/edge/memory"
)

func TestConnectionAboveLimitWaits(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := newLimitListener(inner, 2, &listener.LogLimiter{Log: slog.New(slog.DiscardHandler)})
	accepted, ended := make(chan net.Conn), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			accepted <- c
		}
	}()
	for range 3 {
		c, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	first, second := <-accepted, <-accepted
	select {
	case <-accepted:
		t.Error("a third connection was accepted")
	case <-time.After(50 * time.Millisecond):
	}
	first.Close()
	third := <-accepted
	second.Close()
	third.Close()
	l.Close()
	<-ended
}

func TestDataConnectionsAreLimitedPerRemoteHost(t *testing.T) {
	d := dataConns{memory: memory.NewLimiter(32 << 20), limit: 10, perHost: 1, hosts: map[string]int{}}
	leave, err := d.enter("10.0.0.1", false, 1)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.enter("10.0.0.1", false, 1); err == nil || !strings.Contains(err.Error(), "limits.connections_per_address") {
		t.Errorf("second connection of a host: %v", err)
	}
	leave()
	if _, err := d.enter("10.0.0.1", false, 1); err != nil {
		t.Errorf("connection after the first has ended: %v", err)
	}
}

func TestLimitListenerCloseUnblocksAccept(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := newLimitListener(inner, 1, &listener.LogLimiter{Log: DefaultOptions().Logger})
	dial := func() {
		c, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
	}
	dial()
	first, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	dial()
	second := make(chan error, 1)
	var c net.Conn
	go func() {
		var err error
		c, err = l.Accept()
		second <- err
	}()
	select {
	case <-second:
		t.Fatal("a second connection was accepted while the first was open")
	default:
	}
	_, _ = first.Close(), first.Close()
	if err := <-second; err != nil {
		t.Fatal(err)
	}
	third := make(chan error, 1)
	go func() {
		_, err := l.Accept()
		third <- err
	}()
	_, _ = l.Close(), l.Close()
	if err := <-third; !errors.Is(err, net.ErrClosed) {
		t.Errorf("accept after close: %v", err)
	}
	_ = c.Close()
}
