package uplink

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

func TestHighRouteKeepsEndOfDataCap(t *testing.T) {
	const monthly = 2 << 20
	_, read := clockAt("2026-12-30 10:00")
	fx := newFixture(t, func(o *Options) {
		o.Clock, o.Descriptors, o.DataCap = read, visitDescriptors, DataCap{Monthly: monthly}
		o.Routes = append(o.Routes, Route{From: "alarm", To: "out-alarm", Priority: route.PriorityHigh})
	})
	for range 80 {
		fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 30_000))
	}
	fx.status("in-a", func(s TopicStatus) bool {
		return s.State == api.Waiting && strings.Contains(s.Reason, "priority: high")
	})
	fx.cloud.until(t, "the normal producer to close", func() bool { return len(fx.cloud.names) == 0 })
	if s := fx.up.Status(); s.DataCap.Spent > monthly*95/100 || len(s.Problems()) != 1 || s.Problems()[0].Code != "uplink_restricted" {
		t.Errorf("%d bytes are spent, and health reports %v", s.DataCap.Spent, s.Problems())
	}
	fx.publish("alarm", 0, 3)
	fx.expect("out-alarm", 3)
	if err := fx.up.Reload(fx.up.opts.Routes[:1], 0); err != nil {
		t.Fatal(err)
	}
	fx.status("in-a", func(s TopicStatus) bool { return strings.Contains(s.Reason, "data cap reached") })
}

func TestPriorityChangesWithBacklog(t *testing.T) {
	const each = 500
	fx := newFixture(t, nil)
	routes := slices.Clone(fx.up.opts.Routes)
	for i, priority := range []route.Priority{route.PriorityHigh, route.PriorityNormal} {
		fx.cloud.set(func() { fx.cloud.onSend = withholdFrom(int64(i*each + 100)) })
		fx.batch("in-a", i*each, (i+1)*each)
		fx.cloud.frames(t, "out-a", i*each+101)
		routes[0].Priority = priority
		if err := fx.up.Reload(routes, 0); err != nil {
			t.Fatal(err)
		}
		fx.cloud.set(func() { fx.cloud.onSend = nil })
		fx.cloud.disconnect()
		fx.status("in-a", func(s TopicStatus) bool { return s.counted && s.Backlog == 0 })
		fx.expect("out-a", (i+1)*each)
	}
}

func TestHighRoutesGetNineOfTenSlots(t *testing.T) {
	pool := &slotPool{limit: 1, objects: memory.NewLimiter(32 << 20).Objects()}
	var slots []*slot
	for i := range 14 {
		s := &stream{route: &route.Rule{}, link: &link{}, mailbox: mailbox{wakeups: make(chan struct{}, 1), start: func() {}}}
		s.link.slots.limit = pool.limit
		if i >= 3 {
			s.route.Priority = route.PriorityHigh
		}
		slots = append(slots, &slot{stream: s, budget: &budget{stream: s}})
		pool.acquire(slots[i], fullProducerBytes)
	}
	var order []int
	for range slots {
		i := slices.IndexFunc(slots, func(s *slot) bool { return s.state.Load() == slotHeld })
		order = append(order, i)
		pool.release(slots[i])
	}
	if got := fmt.Sprint(order); got != "[0 3 4 5 6 7 8 9 10 11 1 12 13 2]" {
		t.Errorf("slots were granted in the order %s", got)
	}
}

func TestTimeoutWhileReceiptsArriveIsNoOutage(t *testing.T) {
	fx := newFixture(t, nil)
	se, since := &sender{stream: &stream{link: &fx.up.link}}, time.Now()
	if se.excusesTimeout(since) {
		t.Error("a timeout without receipts is excused")
	}
	fx.publish("in-a", 0, 1)
	fx.cloud.until(t, "a receipt", func() bool { return !fx.up.pool.Breaker.NoReceiptSince(since) })
	for i := range maxOpenTimeouts + 1 {
		if got := se.excusesTimeout(since); got != (i < maxOpenTimeouts) {
			t.Errorf("timeout %d: excused = %v", i+1, got)
		}
	}
}

func TestHighSendBeyondDataCapLeavesWindowQueue(t *testing.T) {
	_, read := clockAt("2026-12-30 10:00")
	fx := newFixture(t, func(o *Options) {
		o.Clock, o.Descriptors, o.DataCap = read, visitDescriptors, DataCap{Monthly: 1 << 20}
		o.Routes = append(o.Routes, Route{From: "alarm", To: "out-alarm", Priority: route.PriorityHigh})
	})
	w, now := fx.up.window, time.Now()
	first, second := flow.Request{Sender: make(chan struct{}, 1), Bytes: 1 << 20}, flow.Request{Sender: make(chan struct{}, 1), Bytes: 1}
	end := w.OnSend(first, now) + 1<<20
	if w.Admit(second, now) {
		t.Fatal("the window is not full")
	}
	w.OnLoss(end)
	fx.put("alarm", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 1<<20))
	fx.status("alarm", func(s TopicStatus) bool { return strings.Contains(s.Reason, "exceeds the remaining") })
	fx.status("alarm", func(TopicStatus) bool { return w.Admit(second, time.Now()) })
}

