package flow

import (
	"testing"
	"time"
)

func TestSharedWindowAdmitsInOrder(t *testing.T) {
	w, now := SharedWindow{initialBytes: 100, timeout: time.Second}, time.Unix(0, 0)
	a, b, c := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	sends := func(why string, sender waiter, want bool) {
		t.Helper()
		if w.Admit(sender, 40, now) != want {
			t.Fatalf("%s: want Admit = %v", why, want)
		}
		if want {
			w.OnSend(sender, 40, now)
		}
	}
	woken := func(sender chan struct{}) {
		t.Helper()
		if len(sender) == 0 {
			t.Fatal("not woken")
		}
		<-sender
	}
	for range 4 {
		sends("sole sender", a, true)
	}
	sends("window full", b, false)
	sends("second in the queue", c, false)
	sends("no longer the sole sender", a, false)
	w.OnAck(120, now)
	woken(b)
	sends("window open, but not at the head of the queue", c, false)
	sends("head of the queue", b, true)
	woken(c)
	w.Leave(c)
	woken(a)
	sends("window full", a, false)
	now = now.Add(time.Second)
	sends("timeout without a receipt", a, true)
	sends("only one send per timeout", c, false)
	if w.LastAckBefore(200).IsZero() {
		t.Error("LastAckBefore is zero after receipts of earlier sends only")
	}
	w.OnAck(240, now)
	if !w.LastAckBefore(200).IsZero() {
		t.Error("LastAckBefore is not zero after the receipt of a later send")
	}
	sends("overtaken sends do not occupy the window", c, true)
	sends("room for two", b, true)
	w.OnLoss(320)
	sends("lost sends do not occupy the window", a, true)
	w.OnSend(b, 200, now) // live traffic does not call Admit
	sends("window full", c, false)
	w.OnSend(b, 200, now)
	w.OnAck(560, now)
	sends("live traffic does not starve the queue", c, true)
}

// A live send during a drain is not a base RTT probe, and a drained link admits any sender.
func TestDrainIgnoresLiveSends(t *testing.T) {
	w, now := SharedWindow{initialBytes: 100, timeout: time.Second}, time.Unix(0, 0)
	a, b, live := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	w.OnSend(a, 40, now)
	w.size.sent, w.size.Draining = time.Time{}, true
	if w.OnSend(live, 1, now); !w.size.Draining || w.Admit(b, 40, now) {
		t.Fatal("a live send ended the drain")
	}
	w.Leave(b)
	if w.OnAck(41, now); !w.Admit(b, 40, now) {
		t.Fatal("a send on a drained link was not admitted")
	}
	if w.OnSend(b, 40, now); w.size.Draining || !w.size.alone {
		t.Error("a send on a drained link is not a base RTT probe")
	}
}
