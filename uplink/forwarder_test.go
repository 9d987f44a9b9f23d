package uplink

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/local"
	"wayside/wire/pulsarpb"
)

// The official client closes batches exactly at the planned bounds: a full batch at the next
// message, and the last at a flush.
func TestBacklogIsSentInPlannedBatches(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages, o.BatchBytes = 50, 100<<10 })
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	r.publish("in-a", 0, 730)
	r.cloud.set(func() { r.cloud.refuse = nil })
	full := 0
	for _, f := range r.expect("out-a", 730) {
		if len(f.messages) == 50 {
			full++
		}
		if f.meta.NumMessagesInBatch != nil && int(f.meta.GetNumMessagesInBatch()) != len(f.messages) {
			t.Errorf("batch has %d messages, but its header says %d", len(f.messages), f.meta.GetNumMessagesInBatch())
		}
		if got, want := fmt.Sprint(f.meta.GetSequenceId()), f.messages[0].payload; got != want {
			t.Errorf("sequence ID is %s, want %s", got, want)
		}
	}
	if full < 10 {
		t.Errorf("got %d full batches, want at least 10", full)
	}
	if s := r.awaitDrained("in-a"); s.Sent != 730 || s.Duplicates != 0 || s.Reconnects != 0 {
		t.Errorf("%+v", s)
	}
}

func deny(code pulsarpb.ServerError) func(string) (pulsarpb.ServerError, bool) {
	return func(string) (pulsarpb.ServerError, bool) { return code, true }
}

// Live messages are sent at once and unbatched, all through the same producer.
func TestLiveMessagesAreSentUnbatched(t *testing.T) {
	r := newFixture(t, nil)
	for i := range 20 {
		r.publish("in-a", i, i+1)
		r.expect("out-a", i+1)
	}
	for i, f := range r.expect("out-a", 20) {
		m := f.messages[0]
		if f.meta.NumMessagesInBatch != nil || f.meta.DeliverAtTime != nil {
			t.Errorf("message %d: %v", i, f.meta)
		}
		if m.key != fmt.Sprint("k", i%3) || f.meta.GetEventTime() == 0 {
			t.Errorf("message %d: key %q, event time %d", i, m.key, f.meta.GetEventTime())
		}
	}
	r.cloud.set(func() {
		if r.cloud.creations != 1 {
			t.Errorf("got %d producers, want 1", r.cloud.creations)
		}
	})
}

// Sequence IDs are topic-wide indexes that count each message of a batched entry.
func TestBatchedMessagesGetTopicWideIndexes(t *testing.T) {
	r := newFixture(t, nil)
	for i := range 10 {
		r.batch("in-a", i*7, i*7+7)
	}
	for _, f := range r.expect("out-a", 70) {
		for k, m := range f.messages {
			if want := fmt.Sprint(int64(f.meta.GetSequenceId()) + int64(k)); m.payload != want {
				t.Errorf("message %s has index %s", m.payload, want)
			}
		}
	}
	r.awaitDrained("in-a")
}

// After a receipt timeout, a new producer resends the unconfirmed messages and the cloud
// deduplicates them.
func TestMissingReceipt(t *testing.T) {
	r := newFixture(t, nil)
	first := true
	r.cloud.set(func() {
		r.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if first && s.sequence >= 5 {
				first = false
				return answerNothing
			}
			return answerReceipt
		}
	})
	r.publish("in-a", 0, 40)
	r.expect("out-a", 40)
	if s := r.awaitDrained("in-a"); s.Duplicates == 0 {
		t.Errorf("no duplicates: %+v", s)
	}
}

func TestRepeatedDisconnectsLoseNothing(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages = 20 })
	for i := range 30 {
		r.publish("in-a", i*30, i*30+30)
		r.cloud.disconnect()
	}
	r.expect("out-a", 900)
	r.awaitDrained("in-a")
}

// Planned batches keep their bounds when the settings change with a restart.
func TestRestartKeepsBounds(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages, o.ReceiptTimeout = 40, time.Minute })
	r.cloud.set(func() { r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerNothing } })
	for i := range 8 {
		r.batch("in-a", i*50, i*50+50)
	}
	r.cloud.until(t, "a batch", func() bool {
		held := r.cloud.topics["persistent://public/default/out-a"]
		return held != nil && len(held.frames) > 0 && len(held.frames[0].messages) > 1
	})
	o := r.up.opts
	o.BatchMessages, o.ReceiptTimeout = 7, 500*time.Millisecond
	r.cloud.disconnect()
	r.crash()
	r.cloud.set(func() { r.cloud.onSend = nil })
	r.restart(o)
	r.expect("out-a", 400)
	if s := r.awaitDrained("in-a"); s.Duplicates == 0 {
		t.Errorf("got no duplicates, want a resend: %+v", s)
	}
}

