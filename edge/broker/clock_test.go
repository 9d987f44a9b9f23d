package broker_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/clock"
)

// fakeHost simulates a host with a wall clock that can step and a monotonic uptime.
type fakeHost struct {
	boot   uint64
	synced bool
	wall   time.Time // wall time at boot
	offset atomic.Int64
	uptime atomic.Int64
}

func (h *fakeHost) options(o *broker.Options) {
	o.Boot = h.boot
	o.Clock = func() time.Time { return h.wall.Add(time.Duration(h.uptime.Load() + h.offset.Load())) }
	o.SinceBoot = func() time.Duration { return time.Second + time.Duration(h.uptime.Load()) }
	o.Synchronized = func() bool { return h.synced }
	o.EarliestTime = baseTime.AddDate(-1, 0, 0)
}

func (h *fakeHost) advance(d time.Duration) { h.uptime.Add(int64(d)) }

func (h *fakeHost) step(d time.Duration) { h.offset.Add(int64(d)) }

var baseTime = time.Date(2033, time.May, 18, 0, 0, 0, 0, time.UTC)

// clockCase is a broker with one topic, one subscription and a TTL of one hour.
type clockCase struct {
	t *testing.T
	k *brokertest.Kit
	m *fakeHost
}

func newClockCase(t *testing.T, host *fakeHost) *clockCase {
	c := &clockCase{t, brokertest.New(t, host.options), host}
	c.k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(3600)) })
	c.k.Subscribe(c.k.Topic("ttl"), brokertest.Subscription("s", edge.Shared))
	return c
}

func (c *clockCase) publish(n int) {
	c.t.Helper()
	p, _ := c.k.Producer(c.k.Topic("ttl"), edge.ProducerOptions{})
	c.k.PublishAll(p, brokertest.Messages(n, func(_ int, m *edge.Message) { c.k.Broker.Clock().Stamp(&m.Meta) })...)
	p.Close(nil)
}

func (c *clockCase) wantBacklog(when string, want int64) {
	c.t.Helper()
	c.k.Broker.RunMaintenance(0)
	if n := c.k.Topic("ttl").Stats().Subscriptions["s"].Backlog; n != want {
		c.t.Errorf("%s: backlog = %d, want %d", when, n, want)
	}
}

// saveClock waits until the clock state is stored. It takes two rounds because an earlier write may
// be in flight.
func (c *clockCase) saveClock() {
	for range 2 {
		c.k.Broker.RunMaintenance(0)
		brokertest.Barrier(c.t, c.k, c.k.Topic("ttl"))
	}
}

// reboot restarts the broker on the newly booted host.
func (c *clockCase) reboot(host *fakeHost) {
	c.m = host
	c.k.Restart(host.options)
}

func TestTTLIgnoresClockSteps(t *testing.T) {
	for _, by := range []time.Duration{
		63 * 365 * 24 * time.Hour, 6 * time.Hour, -6 * time.Hour, -63 * 365 * 24 * time.Hour,
	} {
		t.Run(fmt.Sprint(by), func(t *testing.T) {
			c := newClockCase(t, &fakeHost{boot: 1, wall: baseTime})
			c.publish(3)
			c.m.advance(30 * time.Minute)
			c.m.step(by)
			c.wantBacklog("after the step", 3)
			c.publish(2)
			c.m.advance(31 * time.Minute)
			c.wantBacklog("an hour after the first publish", 2)
			c.m.step(-by)
			c.wantBacklog("after the step back", 2)
			c.m.advance(30 * time.Minute)
			c.wantBacklog("an hour after the last publish", 0)
			r := c.k.Broker.Clock().Status()
			if r.Steps != 2 || r.LastStep.Round(time.Second) != -by {
				t.Errorf("got %d steps, the last by %v; want 2, the last by %v", r.Steps, r.LastStep, -by)
			}
		})
	}
}

