package topic_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/edge/topic"
)

// numbered returns a message with the given sequence ID.
func numbered(sequence int64) edge.Message {
	m := brokertest.Message("x")
	m.Meta.SequenceID = sequence
	m.Meta.HighestSequenceID = sequence
	return m
}

func mustSend(k *brokertest.Kit, p *topic.Producer, m edge.Message) edge.Receipt {
	k.Helper()
	m.Meta.Producer = p.Name()
	res := brokertest.Recv(k.T, brokertest.Send(p, m))
	if res.Err != nil {
		k.Fatal(res.Err)
	}

	return res.Receipt
}

func TestGeneratedProducerNamesAreEvictedFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("fills the table of producer names twice")
	}

	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	to := k.Topic("names")
	named := func(name string) *topic.Producer {
		p, _ := k.Producer(to, edge.ProducerOptions{Name: name, UserProvided: true})
		return p
	}
	for _, name := range []string{"kept", "idle"} {
		p := named(name)
		mustSend(k, p, numbered(5))
		p.Close(nil)
	}

	fill := func(n int, o edge.ProducerOptions) {
		prefix := o.Name
		for i := range n {
			if o.UserProvided {
				o.Name = fmt.Sprint(prefix, i)
			}

			p, _ := k.Producer(to, o)
			m := numbered(0)
			m.Meta.Producer = p.Name()
			p.Publish(m, func(edge.Receipt, error) {})
			p.Close(nil)
		}

		brokertest.Barrier(t, k, to)
	}
	fill(edge.MaxSequences+3_000, edge.ProducerOptions{})
	idle := named("idle")
	if idle.LastSequence() != 5 {
		t.Fatalf("generated names evicted a user-provided name: last sequence = %d, want 5", idle.LastSequence())
	}

	idle.Close(nil)
	fill(edge.MaxSequences/2, edge.ProducerOptions{Name: "x", UserProvided: true})
	named("idle").Close(nil)
	fill(edge.MaxSequences/2, edge.ProducerOptions{Name: "y", UserProvided: true})
	if p := named("idle"); p.LastSequence() != 5 {
		t.Fatalf("the most recently used name was evicted: last sequence = %d, want 5", p.LastSequence())
	}

	if p := named("kept"); p.LastSequence() != -1 {
		t.Fatalf("the oldest name was not evicted: last sequence = %d, want -1", p.LastSequence())
	}
}

// Publishing with deduplication off discards the producer's stored sequence ID.
func TestPublishWithoutDeduplicationResetsSequence(t *testing.T) {
	dedup := func(on bool) func(*broker.Options) {
		return func(o *broker.Options) { o.Deduplication = on }
	}
	k := brokertest.New(t, dedup(true))
	p, _ := k.Producer(k.Topic("switch"), edge.ProducerOptions{Name: "p"})
	mustSend(k, p, numbered(7))
	k.Restart(dedup(false))
	p, _ = k.Producer(k.Topic("switch"), edge.ProducerOptions{Name: "p"})
	mustSend(k, p, numbered(0)) // the device has restarted
	k.Restart(dedup(true))
	p, _ = k.Producer(k.Topic("switch"), edge.ProducerOptions{Name: "p"})
	if p.LastSequence() != -1 {
		t.Errorf("last sequence = %d, want -1", p.LastSequence())
	}

	if r := mustSend(k, p, numbered(1)); r.Duplicate {
		t.Fatal("a new message was dropped as a duplicate")
	}
}

