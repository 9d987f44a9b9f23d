package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// setPolicies updates the policies of a namespace or topic.
func (k *kit) setPolicies(of string, change func(*catalog.Policies)) {
	k.Helper()
	if err := k.broker.UpdatePolicies(k.Context(), of, func(p *catalog.Policies) error { change(p); return nil }); err != nil {
		k.Fatal(err)
	}
}

const defaultNamespace = "public/default"

// fakeClock is a wall clock that moves only when advance is called.
type fakeClock struct{ passed atomic.Int64 }

func (c *fakeClock) time() time.Time { return time.Unix(2_000_000_000, c.passed.Load()) }

func (c *fakeClock) advance(d time.Duration) { c.passed.Add(int64(d)) }

func TestTopicPoliciesOverrideNamespacePolicies(t *testing.T) {
	k := newKit(t, nil)
	one, two := k.topic("one"), k.topic("two")
	if err := k.broker.CreatePartitions(t.Context(), k.name("p"), 2); err != nil {
		t.Fatal(err)
	}
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Producers = new(int64(1)) })
	k.setPolicies(k.name("two").String(), func(p *catalog.Policies) { p.Producers = new(int64(2)) })
	k.setPolicies(k.name("p").String(), func(p *catalog.Policies) { p.Producers = new(int64(3)) })
	for n, topic := range map[int]*topic.Topic{1: one, 2: two, 3: k.topic("p-partition-1")} {
		for range n {
			k.producer(topic, edge.ProducerOptions{})
		}
		_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{})
		wantErr(t, "producer above the limit", err, edge.ErrProducerBusy)
	}
	k.restart(nil)
	k.producer(k.topic("one"), edge.ProducerOptions{})
	_, err := k.topic("one").AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{})
	wantErr(t, "after a restart", err, edge.ErrProducerBusy)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { *p = catalog.Policies{} })
	k.producer(k.topic("one"), edge.ProducerOptions{})
	if err := k.broker.Delete(t.Context(), k.name("two"), true); err != nil {
		t.Fatal(err)
	}
	if p := k.broker.Catalog().Effective(k.name("two")); p.Producers != nil {
		t.Error("the topic's policies survived its deletion")
	}
}

func TestConsumerAndSubscriptionLimitPolicies(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("t")
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
		p.Consumers, p.ConsumersPerSubscription, p.Subscriptions = new(int64(3)), new(int64(2)), new(int64(2))
	})
	for range 2 {
		k.subscribe(topic, subscription("a", edge.Shared))
	}
	try := func(name string) error {
		_, err := topic.Subscribe(t.Context(), subscription(name, edge.Shared), &inbox{}, &peer{})
		return err
	}
	wantErr(t, "third consumer of a subscription", try("a"), edge.ErrConsumerBusy)
	k.subscribe(topic, subscription("b", edge.Shared))
	wantErr(t, "fourth consumer of the topic", try("b"), edge.ErrConsumerBusy)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Consumers = nil })
	wantErr(t, "a third subscription", try("c"), edge.ErrNotAllowed)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Subscriptions, p.AutoSubscriptions = nil, &catalog.AutoSubscriptions{} })
	if topic.AutoSubscribes() {
		t.Error("AutoSubscribes = true, want false")
	}
	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{InitialSubscription: "d"}, &producerEvents{}, &peer{})
	wantErr(t, "an initial subscription", err, edge.ErrNotAllowed)
	k.producer(topic, edge.ProducerOptions{InitialSubscription: "a"})
}

func TestHealthReportsTopicWhoseBacklogQuotaRefusesProducers(t *testing.T) {
	for _, remedy := range []string{"acknowledge", "remove the quota"} {
		k := newKit(t, nil)
		topic := k.topic("over")
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaHold}
		})
		c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
		c.Flow(100)
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, messages(10, hundredBytes)...)
		k.broker.RunMaintenance(0)
		if got := k.problem("backlog_quota_exceeded"); !strings.Contains(got, "/over") {
			t.Errorf("backlog_quota_exceeded is %q, want it to name the topic", got)
		}
		if in.await(t, 10); remedy == "acknowledge" {
			k.ack(c, in.from(0)...)
		} else {
			k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.BacklogSize = nil })
		}
		k.broker.RunMaintenance(0)
		if got := k.problem("backlog_quota_exceeded"); got != "" {
			t.Errorf("%s: backlog_quota_exceeded is %q, want none", remedy, got)
		}
	}
}

