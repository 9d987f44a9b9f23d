package uplink

import (
	"testing"

	"wayside/edge"
)

func TestBacklogCountsMessagesNotEntries(t *testing.T) {
	r := newFixture(t, nil)
	awaitBacklog := func(n int64) {
		t.Helper()
		r.status("in-a", func(s TopicStatus) bool { return s.Backlog == n })
	}
	r.batch("in-a", 0, 90)
	r.expect("out-a", 90)
	awaitBacklog(0)
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.batch("in-a", 90, 95) // an average batch size would give a wrong count
	r.publish("in-a", 95, 96)
	r.batch("in-a", 96, 103)
	awaitBacklog(13)
	r.cloud.set(func() { r.cloud.deny = "not now" })
	r.restart(r.up.opts)
	awaitBacklog(13)
	if err := r.topic("in-a").Subscriptions().Skip(t.Context(), "wayside.uplink.in-any", 1); err != nil {
		t.Fatal(err)
	}
	awaitBacklog(8)
	if err := r.topic("in-a").Subscriptions().Reset(t.Context(), "wayside.uplink.in-any", edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}
	r.batch("in-a", 103, 200)
	awaitBacklog(200)
}
