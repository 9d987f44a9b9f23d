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
	fx := newFixture(t, func(given *Options) { given.Routes = []Route{a, b}; o = *given })
	fx.stop()
	fx.store = fx.store.Reopen()
	o.Store = fx.store
	fx.start(o)
	awaitOrphans := func(what string, is func([]api.OrphanedRoute) bool) {
		t.Helper()
		fx.cloud.until(t, what, func() bool { return is(fx.up.Status().OrphanedRoutes) })
	}
	fx.publish("in-a", 0, 5)
	fx.expect("out-a", 5)
	fx.awaitDrained("in-a")
	var requestErr api.RequestError
	if _, err := fx.up.DeleteOrphanedRoute(fx.context(), "a"); !errors.As(err, &requestErr) || err.Error() != "route a is configured; remove it from uplink.routes and reload first" {
		t.Errorf("%v", err)
	}
	if _, err := fx.up.DeleteOrphanedRoute(fx.context(), "c"); !errors.As(err, &requestErr) || err.Error() != "no orphaned route c; orphaned routes: none" {
		t.Errorf("%v", err)
	}
	a.From, a.To = "in-b", "out-b" // topics of the earlier pattern count too
	if err := fx.up.Reload([]Route{a, b}, 0); err != nil {
		t.Fatal(err)
	}
	fx.publish("in-b", 0, 2)
	fx.expect("out-b", 2)
	fx.awaitDrained("in-b")
	if err := fx.up.Reload(nil, 0); err != nil {
		t.Fatal(err)
	}
	fx.cloud.until(t, "the forwarders to stop", func() bool { return len(fx.up.forwarders()) == 0 })
	fx.publish("in-a", 5, 8)
	fx.publish("in-b", 2, 6)
	fx.stop()
	fx.store = fx.store.Reopen()
	o.Routes, o.Store = nil, fx.store
	fx.start(o)
	awaitOrphans("the backlog of route a", func(all []api.OrphanedRoute) bool {
		return len(all) == 1 && all[0].Name == "a" && all[0].Topics == 2 && all[0].Messages == 7 && all[0].Bytes > 0
	})
	fx.cloud.until(t, "the empty route b to be forgotten", func() bool {
		fx.up.mu.Lock()
		defer fx.up.mu.Unlock()
		return fx.up.orphans.patterns["b"] == nil
	})
	got, err := fx.up.DeleteOrphanedRoute(fx.context(), "a")
	if err != nil || got.Topics != 2 || got.Messages != 7 {
		t.Errorf("%+v, %v", got, err)
	}
	for _, topic := range []string{"in-a", "in-b"} {
		if subs := fx.topic(topic).Stats().Subscriptions; len(subs) != 0 {
			t.Errorf("%s has subscriptions %v, want none", topic, subs)
		}
	}
	awaitOrphans("nothing", func(all []api.OrphanedRoute) bool { return len(all) == 0 })
	if o, err := loadOrphans(fx.store); err != nil || len(o.patterns) != 0 {
		t.Errorf("saved routes are %v, %v; want none", o.patterns, err)
	}
}
