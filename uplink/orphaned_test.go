package uplink

import (
	"errors"
	"testing"

	"wayside/uplink/api"
)

// A route that is taken out is told of with what it holds, over a restart too, until it is
// forgotten; one that holds nothing is forgotten by itself.
func TestDeleteOrphanedRoute(t *testing.T) {
	a := Route{Name: "a", From: "in-a", To: "out-a", Provenance: ProvenanceNone}
	b := Route{Name: "b", From: "other", To: "elsewhere", Provenance: ProvenanceNone}
	var o Options
	r := newFixture(t, func(given *Options) { given.Routes = []Route{a, b}; o = *given })
	r.stop()
	r.store = r.store.Reopen()
	o.Store = r.store
	r.start(o)
	former := func(what string, is func([]api.OrphanedRoute) bool) {
		t.Helper()
		r.cloud.until(t, what, func() bool { return is(r.up.Status().OrphanedRoutes) })
	}
	r.publish("in-a", 0, 5)
	r.expect("out-a", 5)
	r.settled("in-a")
	var no api.RequestError
	if _, err := r.up.DeleteOrphanedRoute(r.context(), "a"); !errors.As(err, &no) || err.Error() != "route a is configured: take it out of uplink.routes and reload before" {
		t.Errorf("%v", err)
	}
	if _, err := r.up.DeleteOrphanedRoute(r.context(), "c"); !errors.As(err, &no) || err.Error() != "no former route c is known: there are none" {
		t.Errorf("%v", err)
	}
	a.From, a.To = "in-b", "out-b" // what it matched before counts too
	if err := r.up.Reload([]Route{a, b}, 0); err != nil {
		t.Fatal(err)
	}
	r.publish("in-b", 0, 2)
	r.expect("out-b", 2)
	r.settled("in-b")
	if err := r.up.Reload(nil, 0); err != nil {
		t.Fatal(err)
	}
	r.cloud.until(t, "the end of the routes", func() bool { return len(r.up.forwarders()) == 0 })
	r.publish("in-a", 5, 8)
	r.publish("in-b", 2, 6)
	r.stop()
	r.store = r.store.Reopen()
	o.Routes, o.Store = nil, r.store
	r.start(o)
	former("what route a holds", func(all []api.OrphanedRoute) bool {
		return len(all) == 1 && all[0].Name == "a" && all[0].Topics == 2 && all[0].Messages == 7 && all[0].Bytes > 0
	})
	r.cloud.until(t, "the end of route b, which holds nothing", func() bool {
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
			t.Errorf("%s has %v", topic, subs)
		}
	}
	former("nothing", func(all []api.OrphanedRoute) bool { return len(all) == 0 })
	if f, err := loadOrphans(r.store); err != nil || len(f.patterns) != 0 {
		t.Errorf("kept: %v, %v", f.patterns, err)
	}
}
