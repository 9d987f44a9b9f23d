package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
)

// withSystemSubscriptions protects subscriptions whose names start with "up". Names that end in "!"
// allow expiry.
func withSystemSubscriptions(o *broker.Options) {
	o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
		return edge.SystemSubscription{Protected: strings.HasPrefix(name, "up"), AllowExpiry: strings.HasSuffix(name, "!")}
	}
}

// The uplink's backlog must not expire, however long the outage lasts.
func TestAgePoliciesSkipProtectedSubscriptions(t *testing.T) {
	for name, rule := range map[string]func(*catalog.Policies){
		"ttl":   func(p *catalog.Policies) { p.TTL = new(int64(60)) },
		"evict": func(p *catalog.Policies) { p.BacklogAge = &catalog.BacklogQuota{Time: 60, Policy: catalog.QuotaEvict} },
		"hold":  func(p *catalog.Policies) { p.BacklogAge = &catalog.BacklogQuota{Time: 60, Policy: catalog.QuotaHold} },
	} {
		t.Run(name, func(t *testing.T) {
			now := &fakeClock{}
			k := newKit(t, func(o *broker.Options) { o.Clock = now.time; withSystemSubscriptions(o) })
			topic := k.topic("aged")
			client, in := k.subscribe(topic, subscription("client", edge.Exclusive))
			k.subscribe(topic, subscription("up", edge.Exclusive))
			expiring, also := k.subscribe(topic, subscription("up!", edge.Exclusive))
			p, _ := k.producer(topic, edge.ProducerOptions{})
			k.publishAll(p, messages(3, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
			if name == "hold" { // only the protected subscription keeps a backlog
				client.Flow(3)
				expiring.Flow(3)
				in.await(t, 3)
				also.await(t, 3)
				k.ack(client, in.from(0)...)
				k.ack(expiring, also.from(0)...)
			}
			k.setPolicies(topic.Name().String(), rule)
			now.advance(time.Hour)
			k.broker.RunMaintenance(0)
			if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); err != nil {
				t.Errorf("AddProducer: %v", err)
			}
			for sub, want := range map[string]int64{"client": 0, "up": 3, "up!": 0} {
				if n := topic.Stats().Subscriptions[sub].Backlog; n != want {
					t.Errorf("%s: backlog = %d, want %d", sub, n, want)
				}
			}
		})
	}
}

// An idle topic with an unforwarded backlog must not be loaded for expiry in every round.
func TestTopicWithProtectedBacklogIsLoadedOnce(t *testing.T) {
	now := &fakeClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = now.time; withSystemSubscriptions(o) })
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	topic := k.topic("waits")
	c, _ := k.subscribe(topic, subscription("up", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(3, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
	p.Close(nil)
	c.Close()
	now.advance(time.Hour)
	k.broker.RunMaintenance(3 * time.Minute)
	for round, want := range []int{1, 0, 0} {
		k.broker.RunMaintenance(0)
		if n := len(k.broker.OpenTopics()); n != want {
			t.Errorf("round %d: %d topics are loaded, want %d", round, n, want)
		}
		k.broker.RunMaintenance(3 * time.Minute)
	}
	if n := k.topic("waits").Stats().Subscriptions["up"].Backlog; n != 3 {
		t.Errorf("backlog = %d, want 3", n)
	}
}

func TestUnsubscribeWithUnforwardedBacklogNeedsForce(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	topic := k.topic("waits")
	c, _ := k.subscribe(topic, subscription("up", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a")
	if err := c.Unsubscribe(t.Context(), false); !errors.Is(err, edge.ErrUnforwardedBacklog) {
		t.Errorf("%v", err)
	}
	if err := c.Unsubscribe(t.Context(), true); err != nil {
		t.Error(err)
	}
}

// No subscription receives a marker, so one on a routed topic would be acknowledged and never forwarded.
func TestMarkerIsRefusedOnRoutedTopic(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	topic := k.topic("routed")
	k.subscribe(topic, subscription("up", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	m := message("reading")
	m.Meta.Producer, m.Meta.Marker = p.Name(), 10
	if res := recv(t, send(p, m)); !errors.Is(res.err, edge.ErrNotAllowed) {
		t.Errorf("got %v, want ErrNotAllowed", res.err)
	}
}

func TestClientsCannotCrowdOutInternalSubscriptions(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	topic := k.topic("full")
	k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.Subscriptions, p.Consumers = new(int64(1)), new(int64(1)) })
	k.subscribe(topic, subscription("client", edge.Exclusive))
	o := subscription("up", edge.Exclusive)
	o.System = true
	k.subscribe(topic, o)
}

// Generated producer names are predictable, so a client can publish under one in advance.
func TestGeneratedProducerNameHasNoHistory(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.topic("names")
	first, _ := k.producer(topic, edge.ProducerOptions{})
	next := fmt.Sprint(strings.TrimSuffix(first.Name(), "0"), 1)
	squatter, _ := k.producer(topic, edge.ProducerOptions{Name: next, UserProvided: true})
	k.publishAll(squatter, messages(3, func(i int, m *edge.Message) { m.Meta.Producer, m.Meta.SequenceID = next, int64(100+i) })...)
	squatter.Close(nil)
	if p, _ := k.producer(topic, edge.ProducerOptions{}); p.Name() != next || p.LastSequence() != -1 {
		t.Errorf("producer %s starts after sequence %d, want %s and -1", p.Name(), p.LastSequence(), next)
	}
}

func TestClientsCannotWriteTransactionMarkers(t *testing.T) {
	k := newKit(t, nil)
	p, _ := k.producer(k.topic("markers"), edge.ProducerOptions{})
	answer := make(chan error, 1)
	p.Publish(edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: 21, InTxn: true}, Data: []byte("x")}, func(_ edge.Receipt, err error) { answer <- err })
	if err := <-answer; !errors.Is(err, edge.ErrNotAllowed) || !strings.Contains(err.Error(), "marker") {
		t.Errorf("got %v, want the marker refused", err)
	}
}

func TestSubscriptionOfAnotherOwnerIsNotDescribedAsTheUplink(t *testing.T) {
	k := newKit(t, func(o *broker.Options) {
		o.SystemSubscription = func(edge.TopicName, string) edge.SystemSubscription {
			return edge.SystemSubscription{Protected: true, Active: true, Owner: "the test listener"}
		}
	})
	topic := k.topic("owned")
	c, _ := k.subscribe(topic, subscription("owned", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a")
	errs := []error{c.Unsubscribe(t.Context(), false), c.Unsubscribe(t.Context(), true)}
	c.Close()
	p.Close(nil)
	for _, err := range append(errs, k.broker.Delete(t.Context(), topic.Name(), false)) {
		if text := fmt.Sprint(err); !strings.Contains(text, "the test listener") || strings.Contains(text, "uplink") {
			t.Errorf("got %v, want a refusal that names only the owner", err)
		}
	}
}

func TestMQTTProducerNameIsReservedAndNeverEvicted(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication, o.Memory = true, memory.NewLimiter(4<<20) })
	topic := k.topic("names")
	o := edge.ProducerOptions{Name: edge.MQTTProducer, UserProvided: true}
	if _, err := topic.AddProducer(t.Context(), o, &producerEvents{}, &peer{}); !errors.Is(err, edge.ErrNotAllowed) {
		t.Errorf("a client got %v, want ErrNotAllowed", err)
	}
	o.System = true
	client := func(i int) edge.ProducerOptions {
		return edge.ProducerOptions{Name: fmt.Sprintf("%01000d", i), UserProvided: true}
	}
	for _, o := range []edge.ProducerOptions{o, client(0)} {
		p, _ := k.producer(topic, o)
		k.publishAll(p, messages(1, func(_ int, m *edge.Message) { m.Meta.Producer, m.Meta.SequenceID = o.Name, 7 })...)
		p.Close(nil)
	}
	for i := range 1000 {
		p, _ := k.producer(topic, client(i+1))
		p.Close(nil)
	}
	own, _ := k.producer(topic, o)
	if other, _ := k.producer(topic, client(0)); own.LastSequence() != 7 || other.LastSequence() != -1 {
		t.Errorf("last sequence IDs are %d and %d, want 7 and an evicted client", own.LastSequence(), other.LastSequence())
	}
}

// fillHiddenLog opens a hidden log and appends one entry of the given size.
func (k *kit) fillHiddenLog(name edge.TopicName, size int, cursors ...string) {
	k.Helper()
	l, err := k.store.OpenLog(name, cursors)
	if err == nil {
		done := make(chan error, 1)
		l.Append(edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: make([]byte, size)}, func(_ edge.Entry, err error) { done <- err })
		err = recv(k.T, done)
	}
	if err != nil {
		k.Fatal(err)
	}
}

func TestHiddenLogsAreNotTopics(t *testing.T) {
	k := newKit(t, nil)
	k.fillHiddenLog(edge.QueueLogName("test", "1"), 100, "c")
	k.fillHiddenLog(edge.TableLogName("test"), 100)
	k.restart(func(o *broker.Options) { o.KeepAcked, o.WhenFull = 0, broker.FullDropOldest })
	k.setQuota(50)
	k.broker.RunMaintenance(time.Hour)
	if n := len(k.broker.Names("")) + len(k.broker.Summaries()) + len(k.broker.OpenTopics()); n != 0 {
		t.Errorf("the broker lists %v and has loaded %d topics", k.broker.Summaries(), len(k.broker.OpenTopics()))
	}
	if st := k.store.Summaries(); len(st) != 2 || st[0].BacklogBytes != 100 || st[1].Bytes != 100 {
		t.Errorf("the store has %+v, want both logs unchanged", st)
	}
}

func TestQueuesCountTowardTheQuotaButTablesNotTowardKeepAcked(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 300 * edgetest.MemRollAfter })
	k.fillHiddenLog(edge.TableLogName("test"), 300*edgetest.MemRollAfter)
	topic := k.topic("acked")
	p, events := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(2*edgetest.MemRollAfter, hundredBytes)...)
	k.setQuota(1000)
	k.broker.RunMaintenance(0)
	barrier(t, k, topic)
	if entries, _, _ := topic.Ledgers().Totals(); entries != 2*edgetest.MemRollAfter || events.closeErr() != nil {
		t.Errorf("%d entries are stored and the producer got %v, want no effect of the table", entries, events.closeErr())
	}
	k.subscribe(topic, subscription("s", edge.Exclusive))
	k.publishAll(p, messages(5, hundredBytes)...)
	k.fillHiddenLog(edge.QueueLogName("test", "1"), 1000, "c")
	k.broker.RunMaintenance(0)
	eventually(t, "the producer is closed", func() bool { return errors.Is(events.closeErr(), edge.ErrQuotaHold) })
}

