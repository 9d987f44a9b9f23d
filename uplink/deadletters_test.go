package uplink

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/local"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func testContext(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

// crash stops the uplink without waiting for receipts, and reopens the store.
func (r *fixture) crash() {
	ctx, cancel := testContext(0)
	cancel()
	_ = r.up.Close(ctx)
	_ = r.broker.Close(r.context())
	_ = r.store.Close()
	r.up = nil
	r.store = r.store.Reopen()
}

// deadLetters reads n messages from the dead letter topic.
func (r *fixture) deadLetters(n int) []wire.Message {
	r.t.Helper()
	got := make(receiver, 1000)
	c, err := r.topic("wayside.dlq").Subscribe(r.context(), edge.SubscribeOptions{Name: "look", Epoch: -1, Start: &edge.Earliest}, got, local.Peer)
	if err != nil {
		r.t.Fatal(err)
	}
	defer c.Close()
	c.Flow(1000)
	var all []wire.Message
	for range n {
		d := <-got
		d.Lease.Release()
		m, err := wire.ParseMessage(d.Entry.Data)
		if err != nil {
			r.t.Fatal(err)
		}
		all = append(all, m)
	}
	return all
}

func reasonOf(t *testing.T, m *wire.Message) string {
	var meta pulsarpb.MessageMetadata
	if err := proto.Unmarshal(m.Metadata, &meta); err != nil {
		t.Fatal(err)
	}
	for _, p := range meta.Properties {
		if p.GetKey() == "wayside.dlq.reason" {
			return p.GetValue()
		}
	}
	return ""
}

// Only the oversized message is dead-lettered, even if it was part of a batch.
func TestTooLargeMessageIsDeadLettered(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages = 6 })
	r.cloud.set(func() {
		r.cloud.maxMessageSize = 2000
		r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	r.publish("in-a", 0, 4)
	large := make([]byte, 3000)
	r.put("in-a", &pulsarpb.MessageMetadata{PartitionKey: proto.String("key")}, edge.EntryMetadata{}, large)
	r.publish("in-a", 5, 30)
	r.cloud.set(func() { r.cloud.refuse = nil })
	frames := r.cloud.frames(t, "out-a", 29)
	if got := texts(frames); got != count(0, 4)+" "+count(5, 30) {
		t.Errorf("the cloud has %q", got)
	}
	if s := r.awaitDrained("in-a"); s.DeadLetters != 1 {
		t.Errorf("%+v", s)
	}
	m := r.deadLetters(1)[0]
	if reason := reasonOf(t, &m); reason != "the message exceeds the cloud's size limit" || len(m.Payload) != len(large) || string(m.PartitionKey) != "key" {
		t.Errorf("%q: %d bytes, key %q", reason, len(m.Payload), m.PartitionKey)
	}
}

func TestUndecodableEntriesAreDeadLettered(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 0, 1)
	key := &pulsarpb.EncryptionKeys{Key: proto.String("k"), Value: []byte("v")}
	r.put("in-a", &pulsarpb.MessageMetadata{EncryptionKeys: []*pulsarpb.EncryptionKeys{key}, NumMessagesInBatch: proto.Int32(1), Compression: pulsarpb.CompressionType_LZ4.Enum()},
		edge.EntryMetadata{Encrypted: true, Batch: true}, []byte("sealed"))
	three := int32(3)
	r.put("in-a", &pulsarpb.MessageMetadata{NumMessagesInBatch: &three}, edge.EntryMetadata{Messages: 3, Batch: true}, []byte("no batch at all"))
	r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, []byte("1"))
	frames := r.expect("out-a", 2)
	if last := frames[1].meta.GetSequenceId(); last != 5 {
		t.Errorf("sequence ID is %d, want 5", last)
	}
	if s := r.awaitDrained("in-a"); s.DeadLetters != 2 {
		t.Errorf("%+v", s)
	}
	all := r.deadLetters(2)
	if reason := reasonOf(t, &all[0]); !strings.Contains(reason, "encrypted batch") || string(all[0].Payload) != "sealed" || all[0].EncryptionKeys != 1 {
		t.Errorf("%q: %+v", reason, all[0])
	}
	if reason := reasonOf(t, &all[1]); reason == "" || all[1].Batch {
		t.Errorf("%q: %+v", reason, all[1])
	}
	inner, err := wire.ParseMessage(all[1].Payload)
	if err != nil || string(inner.Payload) != "no batch at all" {
		t.Errorf("%v: %+v", err, inner)
	}
}

