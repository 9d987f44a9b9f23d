package uplink

import (
	"fmt"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
)

// A route over more stored topics than fit defers the rest, and retains their messages until
// there is memory.
func TestTopicsBeyondTheMemoryLimitWaitWithoutLoss(t *testing.T) {
	t.Parallel()
	const topics = 90 // about 60 fit
	fx := newFixture(t, func(o *Options) { o.Routes = []Route{{From: "other"}} })
	for i := range topics {
		fx.topic(fmt.Sprint("in-", i))
	}

	o := fx.up.opts
	fx.brokerOptions = func(o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) }
	fx.restart(o)
	o.Routes = []Route{{From: "in-*", To: "out-{1}", Provenance: route.ProvenanceNone}}
	if err := fx.up.Reload(o.Routes, 0); err != nil {
		t.Fatal(err)
	}

	var st Status
	fx.cloud.until(t, "every topic is forwarded or deferred", func() bool {
		st = fx.up.Status()
		return len(st.Topics)+st.Deferred == topics
	})
	if used, limit := fx.broker.Memory().Forwarding().Usage(); used > limit+limit/32+forwarderBytes {
		t.Fatalf("forwarders take %d of %d bytes", used, limit)
	}

	reported := slices.ContainsFunc(st.Problems(), func(p edge.Problem) bool {
		return p.Code == "uplink_topics_deferred"
	})
	if !reported || st.State != api.Waiting || st.Uncounted < st.Deferred {
		t.Errorf("state %q, %d deferred, %d uncounted, problems %v", st.State, st.Deferred, st.Uncounted, st.Problems())
	}

	last := fmt.Sprint(topics - 1) // late in the order of names
	fx.cloud.until(t, "a deferred topic has its subscription", func() bool {
		return len(fx.topic("in-"+last).Stats().Subscriptions) == 1
	})
	fx.publish("in-"+last, 0, 3)
	o.Routes[0].Name = st.Routes[0].Name
	o.Routes[0].From = "in-" + last
	o.Routes[0].To = "out-" + last
	if err := fx.up.Reload(o.Routes, 0); err != nil {
		t.Fatal(err)
	}

	fx.expect("out-"+last, 3)
	fx.cloud.until(t, "no topic is deferred", func() bool { return fx.up.Status().Deferred == 0 })
}
