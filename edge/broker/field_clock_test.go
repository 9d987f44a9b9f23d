package broker_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

// machine has a clock that jumps, and a time since its start that does not.
type machine struct {
	boot   uint64
	synced bool
	wall   time.Time // at its start
	moved  atomic.Int64
	up     atomic.Int64
}

func (m *machine) options(o *broker.Options) {
	o.Boot = m.boot
	o.Clock = func() time.Time { return m.wall.Add(time.Duration(m.up.Load() + m.moved.Load())) }
	o.SinceBoot = func() time.Duration { return time.Second + time.Duration(m.up.Load()) }
	o.Synchronized = func() bool { return m.synced }
	o.EarliestTime = aDay.AddDate(-1, 0, 0)
}

func (m *machine) pass(d time.Duration) { m.up.Add(int64(d)) }

func (m *machine) step(d time.Duration) { m.moved.Add(int64(d)) }

var aDay = time.Date(2033, time.May, 18, 0, 0, 0, 0, time.UTC)

// clockCase is a topic with an hour to live and a subscription.
type clockCase struct {
	t *testing.T
	k *kit
	m *machine
}

func newClockCase(t *testing.T, m *machine) *clockCase {
	c := &clockCase{t, newKit(t, m.options), m}
	c.k.rule(own, func(p *catalog.Policies) { p.TTL = new(int64(3600)) })
	c.k.subscribe(c.k.topic("ck"), subscription("s", edge.Shared))
	return c
}

func (c *clockCase) publish(n int) {
	c.t.Helper()
	p, _ := c.k.producer(c.k.topic("ck"), edge.ProducerOptions{})
	c.k.publishAll(p, messages(n, func(_ int, m *edge.Message) { c.k.broker.Clock().Stamp(&m.Meta) })...)
	p.Close(nil)
}

func (c *clockCase) left(when string, want int64) {
	c.t.Helper()
	c.k.broker.RunMaintenance(0)
	if n := c.k.topic("ck").Stats().Subscriptions["s"].Backlog; n != want {
		c.t.Errorf("%s: %d are left, want %d", when, n, want)
	}
}

// saved lets the store take what was noted, be it that an earlier note was on its way.
func (c *clockCase) saved() {
	for range 2 {
		c.k.broker.RunMaintenance(0)
		barrier(c.t, c.k, c.k.topic("ck"))
	}
}

// reboot starts the broker anew on a machine that was off.
func (c *clockCase) reboot(m *machine) {
	c.m = m
	c.k.restart(m.options)
}

func TestTheClockMayJumpWhileMessagesWait(t *testing.T) {
	for _, by := range []time.Duration{63 * 365 * 24 * time.Hour, 6 * time.Hour, -6 * time.Hour, -63 * 365 * 24 * time.Hour} {
		t.Run(fmt.Sprint(by), func(t *testing.T) {
			c := newClockCase(t, &machine{boot: 1, wall: aDay})
			c.publish(3)
			c.m.pass(30 * time.Minute)
			c.m.step(by)
			c.left("after the step", 3)
			c.publish(2)
			c.m.pass(31 * time.Minute)
			c.left("an hour after the first came", 2)
			c.m.step(-by)
			c.left("after the step back", 2)
			c.m.pass(30 * time.Minute)
			c.left("an hour after the last came", 0)
			r := c.k.broker.Clock().Status()
			if r.Steps != 2 || r.LastStep.Round(time.Second) != -by {
				t.Errorf("steps: %d, the last by %v", r.Steps, r.LastStep)
			}
		})
	}
}

// A machine without a clock begins at its zero, and learns the time when the link is there.
func TestTheTimeBecomesKnownLater(t *testing.T) {
	c := newClockCase(t, &machine{boot: 1, wall: time.Unix(100, 0)})
	c.publish(3)
	if r := c.k.broker.Clock().Status(); r.Trusted || r.Reason == "" {
		t.Errorf("in 1970: %+v", r)
	}
	c.m.pass(30 * time.Minute)
	c.m.synced = true
	c.m.step(aDay.Sub(time.Unix(100, 0)))
	c.left("as the time is known", 3)
	at := c.k.broker.Options().Clock()
	if r := c.k.broker.Clock().Status(); !r.Trusted {
		t.Errorf("synchronized: %+v", r)
	}
	f := edge.EntryMetadata{ReceiveTime: 100_000, ReceiveMono: 1000, Boot: 1}
	if got := time.UnixMilli(c.k.broker.Clock().ReceivedAt(&f)); at.Sub(got) != 30*time.Minute {
		t.Errorf("the stamp is mended to %v, it is %v", got, at)
	}

	// Off for ten minutes, and in 1970 again.
	c.reboot(&machine{boot: 2, wall: time.Unix(100, 0)})
	c.left("without time", 3)
	if got := time.UnixMilli(c.k.broker.Clock().ReceivedAt(&f)); at.Sub(got) != 30*time.Minute {
		t.Errorf("a start later the stamp is mended to %v, it was %v", got, at)
	}
	c.m.step(at.Add(10*time.Minute).Sub(time.Unix(100, 0)) - time.Minute)
	c.m.pass(time.Minute)
	c.left("40 minutes after they came, the clock just moved", 3)
	c.m.pass(21 * time.Minute)
	c.left("61 minutes after they came", 0)
}

// CK-09: the clock is ten days behind, and still passes for sane.
func TestFieldCK09AClockBehindTheLastTimeKnown(t *testing.T) {
	c := newClockCase(t, &machine{boot: 1, wall: aDay})
	c.left("at the start", 0)
	for range 24 * 6 {
		c.m.pass(10 * time.Minute)
		c.saved()
	}
	c.publish(3)
	last := c.k.broker.Options().Clock()

	c.reboot(&machine{boot: 2, wall: last.AddDate(0, 0, -10)})
	r := c.k.broker.Clock().Status()
	if r.Trusted || r.Behind.Round(time.Hour) != 240*time.Hour {
		t.Errorf("ten days behind: %+v", r)
	}
	c.publish(2)
	c.m.pass(50 * time.Minute)
	c.left("50 minutes into a clock that is behind", 5)
	c.m.synced = true
	c.m.step(10*24*time.Hour - 50*time.Minute + 61*time.Minute) // off for so long
	c.left("at the true time, the first are older than an hour", 2)
	if r := c.k.broker.Clock().Status(); !r.Trusted || r.Steps != 1 || r.Behind != 0 {
		t.Errorf("true again: %+v", r)
	}
	c.m.pass(11 * time.Minute)
	c.left("61 minutes after the last came", 0)
}

// A clock that was moved into the future by mistake does not hold the broker up for ever.
func TestTheFutureIsForgottenAgain(t *testing.T) {
	c := newClockCase(t, &machine{boot: 1, wall: aDay})
	c.left("at the start", 0)
	c.m.step(1000 * 24 * time.Hour)
	for range 3 {
		c.left("in the future", 0)
		c.m.pass(11 * time.Minute)
	}
	c.m.step(-1000 * 24 * time.Hour)
	c.left("back", 0)
	if r := c.k.broker.Clock().Status(); r.Trusted || r.Behind == 0 {
		t.Errorf("just back: %+v", r)
	}
	c.m.pass(11 * time.Minute)
	c.left("later", 0)
	if r := c.k.broker.Clock().Status(); !r.Trusted || r.Behind != 0 {
		t.Errorf("calm since: %+v", r)
	}
	c.saved()
	c.reboot(&machine{boot: 2, wall: aDay.Add(time.Hour)})
	if r := c.k.broker.Clock().Status(); !r.Trusted {
		t.Errorf("a start later: %+v", r)
	}
}
