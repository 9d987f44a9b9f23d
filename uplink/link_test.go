package uplink

import (
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// A device without a real-time clock boots in 1970. Nothing is forwarded until the clock is set,
// and the timestamps are then corrected.
func TestForwardingWaitsForValidClock(t *testing.T) {
	t.Parallel()
	const since = 7 * time.Minute // time since boot
	realTime := time.Date(2033, time.May, 18, 0, 0, 0, 0, time.UTC)
	var now, up atomic.Int64
	now.Store(int64(time.Hour))
	up.Store(int64(since))
	fx := &fixture{t: t, cloud: startFakeCloud(t), store: edgetest.NewMemStore()}
	fx.brokerOptions = func(o *broker.Options) {
		o.Boot = 7
		o.EarliestTime = realTime.AddDate(-1, 0, 0)
		o.Clock = func() time.Time { return time.Unix(0, now.Load()) }
		o.SinceBoot = func() time.Duration { return time.Duration(up.Load()) }
		o.MaintenanceInterval = time.Millisecond
	}
	fx.start(testOptions(fx.cloud.url(), Route{From: "in-*", To: "out-{1}", Provenance: route.ProvenanceNone}))
	t.Cleanup(fx.stop)

	n := 0
	stamped := func(publish int64) {
		var meta edge.EntryMetadata
		fx.broker.Clock().Stamp(&meta)
		if publish == 0 {
			publish = meta.ReceiveTime
		}

		fx.put("in-a", &pulsarpb.MessageMetadata{PublishTime: proto.Uint64(uint64(publish))}, meta,
			[]byte(strconv.Itoa(n)))
		n++
	}
	stamped(0)
	stamped(realTime.UnixMilli()) // this producer has a correct clock
	s := fx.status("in-a", inState(api.Waiting))
	if !strings.HasPrefix(s.Reason, "waiting for time: clock is before 2032-05-18") {
		t.Errorf("reason %q", s.Reason)
	}

	up.Add(int64(time.Minute))
	now.Store(realTime.UnixNano())
	stamped(0)
	frames := fx.expect("out-a", 3)
	var got []time.Duration
	for _, f := range frames {
		for _, m := range f.messages {
			got = append(got, time.UnixMilli(m.event).Sub(realTime))
		}
	}

	want := []time.Duration{-time.Minute, 0, 0}
	for i, d := range got {
		if near := d - want[i]; near < -time.Second || near > time.Second {
			t.Errorf("event times relative to the clock step are %v, want %v", got, want)
			break
		}
	}

	fx.cloud.set(func() {
		if fx.cloud.accepts != 2 { // the uplink's handshake and the official client's
			t.Errorf("got %d connections, want 2", fx.cloud.accepts)
		}
	})
}

func TestClockStepEndsBackoff(t *testing.T) {
	t.Parallel()
	var ahead atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	fx := &fixture{t: t, cloud: startFakeCloud(t), store: edgetest.NewMemStore()}
	fx.brokerOptions = func(o *broker.Options) {
		start := time.Now()
		o.Clock = now
		o.SinceBoot = func() time.Duration { return time.Since(start) }
		o.MaintenanceInterval = time.Millisecond
	}
	o := testOptions(fx.cloud.url(), Route{From: "in-*", To: "out-{1}", Provenance: route.ProvenanceNone})
	o.BackoffMin = time.Hour
	o.RefusedBackoffMax = time.Hour
	o.Clock = now
	fx.cloud.set(func() { fx.cloud.deny = "token has expired" })
	fx.start(o)
	t.Cleanup(fx.stop)
	fx.publish("in-a", 0, 1)
	fx.status("in-a", inState(api.Refused))
	fx.cloud.set(func() { fx.cloud.deny = "" })
	ahead.Store(int64(time.Hour))
	fx.expect("out-a", 1)
}

// A sync.WaitGroup panics in this situation.
func TestTaskGroupAllowsGoDuringWait(t *testing.T) {
	g := newTaskGroup()
	stop := make(chan struct{})
	var both sync.WaitGroup
	for range 2 {
		both.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					g.Go(func() {})
				}
			}
		})
	}

	for range 1000 {
		g.Wait()
	}

	close(stop)
	both.Wait()
	ended := false
	g.Go(func() { ended = true })
	if g.Wait(); !ended {
		t.Error("Wait returned before the goroutine finished")
	}
}
