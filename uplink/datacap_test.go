package uplink

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

// clockAt returns a settable wall clock.
func clockAt(text string) (clock *atomic.Int64, read func() time.Time) {
	clock = &atomic.Int64{}
	clock.Store(mustTime(text).Unix())
	return clock, func() time.Time { return time.Unix(clock.Load(), 0).UTC() }
}

// When the data cap is reached, connections close and the status gives the reason. The rest is sent
// in the next month, once and in order.
func TestDataCap(t *testing.T) {
	clock, read := clockAt("2026-12-30 10:00")
	fx := newFixture(t, func(o *Options) {
		o.Clock = read
		o.Descriptors = visitDescriptors
		o.DataCap = DataCap{Monthly: 2 << 20}
	})
	long := strings.Repeat("x", 30_000)

	for range 100 {
		fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, []byte(long))
	}

	s := fx.status("in-a", func(s TopicStatus) bool {
		return s.State == api.Waiting && strings.Contains(s.Reason, "data cap reached")
	})
	if s.Sent < 55 || s.Sent > 70 || s.Reason != "monthly data cap reached; resumes at 2027-01-01 00:00 UTC" {
		t.Errorf("%+v", s)
	}

	fx.cloud.until(t, "all connections to close", func() bool { return len(fx.cloud.peers) == 0 })
	st := fx.up.Status()
	if st.State != api.Waiting || st.Reason != s.Reason || st.DataCap.Spent > 2<<20 || st.DataCap.Spent < 2<<20*97/100 {
		t.Errorf("%+v", st)
	}

	if p := st.Problems(); len(p) != 1 || p[0].Severity != edge.SeverityWarning {
		t.Errorf("want one warning, got %+v", p)
	}

	if wait := (100 - s.Sent) * 30_000; st.DataCap.Later < wait*9/10 || st.DataCap.Later > wait*11/10 {
		t.Errorf("%d bytes are deferred to the next month, want about the size of %d messages",
			st.DataCap.Later, 100-s.Sent)
	}

	clock.Store(mustTime("2027-01-01 00:01").Unix())
	if s := fx.awaitDrained("in-a"); s.Duplicates != 0 || s.Sent != 100 {
		t.Errorf("%+v", s)
	}
}

// A message that exceeds the remaining data cap blocks only its own topic.
func TestDataCapHoldsBackLargeMessage(t *testing.T) {
	_, read := clockAt("2026-12-30 10:00")
	fx := newFixture(t, func(o *Options) {
		o.Clock = read
		o.Descriptors = visitDescriptors
		o.DataCap = DataCap{Monthly: 1 << 20}
	})
	fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 1<<20))
	fx.status("in-a", func(s TopicStatus) bool {
		return s.State == api.Waiting && strings.Contains(s.Reason, "next message exceeds")
	})
	fx.publish("in-b", 0, 10)
	fx.expect("out-b", 10)
	if err := fx.up.SetDataCap(DataCap{Monthly: 5 << 20}); err != nil {
		t.Fatal(err)
	}

	fx.awaitDrained("in-a")
	if err := fx.up.SetDataCap(DataCap{Monthly: 5}); err == nil {
		t.Error("SetDataCap accepted a cap of 5 bytes")
	}
}

func TestNoConnectionOutsideSchedule(t *testing.T) {
	t.Parallel()
	clock, read := clockAt("2026-12-30 10:00")
	fx := newFixture(t, func(o *Options) {
		o.Clock = read
		o.DataCap = DataCap{Schedule: "22:00-06:00"}
	})
	fx.publish("in-a", 0, 10)
	s := fx.status("in-a", func(s TopicStatus) bool { return s.State == api.Waiting && s.Backlog == 10 })
	if s.Reason != "outside the schedule 22:00-06:00; resumes at 2026-12-30 22:00 UTC" {
		t.Errorf("%+v", s)
	}

	fx.cloud.set(func() {
		if len(fx.cloud.peers) != 0 || fx.cloud.creations != 0 {
			t.Errorf("got %d connections and %d producers, want none", len(fx.cloud.peers), fx.cloud.creations)
		}
	})
	clock.Store(mustTime("2026-12-30 22:00").Unix())
	fx.expect("out-a", 10)
	clock.Store(mustTime("2026-12-31 06:00").Unix())
	fx.cloud.until(t, "all connections to close", func() bool { return len(fx.cloud.peers) == 0 })
	fx.publish("in-a", 10, 20)
	fx.status("in-a", func(s TopicStatus) bool { return s.State == api.Waiting && s.Backlog == 10 })
}