func TestHighRouteDoesNotWaitForOthersUnderRateLimit(t *testing.T) {
	fx := newFixture(t, func(o *Options) {
		o.RateLimit = 1000
		o.Routes = append(o.Routes, Route{From: "alarm", To: "out-alarm", Priority: route.PriorityHigh})
	})
	reserveRate(fx.up.limiter, 10<<20, time.Now()) // as many backlogs do
	for i := range 3 {
		fx.publish("alarm", i, i+1)
		fx.expect("out-alarm", i+1)
		fx.up.notifyRateChanged()
	}
	se := &sender{stream: &stream{link: &fx.up.link, route: fx.up.routes.Load().Routes[1]}, limiter: rate.NewLimiter(rate.Inf, 1<<20)}
	if delay := se.chargeRateLimits(2*highBurstBytes, time.Now()); delay < time.Hour {
		t.Errorf("a high backlog waits only %v", delay)
	}
}

func TestHighRouteDoesNotOvertakeOversizedTurn(t *testing.T) {
	pool := &slotPool{limit: 2, objects: memory.NewLimiter(32 << 20).Objects()}
	newSlot := func(priority route.Priority) *slot {
		s := &stream{route: &route.Rule{}, link: &link{}, mailbox: mailbox{wakeups: make(chan struct{}, 1), start: func() {}}}
		s.route.Priority, s.link.slots.limit = priority, pool.limit
		return &slot{stream: s, budget: &budget{stream: s}}
	}
	holder, high, oversized := newSlot(route.PriorityNormal), newSlot(route.PriorityHigh), newSlot(route.PriorityNormal)
	holder.budget.heldBytes.Store(bytesPerWeight) // No other can start until it has drained.
	oversized.budget.turn.progressAt = time.Now()
	if !pool.acquire(holder, fullProducerBytes) || pool.acquire(high, fullProducerBytes) {
		t.Fatal("the first slot does not fill the pool")
	}
	if !pool.acquire(oversized, fullProducerBytes) {
		t.Error("the topic that the holder may wait for got no slot")
	}
}

// Downlinks stop where normal routes do, and continue when the end of the cap is no longer reserved.
func TestDownlinkLeavesEndOfDataCapToHighRoute(t *testing.T) {
	const monthly = 100 << 20
	_, read := clockAt("2026-12-30 10:00")
	f := startFakeSource(t)
	f.publish(plainEntry("first"))
	fx := &fixture{t: t, store: edgetest.NewMemStore()}
	o := testOptions(f.url(), Route{From: "alarm", To: "out-alarm", Priority: route.PriorityHigh})
	o.Downlinks, o.OperationTimeout = []Downlink{{From: "t", To: "landing", Start: route.StartEarliest}}, 10*time.Second
	o.Store, o.Clock, o.Descriptors, o.DataCap = fx.store, read, visitDescriptors, DataCap{Monthly: 2 * monthly}
	const laterMonth = 1 << 20 // Its usage counts toward the current month.
	if err := o.putValue(t.Context(), "uplink/spent", fmt.Appendln(nil, laterMonth, monthly*96/100)); err != nil {
		t.Fatal(err)
	}
	fx.start(o)
	t.Cleanup(fx.stop)
	fx.downlinkStatus(received(1))
	if err := fx.up.SetDataCap(DataCap{Monthly: monthly}); err != nil {
		t.Fatal(err)
	}
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return strings.Contains(s.Reason, "priority: high") })
	if s := fx.up.Status(); len(s.Problems()) != 1 || s.Problems()[0].Code != "uplink_restricted" || s.ReasonCode() != "restricted" {
		t.Errorf("health reports %v, and the reason is %s", s.Problems(), s.ReasonCode())
	}
	gaps, high := gapReporter{u: fx.up}, fx.up.routes.Load().Routes[0]
	if to := mustName(t, "out"); gaps.canReport(&route.Rule{}, to) || !gaps.canReport(high, to) {
		t.Error("gap records do not have the priority of their route")
	}
	f.publish(plainEntry("second"))
	if err := fx.up.Reload(nil, 0); err != nil {
		t.Fatal(err)
	}
	fx.downlinkStatus(received(2))
}
