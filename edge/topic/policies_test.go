package topic_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

func TestTopicPoliciesOverrideNamespacePolicies(t *testing.T) {
	k := brokertest.New(t, nil)
	one := k.Topic("one")
	two := k.Topic("two")
	if err := k.Broker.CreatePartitions(t.Context(), k.TopicName("p"), 2); err != nil {
		t.Fatal(err)
	}

	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.Producers = new(int64(1)) })
	k.SetPolicies(k.TopicName("two").String(), func(p *catalog.Policies) { p.Producers = new(int64(2)) })
	k.SetPolicies(k.TopicName("p").String(), func(p *catalog.Policies) { p.Producers = new(int64(3)) })

	for n, topic := range map[int]*topic.Topic{1: one, 2: two, 3: k.Topic("p-partition-1")} {
		for range n {
			k.Producer(topic, edge.ProducerOptions{})
		}

		_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		brokertest.WantErr(t, "producer above the limit", err, edge.ErrProducerBusy)
	}

	k.Restart(nil)
	k.Producer(k.Topic("one"), edge.ProducerOptions{})
	_, err := k.Topic("one").AddProducer(t.Context(), edge.ProducerOptions{},
		&brokertest.ProducerEvents{}, &brokertest.Peer{})
	brokertest.WantErr(t, "after a restart", err, edge.ErrProducerBusy)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { *p = catalog.Policies{} })
	k.Producer(k.Topic("one"), edge.ProducerOptions{})
	if err := k.Broker.Delete(t.Context(), k.TopicName("two"), true); err != nil {
		t.Fatal(err)
	}

	if p := k.Broker.Catalog().Effective(k.TopicName("two")); p.Producers != nil {
		t.Error("the topic's policies survived its deletion")
	}
}

func TestConsumerAndSubscriptionLimitPolicies(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.Consumers = new(int64(3))
		p.ConsumersPerSubscription = new(int64(2))
		p.Subscriptions = new(int64(2))
	})

	for range 2 {
		k.Subscribe(topic, brokertest.Subscription("a", edge.Shared))
	}

	try := func(name string) error {
		_, err := topic.Subscribe(t.Context(), brokertest.Subscription(name, edge.Shared),
			&brokertest.Inbox{}, &brokertest.Peer{})
		return err
	}
	brokertest.WantErr(t, "third consumer of a subscription", try("a"), edge.ErrConsumerBusy)
	k.Subscribe(topic, brokertest.Subscription("b", edge.Shared))
	brokertest.WantErr(t, "fourth consumer of the topic", try("b"), edge.ErrConsumerBusy)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.Consumers = nil })
	brokertest.WantErr(t, "a third subscription", try("c"), edge.ErrNotAllowed)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.Subscriptions = nil
		p.AutoSubscriptions = &catalog.AutoSubscriptions{}
	})
	if topic.AutoSubscribes() {
		t.Error("AutoSubscribes = true, want false")
	}

	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{InitialSubscription: "d"},
		&brokertest.ProducerEvents{}, &brokertest.Peer{})
	brokertest.WantErr(t, "an initial subscription", err, edge.ErrNotAllowed)
	k.Producer(topic, edge.ProducerOptions{InitialSubscription: "a"})
}

func TestUnackedLimitPoliciesApplyImmediately(t *testing.T) {
	for name, rule := range map[string]func(p *catalog.Policies, n *int64){
		"each": func(p *catalog.Policies, n *int64) { p.UnackedPerConsumer = n },
		"all":  func(p *catalog.Policies, n *int64) { p.UnackedPerSubscription = n },
	} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("t")
			limit := func(n *int64) {
				k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { rule(p, n) })
			}
			limit(new(int64(4)))
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			k.PublishAll(p, brokertest.Messages(30, nil)...)
			c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
			c.Flow(1_000)
			wantDelivered := func(n int) {
				t.Helper()
				in.Await(t, n)
				st := topic.Stats().Subscriptions["s"]
				if blocked := st.Blocked || st.Consumers[0].Blocked; in.Count() != n || blocked != (n < 30) {
					t.Fatalf("got %d deliveries (blocked %t), want %d", in.Count(), blocked, n)
				}
			}
			wantDelivered(4)
			limit(new(int64(7)))
			wantDelivered(7)
			k.Ack(c, in.All()[0].Entry.Position) // still above half of the limit
			wantDelivered(7)
			limit(new(int64(2)))
			k.Ack(c, in.All()[1].Entry.Position, in.All()[2].Entry.Position, in.All()[3].Entry.Position)
			wantDelivered(7)
			limit(new(int64(0))) // unlimited
			wantDelivered(30)
		})
	}
}