func TestFailedAppendFailsPendingAddProducer(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("failing")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Store.Hold()
	k.Store.Fail(errors.New("no space"))
	sent := brokertest.Send(p, brokertest.Message("a"))
	e := &brokertest.ProducerEvents{}
	created := brokertest.GoErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessFence},
			e, &brokertest.Peer{})
		return err
	})
	brokertest.Eventually(t, "the producer is registered", func() bool {
		st := topic.Stats()
		return len(st.Publishers) == 1 && st.Publishers[0].Access == edge.AccessFence
	})
	k.Store.Release()
	if err := brokertest.Recv(t, created); !errors.Is(err, edge.ErrStorage) {
		t.Fatalf("AddProducer: got %v, want ErrStorage", err)
	}

	if a := brokertest.Recv(t, sent); a.Err == nil {
		t.Fatal("a failed write got a receipt")
	}

	if reason := e.CloseErr(); reason != nil {
		t.Errorf("the listener of a rejected producer was closed with %v", reason)
	}

	k.Store.Fail(nil)
}

// The caller may reuse the listener for a retry, so a failed AddProducer must not call it.
func TestFencingDuringAddProducerSkipsListener(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("kicked")
	k.Store.Hold()
	e := &brokertest.ProducerEvents{}
	created := brokertest.GoErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessExclusive},
			e, &brokertest.Peer{})
		return err
	})
	brokertest.Eventually(t, "the producer is registered", func() bool { return len(topic.Stats().Publishers) == 1 })
	fenced := brokertest.GoErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessFence},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		return err
	})
	brokertest.Eventually(t, "the fencing producer is registered", func() bool {
		st := topic.Stats()
		return len(st.Publishers) == 1 && st.Publishers[0].Access == edge.AccessFence
	})
	k.Store.Release()
	if err := brokertest.Recv(t, created); !errors.Is(err, edge.ErrFenced) {
		t.Errorf("first AddProducer: got %v, want ErrFenced", err)
	}

	if err := brokertest.Recv(t, fenced); err != nil {
		t.Fatal(err)
	}

	if reason := e.CloseErr(); reason != nil {
		t.Errorf("the listener was closed with %v, want no call", reason)
	}
}

// Rejecting a resend while the original is in flight would make the client resend in a loop.
func TestResentMessageWaitsForFirstOutcome(t *testing.T) {
	const n = 4000
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	to := k.Topic("t")
	resend := func(p *topic.Producer) <-chan brokertest.PublishResult {
		answers := make(chan brokertest.PublishResult, n)
		for i := range int64(n) {
			m := numbered(i)
			m.Meta.Producer = p.Name()
			p.Publish(m, func(r edge.Receipt, err error) { answers <- brokertest.PublishResult{Receipt: r, Err: err} })
		}

		return answers
	}
	k.Store.Hold() // simulate a slow commit
	p := meterProducer(k, to)
	first := resend(p)
	p.Close(nil) // the connection drops
	second := resend(meterProducer(k, to))
	select {
	case a := <-second:
		t.Fatalf("the resend was answered before the original was stored: %+v", a)
	default:
	}

	k.Store.Release()

	for i := range n {
		if a := brokertest.Recv(t, first); a.Err != nil || a.Duplicate {
			t.Fatalf("message %d: %+v, %v", i, a, a.Err)
		}

		if a := brokertest.Recv(t, second); a.Err != nil || !a.Duplicate {
			t.Fatalf("resend of message %d: %+v, %v", i, a, a.Err)
		}
	}

	if stored := to.Stats().Entries; stored != n {
		t.Errorf("%d entries are stored, want one per message", stored)
	}
}

func TestResentMessageGetsNoReceiptIfItsFirstWriteFails(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	p := meterProducer(k, k.Topic("t"))

	k.Store.Hold()
	k.Store.Fail(errors.New("input/output error"))
	defer k.Store.Fail(nil)

	original := brokertest.Send(p, numbered(0))
	resent := brokertest.Send(p, numbered(0))
	k.Store.Release()

	if a := brokertest.Recv(t, original); !errors.Is(a.Err, edge.ErrStorage) {
		t.Fatalf("the original: got %v, want ErrStorage", a.Err)
	}

	if a := brokertest.Recv(t, resent); a.Err == nil {
		t.Errorf("the resend got the receipt %+v, but nothing is stored", a.Receipt)
	}
}