func TestSuspendedSubscriptionKeepsItsBacklogAndCollectsNothing(t *testing.T) {
	options := func(o *broker.Options) {
		o.KeepAcked = 0
		o.SystemSubscription = func(edge.TopicName, string) edge.SystemSubscription {
			return edge.SystemSubscription{Protected: true, TrackGaps: true}
		}
	}
	k := newKitOn(t, newMemStore(), options)
	topic := k.topic("t")
	wantErr(t, "create", topic.Subscriptions().Create(t.Context(), "up", edge.Earliest), nil)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	kept := k.publishAll(p, messages(10, hundredBytes)...)
	wantErr(t, "suspend", topic.Subscriptions().Suspend(t.Context(), "up"), nil)
	k.setQuota(500) // even the kept backlog exceeds it
	for range 2 {
		k.broker.RunMaintenance(0)
		p, _ = k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, messages(30, hundredBytes)...)
		eventually(t, "the later messages are trimmed", func() bool {
			k.broker.RunMaintenance(0)
			return topic.Stats().Entries == 10 && k.broker.Summaries()[0].BacklogBytes == 1000
		})
		if s := topic.SubscriptionStats("up"); s.Backlog != 10 || s.BacklogBytes != 1000 || topic.Subscriptions().BacklogMessages(t.Context(), "up") != 10 {
			t.Fatalf("got %+v, want a backlog of 10", s)
		}
		k.restart(options)
		topic = k.topic("t")
	}
	k.setQuota(1 << 20)
	wantErr(t, "resume", topic.Subscriptions().Resume(t.Context(), "up"), nil)
	p, _ = k.producer(topic, edge.ProducerOptions{})
	want := append(kept, k.publish(p, "new")...)
	if n := topic.Subscriptions().BacklogMessages(t.Context(), "up"); n != 11 {
		t.Errorf("backlog is %d, want 11", n)
	}
	c, in := k.subscribe(topic, subscription("up", edge.Exclusive))
	c.Flow(100)
	in.await(t, 11)
	if got := in.from(0); !slices.Equal(got, want) || c.HasGaps() {
		t.Errorf("got %v and gaps %v, want %v and none", got, c.Gaps(), want)
	}
}