// A duplicate receipt for a message that was never sent is a name conflict. The message is resent
// under a new producer name.
func TestForeignDuplicateIsNoReceipt(t *testing.T) {
	// A timeout on a slow machine would cause a resend, for which a duplicate receipt is valid.
	r := newFixture(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
	r.publish("in-a", 0, 3)
	r.expect("out-a", 3)
	lie := true
	r.cloud.set(func() {
		r.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if s.sequence == 3 && lie {
				lie = false
				return answerDuplicate
			}
			return answerReceipt
		}
	})
	r.publish("in-a", 3, 4)
	r.expect("out-a", 4)
	r.publish("in-a", 4, 6)
	frames := r.expect("out-a", 6)
	if frames[0].producer == frames[3].producer {
		t.Errorf("producer name is still %s, want a new one", frames[0].producer)
	}
	if s := r.awaitDrained("in-a"); s.Conflicts != 1 {
		t.Errorf("%+v", s)
	}
}

// Messages are forwarded only after the followed subscription has acknowledged them.
func TestForwardAcknowledged(t *testing.T) {
	r := newFixture(t, func(o *Options) {
		o.Routes[0].Forward, o.Routes[0].Subscription = ForwardAcknowledged, "worker"
	})
	topic := r.topic("in-a")
	if s := r.status("in-a", inState(api.Waiting)); !strings.Contains(s.Reason, "worker") {
		t.Errorf("%+v", s)
	}
	if err := topic.Subscriptions().Create(r.context(), "worker", edge.Earliest); err != nil {
		t.Fatal(err)
	}
	r.status("in-a", inState(api.Idle))
	r.publish("in-a", 0, 10)
	got := make(receiver, 100)
	worker, err := topic.Subscribe(r.context(), edge.SubscribeOptions{Name: "worker", Durable: true, Epoch: -1}, got, local.Peer)
	if err != nil {
		t.Fatal(err)
	}
	worker.Flow(100)
	for i := range 10 {
		d := <-got
		d.Lease.Release()
		if i == 3 {
			worker.Ack([]edge.AckID{{Position: d.Entry.Position}}, true, nil)
			r.expect("out-a", 4)
		}
		if i == 9 {
			worker.Ack([]edge.AckID{{Position: d.Entry.Position}}, true, nil)
		}
	}
	r.expect("out-a", 10)
	worker.Close()
}

type receiver chan edge.Delivery

func (r receiver) WritableBytes() int { return 1 << 20 }

func (receiver) Flush() {}

func (r receiver) Deliver(d edge.Delivery) { r <- d }

func (receiver) ActiveChanged(bool) {}

func (receiver) EndReached() {}

func (receiver) Closed(error) {}

// After a cursor reset, messages are resent under a new producer name, so that the cloud does not
// deduplicate them.
func TestCursorResetResendsUnderNewName(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 0, 6)
	first := r.expect("out-a", 6)
	r.awaitDrained("in-a")
	if err := r.topic("in-a").Subscriptions().Reset(r.context(), "wayside.uplink.in-any", edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}
	frames := r.cloud.frames(t, "out-a", 12)
	if got := texts(frames); got != count(0, 6)+" "+count(0, 6) {
		t.Errorf("the cloud has %q", got)
	}
	if last := frames[len(frames)-1]; last.producer == first[0].producer {
		t.Errorf("producer name is still %s, want a new one", last.producer)
	}
}

func TestRecreatedTopicIsNotDeduplicated(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 0, 3)
	r.expect("out-a", 3)
	r.awaitDrained("in-a")
	name, _ := edge.ParseTopicName("in-a")
	if err := r.broker.Delete(r.context(), name, true); err != nil {
		t.Fatal(err)
	}
	delete(r.producers, "in-a")
	r.publish("in-a", 3, 6)
	r.expect("out-a", 6)
}

func TestNewRouteStartsAtEarliestMessage(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.Routes[0].From = "other-*" })
	r.publish("in-a", 0, 5)
	o := r.up.opts
	o.Routes = []Route{{From: "in-*", To: "out-{1}"}}
	r.restart(o)
	r.expect("out-a", 5)
}