// The client detects an oversized batch only when it closes it. No later batch may overtake it.
func TestBatchFoundTooLargeLate(t *testing.T) {
	r := newFixture(t, func(o *Options) {
		o.BatchMessages, o.BatchBytes, o.Routes[0].Provenance = 10, 100<<10, ProvenanceNone
	})
	r.cloud.set(func() {
		r.cloud.maxMessageSize = 3000
		r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	sizes := []int{284, 30} // batches just too large with their header, and small ones
	for i := range 100 {
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, fmt.Appendf(nil, "%-*d", sizes[i/10%2], i))
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	s := r.awaitDrained("in-a")
	if s.Repeated != 0 || s.DeadLetters != 0 {
		t.Errorf("%+v", s)
	}
	if got := strings.Fields(texts(r.cloud.frames(t, "out-a", 100))); strings.Join(got, " ") != count(0, 100) {
		t.Errorf("the cloud has %v", got)
	}
}

// The cloud refuses a message with an error that the official client does not report.
func TestRefusedMessageIsDeadLettered(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() {
		r.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if s.sequence == 2 {
				return answerRefusal
			}
			return answerReceipt
		}
	})
	r.publish("in-a", 0, 5)
	frames := r.cloud.frames(t, "out-a", 4)
	if got := texts(frames); got != "0 1 3 4" {
		t.Errorf("the cloud has %q", got)
	}
	m := r.deadLetters(1)[0]
	if reason := reasonOf(t, &m); reason != "the cloud refused a send with NotAllowedError: by script" {
		t.Errorf("%q", reason)
	}
}

// Processing an entry again, as after a crash before the cursor is saved, does not duplicate its
// dead letter.
func TestDeadLetterIsStoredOnce(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	key := &pulsarpb.EncryptionKeys{Key: proto.String("k"), Value: []byte("v")}
	r.put("in-a", &pulsarpb.MessageMetadata{EncryptionKeys: []*pulsarpb.EncryptionKeys{key}, NumMessagesInBatch: proto.Int32(1), Compression: pulsarpb.CompressionType_LZ4.Enum()},
		edge.EntryMetadata{Encrypted: true, Batch: true}, []byte("sealed"))
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 })
	o := r.up.opts
	name := "wayside.uplink.in-any"
	r.restart(o)
	if err := r.topic("in-a").Subscriptions().Reset(r.context(), name, edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 })
	deadLetterTopic, _ := edge.ParseTopicName("wayside.dlq")
	for _, rec := range r.broker.Summaries() {
		if rec.Name == deadLetterTopic && rec.Entries != 1 {
			t.Errorf("got %d dead letters, want 1", rec.Entries)
		}
	}
}

// createDeadLetters publishes ten messages of which the cloud refuses three, and an encrypted
// batch. allow ends the refusals.
func createDeadLetters(t *testing.T, r *fixture) (allow func()) {
	t.Helper()
	bad := map[int64]bool{2: true, 5: true, 7: true}
	r.cloud.set(func() {
		r.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if bad[s.sequence] {
				return answerRefusal
			}
			return answerReceipt
		}
	})
	r.publish("in-a", 0, 10)
	key := &pulsarpb.EncryptionKeys{Key: proto.String("k"), Value: []byte("v")}
	r.put("in-a", &pulsarpb.MessageMetadata{EncryptionKeys: []*pulsarpb.EncryptionKeys{key}, NumMessagesInBatch: proto.Int32(1), Compression: pulsarpb.CompressionType_LZ4.Enum()},
		edge.EntryMetadata{Encrypted: true, Batch: true}, []byte("sealed"))
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 4 && s.Backlog == 0 })
	return func() { r.cloud.set(func() { clear(bad) }) }
}

func (r *fixture) list(q api.DeadLetterQuery) api.DeadLetterPage {
	r.t.Helper()
	if q.Limit == 0 {
		q.Limit = 100
	}
	page, err := r.up.DeadLetters(r.context(), q)
	if err != nil {
		r.t.Fatal(err)
	}
	return page
}

