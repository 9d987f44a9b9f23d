package broker_test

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
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// numbered returns a message with the given sequence ID.
func numbered(sequence int64) edge.Message {
	m := message("x")
	m.Meta.SequenceID, m.Meta.HighestSequenceID = sequence, sequence
	return m
}

func (k *kit) send(p *topic.Producer, m edge.Message) edge.Receipt {
	k.Helper()
	m.Meta.Producer = p.Name()
	res := recv(k.T, send(p, m))
	if res.err != nil {
		k.Fatal(res.err)
	}
	return res.Receipt
}

func TestGeneratedProducerNamesAreEvictedFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("fills the table of producer names twice")
	}
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	to := k.topic("names")
	named := func(name string) *topic.Producer {
		p, _ := k.producer(to, edge.ProducerOptions{Name: name, UserProvided: true})
		return p
	}
	for _, name := range []string{"kept", "idle"} {
		p := named(name)
		k.send(p, numbered(5))
		p.Close(nil)
	}
	fill := func(n int, o edge.ProducerOptions) {
		prefix := o.Name
		for i := range n {
			if o.UserProvided {
				o.Name = fmt.Sprint(prefix, i)
			}
			p, _ := k.producer(to, o)
			m := numbered(0)
			m.Meta.Producer = p.Name()
			p.Publish(m, func(edge.Receipt, error) {})
			p.Close(nil)
		}
		barrier(t, k, to)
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
	k := newKit(t, dedup(true))
	p, _ := k.producer(k.topic("switch"), edge.ProducerOptions{Name: "p"})
	k.send(p, numbered(7))
	k.restart(dedup(false))
	p, _ = k.producer(k.topic("switch"), edge.ProducerOptions{Name: "p"})
	k.send(p, numbered(0)) // the device has restarted
	k.restart(dedup(true))
	p, _ = k.producer(k.topic("switch"), edge.ProducerOptions{Name: "p"})
	if p.LastSequence() != -1 {
		t.Errorf("last sequence = %d, want -1", p.LastSequence())
	}
	if r := k.send(p, numbered(1)); r.Duplicate {
		t.Fatal("a new message was dropped as a duplicate")
	}
}

func TestFailedAppendFailsPendingAddProducer(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("failing")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.store.Hold()
	k.store.Fail(errors.New("no space"))
	sent := send(p, message("a"))
	e := &producerEvents{}
	created := goErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessFence}, e, &peer{})
		return err
	})
	eventually(t, "the producer is registered", func() bool {
		st := topic.Stats()
		return len(st.Publishers) == 1 && st.Publishers[0].Access == edge.AccessFence
	})
	k.store.Release()
	if err := recv(t, created); !errors.Is(err, edge.ErrStorage) {
		t.Fatalf("AddProducer: got %v, want ErrStorage", err)
	}
	if a := recv(t, sent); a.err == nil {
		t.Fatal("a failed write got a receipt")
	}
	if reason := e.closeErr(); reason != nil {
		t.Errorf("the listener of a rejected producer was closed with %v", reason)
	}
	k.store.Fail(nil)
}

// The caller may reuse the listener for a retry, so a failed AddProducer must not call it.
func TestFencingDuringAddProducerSkipsListener(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("kicked")
	k.store.Hold()
	e := &producerEvents{}
	created := goErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessExclusive}, e, &peer{})
		return err
	})
	eventually(t, "the producer is registered", func() bool { return len(topic.Stats().Publishers) == 1 })
	fenced := goErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessFence}, &producerEvents{}, &peer{})
		return err
	})
	eventually(t, "the fencing producer is registered", func() bool {
		st := topic.Stats()
		return len(st.Publishers) == 1 && st.Publishers[0].Access == edge.AccessFence
	})
	k.store.Release()
	if err := recv(t, created); !errors.Is(err, edge.ErrFenced) {
		t.Errorf("first AddProducer: got %v, want ErrFenced", err)
	}
	if err := recv(t, fenced); err != nil {
		t.Fatal(err)
	}
	if reason := e.closeErr(); reason != nil {
		t.Errorf("the listener was closed with %v, want no call", reason)
	}
}