func TestMessagesBetweenTwoKeptBacklogsAreNoBacklog(t *testing.T) {
	options := func(o *broker.Options) { o.KeepAcked = 0 }
	k := newKitOn(t, newMemStore(), func(o *broker.Options) { o.KeepAcked = 1 << 20 })
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	for _, name := range []string{"b", "a"} {
		wantErr(t, "create", topic.Subscriptions().Create(t.Context(), name, topic.Ledgers().End().Next()), nil)
		k.publishAll(p, messages(10, hundredBytes)...)
		wantErr(t, "suspend", topic.Subscriptions().Suspend(t.Context(), name), nil)
		k.publishAll(p, messages(30, hundredBytes)...)
		wantErr(t, "roll", topic.Subscriptions().Create(t.Context(), "roll", edge.Earliest), nil)
		wantErr(t, "roll", topic.Retention().TrimNow(t.Context(), false), nil) // the subscription prevents the trim
		wantErr(t, "roll", topic.Subscriptions().DeleteSystem(t.Context(), "roll"), nil)
	}
	if n := k.broker.Summaries()[0].BacklogBytes; n != 2000 {
		t.Errorf("the backlog is %d bytes, want 2000", n)
	}
	k.restart(options)
	topic = k.topic("t")
	wantErr(t, "trim", topic.Retention().TrimNow(t.Context(), false), nil)
	if st := topic.Stats(); st.Entries != 20 || st.Subscriptions["a"].Backlog != 10 || st.Subscriptions["b"].Backlog != 10 {
		t.Errorf("got %+v, want only the ledgers of the two backlogs of 10", st)
	}
}

func TestRejectedMessagesOutliveOtherAcknowledgedOnes(t *testing.T) {
	k := newKitOn(t, newMemStore(), func(o *broker.Options) { o.KeepAcked = 0 })
	rejected, other := k.topic("wayside.rejected"), k.topic("t")
	p, _ := k.producer(rejected, edge.ProducerOptions{})
	k.publishAll(p, messages(10, hundredBytes)...)
	p, _ = k.producer(other, edge.ProducerOptions{})
	k.publishAll(p, messages(10, hundredBytes)...)
	eventually(t, "the other topic is trimmed", func() bool {
		k.broker.RunMaintenance(0)
		return other.Stats().Entries == 0
	})
	wantErr(t, "trim", rejected.Retention().TrimNow(t.Context(), false), nil)
	if n := rejected.Stats().Entries; n != 10 {
		t.Errorf("%d rejected messages are left, want 10", n)
	}
}
