package uplink

import (
	"errors"
	"testing"
	"time"

	"wayside/uplink/api"
)

// A paused route closes its producer while other routes continue. The pause survives a restart, and
// the backlog is sent in order after Resume.
func TestPause(t *testing.T) {
	a := Route{Name: "a", From: "in-*", To: "out-{1}", Provenance: ProvenanceNone}
	b := Route{Name: "b", From: "other-*", To: "other-out-{1}", Provenance: ProvenanceNone}
	var o Options
	r := newFixture(t, func(given *Options) { given.Routes = []Route{a, b}; o = *given })
	r.stop()
	r.store = r.store.Reopen()
	o.Store = r.store
	r.start(o)
	r.publish("in-a", 0, 5)
	r.expect("out-a", 5)
	if err := r.up.Pause(r.context(), "a"); err != nil {
		t.Fatal(err)
	}
	r.cloud.until(t, "the producer to close", func() bool { return len(r.cloud.names) == 0 })
	r.publish("in-a", 5, 300)
	r.publish("other-a", 0, 5)
	r.expect("other-out-a", 5)
	s := r.status("in-a", func(s TopicStatus) bool { return s.State == api.Paused && s.Backlog == 295 })
	if s.Since.IsZero() || s.Reason != pausedReason || r.up.Status().Routes[0].PausedSince.IsZero() || !r.up.Status().Routes[1].PausedSince.IsZero() {
		t.Errorf("%+v", r.up.Status())
	}
	r.stop()
	r.store = r.store.Reopen()
	o.Store = r.store
	r.start(o)
	again := r.status("in-a", func(s TopicStatus) bool { return s.Backlog == 295 })
	if again.State != api.Paused || again.Since.Unix() != s.Since.Unix() {
		t.Errorf("%+v, was %+v", again, s)
	}
	r.expect("out-a", 5)
	r.cloud.set(func() {
		if r.cloud.creations != 2 { // one for each topic
			t.Errorf("got %d producers, want 2", r.cloud.creations)
		}
	})
	if err := r.up.Pause(r.context(), ""); err != nil {
		t.Fatal(err)
	}
	var requestErr api.RequestError
	if err := r.up.Resume(r.context(), "a"); !errors.As(err, &requestErr) {
		t.Errorf("resuming one route while all are paused: got %v, want a request error", err)
	}
	if err := r.up.Pause(r.context(), "c"); !errors.As(err, &requestErr) || err.Error() != "no route c is configured; configured routes: a, b" {
		t.Errorf("%v", err)
	}
	if err := r.up.Resume(r.context(), ""); err != nil {
		t.Fatal(err)
	}
	r.expect("out-a", 300)
	if s := r.awaitDrained("in-a"); s.Duplicates != 0 {
		t.Errorf("%+v", s)
	}
}

// A route's rate limit affects only its topics, and removing it takes effect at once.
func TestRouteRateLimit(t *testing.T) {
	slow := Route{Name: "slow", From: "in-*", To: "out-{1}", Provenance: ProvenanceNone, RateLimit: 10}
	free := Route{Name: "free", From: "free-*", To: "free-out-{1}", Provenance: ProvenanceNone}
	r := newFixture(t, func(o *Options) {
		o.Routes, o.WindowBytes, o.BatchBytes = []Route{slow, free}, 4_000, 2_000
	})
	r.publish("in-a", 0, 300) // 20 KB, which takes over 30 minutes at 10 bytes per second
	r.publish("free-a", 0, 300)
	r.expect("free-out-a", 300)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.Sent > 0 && s.Backlog < 300 }); s.Sent >= 300 {
		t.Errorf("%+v", s)
	}
	slow.RateLimit = 0
	begin := time.Now()
	if err := r.up.Reload([]Route{slow, free}, 0); err != nil {
		t.Fatal(err)
	}
	r.expect("out-a", 300)
	t.Log("the rest took", time.Since(begin))
}
