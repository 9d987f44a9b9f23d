package uplink

import (
	"fmt"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/uplink/api"
)

// A route over more stored topics than fit defers the rest, and retains their messages until
// there is memory.
func TestTopicsBeyondTheMemoryLimitWaitWithoutLoss(t *testing.T) {
	const topics = 90 // about 60 fit
	r := newFixture(t, func(o *Options) { o.Routes = []Route{{From: "other"}} })
	for i := range topics {
		r.topic(fmt.Sprint("in-", i))
	}
	o := r.up.opts
	r.brokerOptions = func(o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) }
	r.restart(o)
	o.Routes = []Route{{From: "in-*", To: "out-{1}", Provenance: ProvenanceNone}}
	if err := r.up.Reload(o.Routes, 0); err != nil {
		t.Fatal(err)
	}
	var st Status
	r.cloud.until(t, "every topic is forwarded or deferred", func() bool {
		st = r.up.Status()
		return len(st.Topics)+st.Deferred == topics
	})
	if used, limit := r.broker.Memory().Forwarding().Usage(); used > limit+limit/32+forwarderBytes {
		t.Fatalf("forwarders take %d of %d bytes", used, limit)
	}
	reported := slices.ContainsFunc(st.Problems(), func(p edge.Problem) bool { return p.Code == "uplink_topics_deferred" })
	if !reported || st.State != api.Waiting || st.Uncounted < st.Deferred {
		t.Errorf("state %q, %d deferred, %d uncounted, problems %v", st.State, st.Deferred, st.Uncounted, st.Problems())
	}

	last := fmt.Sprint(topics - 1) // late in the order of names
	r.cloud.until(t, "a deferred topic has its subscription", func() bool { return len(r.topic("in-"+last).Stats().Subscriptions) == 1 })
	r.publish("in-"+last, 0, 3)
	o.Routes[0].Name, o.Routes[0].From, o.Routes[0].To = st.Routes[0].Name, "in-"+last, "out-"+last
	if err := r.up.Reload(o.Routes, 0); err != nil {
		t.Fatal(err)
	}
	r.expect("out-"+last, 3)
	r.cloud.until(t, "no topic is deferred", func() bool { return r.up.Status().Deferred == 0 })
}