func TestBacklogQuotaBlocksOnlyItsTopic(t *testing.T) {
	for policy, want := range map[string]error{catalog.QuotaHold: edge.ErrQuotaHold, catalog.QuotaFail: edge.ErrQuotaFail} {
		k := newKit(t, nil)
		topic, other := k.topic("over"), k.topic("other")
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: policy}
		})
		c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
		c.Flow(100)
		p, pe := k.producer(topic, edge.ProducerOptions{})
		_, oe := k.producer(other, edge.ProducerOptions{})
		k.publishAll(p, messages(9, hundredBytes)...)
		k.broker.RunMaintenance(0)
		k.publishAll(p, messages(1, hundredBytes)...) // publishing continues until the next round
		if err := pe.closeErr(); err != nil {
			t.Fatalf("closed too early: %v", err)
		}
		_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{})
		wantErr(t, "a new producer", err, want)
		k.broker.RunMaintenance(0)
		eventually(t, "its producer is closed", func() bool { return errors.Is(pe.closeErr(), want) })
		if err := oe.closeErr(); err != nil {
			t.Fatalf("the producer of another topic was closed with %v", err)
		}
		in.await(t, 10)
		k.ack(c, in.from(0)[:2]...)
		k.producer(topic, edge.ProducerOptions{})
	}
}

func TestBacklogQuotaStopsABurstBetweenMaintenanceRounds(t *testing.T) {
	const quota, size = 2 << 20, 512 << 10
	k := newKit(t, nil)
	topic := k.topic("camera")
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
		p.BacklogSize = &catalog.BacklogQuota{Size: quota, Time: -1, Policy: catalog.QuotaHold}
	})
	k.subscribe(topic, subscription("s", edge.Exclusive))
	p, events := k.producer(topic, edge.ProducerOptions{})
	var answered sync.WaitGroup
	k.store.Hold() // a commit during the burst would count its messages twice for a moment
	for range 40 {
		answered.Add(1)
		p.Publish(edge.Message{Data: make([]byte, size), Meta: edge.EntryMetadata{Messages: 1}}, func(edge.Receipt, error) { answered.Done() })
	}
	k.store.Release()
	answered.Wait()
	if got, want := topic.Retention().BacklogBytes(), int64(quota+1<<20); got != want {
		t.Errorf("backlog = %d bytes, want %d", got, want)
	}
	eventually(t, "the producer is closed", func() bool { return errors.Is(events.closeErr(), edge.ErrQuotaHold) })
}

func TestBacklogQuotaEvictsOldest(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("over")
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
		p.BacklogSize = &catalog.BacklogQuota{Size: 2_000, Policy: catalog.QuotaEvict}
	})
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publishAll(p, messages(30, hundredBytes)...)
	k.broker.RunMaintenance(0)
	c.Flow(100)
	eventually(t, "the remaining entries are delivered", func() bool { return in.count() >= 17 })
	if got := in.from(0)[0]; got.Less(at[12]) || at[13].Less(got) {
		t.Errorf("first delivery = %v, want entry 12 or 13", got)
	}
	k.publishAll(p, messages(1, nil)...)
}

func TestBacklogAgeQuota(t *testing.T) {
	now := &fakeClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = now.time })
	topic := k.topic("old")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	p, pe := k.producer(topic, edge.ProducerOptions{})
	received := func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() }
	k.publishAll(p, messages(3, received)...)
	now.advance(time.Minute)
	k.publishAll(p, messages(2, received)...)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.BacklogAge = &catalog.BacklogQuota{Time: 90, Policy: catalog.QuotaFail} })
	k.broker.RunMaintenance(0)
	if err := pe.closeErr(); err != nil {
		t.Fatalf("producer closed after one minute: %v", err)
	}
	now.advance(time.Minute)
	k.broker.RunMaintenance(0)
	eventually(t, "the producer is closed at two minutes", func() bool { return errors.Is(pe.closeErr(), edge.ErrQuotaFail) })
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.BacklogAge = &catalog.BacklogQuota{Time: 90, Policy: catalog.QuotaEvict} })
	k.broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 2 {
		t.Errorf("backlog = %d, want 2", n)
	}
	if n := k.broker.Stats().Dropped; n != 3 {
		t.Errorf("%d messages count as dropped, want 3", n)
	}
}

