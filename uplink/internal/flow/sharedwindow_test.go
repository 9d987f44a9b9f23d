package flow

import (
	"testing"
	"time"
)

func TestTopicsTakeTurns(t *testing.T) {
	f, now := SharedWindow{initialBytes: 100, timeout: time.Second}, time.Unix(0, 0)
	a, b, c := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	sends := func(why string, who waiter, want bool) {
		t.Helper()
		if f.Admit(who, 40, now) != want {
			t.Fatalf("%s: want %v", why, want)
		}
		if want {
			f.OnSend(who, 40, now)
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
	f.OnAck(120, now)
	woken(b)
	sends("room, but not its turn", c, false)
	sends("its turn", b, true)
	woken(c)
	f.Leave(c)
	woken(a)
	sends("no room", a, false)
	now = now.Add(time.Second)
	sends("those before may never be answered", a, true)
	sends("one is enough to find out", c, false)
	if f.LastAckBefore(200).IsZero() {
		t.Error("a send is passed by receipts of earlier ones")
	}
	f.OnAck(240, now)
	if !f.LastAckBefore(200).IsZero() {
		t.Error("a send is not passed by the receipt of a later one")
	}
	sends("what was passed takes no room", c, true)
	sends("room for two", b, true)
	f.OnLoss(320)
	sends("nor does what was lost", a, true)
	f.OnSend(b, 200, now) // of topics without a backlog, which do not ask
	sends("no room", c, false)
	f.OnSend(b, 200, now)
	f.OnAck(560, now)
	sends("they do not keep the first in line for ever", c, true)
}

// While the link is let run empty a topic that does not wait for that is not taken for alone, and an empty link takes anybody.
func TestTheLinkRunsEmptyBesideLiveMessages(t *testing.T) {
	f, now := SharedWindow{initialBytes: 100, timeout: time.Second}, time.Unix(0, 0)
	a, b, live := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	f.OnSend(a, 40, now)
	f.size.sent, f.size.Draining = time.Time{}, true
	if f.OnSend(live, 1, now); !f.size.Draining || f.Admit(b, 40, now) {
		t.Fatal("it is taken for empty")
	}
	f.Leave(b)
	if f.OnAck(41, now); !f.Admit(b, 40, now) {
		t.Fatal("an empty link is refused")
	}
	if f.OnSend(b, 40, now); f.size.Draining || !f.size.alone {
		t.Error("who is alone is not timed so")
	}
}