// A host without a real-time clock boots in 1970 and synchronizes once it is online.
func TestLateClockSyncCorrectsReceiveTimes(t *testing.T) {
	c := newClockCase(t, &fakeHost{boot: 1, wall: time.Unix(100, 0)})
	c.publish(3)
	if r := c.k.Broker.Clock().Status(); r.Trusted || r.Reason == "" {
		t.Errorf("in 1970: %+v", r)
	}

	c.m.advance(30 * time.Minute)
	c.m.synced = true
	c.m.step(baseTime.Sub(time.Unix(100, 0)))
	c.wantBacklog("after synchronization", 3)
	at := c.k.Broker.Options().Clock()
	if r := c.k.Broker.Clock().Status(); !r.Trusted {
		t.Errorf("synchronized: %+v", r)
	}

	f := edge.EntryMetadata{ReceiveTime: 100_000, ReceiveMono: 1000, Boot: 1}
	if got := time.UnixMilli(c.k.Broker.Clock().ReceivedAt(&f)); at.Sub(got) != 30*time.Minute {
		t.Errorf("corrected receive time = %v, want 30 minutes before %v", got, at)
	}

	// The host is off for ten minutes and boots in 1970 again.
	c.reboot(&fakeHost{boot: 2, wall: time.Unix(100, 0)})
	c.wantBacklog("before synchronization", 3)
	if got := time.UnixMilli(c.k.Broker.Clock().ReceivedAt(&f)); at.Sub(got) != 30*time.Minute {
		t.Errorf("after reboot: corrected receive time = %v, want 30 minutes before %v", got, at)
	}

	c.m.step(at.Add(10*time.Minute).Sub(time.Unix(100, 0)) - time.Minute)
	c.m.advance(time.Minute)
	c.wantBacklog("40 minutes after publishing, shortly after a step", 3)
	c.m.advance(21 * time.Minute)
	c.wantBacklog("61 minutes after publishing", 0)
}

// The clock is ten days behind but still later than Options.EarliestTime.
func TestClockBehindLastKnownTimeIsNotTrusted(t *testing.T) {
	c := newClockCase(t, &fakeHost{boot: 1, wall: baseTime})
	c.wantBacklog("at the start", 0)

	for range 24 * 6 {
		c.m.advance(10 * time.Minute)
		c.saveClock()
	}

	c.publish(3)
	last := c.k.Broker.Options().Clock()

	c.reboot(&fakeHost{boot: 2, wall: last.AddDate(0, 0, -10)})
	r := c.k.Broker.Clock().Status()
	if r.Trusted || r.Behind.Round(time.Hour) != 240*time.Hour {
		t.Errorf("ten days behind: %+v", r)
	}

	c.publish(2)
	c.m.advance(50 * time.Minute)
	c.wantBacklog("after 50 minutes with a clock that is behind", 5)
	c.m.synced = true
	c.m.step(10*24*time.Hour - 50*time.Minute + 61*time.Minute) // 61 minutes after the first publish
	c.wantBacklog("after synchronization, with the first messages expired", 2)
	if r := c.k.Broker.Clock().Status(); !r.Trusted || r.Steps != 1 || r.Behind != 0 {
		t.Errorf("after synchronization: %+v", r)
	}

	c.m.advance(11 * time.Minute)
	c.wantBacklog("61 minutes after the last publish", 0)
}

func TestClockIsTrustedAgainAfterWrongForwardStep(t *testing.T) {
	c := newClockCase(t, &fakeHost{boot: 1, wall: baseTime})
	c.wantBacklog("at the start", 0)
	c.m.step(1000 * 24 * time.Hour)

	for range 3 {
		c.wantBacklog("in the future", 0)
		c.m.advance(11 * time.Minute)
	}

	c.m.step(-1000 * 24 * time.Hour)
	c.wantBacklog("back", 0)
	if r := c.k.Broker.Clock().Status(); r.Trusted || r.Behind == 0 {
		t.Errorf("right after the step back: %+v", r)
	}

	c.m.advance(11 * time.Minute)
	c.wantBacklog("later", 0)
	if r := c.k.Broker.Clock().Status(); !r.Trusted || r.Behind != 0 {
		t.Errorf("11 minutes after the step back: %+v", r)
	}

	c.saveClock()
	c.reboot(&fakeHost{boot: 2, wall: baseTime.Add(time.Hour)})
	if r := c.k.Broker.Clock().Status(); !r.Trusted {
		t.Errorf("after reboot: %+v", r)
	}
}

