package uplink

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestTopicsTakeTurns(t *testing.T) {
	f, now := flight{window: 100, patience: time.Second}, time.Unix(0, 0)
	a, b, c := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	sends := func(why string, who turn, want bool) {
		t.Helper()
		if f.admit(who, 40, now) != want {
			t.Fatalf("%s: want %v", why, want)
		}
		if want {
			f.hand(who, 40, now)
		}
	}
	woken := func(who chan struct{}) {
		t.Helper()
		if len(who) == 0 {
			t.Fatal("not woken")
		}
		<-who
	}
	for range 4 {
		sends("one alone", a, true)
	}
	sends("no room", b, false)
	sends("behind it", c, false)
	sends("not alone any more", a, false)
	f.land(120, now)
	woken(b)
	sends("room, but not its turn", c, false)
	sends("its turn", b, true)
	woken(c)
	f.leave(c)
	woken(a)
	sends("no room", a, false)
	now = now.Add(time.Second)
	sends("those before may never be answered", a, true)
	sends("one is enough to find out", c, false)
	if f.nearing(200).IsZero() {
		t.Error("a send is passed by receipts of earlier ones")
	}
	f.land(240, now)
	if !f.nearing(200).IsZero() {
		t.Error("a send is not passed by the receipt of a later one")
	}
	sends("what was passed takes no room", c, true)
	sends("room for two", b, true)
	f.lose(320)
	sends("nor does what was lost", a, true)
	f.hand(b, 200, now) // of topics without a backlog, which do not ask
	sends("no room", c, false)
	f.hand(b, 200, now)
	f.land(560, now)
	sends("they do not keep the first in line for ever", c, true)
}

// farRig has a slow or far link on the way to the stub, and is paused.
func farRig(t *testing.T, l *wide, change func(*Options)) *rig {
	r := newRig(t, func(o *Options) {
		o.URL = l.serve(t, strings.TrimPrefix(o.URL, "pulsar://")+"=127.0.0.1:0")
		o.ReceiptTimeout, o.OperationTimeout = time.Minute, time.Minute
		change(o)
	})
	r.cloud.set(func() { r.cloud.told = r.up.o.URL })
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	return r
}

// Many topics with a backlog put no more before a slow link than one may.
func TestManyTopicsShareOneWindow(t *testing.T) {
	const topics, each, window = 25, 30, 24 << 10
	l := &wide{rate: 250_000}
	r := farRig(t, l, func(o *Options) { o.WindowBytes, o.BatchBytes = window, window/6 })
	for i := range topics {
		r.waited(fmt.Sprint("in-", i), each, shape{}.order)
	}
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range topics {
		r.cloud.frames(t, fmt.Sprint("out-", i), each)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	for _, s := range l.sends {
		longest = max(longest, s.sent.Sub(s.taken))
	}
	if most := l.needs(window*maxGrowth + topics*trickle); longest > most {
		t.Errorf("a send has waited %v for the link, want at most %v", longest, most)
	}
}

// While the link is let run empty a topic that does not wait for that is not taken for alone, and an empty link takes anybody.
func TestTheLinkRunsEmptyBesideLiveMessages(t *testing.T) {
	f, now := flight{window: 100, patience: time.Second}, time.Unix(0, 0)
	a, b, live := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	f.hand(a, 40, now)
	f.breadth.sent, f.breadth.emptying = time.Time{}, true
	if f.hand(live, 1, now); !f.breadth.emptying || f.admit(b, 40, now) {
		t.Fatal("it is taken for empty")
	}
	f.leave(b)
	if f.land(41, now); !f.admit(b, 40, now) {
		t.Fatal("an empty link is refused")
	}
	if f.hand(b, 40, now); f.breadth.emptying || !f.breadth.alone {
		t.Error("who is alone is not timed so")
	}
}

// A full batch stays in the client until the next one comes. Behind a long line that is turns later, when the link
// has long been taken for having carried it.
func TestABatchLeavesInItsTurn(t *testing.T) {
	f, now := newFlight(300, time.Second), time.Unix(0, 0)
	f.hand(make(chan struct{}), 300, now)
	for waiting := 1; waiting <= 4; waiting++ {
		f.admit(make(chan struct{}), 100, now)
		p := waitingPlanner(20)
		p.thronged = f.thronged(100)
		p.next()
		p.saved()
		if s := p.next(); s.do != doSend || s.flush != (waiting == 4) {
			t.Errorf("first of %d in line: %+v", waiting, s)
		}
	}
}
