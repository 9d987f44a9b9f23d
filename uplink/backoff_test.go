package uplink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

func TestSuccessEndsBackoffOfRefusedTopics(t *testing.T) {
	const topics = 10
	r := newFixture(t, func(o *Options) { o.BackoffMin, o.RefusedBackoffMax = 1000*time.Hour, 1000*time.Hour })
	r.cloud.set(func() {
		r.cloud.refuse = func(string) (pulsarpb.ServerError, bool) { return pulsarpb.ServerError_AuthorizationError, true }
	})
	for i := range topics {
		r.publish(fmt.Sprint("in-", i), 0, 3)
		r.status(fmt.Sprint("in-", i), inState(api.Refused))
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	first := r.up.forwarders()[0] // as if its backoff had elapsed
	first.retryNow.Store(true)
	r.up.start(first, first.mailbox.signal())
	for i := range topics {
		r.expect(fmt.Sprint("out-", i), 3)
	}
}

// A name that the official client cannot parse is that topic's problem, not an outage.
func TestUnparsableTargetIsRefused(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-partition-north", 0, 1)
	s := r.status("in-partition-north", func(s TopicStatus) bool { return s.State.Failing() })
	if s.State != api.Refused || !strings.Contains(s.Reason, `"-partition-"`) {
		t.Errorf("state is %s: %s", s.State, s.Reason)
	}
}
