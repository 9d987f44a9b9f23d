package uplink

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/internal/local"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func testContext(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

// crash forgets the uplink without a last word to the store.
func (r *fixture) crash() {
	ctx, cancel := testContext(0)
	cancel()
	_ = r.up.Close(ctx)
	_ = r.broker.Close(r.context())
	_ = r.store.Close()
	r.up = nil
	r.store = r.store.Reopen()
}

// parked reads what is on the parking topic.
func (r *fixture) parked(n int) []wire.Message {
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

// A message that is too large for the cloud is set aside, alone, also out of a batch.
func TestTooLargeIsParked(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages = 6 })
	r.cloud.set(func() {
		r.cloud.largest = 2000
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
	if s := r.settled("in-a"); s.DeadLetters != 1 {
		t.Errorf("%+v", s)
	}
	m := r.parked(1)[0]
	if reason := reasonOf(t, &m); reason != "larger than the cloud takes" || len(m.Payload) != len(large) || string(m.PartitionKey) != "key" {
		t.Errorf("%q: %d bytes, key %q", reason, len(m.Payload), m.PartitionKey)
	}
}

// What cannot be opened is set aside as it is.
func TestSealedAndBrokenAreParked(t *testing.T) {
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
		t.Errorf("sequence %d behind an entry of one and one of three", last)
	}
	if s := r.settled("in-a"); s.DeadLetters != 2 {
		t.Errorf("%+v", s)
	}
	all := r.parked(2)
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

// The client finds a batch too large only when it closes it. No later batch may overtake it.
func TestBatchFoundTooLargeLate(t *testing.T) {
	r := newFixture(t, func(o *Options) {
		o.BatchMessages, o.BatchBytes, o.Routes[0].Provenance = 10, 100<<10, ProvenanceNone
	})
	r.cloud.set(func() {
		r.cloud.largest = 3000
		r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	sizes := []int{284, 30} // batches just too large with their header, and small ones
	for i := range 100 {
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, fmt.Appendf(nil, "%-*d", sizes[i/10%2], i))
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	s := r.settled("in-a")
	if s.Repeated != 0 || s.DeadLetters != 0 {
		t.Errorf("%+v", s)
	}
	if got := strings.Fields(texts(r.cloud.frames(t, "out-a", 100))); strings.Join(got, " ") != count(0, 100) {
		t.Errorf("the cloud has %v", got)
	}
}

// The cloud refuses a message with an error that the client keeps to itself.
func TestRefusedMessageIsParked(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() {
		r.cloud.judge = func(s *fakeSend) fakeAnswer {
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
	m := r.parked(1)[0]
	if reason := reasonOf(t, &m); reason != "the cloud refused a send with NotAllowedError: by script" {
		t.Errorf("%q", reason)
	}
}

// A crash between parking and the cursor's save does not park twice.
func TestParkingTwiceIsDropped(t *testing.T) {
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
	park, _ := edge.ParseTopicName("wayside.dlq")
	for _, rec := range r.broker.Summaries() {
		if rec.Name == park && rec.Entries != 1 {
			t.Errorf("%d entries are parked", rec.Entries)
		}
	}
}