// An idle topic closes its producer and keeps no goroutine; the next message wakes it.
func TestIdleTopicCostsNothing(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.IdleTimeout = 30 * time.Millisecond })
	r.publish("in-a", 0, 3)
	r.expect("out-a", 3)
	r.cloud.until(t, "the producer to close", func() bool { return len(r.cloud.names) == 0 })
	f := r.up.forwarders()[0]
	r.cloud.until(t, "the goroutine to exit", func() bool {
		f.mailbox.mu.Lock()
		defer f.mailbox.mu.Unlock()
		return !f.mailbox.running
	})
	if s := r.up.Status().Topics[0]; s.State != api.Idle {
		t.Errorf("%+v", s)
	}
	r.publish("in-a", 3, 5)
	r.expect("out-a", 5)
}

// Delayed messages keep their delivery time and are sent unbatched.
func TestDeliveryTimesAreKept(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages = 5 })
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	r.publish("in-a", 0, 20)
	at := time.Now().Add(time.Hour).UnixMilli()
	r.put("in-a", &pulsarpb.MessageMetadata{DeliverAtTime: &at}, edge.EntryMetadata{DeliverAt: at}, []byte("20"))
	r.publish("in-a", 21, 40)
	r.cloud.set(func() { r.cloud.refuse = nil })
	for _, f := range r.expect("out-a", 40) {
		if f.messages[0].payload == "20" && (f.meta.GetDeliverAtTime() != at || len(f.messages) != 1) {
			t.Errorf("%v with %d messages", f.meta, len(f.messages))
		} else if f.messages[0].payload != "20" && f.meta.DeliverAtTime != nil {
			t.Errorf("%v", f.meta)
		}
	}
}

func TestOutOfRangeTimesAreClamped(t *testing.T) {
	const latest = 9223372036854
	for given, want := range map[int64]int64{-1: 0, math.MinInt64: 0, latest: latest, latest + 1: latest, math.MaxInt64: latest} {
		r := newFixture(t, func(o *Options) { o.ReceiptTimeout = time.Hour })
		meta := &pulsarpb.MessageMetadata{DeliverAtTime: &given, EventTime: proto.Uint64(uint64(given))}
		r.put("in-a", meta, edge.EntryMetadata{DeliverAt: given}, []byte("0"))
		r.publish("in-a", 1, 3)
		if m := r.expect("out-a", 3)[0].meta; m.GetDeliverAtTime() != want || int64(m.GetEventTime()) != want {
			t.Errorf("%d arrives as %v", given, m)
		}
	}
}

func TestProvenance(t *testing.T) {
	for _, c := range []struct {
		how  Provenance
		want int
	}{{ProvenanceNone, 1}, {ProvenanceID, 2}, {ProvenanceFull, 8}} {
		t.Run(string(c.how), func(t *testing.T) {
			r := newFixture(t, func(o *Options) { o.Routes[0].Provenance = c.how })
			r.put("in-a", &pulsarpb.MessageMetadata{Properties: []*pulsarpb.KeyValue{local.Property("own", "1")}}, edge.EntryMetadata{}, []byte("0"))
			got := r.expect("out-a", 1)[0].messages[0].properties
			if len(got) != c.want || got["own"] != "1" {
				t.Errorf("%v", got)
			}
			if id := r.topic("in-a").IncarnationID() + ":0"; c.how != ProvenanceNone && got["wayside"] != id {
				t.Errorf("%v, want %s", got, id)
			}
		})
	}
}

func TestSchemasAreForwarded(t *testing.T) {
	r := newFixture(t, nil)
	name, _ := edge.ParseTopicName("in-a")
	if _, err := r.broker.Schemas().Register(r.context(), name, edge.Schema{Name: "s", Type: 2, Data: []byte(`{"type":"record","name":"r","fields":[]}`)}, false); err != nil {
		t.Fatal(err)
	}
	version := make([]byte, 8)
	for i := range 30 {
		r.put("in-a", &pulsarpb.MessageMetadata{SchemaVersion: version}, edge.EntryMetadata{Schema: version}, []byte(fmt.Sprint(i)))
	}
	for _, f := range r.expect("out-a", 30) {
		if len(f.meta.GetSchemaVersion()) == 0 {
			t.Errorf("no schema version: %v", f.meta)
		}
	}
	r.cloud.set(func() {
		if s := r.cloud.schemas; len(s) == 0 || string(s[0].GetSchemaData()) != `{"type":"record","name":"r","fields":[]}` || s[0].GetType() != pulsarpb.Schema_Json {
			t.Errorf("%v", s)
		}
	})
}