func TestMessagesExpire(t *testing.T) {
	now := &fakeClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = now.time })
	topic := k.topic("ttl")
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	c.Flow(1)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	received := func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() }
	k.publishAll(p, messages(3, received)...)
	in.await(t, 1)
	now.advance(time.Minute)
	k.publishAll(p, messages(1, received)...)
	k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	k.broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 4 {
		t.Fatalf("backlog after exactly one minute = %d, want 4", n)
	}
	now.advance(time.Second)
	k.broker.RunMaintenance(0)
	st := topic.Stats()
	for _, name := range []string{"s", "r"} {
		if sub := st.Subscriptions[name]; sub.Backlog != 1 || sub.Expired != 3 {
			t.Errorf("%s: backlog = %d, expired = %d; want 1 and 3", name, sub.Backlog, sub.Expired)
		}
	}
	c.Flow(10)
	if got := in.await(t, 2); !slices.Equal(got[1:], []string{"0"}) {
		t.Errorf("after expiry: got %q, want [0 0]", got)
	}
}

// An unloaded topic is loaded once all its messages have expired.
func TestMessagesOfUnloadedTopicsExpire(t *testing.T) {
	now := &fakeClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = now.time })
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	topic := k.topic("quiet")
	c, _ := k.subscribe(topic, subscription("s", edge.Shared))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(3, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
	p.Close(nil)
	c.Close()
	k.broker.RunMaintenance(3 * time.Minute)
	if len(k.broker.OpenTopics()) != 0 {
		t.Fatal("the topic is still loaded")
	}
	now.advance(time.Hour)
	k.broker.RunMaintenance(0)
	k.broker.RunMaintenance(0)
	if n := k.topic("quiet").Stats().Subscriptions["s"].Backlog; n != 0 {
		t.Errorf("backlog = %d, want 0", n)
	}
}

func TestRetentionKeepsAcknowledgedEntries(t *testing.T) {
	now := &fakeClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = now.time })
	topic := k.topic("kept")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(5_000)
	k.publishAll(p, messages(4_500, func(i int, m *edge.Message) { // four closed ledgers
		hundredBytes(i, m)
		m.Meta.ReceiveTime, m.Meta.PublishTime = now.time().UnixMilli(), now.time().UnixMilli()
	})...)
	in.await(t, 4_500)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: 10, MiB: -1} })
	k.ack(c, in.from(0)...)
	start := topic.Ledgers().Start()
	now.advance(9 * time.Minute)
	k.broker.RunMaintenance(0)
	barrier(t, k, topic)
	if topic.Ledgers().Start() != start {
		t.Fatal("entries were trimmed within the retention time")
	}
	now.advance(2 * time.Minute)
	k.broker.RunMaintenance(0)
	eventually(t, "all closed ledgers are trimmed", func() bool { return len(topic.Ledgers().Closed) == 0 })
}

// The store can ask for any topic, loaded or not, whether acknowledged entries must be retained.
func TestRetainCallbackFollowsPolicies(t *testing.T) {
	k := newKit(t, nil)
	own, wide, other := k.name("retained"), k.name("persistent://public/wide/any"), k.name("other")
	check := func(when string, want ...bool) {
		t.Helper()
		for i, name := range []edge.TopicName{own, wide, other} {
			if k.hooks.retains(name) != want[i] {
				t.Errorf("%s: unexpected retention for %s: %t", when, name, !want[i])
			}
		}
	}
	check("without policies", false, false, false)
	always := func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: -1, MiB: -1} }
	k.setPolicies(own.String(), always)
	k.setPolicies("public/wide", always)
	check("with policies", true, true, false)
	p, _ := k.producer(k.topic("again"), edge.ProducerOptions{})
	k.failPublish(k.topic("short"), edge.ErrStoreFull)
	check("store full", false, false, false)
	k.publish(p, "a")
	check("store no longer full", true, true, false)
}

