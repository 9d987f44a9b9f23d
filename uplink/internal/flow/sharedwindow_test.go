package flow

import (
	"testing"
	"time"
)

func TestSharedWindowAdmitsInOrder(t *testing.T) {
	w, now := NewSharedWindow(100, time.Second, time.Second), time.Unix(0, 0)
	a, b, c := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	sends := func(why string, sender waiter, want bool) {
		t.Helper()
		if w.Admit(Request{Sender: sender, Bytes: 40}, now) != want {
			t.Fatalf("%s: want Admit = %v", why, want)
		}
		if want {
			w.OnSend(Request{Sender: sender, Bytes: 40}, now)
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
	w.OnSend(Request{Sender: b, Bytes: 200}, now) // live traffic does not call Admit
	sends("window full", c, false)
	w.OnSend(Request{Sender: b, Bytes: 200}, now)
	w.OnAck(560, now)
	sends("live traffic does not starve the queue", c, true)
}

// A live send during a drain is not a base RTT probe, and a drained link admits any sender.
func TestDrainIgnoresLiveSends(t *testing.T) {
	w, now := NewSharedWindow(100, time.Second, time.Second), time.Unix(0, 0)
	a, b, live := make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	w.OnSend(Request{Sender: a, Bytes: 40}, now)
	w.size.sent, w.size.Draining = time.Time{}, true
	if w.OnSend(Request{Sender: live, Bytes: 1}, now); !w.size.Draining || w.Admit(Request{Sender: b, Bytes: 40}, now) {
		t.Fatal("a live send ended the drain")
	}
	w.Leave(b)
	if w.OnAck(41, now); !w.Admit(Request{Sender: b, Bytes: 40}, now) {
		t.Fatal("a send on a drained link was not admitted")
	}
	if w.OnSend(Request{Sender: b, Bytes: 40}, now); w.size.Draining || !w.size.alone {
		t.Error("a send on a drained link is not a base RTT probe")
	}
}

// simulatedLink carries the sends of senders that always have a backlog.
type simulatedLink struct {
	w         *SharedWindow
	senders   []Request
	now, free time.Time
	flight    []simulatedSend
}

type simulatedSend struct {
	end uint64
	due time.Time
}

// run returns the bytes that each sender has sent during d, and the final queuing delay.
func (l *simulatedLink) run(rate int, rtt, d time.Duration) (sent []int, queue time.Duration) {
	sent = make([]int, len(l.senders))
	for end := l.now.Add(d); l.now.Before(end); l.now = l.now.Add(5 * time.Millisecond) {
		for ; len(l.flight) > 0 && !l.flight[0].due.After(l.now); l.flight = l.flight[1:] {
			l.w.OnAck(l.flight[0].end, l.now)
		}
		for i, r := range l.senders {
			batch, _ := l.w.BatchBytes()
			for r.Bytes = min(batch, 32<<10); l.w.Admit(r, l.now); sent[i] += r.Bytes {
				l.free = Later(l.free, l.now).Add(time.Duration(r.Bytes) * time.Second / time.Duration(rate))
				l.flight = append(l.flight, simulatedSend{l.w.OnSend(r, l.now) + uint64(r.Bytes), l.free.Add(rtt)})
			}
		}
	}
	return sent, l.free.Sub(l.now)
}

func newSimulatedLink(high ...bool) *simulatedLink {
	l := &simulatedLink{w: NewSharedWindow(160<<10, 2*time.Second, 5*time.Second), now: time.Unix(0, 0)}
	for _, h := range high {
		l.senders = append(l.senders, Request{Sender: make(chan struct{}, 1), High: h})
	}
	return l
}

func TestWindowFollowsDeliveryRate(t *testing.T) {
	for _, rtt := range []time.Duration{50 * time.Millisecond, 700 * time.Millisecond} {
		l := newSimulatedLink(false, false)
		for _, rate := range []int{8000, 120_000, 1200, 8000} {
			l.run(rate, rtt, 10*time.Minute)
			sent, queue := l.run(rate, rtt, time.Minute)
			if share := float64(sent[0]+sent[1]) / float64(60*rate); share < 0.9 || queue > 4*time.Second {
				t.Errorf("%d bytes/s, %v: utilization %.2f, queue %v", rate, rtt, share, queue)
			}
		}
	}
}

func TestNormalSendersKeepATenth(t *testing.T) {
	sent, _ := newSimulatedLink(false, true).run(8000, 100*time.Millisecond, 10*time.Minute)
	if share := float64(sent[0]) / float64(sent[0]+sent[1]); share < 0.09 || share > 0.12 {
		t.Errorf("the normal sender has %.2f of the link", share)
	}
}

func TestNormalSendersYieldWhileHighOneOpens(t *testing.T) {
	l := newSimulatedLink(false)
	l.run(8000, 100*time.Millisecond, time.Minute)
	l.w.Expect(make(chan struct{}), l.now)
	if sent, queue := l.run(8000, 100*time.Millisecond, 4*time.Second); sent[0] > 0 || queue > 0 {
		t.Errorf("%d bytes were sent, and the queue is %v", sent[0], queue)
	}
	if sent, _ := l.run(8000, 100*time.Millisecond, time.Minute); sent[0] < 50*8000 {
		t.Errorf("only %d bytes were sent after the high sender failed to send", sent[0])
	}
}

// A normal sender that is owed its share heads the queue, so holding it back would hold back the high ones too.
func TestOwedSenderDoesNotBlockExpectedHighOne(t *testing.T) {
	l := newSimulatedLink(false, true)
	for l.w.owed == 0 || l.w.queue[l.w.headLocked()].High {
		l.run(8000, 100*time.Millisecond, 5*time.Millisecond)
	}
	l.w.Expect(make(chan struct{}), l.now)
	if sent, _ := l.run(8000, 100*time.Millisecond, 4*time.Second); sent[1] == 0 {
		t.Error("the high sender has sent nothing")
	}
}

func TestNormalSendersKeepATenthWhileHighOnesKeepOpening(t *testing.T) {
	l, total := newSimulatedLink(false), 0
	l.run(8000, 100*time.Millisecond, time.Minute)
	high := Request{Sender: make(chan struct{}), High: true, Bytes: 100}
	for range 100 {
		l.w.Expect(make(chan struct{}), l.now)
		l.flight = append(l.flight, simulatedSend{l.w.OnSend(high, l.now) + 100, Later(l.free, l.now).Add(100 * time.Millisecond)})
		sent, _ := l.run(8000, 100*time.Millisecond, time.Second)
		total += sent[0]
	}
	if share := float64(total) / (100 * 8000); share < 0.1 || share > 0.25 {
		t.Errorf("the normal sender has %.2f of the link", share)
	}
}

func TestReceiptsOfOvertakenSendsShowThatTheLinkWorks(t *testing.T) {
	const size = 1000
	now, w := time.Now(), NewSharedWindow(10*size, time.Second, time.Second)
	send := func() uint64 { return w.OnSend(Request{Bytes: size}, now) + size }
	first, second, third, fourth := send(), send(), send(), send()
	w.OnAck(third, now)
	now = now.Add(15 * time.Second)
	w.OnAck(second, now)
	for _, waiting := range []uint64{first, fourth} {
		if got := w.LastAckBefore(waiting); !got.Equal(now) {
			t.Errorf("send %d has last seen progress at %v, want %v", waiting, got, now)
		}
	}
	for range 10 * MaxGrowth {
		send()
	}
	late := send()
	w.OnAck(send(), now)
	w.OnAck(late, now)
	if got := w.LastAckBefore(first); !got.IsZero() {
		t.Errorf("the receipt of a much later send counts as progress of the first, at %v", got)
	}
}