func TestNothingIsSentBeforePlanIsDurable(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	r.publish("in-a", 0, 300)
	r.store.Fail(errors.New("the disk is gone"))
	r.cloud.set(func() { r.cloud.refuse = nil })
	s := r.status("in-a", inState(api.Waiting))
	if s.Reason != "failed to save the plan: the disk is gone" {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() {
		if held := r.cloud.topics["persistent://public/default/out-a"]; held != nil {
			t.Errorf("the cloud has %d entries, want none", len(held.frames))
		}
	})
	r.store.Fail(nil)
	r.expect("out-a", 300)
	r.awaitDrained("in-a")
	r.status("in-a", inState(api.Connected))
}

// beginTxn opens a transaction that publishes on a topic.
func (r *fixture) beginTxn(topic string) edge.TxnID {
	r.t.Helper()
	var id edge.TxnID
	co, done := r.broker.Coordinator(), make(chan error, 1)
	co.Begin("", time.Minute, func(x edge.TxnID, err error) { id = x; done <- err })
	if err := <-done; err != nil {
		r.t.Fatal(err)
	}
	co.AddTopics(id, []string{topic}, func(err error) { done <- err })
	if err := <-done; err != nil {
		r.t.Fatal(err)
	}
	return id
}

func (r *fixture) endTxn(id edge.TxnID, commit bool) {
	r.t.Helper()
	done := make(chan error, 1)
	r.broker.Coordinator().End(id, commit, func(err error) { done <- err })
	if err := <-done; err != nil {
		r.t.Fatal(err)
	}
}

// Only committed messages are forwarded, in topic order and never past an open transaction. Aborted
// messages and markers are skipped. This also holds across a restart.
func TestOnlyCommittedMessagesAreForwarded(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages, o.BatchBytes = 4, 100<<10 })
	n := 0
	put := func(id *edge.TxnID) {
		entryMeta := edge.EntryMetadata{}
		if id != nil {
			entryMeta.InTxn, entryMeta.Txn = true, *id
		}
		r.put("in-a", &pulsarpb.MessageMetadata{}, entryMeta, []byte(fmt.Sprint(n)))
		n++
	}
	lost := func(id *edge.TxnID) {
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{InTxn: true, Txn: *id}, []byte("lost"))
	}
	put(nil)
	for round := range 6 {
		good, bad := r.beginTxn("in-a"), r.beginTxn("in-a")
		put(&good)
		lost(&bad)
		put(nil)
		lost(&bad)
		put(&good)
		if round == 3 { // open transactions survive the restart
			o := testOptions(r.cloud.url(), Route{From: "in-*", To: "out-{1}", Provenance: ProvenanceNone})
			o.BatchMessages, o.BatchBytes = 4, 100<<10
			r.restart(o)
		}
		if got := texts(r.cloud.frames(t, "out-a", n-3)); got != count(0, n-3) {
			t.Fatalf("round %d: the cloud has %q while transactions are open", round, got)
		}
		if round%2 == 0 {
			r.endTxn(bad, false)
			r.endTxn(good, true)
		} else {
			r.endTxn(good, true)
			r.endTxn(bad, false)
		}
		r.expect("out-a", n)
	}
	if s := r.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Errorf("%+v", s)
	}
}

// A planned batch is resent whole even if the window has become smaller than the batch.
func TestBatchWiderThanTheWindow(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages, o.ReceiptTimeout = 50, time.Minute })
	r.cloud.set(func() {
		r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerNothing }
		r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	payload := make([]byte, 800)
	for range 60 {
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, payload)
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.cloud.until(t, "a batch", func() bool {
		held := r.cloud.topics["persistent://public/default/out-a"]
		return held != nil && len(held.frames) > 0 && len(held.frames[len(held.frames)-1].messages) > 20
	})
	o := r.up.opts
	o.WindowBytes, o.WindowMessages, o.BatchMessages, o.BatchBytes, o.ReceiptTimeout = 3000, 4, 2, 1000, 500*time.Millisecond
	r.cloud.disconnect()
	r.crash()
	r.cloud.set(func() { r.cloud.onSend = nil })
	r.restart(o)
	r.awaitDrained("in-a")
	n := 0
	for _, f := range r.cloud.frames(t, "out-a", 60) {
		n += len(f.messages)
	}
	if n != 60 {
		t.Errorf("got %d messages, want 60", n)
	}
}