// Rejecting a resend while the original is in flight would make the client resend in a loop.
func TestResentMessageWaitsForFirstOutcome(t *testing.T) {
	const n = 4000
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	to := k.topic("t")
	resend := func(p *topic.Producer) <-chan publishResult {
		answers := make(chan publishResult, n)
		for i := range int64(n) {
			m := numbered(i)
			m.Meta.Producer = p.Name()
			p.Publish(m, func(r edge.Receipt, err error) { answers <- publishResult{r, err} })
		}
		return answers
	}
	k.store.Hold() // simulate a slow commit
	p := meterProducer(k, to)
	first := resend(p)
	p.Close(nil) // the connection drops
	second := resend(meterProducer(k, to))
	select {
	case a := <-second:
		t.Fatalf("the resend was answered before the original was stored: %+v", a)
	default:
	}
	k.store.Release()
	for i := range n {
		if a := recv(t, first); a.err != nil || a.Duplicate {
			t.Fatalf("message %d: %+v, %v", i, a, a.err)
		}
		if a := recv(t, second); a.err != nil || !a.Duplicate {
			t.Fatalf("resend of message %d: %+v, %v", i, a, a.err)
		}
	}
	if stored := to.Stats().Entries; stored != n {
		t.Errorf("%d entries are stored, want one per message", stored)
	}
}

func TestResentMessageGetsNoReceiptIfItsFirstWriteFails(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	p := meterProducer(k, k.topic("t"))

	k.store.Hold()
	k.store.Fail(errors.New("input/output error"))
	defer k.store.Fail(nil)
	original := send(p, numbered(0))
	resent := send(p, numbered(0))
	k.store.Release()

	if a := recv(t, original); !errors.Is(a.err, edge.ErrStorage) {
		t.Fatalf("the original: got %v, want ErrStorage", a.err)
	}
	if a := recv(t, resent); a.err == nil {
		t.Errorf("the resend got the receipt %+v, but nothing is stored", a.Receipt)
	}
}

// A device that restarts its sequence IDs under the same name has all new messages dropped as
// duplicates, so the broker must warn about it.
func TestProducerThatRestartsItsSequenceIsLogged(t *testing.T) {
	var log bytes.Buffer
	k := newKit(t, func(o *broker.Options) {
		o.Deduplication = true
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	to := k.topic("t")
	run := func(from func(p *topic.Producer) int64) (duplicates int) {
		p := meterProducer(k, to)
		defer p.Close(nil)
		for i := range int64(100) {
			if k.send(p, numbered(from(p)+i)).Duplicate {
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
	if log.Len() > 0 || k.broker.Stats().Duplicates != 0 {
		t.Errorf("%d duplicates, log: %s", k.broker.Stats().Duplicates, log.String())
	}
	if n := run(func(*topic.Producer) int64 { return 0 }); n != 100 {
		t.Errorf("%d messages were dropped after the sequence restarted, want 100", n)
	}
	if n := k.broker.Stats().Duplicates; n != 100 {
		t.Errorf("Duplicates = %d, want 100", n)
	}
	text := log.String()
	if strings.Count(text, "\n") != 1 || !strings.Contains(text, "producer=meter") || !strings.Contains(text, to.Name().String()) {
		t.Errorf("want one log line with the producer and the topic, got: %s", text)
	}
}

func TestDeduplicationPolicyAppliesToConnectedProducers(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("dedup")
	p, _ := k.producer(topic, edge.ProducerOptions{Name: "meter", UserProvided: true})
	same := func() bool {
		m := message("x")
		m.Meta.Producer, m.Meta.SequenceID, m.Meta.HighestSequenceID = "meter", 7, 7
		res := recv(t, send(p, m))
		if res.err != nil {
			t.Fatal(res.err)
		}
		return res.Duplicate
	}
	if first, second := same(), same(); first || second {
		t.Fatal("duplicate dropped with deduplication off")
	}
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Deduplication = new(true) })
	if first, second := same(), same(); first || !second {
		t.Error("want only the second message dropped with deduplication on")
	}
	k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.Deduplication = new(false) })
	if first, second := same(), same(); first || second {
		t.Error("duplicate dropped although the topic policy disables deduplication")
	}
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { *p = catalog.Policies{} })
}
