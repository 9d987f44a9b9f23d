package uplink

import (
	"errors"
	"testing"
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// A paused route closes its producer while other routes continue. The pause survives a restart, and
// the backlog is sent in order after Resume.
func TestPause(t *testing.T) {
	t.Parallel()
	a := Route{Name: "a", From: "in-*", To: "out-{1}", Provenance: route.ProvenanceNone}
	b := Route{Name: "b", From: "other-*", To: "other-out-{1}", Provenance: route.ProvenanceNone}
	var o Options
	fx := newFixture(t, func(given *Options) { given.Routes = []Route{a, b}; o = *given })
	fx.stop()
	fx.store = fx.store.Reopen()
	o.Store = fx.store
	fx.start(o)
	fx.publish("in-a", 0, 5)
	fx.expect("out-a", 5)
	if err := fx.up.Pause(fx.context(), "a"); err != nil {
		t.Fatal(err)
	}

	fx.cloud.until(t, "the producer to close", func() bool { return len(fx.cloud.names) == 0 })
	fx.publish("in-a", 5, 300)
	fx.publish("other-a", 0, 5)
	fx.expect("other-out-a", 5)
	s := fx.status("in-a", func(s TopicStatus) bool { return s.State == api.Paused && s.Backlog == 295 })
	if s.Since.IsZero() || s.Reason != pausedReason || fx.up.Status().Routes[0].PausedSince.IsZero() ||
		!fx.up.Status().Routes[1].PausedSince.IsZero() {
		t.Errorf("%+v", fx.up.Status())
	}

	fx.stop()
	fx.store = fx.store.Reopen()
	o.Store = fx.store
	fx.start(o)
	again := fx.status("in-a", func(s TopicStatus) bool { return s.Backlog == 295 })
	if again.State != api.Paused || again.Since.Unix() != s.Since.Unix() {
		t.Errorf("%+v, was %+v", again, s)
	}

	fx.expect("out-a", 5)
	fx.cloud.set(func() {
		if fx.cloud.creations != 2 { // one for each topic
			t.Errorf("got %d producers, want 2", fx.cloud.creations)
		}
	})
	fx.pause()
	var requestErr api.RequestError
	if err := fx.up.Resume(fx.context(), "a"); !errors.As(err, &requestErr) {
		t.Errorf("resuming one route while all are paused: got %v, want a request error", err)
	}

	err := fx.up.Pause(fx.context(), "c")
	if !errors.As(err, &requestErr) || err.Error() != "no route c is configured; configured routes: a, b" {
		t.Errorf("%v", err)
	}

	fx.resume()
	fx.expect("out-a", 300)
	if s := fx.awaitDrained("in-a"); s.Duplicates != 0 {
		t.Errorf("%+v", s)
	}
}

// A route's rate limit affects only its topics, and removing it takes effect at once.
func TestRouteRateLimit(t *testing.T) {
	t.Parallel()
	slow := Route{Name: "slow", From: "in-*", To: "out-{1}", Provenance: route.ProvenanceNone, RateLimit: 10}
	free := Route{Name: "free", From: "free-*", To: "free-out-{1}", Provenance: route.ProvenanceNone}
	fx := newFixture(t, func(o *Options) {
		o.Routes = []Route{slow, free}
		o.MaxBatchBytes = 2_000
	})
	fx.publish("in-a", 0, 300) // 20 KB, which takes over 30 minutes at 10 bytes per second
	fx.publish("free-a", 0, 300)
	fx.expect("free-out-a", 300)
	if s := fx.status("in-a", func(s TopicStatus) bool { return s.Sent > 0 && s.Backlog < 300 }); s.Sent >= 300 {
		t.Errorf("%+v", s)
	}

	slow.RateLimit = 0
	begin := time.Now()
	if err := fx.up.Reload([]Route{slow, free}, 0); err != nil {
		t.Fatal(err)
	}

	fx.expect("out-a", 300)
	t.Log("the rest took", time.Since(begin))
}

// With a backoff of many hours, only RetryNow can cause a second attempt.
func TestRetryNowEndsTheBackoff(t *testing.T) {
	t.Parallel()

	for name, code := range map[string]pulsarpb.ServerError{
		"topic":           pulsarpb.ServerError_AuthorizationError,
		"circuit breaker": pulsarpb.ServerError_AuthenticationError,
	} {
		t.Run(name, func(t *testing.T) {
			const long = 10000 * time.Hour
			fx := newFixture(t, func(o *Options) {
				o.BackoffMin = long
				o.BackoffMax = long
				o.RefusedBackoffMax = long
			})
			fx.up.pool.Breaker.RetryNow() // the delay after a boot
			fx.cloud.set(func() { fx.cloud.refuse = deny(code) })
			fx.publish("in-a", 0, 5)
			fx.status("in-a", func(s TopicStatus) bool { return s.State.Failing() && s.RetrySeconds > 0 })
			if _, _, until := fx.up.pool.Breaker.State(); until.IsZero() != (name == "topic") {
				t.Fatalf("the circuit breaker is tripped until %v", until)
			}

			fx.cloud.set(func() { fx.cloud.refuse = nil })
			if err := fx.up.RetryNow(""); err != nil {
				t.Fatal(err)
			}

			fx.expect("out-a", 5)

			var rejected api.RequestError
			if err := fx.up.RetryNow("unknown"); !errors.As(err, &rejected) {
				t.Errorf("unknown route: got %v, want a request error", err)
			}

			fx.pause()
			if err := fx.up.RetryNow(""); !errors.As(err, &rejected) {
				t.Errorf("paused: got %v, want a request error", err)
			}
		})
	}
}
