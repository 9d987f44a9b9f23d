package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/memory"
)

// The uplink's backlog must not expire, however long the outage lasts.
func TestAgePoliciesSkipProtectedSubscriptions(t *testing.T) {
	for name, rule := range map[string]func(*catalog.Policies){
		"ttl": func(p *catalog.Policies) { p.TTL = new(int64(60)) },
		"evict": func(p *catalog.Policies) {
			p.BacklogAge = &catalog.BacklogQuota{Time: 60, Policy: catalog.QuotaEvict}
		},
		"hold": func(p *catalog.Policies) {
			p.BacklogAge = &catalog.BacklogQuota{Time: 60, Policy: catalog.QuotaHold}
		},
	} {
		t.Run(name, func(t *testing.T) {
			now := &brokertest.FakeClock{}
			k := brokertest.New(t, func(o *broker.Options) {
				o.Clock = now.Time
				brokertest.WithSystemSubscriptions(o)
			})
			topic := k.Topic("aged")
			client, in := k.Subscribe(topic, brokertest.Subscription("client", edge.Exclusive))
			k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
			expiring, also := k.Subscribe(topic, brokertest.Subscription("up!", edge.Exclusive))
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			k.PublishAll(p, brokertest.Messages(3, func(_ int, m *edge.Message) {
				m.Meta.ReceiveTime = now.Time().UnixMilli()
			})...)
			if name == "hold" { // only the protected subscription keeps a backlog
				client.Flow(3)
				expiring.Flow(3)
				in.Await(t, 3)
				also.Await(t, 3)
				k.Ack(client, in.From(0)...)
				k.Ack(expiring, also.From(0)...)
			}

			k.SetPolicies(topic.Name().String(), rule)
			now.Advance(time.Hour)
			k.Broker.RunMaintenance(0)
			_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{},
				&brokertest.ProducerEvents{}, &brokertest.Peer{})
			if err != nil {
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

func TestUnsubscribeWithUnforwardedBacklogNeedsForce(t *testing.T) {
	k := brokertest.New(t, brokertest.WithSystemSubscriptions)
	topic := k.Topic("waits")
	c, _ := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "a")
	if err := c.Unsubscribe(t.Context(), false); !errors.Is(err, edge.ErrUnforwardedBacklog) {
		t.Errorf("%v", err)
	}

	if err := c.Unsubscribe(t.Context(), true); err != nil {
		t.Error(err)
	}
}

// No subscription receives a marker, so one on a routed topic would be acknowledged and never forwarded.
func TestMarkerIsRefusedOnRoutedTopic(t *testing.T) {
	k := brokertest.New(t, brokertest.WithSystemSubscriptions)
	topic := k.Topic("routed")
	k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	m := brokertest.Message("reading")
	m.Meta.Producer = p.Name()
	m.Meta.Marker = 10
	if res := brokertest.Recv(t, brokertest.Send(p, m)); !errors.Is(res.Err, edge.ErrNotAllowed) {
		t.Errorf("got %v, want ErrNotAllowed", res.Err)
	}
}

func TestClientsCannotCrowdOutInternalSubscriptions(t *testing.T) {
	k := brokertest.New(t, brokertest.WithSystemSubscriptions)
	topic := k.Topic("full")
	k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) {
		p.Subscriptions = new(int64(1))
		p.Consumers = new(int64(1))
	})
	k.Subscribe(topic, brokertest.Subscription("client", edge.Exclusive))
	o := brokertest.Subscription("up", edge.Exclusive)
	o.System = true
	k.Subscribe(topic, o)
}

// Generated producer names are predictable, so a client can publish under one in advance.
func TestGeneratedProducerNameHasNoHistory(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.Topic("names")
	first, _ := k.Producer(topic, edge.ProducerOptions{})
	next := fmt.Sprint(strings.TrimSuffix(first.Name(), "0"), 1)
	squatter, _ := k.Producer(topic, edge.ProducerOptions{Name: next, UserProvided: true})
	k.PublishAll(squatter, brokertest.Messages(3, func(i int, m *edge.Message) {
		m.Meta.Producer = next
		m.Meta.SequenceID = int64(100 + i)
	})...)
	squatter.Close(nil)
	if p, _ := k.Producer(topic, edge.ProducerOptions{}); p.Name() != next || p.LastSequence() != -1 {
		t.Errorf("producer %s starts after sequence %d, want %s and -1", p.Name(), p.LastSequence(), next)
	}
}

func TestClientsCannotWriteTransactionMarkers(t *testing.T) {
	k := brokertest.New(t, nil)
	p, _ := k.Producer(k.Topic("markers"), edge.ProducerOptions{})
	answer := make(chan error, 1)
	p.Publish(edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: 21, InTxn: true}, Data: []byte("x")},
		func(_ edge.Receipt, err error) { answer <- err })
	if err := <-answer; !errors.Is(err, edge.ErrNotAllowed) || !strings.Contains(err.Error(), "marker") {
		t.Errorf("got %v, want the marker refused", err)
	}
}