func TestRetainedEntriesAreTrimmedWhenStoreIsFull(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("kept")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(5_000)
	k.publishAll(p, messages(4_500, hundredBytes)...)
	in.await(t, 4_500)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: -1, MiB: -1} })
	k.ack(c, in.from(0)...)
	k.broker.RunMaintenance(time.Hour)
	barrier(t, k, topic)
	if n := len(topic.Ledgers().Closed); n != 4 {
		t.Fatalf("got %d closed ledgers, want 4", n)
	}
	k.setQuota(400_000)
	k.broker.RunMaintenance(0)
	eventually(t, "half of the ledgers are trimmed", func() bool { n := len(topic.Ledgers().Closed); return n == 2 || n == 1 })
}

func TestAutoTopicCreationPolicy(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.AutoPartitions = 2 })
	ask := func(name string, create bool) (int, error) {
		return k.broker.PartitionMetadata(t.Context(), k.name(name), create)
	}
	k.topic("plain")
	for name, want := range map[string]int{"plain": 0, "a": 2, "b-DLQ": 0, "b-RETRY": 0, "c-partition-0": 0} {
		if n, err := ask(name, true); n != want || err != nil {
			t.Errorf("%s has %d partitions: %v", name, n, err)
		}
	}
	if n, err := ask("a", false); n != 2 || err != nil || !k.broker.Exists(k.name("a-partition-1")) {
		t.Errorf("existing topic has %d partitions, error %v; want 2", n, err)
	}
	for rule, want := range map[catalog.AutoTopics]int{
		{Allow: true}:                          2,
		{Allow: true, Type: catalog.AutoPlain}: 0,
		{Allow: true, Type: catalog.AutoPartitioned, Partitions: 5}:  5,
		{Allow: false, Type: catalog.AutoPartitioned, Partitions: 5}: -1,
	} {
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.AutoTopics = &rule })
		name := fmt.Sprint("by", want)
		n, err := ask(name, true)
		if want < 0 {
			wantErr(t, "not allowed", err, edge.ErrTopicNotFound)
			continue
		}
		if n != want || err != nil || !k.broker.AutoCreates(k.name(name)) {
			t.Errorf("policy %+v: got %d partitions, error %v", rule, n, err)
		}
	}
}

func TestNamespaceTopicLimit(t *testing.T) {
	k := newKit(t, nil)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Topics = new(int64(3)) })
	k.topic("a")
	wantErr(t, "three partitions", k.broker.CreatePartitions(t.Context(), k.name("p"), 3), edge.ErrLimit)
	if err := k.broker.CreatePartitions(t.Context(), k.name("p"), 2); err != nil {
		t.Fatal(err)
	}
	_, err := k.broker.Open(t.Context(), k.name("b"), true)
	wantErr(t, "topic above the limit", err, edge.ErrLimit)
	k.topic("a")
}

func TestDispatchRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		topic := k.topic("paced")
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
			p.DispatchRate = &catalog.DispatchRate{Messages: 8, Period: 2}
			p.SubscriptionRate = &catalog.DispatchRate{Messages: 5, Period: 1}
		})
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, messages(20, nil)...)
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		c.Flow(100)
		synctest.Wait()
		for _, want := range []int{5, 8, 13, 16} {
			if n := in.count(); n != want {
				t.Fatalf("got %d deliveries, want %d", n, want)
			}
			time.Sleep(time.Second)
			synctest.Wait()
		}
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.DispatchRate, p.SubscriptionRate = nil, nil })
		synctest.Wait()
		if n := in.count(); n != 20 {
			t.Errorf("got %d deliveries without a rate limit, want 20", n)
		}
		k.stop()
	})
}

func TestUnackedLimitPoliciesApplyImmediately(t *testing.T) {
	for name, rule := range map[string]func(p *catalog.Policies, n *int64){
		"each": func(p *catalog.Policies, n *int64) { p.UnackedPerConsumer = n },
		"all":  func(p *catalog.Policies, n *int64) { p.UnackedPerSubscription = n },
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("t")
			limit := func(n *int64) { k.setPolicies(defaultNamespace, func(p *catalog.Policies) { rule(p, n) }) }
			limit(new(int64(4)))
			p, _ := k.producer(topic, edge.ProducerOptions{})
			k.publishAll(p, messages(30, nil)...)
			c, in := k.subscribe(topic, subscription("s", edge.Shared))
			c.Flow(1_000)
			wantDelivered := func(n int) {
				t.Helper()
				in.await(t, n)
				st := topic.Stats().Subscriptions["s"]
				if blocked := st.Blocked || st.Consumers[0].Blocked; in.count() != n || blocked != (n < 30) {
					t.Fatalf("got %d deliveries (blocked %t), want %d", in.count(), blocked, n)
				}
			}
			wantDelivered(4)
			limit(new(int64(7)))
			wantDelivered(7)
			k.ack(c, in.all()[0].Entry.Position) // still above half of the limit
			wantDelivered(7)
			limit(new(int64(2)))
			k.ack(c, in.all()[1].Entry.Position, in.all()[2].Entry.Position, in.all()[3].Entry.Position)
			wantDelivered(7)
			limit(new(int64(0))) // unlimited
			wantDelivered(30)
		})
	}
}