// A device that restarts its sequence IDs under the same name has all new messages dropped as
// duplicates, so the broker must warn about it.
func TestProducerThatRestartsItsSequenceIsLogged(t *testing.T) {
	var log bytes.Buffer
	k := brokertest.New(t, func(o *broker.Options) {
		o.Deduplication = true
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	to := k.Topic("t")
	run := func(from func(p *topic.Producer) int64) (duplicates int) {
		p := meterProducer(k, to)
		defer p.Close(nil)

		for i := range int64(100) {
			if mustSend(k, p, numbered(from(p)+i)).Duplicate {
				duplicates++
			}
		}

		return duplicates
	}
	next := func(p *topic.Producer) int64 { return p.LastSequence() + 1 }

	for range 2 { // client libraries continue from the last sequence ID
		if n := run(next); n != 0 {
			t.Errorf("%d new messages were dropped, want 0", n)
		}
	}

	if log.Len() > 0 || k.Broker.Stats().Duplicates != 0 {
		t.Errorf("%d duplicates, log: %s", k.Broker.Stats().Duplicates, log.String())
	}

	if n := run(func(*topic.Producer) int64 { return 0 }); n != 100 {
		t.Errorf("%d messages were dropped after the sequence restarted, want 100", n)
	}

	if n := k.Broker.Stats().Duplicates; n != 100 {
		t.Errorf("Duplicates = %d, want 100", n)
	}

	text := log.String()
	if strings.Count(text, "\n") != 1 || !strings.Contains(text, "producer=meter") ||
		!strings.Contains(text, to.Name().String()) {
		t.Errorf("want one log line with the producer and the topic, got: %s", text)
	}
}

func TestDeduplicationPolicyAppliesToConnectedProducers(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("dedup")
	p, _ := k.Producer(topic, edge.ProducerOptions{Name: "meter", UserProvided: true})
	same := func() bool {
		m := brokertest.Message("x")
		m.Meta.Producer = "meter"
		m.Meta.SequenceID = 7
		m.Meta.HighestSequenceID = 7
		res := brokertest.Recv(t, brokertest.Send(p, m))
		if res.Err != nil {
			t.Fatal(res.Err)
		}

		return res.Duplicate
	}
	if first, second := same(), same(); first || second {
		t.Fatal("duplicate dropped with deduplication off")
	}

	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.Deduplication = new(true) })
	if first, second := same(), same(); first || !second {
		t.Error("want only the second message dropped with deduplication on")
	}

	k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) { p.Deduplication = new(false) })
	if first, second := same(), same(); first || second {
		t.Error("duplicate dropped although the topic policy disables deduplication")
	}

	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { *p = catalog.Policies{} })
}

// producerAs adds a producer of a role to the topic t.
func producerAs(k *brokertest.Kit, role, name string, deduplicate bool) *topic.Producer {
	k.Helper()
	o := edge.ProducerOptions{Name: name, UserProvided: true, Deduplicate: deduplicate}
	p, err := k.Topic("t").AddProducer(k.Context(), o, &brokertest.ProducerEvents{}, inproc.Peer{Role: role})
	if err != nil {
		k.Fatal(err)
	}

	return p
}

// wantStores publishes a sequence ID and checks whether that stores a message.
func wantStores(k *brokertest.Kit, p *topic.Producer, sequence int64, want bool) {
	k.Helper()
	m := brokertest.Message("x")
	m.Meta.Producer = p.Name()
	m.Meta.SequenceID = sequence
	done := make(chan error, 1)
	p.Publish(m, func(r edge.Receipt, err error) {
		if err == nil && r.Duplicate == want {
			err = fmt.Errorf("sequence ID %d: duplicate is %v", sequence, r.Duplicate)
		}

		done <- err
	})
	if err := brokertest.Recv(k.T, done); err != nil {
		k.Fatal(err)
	}
}