func TestSubscriptionOfAnotherOwnerIsNotDescribedAsTheUplink(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.SystemSubscription = func(edge.TopicName, string) edge.SystemSubscription {
			return edge.SystemSubscription{Protected: true, Active: true, Owner: "the test listener"}
		}
	})
	topic := k.Topic("owned")
	c, _ := k.Subscribe(topic, brokertest.Subscription("owned", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "a")
	errs := []error{c.Unsubscribe(t.Context(), false), c.Unsubscribe(t.Context(), true)}
	c.Close()
	p.Close(nil)

	for _, err := range append(errs, k.Broker.Delete(t.Context(), topic.Name(), false)) {
		if text := fmt.Sprint(err); !strings.Contains(text, "the test listener") || strings.Contains(text, "uplink") {
			t.Errorf("got %v, want a refusal that names only the owner", err)
		}
	}
}

func TestMQTTProducerNameIsReservedAndNeverEvicted(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.Deduplication = true
		o.Memory = memory.NewLimiter(4 << 20)
	})
	topic := k.Topic("names")
	o := edge.ProducerOptions{Name: edge.MQTTProducer, UserProvided: true}
	_, err := topic.AddProducer(t.Context(), o, &brokertest.ProducerEvents{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrNotAllowed) {
		t.Errorf("a client got %v, want ErrNotAllowed", err)
	}

	o.System = true
	client := func(i int) edge.ProducerOptions {
		return edge.ProducerOptions{Name: fmt.Sprintf("%01000d", i), UserProvided: true}
	}
	for _, o := range []edge.ProducerOptions{o, client(0)} {
		p, _ := k.Producer(topic, o)
		k.PublishAll(p, brokertest.Messages(1, func(_ int, m *edge.Message) {
			m.Meta.Producer = o.Name
			m.Meta.SequenceID = 7
		})...)
		p.Close(nil)
	}

	for i := range 1000 {
		p, _ := k.Producer(topic, client(i+1))
		p.Close(nil)
	}

	own, _ := k.Producer(topic, o)
	if other, _ := k.Producer(topic, client(0)); own.LastSequence() != 7 || other.LastSequence() != -1 {
		t.Errorf("last sequence IDs are %d and %d, want 7 and an evicted client",
			own.LastSequence(), other.LastSequence())
	}
}