func idsOf(page api.DeadLetterPage) (ids []string) {
	for i := range page.Messages {
		ids = append(ids, page.Messages[i].ID)
	}
	return ids
}

// Dead letters are listed by page, across all dead letter topics, and can be filtered by reason.
func TestListDeadLetters(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.Routes[0].DeadLetterTopic = "parked-{1}" })
	createDeadLetters(t, r)
	all := r.list(api.DeadLetterQuery{})
	if len(all.Messages) != 4 || all.Next != "" {
		t.Fatalf("%+v", all)
	}
	m := all.Messages[1]
	if m.Index != "5" || m.DeadLetterTopic != "persistent://public/default/parked-a" || m.Topic != "persistent://public/default/in-a" ||
		m.Target != "persistent://public/default/out-a" || m.Reason != "the cloud refused a send with NotAllowedError: by script" || m.Size != 1 || m.NotRetryable != "" || m.Downlink {
		t.Errorf("%+v", m)
	}
	if s := all.Messages[3]; !strings.Contains(s.Reason, "encrypted batch") || s.NotRetryable != "it is encrypted end to end" || s.Size != 6 {
		t.Errorf("%+v", s)
	}
	var paged []string
	q := api.DeadLetterQuery{Limit: 1}
	for range 4 {
		page := r.list(q)
		paged = append(paged, idsOf(page)...)
		q.At, q.From = page.NextTopic, page.Next
	}
	if !reflect.DeepEqual(paged, idsOf(all)) || q.From != "" {
		t.Errorf("pages have %v, then %q", paged, q.From)
	}
	if got := r.list(api.DeadLetterQuery{From: paged[2]}); !reflect.DeepEqual(idsOf(got), paged[2:]) {
		t.Errorf("from %s: %v", paged[2], idsOf(got))
	}
	if got := r.list(api.DeadLetterQuery{Reason: "encrypted", Topic: "parked-a"}); !reflect.DeepEqual(idsOf(got), paged[3:]) {
		t.Errorf("by reason: %v", idsOf(got))
	}
	shown, err := r.up.DeadLetter(r.context(), "", paged[0])
	if err != nil || shown.Payload != "2" || shown.Key != "k2" || shown.Properties["wayside.dlq.route"] != "in-any" {
		t.Errorf("%+v, %v", shown, err)
	}
	var requestErr api.RequestError
	for _, id := range []string{"x", "1", "-1:0", "999:0"} {
		if _, err := r.up.DeadLetter(r.context(), "", id); !errors.As(err, &requestErr) {
			t.Errorf("%s: %v", id, err)
		}
	}
}

// A retry reaches the target even after a higher index, and removes the dead letter only after the
// receipt. A failed retry keeps it.
func TestRetryDeadLetter(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.Routes[0].Provenance = ProvenanceID })
	allow := createDeadLetters(t, r)
	ids := idsOf(r.list(api.DeadLetterQuery{}))
	retry := func(id string) (string, error) {
		target, _, err := r.up.RetryDeadLetter(r.context(), "", id)
		return target, err
	}
	if _, err := retry(ids[0]); err == nil || err.Error() != "the cloud refused it with NotAllowedError: by script" {
		t.Errorf("retry while the cloud refuses: %v", err)
	}
	if _, err := retry(ids[3]); err == nil || !strings.Contains(err.Error(), "cannot be retried") {
		t.Errorf("retry of an encrypted batch: %v", err)
	}
	if err := r.up.Pause(r.context(), "in-any"); err != nil {
		t.Fatal(err)
	}
	if _, err := retry(ids[0]); err == nil || !strings.Contains(err.Error(), "paused") {
		t.Errorf("while paused: %v", err)
	}
	if err := r.up.Resume(r.context(), ""); err != nil {
		t.Fatal(err)
	}
	allow()
	for _, id := range []string{ids[2], ids[0]} {
		if target, err := retry(id); err != nil || target != "persistent://public/default/out-a" {
			t.Fatalf("%s: %q, %v", id, target, err)
		}
	}
	frames := r.cloud.frames(t, "out-a", 9)
	if got := texts(frames); got != "0 1 3 4 6 8 9 7 2" {
		t.Errorf("the cloud has %q", got)
	}
	last := frames[len(frames)-1]
	if m := last.messages[0]; m.key != "k2" || m.properties["wayside"] != r.topic("in-a").IncarnationID()+":2" || len(m.properties) != 1 {
		t.Errorf("%+v", m)
	}
	if frames[7].producer == last.producer {
		t.Error("two retries used the same producer name")
	}
	if got := idsOf(r.list(api.DeadLetterQuery{})); !reflect.DeepEqual(got, []string{ids[1], ids[3]}) {
		t.Errorf("remaining dead letters are %v of %v", got, ids)
	}
	if _, err := retry(ids[0]); err == nil || !strings.Contains(err.Error(), "dead letter "+ids[0]+" not found") {
		t.Errorf("second retry: %v", err)
	}
	if err := r.up.DropDeadLetters(r.context(), "", []string{ids[1], "7777:1"}); err == nil || len(r.list(api.DeadLetterQuery{}).Messages) != 2 {
		t.Errorf("drop with one unknown ID: %v", err)
	}
	if err := r.up.DropDeadLetters(r.context(), "", []string{ids[1], ids[3]}); err != nil {
		t.Fatal(err)
	}
	if left := r.list(api.DeadLetterQuery{}); len(left.Messages) != 0 {
		t.Errorf("remaining dead letters: %+v", left)
	}
}

