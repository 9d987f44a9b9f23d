package uplink

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// shutGate has tried in vain, and does so again in an hour.
func shutGate(now time.Time) *gate {
	g := testGate()
	g.enter(now)
	g.missed(now, now, "no route")
	g.until = now.Add(time.Hour)
	return g
}

func (i *island) ip(words string) {
	i.t.Helper()
	i.on(func() error {
		if out, err := exec.Command("ip", strings.Fields(words)...).CombinedOutput(); err != nil {
			return fmt.Errorf("ip %s: %w: %s", words, err, out)
		}
		return nil
	})
}

func listenRoutesIn(i *island) (news *os.File) {
	i.on(func() (err error) {
		news, err = listenRoutes()
		return err
	})
	return news
}

func TestWhichRoutesLeadOut(t *testing.T) {
	island := newIsland(t)
	news := listenRoutesIn(island)
	defer news.Close()
	for _, c := range []struct {
		words string
		want  bool
	}{
		{"route add default dev lo", true},
		{"route del default", false},
		{"route add 198.51.100.0/24 dev lo", true},
		{"route add blackhole 203.0.113.0/24", false},
		{"route add local 192.0.2.1 dev lo", false},
		{"-6 route add fe80::/64 dev lo", false},
		{"-6 route add default dev lo", true},
	} {
		if _, err := os.Stat("/proc/net/if_inet6"); err != nil && strings.HasPrefix(c.words, "-6") {
			continue
		}
		island.ip(c.words)
		b := make([]byte, routeRest)
		_ = news.SetReadDeadline(time.Now().Add(20 * time.Second))
		if n, err := news.Read(b); err != nil || leadsOut(b[:n]) != c.want {
			t.Errorf("%s: %x, %v", c.words, b[:n], err)
		}
	}
}

func TestTheGateHearsOfANewRoute(t *testing.T) {
	island, g := newIsland(t), shutGate(time.Now())
	run, stop := context.WithCancel(t.Context())
	news, ended := listenRoutesIn(island), make(chan struct{})
	go func() { defer close(ended); hearRoutes(run, news, g) }()
	defer func() { stop(); <-ended }()
	_, _, changed := g.enter(time.Now())
	island.ip("route add default dev lo")
	select {
	case <-changed:
	case <-time.After(20 * time.Second):
		t.Fatal("nobody is woken")
	}
	if ok, pause, _ := g.enter(time.Now().Add(2 * earlyPause)); !ok {
		t.Errorf("the next try is in %v", pause)
	}
}

func TestANewRouteBringsOneTryForward(t *testing.T) {
	now := time.Now()
	soon := now.Add(2 * earlyPause)
	for name, c := range map[string]struct {
		before, after func(*gate)
		want          bool
	}{
		"in a pause": {want: true},
		"during a try that fails": {
			before: func(g *gate) { g.again(); g.enter(now) },
			after:  func(g *gate) { g.missed(now, now, "silent") }, want: true,
		},
		"just before a try that comes too early for it": {
			after: func(g *gate) { g.again(); g.enter(now); g.missed(now, now, "no name server") }, want: true,
		},
		"not behind a try that it has had": {after: func(g *gate) { g.enter(soon); g.missed(soon, soon, "silent") }},
		"not for credentials":              {before: func(g *gate) { g.failed(now, now, true, "expired") }},
		"not just after power":             {before: func(g *gate) { g.powered(afterPower/2, now) }},
	} {
		g := shutGate(now)
		if c.before != nil {
			c.before(g)
		}
		g.routed(now)
		if c.after != nil {
			c.after(g)
		}
		g.until = now.Add(time.Hour)
		if ok, _, _ := g.enter(soon); ok != c.want {
			t.Errorf("%s: let in is %v", name, ok)
		}
	}
}

func TestALinkThatFlapsAddsFewTries(t *testing.T) {
	now := time.Now()
	g, tries := shutGate(now), 0
	for end := now.Add(5 * time.Minute); now.Before(end); now = now.Add(100 * time.Millisecond) {
		g.routed(now)
		if ok, _, _ := g.enter(now); ok {
			tries++
			g.missed(now, now, "no route")
			g.until = now.Add(time.Hour)
		}
	}
	if tries != earlyBurst+4 {
		t.Errorf("%d tries in five minutes", tries)
	}
}
