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
	r := newFixture(t, func(o *Options) {
		o.Clock, o.Descriptors, o.DataCap = read, visitDescriptors, DataCap{Monthly: 2 << 20}
	})
	long := strings.Repeat("x", 30_000)
	for range 100 {
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, []byte(long))
	}
	s := r.status("in-a", func(s TopicStatus) bool {
		return s.State == api.Waiting && strings.Contains(s.Reason, "data cap reached")
	})
	if s.Sent < 55 || s.Sent > 70 || s.Reason != "monthly data cap reached; resumes at 2027-01-01 00:00 UTC" {
		t.Errorf("%+v", s)
	}
	r.cloud.until(t, "all connections to close", func() bool { return len(r.cloud.peers) == 0 })
	st := r.up.Status()
	if st.State != api.Waiting || st.Reason != s.Reason || st.DataCap.Spent > 2<<20 || st.DataCap.Spent < 2<<20*97/100 {
		t.Errorf("%+v", st)
	}
	if wait := (100 - s.Sent) * 30_000; st.DataCap.Later < wait*9/10 || st.DataCap.Later > wait*11/10 {
		t.Errorf("%d bytes are deferred to the next month, want about the size of %d messages", st.DataCap.Later, 100-s.Sent)
	}
	clock.Store(mustTime("2027-01-01 00:01").Unix())
	if s := r.awaitDrained("in-a"); s.Duplicates != 0 || s.Sent != 100 {
		t.Errorf("%+v", s)
	}
}

// A message that exceeds the remaining data cap blocks only its own topic.
func TestDataCapHoldsBackLargeMessage(t *testing.T) {
	_, read := clockAt("2026-12-30 10:00")
	r := newFixture(t, func(o *Options) {
		o.Clock, o.Descriptors, o.DataCap = read, visitDescriptors, DataCap{Monthly: 1 << 20}
	})
	r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 1<<20))
	r.status("in-a", func(s TopicStatus) bool {
		return s.State == api.Waiting && strings.Contains(s.Reason, "next message exceeds")
	})
	r.publish("in-b", 0, 10)
	r.expect("out-b", 10)
	if err := r.up.SetDataCap(DataCap{Monthly: 5 << 20}); err != nil {
		t.Fatal(err)
	}
	r.awaitDrained("in-a")
	if err := r.up.SetDataCap(DataCap{Monthly: 5}); err == nil {
		t.Error("SetDataCap accepted a cap of 5 bytes")
	}
}

func TestNoConnectionOutsideSchedule(t *testing.T) {
	clock, read := clockAt("2026-12-30 10:00")
	r := newFixture(t, func(o *Options) { o.Clock, o.DataCap = read, DataCap{Schedule: "22:00-06:00"} })
	r.publish("in-a", 0, 10)
	s := r.status("in-a", func(s TopicStatus) bool { return s.State == api.Waiting && s.Backlog == 10 })
	if s.Reason != "outside the schedule 22:00-06:00; resumes at 2026-12-30 22:00 UTC" {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() {
		if len(r.cloud.peers) != 0 || r.cloud.creations != 0 {
			t.Errorf("got %d connections and %d producers, want none", len(r.cloud.peers), r.cloud.creations)
		}
	})
	clock.Store(mustTime("2026-12-30 22:00").Unix())
	r.expect("out-a", 10)
	clock.Store(mustTime("2026-12-31 06:00").Unix())
	r.cloud.until(t, "all connections to close", func() bool { return len(r.cloud.peers) == 0 })
	r.publish("in-a", 10, 20)
	r.status("in-a", func(s TopicStatus) bool { return s.State == api.Waiting && s.Backlog == 10 })
}