// Messages from a client whose clock is a year ahead must still expire, or the disk would fill.
func TestTTLUsesBrokerReceiveTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := &brokertest.FakeClock{}
		k := brokertest.New(t, func(o *broker.Options) {
			o.Clock = now.Time
			o.KeepAcked = 0
		})
		topic := k.Topic("ttl")
		k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) { p.TTL = new(int64(5)) })
		k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		ahead := func(_ int, m *edge.Message) {
			m.Meta.ReceiveTime = now.Time().UnixMilli()
			m.Meta.PublishTime = now.Time().AddDate(1, 0, 0).UnixMilli()
		}
		k.PublishAll(p, brokertest.Messages(2_500, ahead)...)
		k.PublishAll(p, brokertest.Messages(1, func(_ int, m *edge.Message) {
			m.Meta.ReceiveTime = now.Time().UnixMilli()
		})...)
		now.Advance(5 * time.Second)
		k.Broker.RunMaintenance(0)
		if n := topic.Stats().Subscriptions["s"].Backlog; n != 2_501 {
			t.Errorf("backlog after 5s = %d, want 2501", n)
		}

		now.Advance(time.Second)
		k.Broker.RunMaintenance(0)
		if st := topic.Stats().Subscriptions["s"]; st.Backlog != 0 || st.Expired != 2_501 {
			t.Errorf("backlog = %d, expired = %d; want 0 and 2501", st.Backlog, st.Expired)
		}

		brokertest.Eventually(t, "the expired ledgers are trimmed", func() bool {
			k.Broker.RunMaintenance(0)
			return topic.Stats().Entries < 1_000
		})
	})
}

func TestRestartDoesNotExtendTTL(t *testing.T) {
	now := &brokertest.FakeClock{}
	clock := func(o *broker.Options) { o.Clock = now.Time }
	k := brokertest.New(t, clock)
	topic := k.Topic("ttl")
	k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(10, func(_ int, m *edge.Message) {
		m.Meta.ReceiveTime = now.Time().UnixMilli()
	})...)
	now.Advance(30 * time.Second)
	k.Restart(clock)
	topic = k.Topic("ttl")
	now.Advance(30 * time.Second)
	k.Broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 10 {
		t.Errorf("backlog after 60s = %d, want 10", n)
	}

	now.Advance(time.Second)
	k.Broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 0 {
		t.Errorf("backlog after 61s = %d, want 0", n)
	}
}

// Producers compute the delivery time from their clock. Without RelativeDelays, a slow clock
// cancels the delay and a fast clock extends it.
func TestDelaysFromProducersWithWrongClocks(t *testing.T) {
	const delay, off = 3 * time.Second, 5 * time.Minute
	for _, c := range []struct {
		relative   bool
		clock, due time.Duration
	}{{true, -off, delay}, {true, off, delay}, {false, -off, 0}, {false, off, off + delay}} {
		synctest.Test(t, func(t *testing.T) {
			k := brokertest.New(t, func(o *broker.Options) { o.RelativeDelays = c.relative })
			consumer, in := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Shared))
			consumer.Flow(1)
			p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{})
			m := brokertest.Message("later")
			began := time.Now()
			m.Meta.PublishTime = began.Add(c.clock).UnixMilli()
			m.Meta.DeliverAt = began.Add(c.clock + delay).UnixMilli()
			k.Broker.Clock().Stamp(&m.Meta)
			k.PublishAll(p, m)

			for in.Count() == 0 && time.Since(began) < time.Hour {
				time.Sleep(100 * time.Millisecond)
			}

			if late := time.Since(began) - c.due; late < 0 || late > 200*time.Millisecond {
				t.Errorf("%+v: delivered after %v", c, time.Since(began))
			}
		})
	}
}

// Since uses the uptime within one boot. Across boots it needs a synchronized wall clock, and
// otherwise reports that the duration is unknown.
func TestClockSinceAcrossStepsAndReboots(t *testing.T) {
	c := newClockCase(t, &fakeHost{boot: 1, wall: baseTime})
	want := func(when string, i clock.Timestamp, d time.Duration, known bool) {
		t.Helper()
		if got, ok := c.k.Broker.Clock().Since(i); ok != known || (known && got != d) {
			t.Errorf("%s: %v, %v", when, got, ok)
		}
	}
	then := c.k.Broker.Clock().Now()
	c.m.advance(time.Hour)
	c.m.step(-24 * time.Hour)
	want("an hour later, after a step", then, time.Hour, true)
	want("never", clock.Timestamp{}, 0, false)
	c.m.step(24 * time.Hour)
	c.saveClock()
	c.reboot(&fakeHost{boot: 2, wall: baseTime.Add(8 * time.Hour)})
	want("after a restart", then, 0, false)
	c.m.synced = true
	want("after a restart, synchronized", then, 8*time.Hour, true)
	want("in the future", clock.Timestamp{Wall: then.Wall + 1e9, Up: 1, Boot: 3}, 0, false)
}
