package uplink

import (
	"fmt"
	"math/rand/v2"
	"time"

	"wayside/uplink/api"
)

// bar is why nothing goes over the link for a while, though it could: the hours or the
// budget of the tariff.
type bar struct {
	since  time.Time // wall clock
	reason string
}

// The tariff is looked after this often; the closer the end of the budget, the more often.
const (
	calmLook  = time.Second
	eagerLook = 20 * time.Millisecond
)

// SetDataCap changes Options.Tariff while running. What is wrong with it is told at once, and
// then nothing changes.
func (u *Uplink) SetDataCap(t DataCap) error {
	p, err := t.parse()
	if err != nil {
		return fmt.Errorf("uplink: %w", err)
	}
	u.account.change(p)
	select {
	case u.repriced <- struct{}{}:
	default:
	}
	return nil
}

// watchTariff bars and opens the link as the tariff says.
func (u *Uplink) watchTariff() {
	for {
		pause := u.judge()
		t := time.NewTimer(pause)
		if pause == 0 { // nothing is bounded
			t.Stop()
		}
		select {
		case <-t.C:
		case <-u.repriced:
		case <-u.run.Done():
		}
		t.Stop()
		if u.ending() {
			return
		}
	}
}

// judge looks whether the link may be used, and returns when to look again, 0 for never.
func (u *Uplink) judge() time.Duration {
	now, clock := u.o.Clock(), u.broker.Clock().Status()
	if clock.Trusted {
		u.account.turn(now)
	}
	err := u.account.meter.look()
	t, spent := u.account.state()
	_, ends := t.month(now)
	// Less than a batch is left for the keep-alives. What the cloud has sent ahead comes anyway.
	left := t.line() - spent - priceOf(u.o.BatchBytes, 1) - int64(len(u.pullers)*u.o.downBytes())
	why := ""
	switch {
	case len(t.spans) > 0 && !clock.Trusted:
		why = "whether the link may be used at this hour is not known: " + clock.Reason
	case !t.open(now):
		why = fmt.Sprintf("the link may be used at %s: goes on %s", t.Schedule, moment(t.opens(now)))
	case t.Monthly > 0 && err != nil:
		why = "what goes over the link cannot be counted for its budget: " + err.Error()
	case t.Monthly > 0 && left <= 0:
		why = "the month's budget is used up: goes on " + moment(ends)
	}
	u.setBar(why)
	u.rouseShort()
	if !t.bounds() {
		return 0
	}
	switch {
	case why != "": // at some time of its own: a whole fleet may begin at that hour
		return rand.N(u.o.BackoffMax) + time.Millisecond
	case t.Monthly == 0:
		return calmLook
	}
	speed := float64(spent-u.judged.spent) / time.Since(u.judged.at).Seconds()
	u.judged = judgement{spent, time.Now()}
	return min(max(time.Duration(float64(left)/4/max(speed, 1)*float64(time.Second)), eagerLook), calmLook)
}

// judgement is what was known at the last look at the tariff.
type judgement struct {
	spent int64
	at    time.Time
}

func moment(t time.Time) string { return t.Format("2006-01-02 15:04 MST") }

// setBar tells everybody when the link is barred, or open again; "" is open.
func (u *Uplink) setBar(why string) {
	old := u.link.bar.Load()
	switch {
	case old == nil && why == "", old != nil && old.reason == why:
		return
	case why == "":
		u.link.bar.Store(nil)
		u.o.Logger.Info("uplink goes on")
	case old != nil:
		u.link.bar.Store(&bar{old.since, why})
		return
	default:
		u.link.bar.Store(&bar{u.o.Clock(), why})
		u.o.Logger.Info("uplink waits", "reason", why)
	}
	u.mu.Lock()
	close(u.turned)
	u.turned = make(chan struct{})
	u.mu.Unlock()
	for _, f := range u.forwarders() {
		u.start(f, f.inbox.rouse())
	}
	if why != "" {
		u.link.close() // no PINGs either, once the last producer has gone
	}
}

// barTurns is closed when the link is barred, or open again.
func (u *Uplink) barTurns() <-chan struct{} {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.turned
}

// rouseShort has those ask again who were refused a part of the budget.
func (u *Uplink) rouseShort() {
	for _, f := range u.forwarders() {
		if lack(f.short.Load()) != enough {
			u.start(f, f.inbox.rouse())
		}
	}
}

// usualPrice is what a stored byte takes on the wire, before that is known.
const usualPrice = 1.1

func (u *Uplink) tariffStatus(topics []TopicStatus) api.DataCapStatus {
	_ = u.account.meter.look() // told of by judge
	t, spent := u.account.state()
	s := api.DataCapStatus{Wire: u.account.meter.shown(), Monthly: t.Monthly, Schedule: t.Schedule}
	if t.Monthly == 0 {
		return s
	}
	s.Spent = min(spent, t.Monthly)
	_, s.Ends = t.month(u.o.Clock())
	var sent, waiting int64
	for i := range topics {
		sent += topics[i].SentBytes
		waiting += topics[i].BacklogBytes
	}
	price := usualPrice
	if sent > MinDataCap {
		price = float64(s.Wire) / float64(sent)
	}
	s.Later = max(waiting-int64(float64(max(t.line()-spent, 0))/price), 0)
	return s
}