func TestUnreadablePlanStartsNewEpoch(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 0, 3)
	first := r.expect("out-a", 3)
	r.awaitDrained("in-a")
	o := r.up.opts
	r.stop()
	r.store = r.store.Reopen()
	corruptPlan(t, r, "in-a", "wayside.uplink.in-any")
	r.restart(o)
	r.publish("in-a", 3, 5)
	if frames := r.expect("out-a", 5); frames[len(frames)-1].producer == first[0].producer {
		t.Errorf("producer name is still %s, want a new one", first[0].producer)
	}
}

// corruptPlan replaces the plan in a cursor by invalid bytes.
func corruptPlan(t *testing.T, r *fixture, topic, subscription string) {
	t.Helper()
	ledger, err := r.store.OpenLog(mustName(t, topic), nil)
	if err != nil {
		t.Fatal(err)
	}
	all, err := ledger.Cursors()
	if err != nil {
		t.Fatal(err)
	}
	state := all[subscription]
	state.Attachment = []byte("what is this")
	saved := make(chan error, 2)
	ledger.SaveCursor(subscription, func() edge.CursorState { return state }, func(err error) { saved <- err })
	ledger.Close(func(err error) { saved <- err })
	for range 2 {
		if err := <-saved; err != nil {
			t.Fatal(err)
		}
	}
}

// Each local partition is forwarded to the cloud partition with the same number.
func TestPartitionsAreMirrored(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.partitions = 3 })
	for i := range 3 {
		r.publish(fmt.Sprint("in-a-partition-", i), 0, 3)
		r.expect(fmt.Sprint("out-a-partition-", i), 3)
	}
}

// Idle topics keep no goroutines, and a new message restarts its forwarder.
func TestManyTopics(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.IdleTimeout = 20 * time.Millisecond })
	const topics = 300
	for i := range topics {
		r.publish(fmt.Sprint("in-", i), 0, 1)
	}
	for i := range topics {
		r.expect(fmt.Sprint("out-", i), 1)
	}
	r.cloud.until(t, "all goroutines to exit", func() bool {
		for _, f := range r.up.forwarders() {
			f.mailbox.mu.Lock()
			running := f.mailbox.running
			f.mailbox.mu.Unlock()
			if running {
				return false
			}
		}
		return len(r.cloud.names) == 0
	})
	r.publish("in-7", 1, 2)
	r.expect("out-7", 2)
}

// putFromDownlink stores a message as a downlink does.
func (r *fixture) putFromDownlink(topic string, i int) {
	r.put(topic, &pulsarpb.MessageMetadata{}, edge.EntryMetadata{Downlink: true}, []byte(fmt.Sprint(i)))
}

// Messages from a downlink are not forwarded. The cursor passes them, but only after earlier
// messages.
func TestDownlinkMessagesAreNotForwarded(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() {
		r.cloud.refuse = func(string) (pulsarpb.ServerError, bool) { return pulsarpb.ServerError_AuthorizationError, true }
	})
	r.putFromDownlink("in-b", 0) // this topic needs no producer
	r.putFromDownlink("in-b", 1)
	left := func(s TopicStatus) bool { return s.Returned == 2 && s.Backlog == 0 } // the backlog is also 0 before the first read
	if s := r.status("in-b", left); s.State != api.Idle {
		t.Errorf("%+v", s)
	}
	r.publish("in-a", 0, 1)
	r.putFromDownlink("in-a", 99)
	r.putFromDownlink("in-a", 98)
	r.publish("in-a", 1, 3)
	if s := r.status("in-a", inState(api.Refused)); s.Backlog != 5 || s.Sent != 0 {
		t.Errorf("the cursor passed an unsent message: %+v", s)
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.expect("out-a", 3)
	if s := r.awaitDrained("in-a"); s.Returned != 2 || s.Sent != 3 {
		t.Errorf("%+v", s)
	}
}

func TestDownlinkMessagesDoNotMoveCursorPastUnconfirmedSend(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.ReceiptTimeout = 2 * time.Second })
	r.publish("in-a", 0, 1)
	r.expect("out-a", 1)
	r.awaitDrained("in-a")
	lost := make(chan struct{}, 100)
	r.cloud.set(func() { r.cloud.onSend = func(*fakeSend) fakeAnswer { lost <- struct{}{}; return answerLoss } })
	r.publish("in-a", 1, 2)
	<-lost
	r.putFromDownlink("in-a", 99)
	r.putFromDownlink("in-a", 98)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.Returned == 2 }); s.Backlog != 3 {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() { r.cloud.onSend = nil })
	r.expect("out-a", 2)
	if s := r.awaitDrained("in-a"); s.Sent != 2 {
		t.Errorf("%+v", s)
	}
}