func TestDisabledSubscriptionTypesAreRejected(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	old, _ := k.Subscribe(topic, brokertest.Subscription("old", edge.Exclusive))
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.SubscriptionTypes = &[]string{"Failover", "Key_Shared"}
	})
	base := topic.Name().String()
	for _, x := range []struct {
		topicTypes *[]string
		refused    map[edge.SubscriptionType]bool
	}{
		{
			nil,
			map[edge.SubscriptionType]bool{
				edge.Exclusive: true,
				edge.Shared:    true,
				edge.Failover:  false,
				edge.KeyShared: false,
			},
		},
		{
			&[]string{"Shared"},
			map[edge.SubscriptionType]bool{
				edge.Exclusive: true,
				edge.Shared:    false,
				edge.Failover:  true,
				edge.KeyShared: true,
			},
		},
	} {
		k.SetPolicies(base, func(p *catalog.Policies) { p.SubscriptionTypes = x.topicTypes })

		for kind, refused := range x.refused {
			o := brokertest.Subscription("of "+kind.String(), kind)
			c, err := topic.Subscribe(t.Context(), o, &brokertest.Inbox{Writable: -1}, &brokertest.Peer{})
			if !refused {
				if err != nil {
					t.Fatal(err)
				}

				c.Close()

				continue
			}

			brokertest.WantErr(t, kind.String(), err, edge.ErrNotAllowed)
			if !strings.Contains(err.Error(), "Topic[{"+base+"}] doesn't support "+kind.String()+" sub type!") {
				t.Errorf("unexpected error text %q", err)
			}
		}
	}

	if err := topic.Subscriptions().Create(t.Context(), "admin created", edge.Latest); err != nil {
		t.Error(err)
	}

	own := brokertest.Subscription("system subscription", edge.Exclusive)
	own.System = true
	k.Subscribe(topic, own)
	old.Close()
}

