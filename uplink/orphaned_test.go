package uplink

import (
	"errors"
	"testing"

	"wayside/uplink/api"
)

// A removed route is reported with its backlog, even after a restart, until it is deleted. A
// removed route without subscriptions is forgotten automatically.
func TestDeleteOrphanedRoute(t *testing.T) {
	a := Route{Name: "a", From: "in-a", To: "out-a", Provenance: ProvenanceNone}
	b := Route{Name: "b", From: "other", To: "elsewhere", Provenance: ProvenanceNone}
	var o Options
	r := newFixture(t, func(given *Options) { given.Routes = []Route{a, b}; o = *given })
	r.stop()
	r.store = r.store.Reopen()
	o.Store = r.store
	r.start(o)
	awaitOrphans := func(what string, is func([]api.OrphanedRoute) bool) {
		t.Helper()
		r.cloud.until(t, what, func() bool { return is(r.up.Status().OrphanedRoutes) })
	}
	r.publish("in-a", 0, 5)
	r.expect("out-a", 5)
	r.awaitDrained("in-a")
	var requestErr api.RequestError
	if _, err := r.up.DeleteOrphanedRoute(r.context(), "a"); !errors.As(err, &requestErr) || err.Error() != "route a is configured; remove it from uplink.routes and reload first" {
		t.Errorf("%v", err)
	}
	if _, err := r.up.DeleteOrphanedRoute(r.context(), "c"); !errors.As(err, &requestErr) || err.Error() != "no orphaned route c; orphaned routes: none" {
		t.Errorf("%v", err)
	}
	a.From, a.To = "in-b", "out-b" // topics of the earlier pattern count too
	if err := r.up.Reload([]Route{a, b}, 0); err != nil {
		t.Fatal(err)
	}
	r.publish("in-b", 0, 2)
	r.expect("out-b", 2)
	r.awaitDrained("in-b")
	if err := r.up.Reload(nil, 0); err != nil {
		t.Fatal(err)
	}
	r.cloud.until(t, "the forwarders to stop", func() bool { return len(r.up.forwarders()) == 0 })
	r.publish("in-a", 5, 8)
	r.publish("in-b", 2, 6)
	r.stop()
	r.store = r.store.Reopen()
	o.Routes, o.Store = nil, r.store
	r.start(o)
	awaitOrphans("the backlog of route a", func(all []api.OrphanedRoute) bool {
		return len(all) == 1 && all[0].Name == "a" && all[0].Topics == 2 && all[0].Messages == 7 && all[0].Bytes > 0
	})
	r.cloud.until(t, "the empty route b to be forgotten", func() bool {
		r.up.mu.Lock()
		defer r.up.mu.Unlock()
		return r.up.orphans.patterns["b"] == nil
	})
	got, err := r.up.DeleteOrphanedRoute(r.context(), "a")
	if err != nil || got.Topics != 2 || got.Messages != 7 {
		t.Errorf("%+v, %v", got, err)
	}
	for _, topic := range []string{"in-a", "in-b"} {
		if subs := r.topic(topic).Stats().Subscriptions; len(subs) != 0 {
			t.Errorf("%s has subscriptions %v, want none", topic, subs)
		}
	}
	awaitOrphans("nothing", func(all []api.OrphanedRoute) bool { return len(all) == 0 })
	if f, err := loadOrphans(r.store); err != nil || len(f.patterns) != 0 {
		t.Errorf("saved routes are %v, %v; want none", f.patterns, err)
	}
}