// A retry without a receipt keeps the dead letter. The next retry does not duplicate the message.
func TestRetryDeadLetterWithoutReceipt(t *testing.T) {
	r := newFixture(t, nil)
	allow := createDeadLetters(t, r)
	allow()
	ids := idsOf(r.list(api.DeadLetterQuery{}))
	r.cloud.set(func() {
		r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerNothing }
	})
	_, linkDown, err := r.up.RetryDeadLetter(r.context(), "", ids[0])
	if err == nil || !linkDown || !strings.Contains(err.Error(), "timed out waiting for a receipt") {
		t.Errorf("%v, %v", linkDown, err)
	}
	if left := r.list(api.DeadLetterQuery{}); len(left.Messages) != 4 {
		t.Errorf("got %d dead letters, want 4", len(left.Messages))
	}
	r.cloud.set(func() { r.cloud.onSend = nil })
	if _, _, err := r.up.RetryDeadLetter(r.context(), "", ids[0]); err != nil {
		t.Error(err)
	}
	if got := texts(r.cloud.frames(t, "out-a", 8)); got != "0 1 3 4 6 8 9 2" {
		t.Errorf("the cloud has %q", got)
	}
	r.cloud.stop()
	if _, linkDown, err := r.up.RetryDeadLetter(r.context(), "", ids[1]); err == nil || !linkDown || !strings.Contains(err.Error(), "cannot be reached") {
		t.Errorf("without a cloud: %v, %v", linkDown, err)
	}
}

// A precompressed message keeps its payload and key when it is dead-lettered and retried.
func TestLargeCompressedDeadLetterIsRetriedIntact(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.maxMessageSize = 1 << 20 })
	payload := make([]byte, 2*precompressAbove)
	_, _ = rand.Read(payload) // it never fails
	r.sendZstd("in-a", &pulsarpb.MessageMetadata{PartitionKey: new("k")}, payload)
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 && s.Backlog == 0 })

	r.cloud.set(func() { r.cloud.maxMessageSize = 5 << 20 })
	o := r.up.opts
	o.ReceiptTimeout = DefaultOptions().ReceiptTimeout
	r.restart(o) // the client learns the limit when it connects
	if _, _, err := r.up.RetryDeadLetter(r.context(), "", idsOf(r.list(api.DeadLetterQuery{}))[0]); err != nil {
		t.Fatal(err)
	}
	frames := r.cloud.frames(t, "out-a", 1)
	if got := messagesOf(frames)[0]; got.payload != string(payload) || got.key != "k" || frames[0].meta.EncryptionKeys != nil || frames[0].meta.EncryptionParam != nil {
		t.Errorf("the cloud has %d bytes with the header %v", len(got.payload), frames[0].meta)
	}
}