func TestPoliciesRejectMessages(t *testing.T) {
	const now = 1_000_000
	yes := new(true)
	for name, x := range map[string]struct {
		rules catalog.Policies
		m     func(*edge.Message)
		want  error
		text  string
	}{
		"unencrypted, encryption required": {
			catalog.Policies{EncryptionRequired: yes}, nil, edge.ErrBadMessage, "Messages must be encrypted",
		},
		"encrypted": {
			catalog.Policies{EncryptionRequired: yes}, func(m *edge.Message) { m.Meta.Encrypted = true }, nil, "",
		},
		"unencrypted, encryption optional": {catalog.Policies{EncryptionRequired: new(false)}, nil, nil, ""},
		"maximum size":                     {catalog.Policies{MessageSize: new(int64(10))}, nil, nil, ""},
		"larger": {
			catalog.Policies{MessageSize: new(int64(9))}, nil, edge.ErrNotAllowed, "Exceed maximum message size",
		},
		"a large chunk": {
			catalog.Policies{MessageSize: new(int64(9))},
			func(m *edge.Message) { m.Meta.Chunk = edge.Chunk{UUID: "u", Total: 2} },
			nil,
			"",
		},
		"larger without a limit": {catalog.Policies{MessageSize: new(int64(0))}, nil, nil, ""},
		"maximum delay": {
			catalog.Policies{DelayedDelivery: &catalog.DelayedDelivery{Active: true, MaxDelay: 500}},
			func(m *edge.Message) { m.Meta.DeliverAt = now + 500 },
			nil,
			"",
		},
		"delay too long": {
			catalog.Policies{DelayedDelivery: &catalog.DelayedDelivery{Active: true, MaxDelay: 500}},
			func(m *edge.Message) { m.Meta.DeliverAt = now + 501 },
			edge.ErrNotAllowed,
			"Exceeds max allowed delivery delay of 500 milliseconds",
		},
		"delays disabled": {
			catalog.Policies{DelayedDelivery: &catalog.DelayedDelivery{MaxDelay: 500}},
			func(m *edge.Message) { m.Meta.DeliverAt = now + 501 },
			nil,
			"",
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("t")
			p, e := k.Producer(topic, edge.ProducerOptions{Encrypted: true})
			bound, _ := k.Producer(topic, edge.ProducerOptions{System: true, Encrypted: true})
			k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
				p.EncryptionRequired = x.rules.EncryptionRequired
			})
			k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) {
				p.MessageSize = x.rules.MessageSize
				p.DelayedDelivery = x.rules.DelayedDelivery
			})
			m := brokertest.Message("ten bytes.")
			m.Meta.PublishTime = now
			if x.m != nil {
				x.m(&m)
			}

			a := brokertest.Recv(t, brokertest.Send(p, m))
			brokertest.WantErr(t, "publish result", a.Err, x.want)
			if (a.Err != nil && !strings.HasSuffix(a.Err.Error(), ": "+x.text)) || e.CloseErr() != nil {
				t.Errorf("unexpected publish error %q or close error %v", a.Err, e.CloseErr())
			}

			if res := brokertest.Recv(t, brokertest.Send(bound, m)); res.Err != nil {
				t.Errorf("system producer: got %v, want nil", res.Err)
			}
		})
	}
}

func TestRequiredEncryptionClosesAndRejectsProducers(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	_, open := k.Producer(topic, edge.ProducerOptions{})
	_, closed := k.Producer(topic, edge.ProducerOptions{Encrypted: true})
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.EncryptionRequired = new(true) })
	brokertest.Eventually(t, "the unencrypted producer is closed", func() bool { return open.CloseErr() != nil })
	brokertest.WantErr(t, "unencrypted producer", open.CloseErr(), edge.ErrBadRequest)
	if closed.CloseErr() != nil {
		t.Errorf("the encrypting producer was closed with %v", closed.CloseErr())
	}

	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &brokertest.ProducerEvents{}, &brokertest.Peer{})
	brokertest.WantErr(t, "new unencrypted producer", err, edge.ErrBadRequest)
	if !strings.HasSuffix(err.Error(), ": Encryption is required in "+topic.Name().String()) {
		t.Errorf("unexpected error text %q", err)
	}

	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.EncryptionRequired = nil })
	k.Producer(topic, edge.ProducerOptions{})
}

func TestDelayedDeliveryPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		topic := k.Topic("t")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		later := func(meta *edge.EntryMetadata) { meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli() }
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		c.Flow(100)
		wantDelivered := func(n int, when string) {
			t.Helper()
			synctest.Wait()
			if in.Count() != n {
				t.Fatalf("got %d deliveries %s, want %d", in.Count(), when, n)
			}
		}
		publish := func(n int) {
			for range n {
				m := brokertest.Message("late")
				later(&m.Meta)
				brokertest.Recv(t, brokertest.Send(p, m))
			}
		}
		publish(3)
		wantDelivered(0, "with a delay")
		k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) {
			p.DelayedDelivery = &catalog.DelayedDelivery{}
		})
		wantDelivered(3, "after disabling delays")
		publish(2)
		wantDelivered(5, "without delays")
		k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) {
			p.DelayedDelivery = &catalog.DelayedDelivery{Active: true}
		})
		publish(2)
		wantDelivered(5, "with delays again")
		k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) { p.DelayedDelivery = nil })
		wantDelivered(5, "with the broker's default")
		k.Stop()
	})
}