func TestProducerNameBelongsToItsRole(t *testing.T) {
	k := brokertest.New(t, nil)
	wantStores(k, producerAs(k, "other", "pump", true), 1000, true)
	wantStores(k, producerAs(k, "owner", "pump", true), 1, true)
	k.Restart(nil)

	for _, name := range []string{"pump", edge.ProducerKey("owner", "pump")} {
		producerAs(k, "other", name, false) // without deduplication, a producer drops the sequence of its name
	}

	owner := producerAs(k, "owner", "pump", true)
	wantStores(k, owner, 1, false)
	wantStores(k, owner, 2, true)
}

func TestRoleContinuesASequenceThatHasNoRole(t *testing.T) {
	k := brokertest.New(t, nil)
	wantStores(k, producerAs(k, "", "pump", true), 5, true)
	k.Restart(nil)
	wantStores(k, producerAs(k, "other", "pump", true), 1000, true)
	owner := producerAs(k, "owner", "pump", true)
	wantStores(k, owner, 5, false)
	wantStores(k, owner, 6, true)
}

func TestRoleWithManyProducerNamesLosesItsOwn(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	owner := producerAs(k, "owner", "pump", true)
	wantStores(k, owner, 1, true)
	owner.Close(nil)

	for i := range edge.MaxSequences {
		producerAs(k, "other", fmt.Sprint(i), true).Close(nil)
	}

	wantStores(k, producerAs(k, "owner", "pump", true), 1, false)
}

func TestDuplicateOfInFlightMessageIsDetected(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.Topic("dedup")
	p, _ := k.Producer(topic, edge.ProducerOptions{Name: "p"})
	numbered := func(s, h int64) edge.Message {
		m := brokertest.Message("x")
		m.Meta.Producer = "p"
		m.Meta.SequenceID = s
		m.Meta.HighestSequenceID = h

		return m
	}
	k.Store.Hold()
	first := brokertest.Send(p, numbered(5, 7))
	again := brokertest.Send(p, numbered(6, 6)) // while the first is in flight
	next := brokertest.Send(p, numbered(8, 8))
	k.Store.Release()
	if a := brokertest.Recv(t, first); a.Err != nil || a.Duplicate {
		t.Fatalf("first: %+v", a)
	}

	if a := brokertest.Recv(t, again); a.Err != nil || !a.Duplicate {
		t.Fatalf("within the first batch: got %+v, want a duplicate", a)
	}

	if a := brokertest.Recv(t, next); a.Err != nil || a.Duplicate {
		t.Fatalf("next: %+v", a)
	}

	p.Close(nil)
	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	p, _ = k.Producer(k.Topic("dedup"), edge.ProducerOptions{Name: "p"})
	if p.LastSequence() != 8 {
		t.Fatalf("last sequence after reload = %d, want 8", p.LastSequence())
	}
}

func TestChunksShareASequence(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	p, _ := k.Producer(k.Topic("chunks"), edge.ProducerOptions{Name: "p"})
	chunk := func(id int32) brokertest.PublishResult {
		m := brokertest.Message("x")
		m.Meta.Producer = "p"
		m.Meta.SequenceID = 3
		m.Meta.HighestSequenceID = 3
		m.Meta.Chunk = edge.Chunk{UUID: "u", ID: id, Total: 3}

		return brokertest.Recv(t, brokertest.Send(p, m))
	}

	for id := range int32(3) {
		if a := chunk(id); a.Err != nil || a.Duplicate {
			t.Fatalf("chunk %d: %+v", id, a)
		}
	}

	for id := range int32(3) {
		if a := chunk(id); !a.Duplicate {
			t.Errorf("chunk %d was stored again", id)
		}
	}
}

// meterProducer adds a producer with the user-provided name "meter".
func meterProducer(k *brokertest.Kit, topic *topic.Topic) *topic.Producer {
	p, _ := k.Producer(topic, edge.ProducerOptions{Name: "meter", UserProvided: true})
	return p
}
