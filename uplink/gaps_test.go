package uplink

import (
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/wire/pulsarpb"
)

// gapRecords returns the gap records in the cloud. The caller must hold r.cloud.mu.
func (r *fixture) gapRecords() (all []gapRecord) {
	held := r.cloud.topics["persistent://public/default/"+gapTopic]
	if held == nil {
		return nil
	}
	for _, f := range held.frames {
		var g gapRecord
		if err := json.Unmarshal([]byte(f.messages[0].payload), &g); err != nil || g.Incarnation == "" || g.Edge != "edge-1" || g.Bytes <= 0 {
			r.t.Fatalf("%+v, %v", g, err)
		}
		all = append(all, g)
	}
	return all
}

// awaitAccounted waits until each number in [0, n) is in the cloud topic or in a gap record. None
// may appear twice, except in the unsure part of a record.
func (r *fixture) awaitAccounted(topic string, n int) (records []gapRecord) {
	r.t.Helper()
	var delivered, reported, sure []int
	r.cloud.until(r.t, "every message to be delivered or reported", func() bool {
		delivered, reported, sure = make([]int, n), make([]int, n), make([]int, n)
		if held := r.cloud.topics["persistent://public/default/"+topic]; held != nil {
			for _, f := range held.frames {
				for _, m := range f.messages {
					i, _ := strconv.Atoi(m.payload)
					delivered[i]++
				}
			}
		}
		records = r.gapRecords()
		for _, g := range records {
			for i := g.From; i <= g.To; i++ {
				if reported[i]++; i >= g.From+g.Unsure {
					sure[i]++
				}
			}
		}
		for i := range n {
			if delivered[i]+reported[i] == 0 {
				return false
			}
		}
		return true
	})
	for i := range n {
		if delivered[i] > 1 || reported[i] > 1 || delivered[i]+sure[i] > 1 {
			r.t.Errorf("message %d was delivered %d times and reported %d times, want once in total", i, delivered[i], reported[i])
		}
	}
	return records
}

// During a long outage, a small quota evicts the oldest messages. Evicted messages are reported,
// and all others arrive.
func TestEvictedMessagesAreReportedAsGaps(t *testing.T) {
	r := &fixture{t: t, cloud: startFakeCloud(t), store: edgetest.NewMemStore()}
	r.brokerOptions = func(o *broker.Options) { o.MaintenanceInterval = 2 * time.Millisecond }
	r.start(testOptions(r.cloud.url(), Route{From: "in-*", To: "out-{1}", Provenance: ProvenanceNone}))
	t.Cleanup(r.stop)
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	err := r.broker.UpdatePolicies(t.Context(), "public/default", func(p *catalog.Policies) error {
		p.BacklogSize = &catalog.BacklogQuota{Size: 20_000, Policy: catalog.QuotaEvict}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	const n = 1500
	r.publish("in-a", 0, n)
	s := r.status("in-a", func(s TopicStatus) bool { return s.Missing[edge.DropFull] > n/2 && s.Gaps > 0 })
	if s.Sent != 0 || s.Backlog == 0 {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	records := r.awaitAccounted("out-a", n)
	if g := records[0]; g.Topic != "persistent://public/default/in-a" || g.Target != "persistent://public/default/out-a" || g.Reason != "full" {
		t.Errorf("%+v", g)
	}
	r.status("in-a", func(s TopicStatus) bool { return s.Gaps == 0 && s.Sent > 0 && s.Missing[edge.DropFull] == n-s.Sent })
}

// Crashes between a drop and the receipt of its gap record lose no record. A batch that had arrived
// is not duplicated when its first messages are dropped locally.
func TestNoGapIsLostInACrash(t *testing.T) {
	for _, late := range []bool{false, true} {
		r := newFixture(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
		r.cloud.set(func() { // store everything, confirm nothing
			r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
			r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerNothing }
		})
		const n = 300
		r.publish("in-a", 0, n)
		r.cloud.set(func() { r.cloud.refuse = nil })
		r.cloud.frames(t, "out-a", 100)
		if err := r.topic("in-a").Subscriptions().Skip(t.Context(), "wayside.uplink.in-any", 50); err != nil {
			t.Fatal(err)
		}
		o := r.up.opts
		o.ReceiptTimeout = 500 * time.Millisecond
		r.crash()
		if late { // the record is stored, but its receipt is lost
			o.ReceiptTimeout = time.Minute
			r.restart(o)
			r.cloud.frames(t, gapTopic, 1)
			r.crash()
			o.ReceiptTimeout = 500 * time.Millisecond
		}
		r.cloud.set(func() { r.cloud.onSend = nil })
		r.restart(o)
		records := r.awaitAccounted("out-a", n)
		if len(records) != 1 || records[0].To != 49 || records[0].Unsure != 50 || records[0].Reason != "skipped" {
			t.Errorf("%+v", records)
		}
		r.stop()
	}
}

// Without permission for the gap topic, forwarding continues and the status reports the error.
func TestRefusedGapRecordsDoNotBlockForwarding(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() {
		r.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			return pulsarpb.ServerError_AuthorizationError, strings.HasSuffix(topic, gapTopic)
		}
		r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerNothing }
	})
	n := r.up.opts.WindowMessages + 400 // more than the forwarder holds
	r.publish("in-a", 0, n)
	r.cloud.frames(t, "out-a", 1)
	if err := r.topic("in-a").Subscriptions().SkipAll(t.Context(), "wayside.uplink.in-any"); err != nil {
		t.Fatal(err)
	}
	r.cloud.set(func() { r.cloud.onSend = nil })
	r.publish("in-a", n, n+10)
	r.cloud.until(t, "the gap error", func() bool { return strings.Contains(r.up.Status().GapError, gapTopic+": ") })
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.awaitAccounted("out-a", n+10)
}

// Deleting a topic with an unforwarded backlog requires force. The lost messages are then reported,
// even after a restart.
func TestDeletedTopicBacklogIsReportedAsGap(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	r.publish("in-a", 0, 30)
	r.producers["in-a"].Close(func() {})
	name := mustName(t, "in-a")
	err := r.broker.Delete(r.context(), name, false)
	if !errors.Is(err, edge.ErrUnforwardedBacklog) || !strings.Contains(err.Error(), "holds messages for the cloud (subscription wayside.uplink.in-any, backlog 30): wait until the uplink has forwarded them, or delete by force") {
		t.Fatalf("%v", err)
	}
	err = r.topic("in-a").Subscriptions().Delete(r.context(), "wayside.uplink.in-any", true)
	if !errors.Is(err, edge.ErrUnforwardedBacklog) || !strings.Contains(err.Error(), "wayside uplink routes delete") {
		t.Fatalf("%v", err)
	}
	if err := r.broker.Delete(r.context(), name, true); err != nil {
		t.Fatal(err)
	}
	o := r.up.opts
	r.crash()
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.restart(o)
	if records := r.awaitAccounted("out-a", 30); len(records) != 1 || records[0].Reason != "deleted" || records[0].Target != "persistent://public/default/out-a" {
		t.Errorf("%+v", records)
	}
	r.cloud.until(t, "the saved gaps to be deleted", func() bool { left, err := r.broker.OrphanedGaps(); return err == nil && len(left) == 0 })

	r.publish("in-a", 0, 5) // a new topic with the same name
	r.cloud.frames(t, "out-a", 5)
	r.awaitDrained("in-a")
	r.producers["in-a"].Close(func() {})
	if err := r.broker.Delete(r.context(), name, false); err != nil {
		t.Errorf("deleting a drained topic: %v", err)
	}
}