func TestDisabledSubscriptionTypesAreRejected(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("t")
	old, _ := k.subscribe(topic, subscription("old", edge.Exclusive))
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.SubscriptionTypes = &[]string{"Failover", "Key_Shared"} })
	base := topic.Name().String()
	for _, x := range []struct {
		topicTypes *[]string
		refused    map[edge.SubscriptionType]bool
	}{
		{nil, map[edge.SubscriptionType]bool{edge.Exclusive: true, edge.Shared: true, edge.Failover: false, edge.KeyShared: false}},
		{&[]string{"Shared"}, map[edge.SubscriptionType]bool{edge.Exclusive: true, edge.Shared: false, edge.Failover: true, edge.KeyShared: true}},
	} {
		k.setPolicies(base, func(p *catalog.Policies) { p.SubscriptionTypes = x.topicTypes })
		for kind, refused := range x.refused {
			o := subscription("of "+kind.String(), kind)
			c, err := topic.Subscribe(t.Context(), o, &inbox{writable: -1}, &peer{})
			if !refused {
				if err != nil {
					t.Fatal(err)
				}
				c.Close()
				continue
			}
			wantErr(t, kind.String(), err, edge.ErrNotAllowed)
			if !strings.Contains(err.Error(), "Topic[{"+base+"}] doesn't support "+kind.String()+" sub type!") {
				t.Errorf("unexpected error text %q", err)
			}
		}
	}
	if err := topic.Subscriptions().Create(t.Context(), "admin created", edge.Latest); err != nil {
		t.Error(err)
	}
	own := subscription("system subscription", edge.Exclusive)
	own.System = true
	k.subscribe(topic, own)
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
		"unencrypted, encryption required": {catalog.Policies{EncryptionRequired: yes}, nil, edge.ErrBadMessage, "Messages must be encrypted"},
		"encrypted":                        {catalog.Policies{EncryptionRequired: yes}, func(m *edge.Message) { m.Meta.Encrypted = true }, nil, ""},
		"unencrypted, encryption optional": {catalog.Policies{EncryptionRequired: new(false)}, nil, nil, ""},
		"maximum size":                     {catalog.Policies{MessageSize: new(int64(10))}, nil, nil, ""},
		"larger":                           {catalog.Policies{MessageSize: new(int64(9))}, nil, edge.ErrNotAllowed, "Exceed maximum message size"},
		"a large chunk":                    {catalog.Policies{MessageSize: new(int64(9))}, func(m *edge.Message) { m.Meta.Chunk = edge.Chunk{UUID: "u", Total: 2} }, nil, ""},
		"larger without a limit":           {catalog.Policies{MessageSize: new(int64(0))}, nil, nil, ""},
		"maximum delay":                    {catalog.Policies{DelayedDelivery: &catalog.DelayedDelivery{Active: true, MaxDelay: 500}}, func(m *edge.Message) { m.Meta.DeliverAt = now + 500 }, nil, ""},
		"delay too long": {catalog.Policies{DelayedDelivery: &catalog.DelayedDelivery{Active: true, MaxDelay: 500}}, func(m *edge.Message) { m.Meta.DeliverAt = now + 501 },
			edge.ErrNotAllowed, "Exceeds max allowed delivery delay of 500 milliseconds"},
		"delays disabled": {catalog.Policies{DelayedDelivery: &catalog.DelayedDelivery{MaxDelay: 500}}, func(m *edge.Message) { m.Meta.DeliverAt = now + 501 }, nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("t")
			p, e := k.producer(topic, edge.ProducerOptions{Encrypted: true})
			bound, _ := k.producer(topic, edge.ProducerOptions{System: true, Encrypted: true})
			k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.EncryptionRequired = x.rules.EncryptionRequired })
			k.setPolicies(topic.Name().String(), func(p *catalog.Policies) {
				p.MessageSize, p.DelayedDelivery = x.rules.MessageSize, x.rules.DelayedDelivery
			})
			m := message("ten bytes.")
			m.Meta.PublishTime = now
			if x.m != nil {
				x.m(&m)
			}
			a := recv(t, send(p, m))
			wantErr(t, "publish result", a.err, x.want)
			if a.err != nil && !strings.HasSuffix(a.err.Error(), ": "+x.text) || e.closeErr() != nil {
				t.Errorf("unexpected publish error %q or close error %v", a.err, e.closeErr())
			}
			if res := recv(t, send(bound, m)); res.err != nil {
				t.Errorf("system producer: got %v, want nil", res.err)
			}
		})
	}
}