func TestSuspendedSubscriptionKeepsItsBacklogAndCollectsNothing(t *testing.T) {
	options := func(o *broker.Options) {
		o.KeepAcked = 0
		o.SystemSubscription = func(edge.TopicName, string) edge.SystemSubscription {
			return edge.SystemSubscription{Protected: true, TrackGaps: true}
		}
	}
	k := brokertest.NewOn(t, brokertest.NewMemStore(), options)
	topic := k.Topic("t")
	brokertest.WantErr(t, "create", topic.Subscriptions().Create(t.Context(), "up", edge.Earliest), nil)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	kept := k.PublishAll(p, brokertest.Messages(10, brokertest.HundredBytes)...)
	brokertest.WantErr(t, "suspend", topic.Subscriptions().Suspend(t.Context(), "up"), nil)
	k.SetQuota(500) // even the kept backlog exceeds it

	for range 2 {
		k.Broker.RunMaintenance(0)
		p, _ = k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(30, brokertest.HundredBytes)...)
		brokertest.Eventually(t, "the later messages are trimmed", func() bool {
			k.Broker.RunMaintenance(0)
			return topic.Stats().Entries == 10 && k.Broker.Summaries()[0].BacklogBytes == 1000
		})
		s := topic.SubscriptionStats("up")
		if s.Backlog != 10 || s.BacklogBytes != 1000 || topic.Subscriptions().BacklogMessages(t.Context(), "up") != 10 {
			t.Fatalf("got %+v, want a backlog of 10", s)
		}

		k.Restart(options)
		topic = k.Topic("t")
	}

	k.SetQuota(1 << 20)
	brokertest.WantErr(t, "resume", topic.Subscriptions().Resume(t.Context(), "up"), nil)
	p, _ = k.Producer(topic, edge.ProducerOptions{})
	want := append(kept, k.Publish(p, "new")...)
	if n := topic.Subscriptions().BacklogMessages(t.Context(), "up"); n != 11 {
		t.Errorf("backlog is %d, want 11", n)
	}

	c, in := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	c.Flow(100)
	in.Await(t, 11)
	if got := in.From(0); !slices.Equal(got, want) || c.HasGaps() {
		t.Errorf("got %v and gaps %v, want %v and none", got, c.Gaps(), want)
	}
}

func TestMessagesBetweenTwoKeptBacklogsAreNoBacklog(t *testing.T) {
	options := func(o *broker.Options) { o.KeepAcked = 0 }
	k := brokertest.NewOn(t, brokertest.NewMemStore(), func(o *broker.Options) { o.KeepAcked = 1 << 20 })
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})

	for _, name := range []string{"b", "a"} {
		brokertest.WantErr(t, "create",
			topic.Subscriptions().Create(t.Context(), name, topic.Ledgers().End().Next()), nil)
		k.PublishAll(p, brokertest.Messages(10, brokertest.HundredBytes)...)
		brokertest.WantErr(t, "suspend", topic.Subscriptions().Suspend(t.Context(), name), nil)
		k.PublishAll(p, brokertest.Messages(30, brokertest.HundredBytes)...)
		brokertest.WantErr(t, "roll", topic.Subscriptions().Create(t.Context(), "roll", edge.Earliest), nil)
		// the subscription prevents the trim
		brokertest.WantErr(t, "roll", topic.Retention().TrimNow(t.Context(), false), nil)
		brokertest.WantErr(t, "roll", topic.Subscriptions().DeleteSystem(t.Context(), "roll"), nil)
	}

	if n := k.Broker.Summaries()[0].BacklogBytes; n != 2000 {
		t.Errorf("the backlog is %d bytes, want 2000", n)
	}

	k.Restart(options)
	topic = k.Topic("t")
	brokertest.WantErr(t, "trim", topic.Retention().TrimNow(t.Context(), false), nil)
	st := topic.Stats()
	if st.Entries != 20 || st.Subscriptions["a"].Backlog != 10 || st.Subscriptions["b"].Backlog != 10 {
		t.Errorf("got %+v, want only the ledgers of the two backlogs of 10", st)
	}
}

func TestRejectedMessagesOutliveOtherAcknowledgedOnes(t *testing.T) {
	k := brokertest.NewOn(t, brokertest.NewMemStore(), func(o *broker.Options) { o.KeepAcked = 0 })
	rejected := k.Topic("wayside.rejected")
	other := k.Topic("t")
	p, _ := k.Producer(rejected, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(10, brokertest.HundredBytes)...)
	p, _ = k.Producer(other, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(10, brokertest.HundredBytes)...)
	brokertest.Eventually(t, "the other topic is trimmed", func() bool {
		k.Broker.RunMaintenance(0)
		return other.Stats().Entries == 0
	})
	brokertest.WantErr(t, "trim", rejected.Retention().TrimNow(t.Context(), false), nil)
	if n := rejected.Stats().Entries; n != 10 {
		t.Errorf("%d rejected messages are left, want 10", n)
	}
}
