package uplink

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/api"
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