func TestRequiredEncryptionClosesAndRejectsProducers(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("t")
	_, open := k.producer(topic, edge.ProducerOptions{})
	_, closed := k.producer(topic, edge.ProducerOptions{Encrypted: true})
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.EncryptionRequired = new(true) })
	eventually(t, "the unencrypted producer is closed", func() bool { return open.closeErr() != nil })
	wantErr(t, "unencrypted producer", open.closeErr(), edge.ErrBadRequest)
	if closed.closeErr() != nil {
		t.Errorf("the encrypting producer was closed with %v", closed.closeErr())
	}
	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{})
	wantErr(t, "new unencrypted producer", err, edge.ErrBadRequest)
	if !strings.HasSuffix(err.Error(), ": Encryption is required in "+topic.Name().String()) {
		t.Errorf("unexpected error text %q", err)
	}
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.EncryptionRequired = nil })
	k.producer(topic, edge.ProducerOptions{})
}

func TestDelayedDeliveryPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		topic := k.topic("t")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		later := func(meta *edge.EntryMetadata) { meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli() }
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		c.Flow(100)
		wantDelivered := func(n int, when string) {
			t.Helper()
			synctest.Wait()
			if in.count() != n {
				t.Fatalf("got %d deliveries %s, want %d", in.count(), when, n)
			}
		}
		publish := func(n int) {
			for range n {
				m := message("late")
				later(&m.Meta)
				recv(t, send(p, m))
			}
		}
		publish(3)
		wantDelivered(0, "with a delay")
		k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.DelayedDelivery = &catalog.DelayedDelivery{} })
		wantDelivered(3, "after disabling delays")
		publish(2)
		wantDelivered(5, "without delays")
		k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.DelayedDelivery = &catalog.DelayedDelivery{Active: true} })
		publish(2)
		wantDelivered(5, "with delays again")
		k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.DelayedDelivery = nil })
		wantDelivered(5, "with the broker's default")
		k.stop()
	})
}

func TestPropertiesOfPartitionedTopics(t *testing.T) {
	k := newKit(t, nil)
	ctx := t.Context()
	a, longer := k.name("a"), k.name("ab")
	note := func(of edge.TopicName, key, value string) error {
		return k.broker.Catalog().UpdatePartitionProperties(ctx, of, func(p map[string]string) { p[key] = value })
	}
	has := func(of edge.TopicName, want int, when string) {
		t.Helper()
		if p, err := k.broker.Catalog().PartitionProperties(of); len(p) != want || err != nil {
			t.Errorf("%s has unexpected properties %v %s: %v", of, p, when, err)
		}
	}
	wantErr(t, "missing topic", note(a, "k", "v"), edge.ErrTopicNotFound)
	for _, name := range []edge.TopicName{a, longer} {
		if err := k.broker.CreatePartitions(ctx, name, 1); err != nil {
			t.Fatal(err)
		}
	}
	for _, key := range []string{"k", "l"} {
		if err := note(longer, key, "v"); err != nil {
			t.Fatal(err)
		}
	}
	has(a, 0, "at first")
	wantErr(t, "oversized value", note(longer, "m", strings.Repeat("x", 40_000)), edge.ErrLimit)
	k.restart(nil)
	has(longer, 2, "after a restart")
	if err := k.broker.DeletePartitions(ctx, longer, false); err != nil {
		t.Fatal(err)
	}
	if err := k.broker.CreatePartitions(ctx, longer, 1); err != nil {
		t.Fatal(err)
	}
	has(longer, 0, "after recreation")
}
