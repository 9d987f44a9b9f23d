package broker_test

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
)

func TestTopicRefusedForTheirNumberDegradesHealth(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Topics = 1 })
	k.topic("first")
	_, err := k.broker.Open(t.Context(), k.name("second"), true)
	wantErr(t, "a second topic", err, edge.ErrLimit)
	if got := k.problem("limit_reached"); !strings.Contains(got, "/second") {
		t.Errorf("limit_reached is %q, want it to name the topic", got)
	}
}
