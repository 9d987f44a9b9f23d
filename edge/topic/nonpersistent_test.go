package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

const nonPersistentTopic = "non-persistent://public/default/np"

func TestNonPersistentDeliversImmediatelyOrDrops(t *testing.T) {
	k := brokertest.New(t, nil)
	to := k.Topic(nonPersistentTopic)
	p, _ := k.Producer(to, edge.ProducerOptions{Name: "p", Deduplicate: true})
	if at := k.Publish(p, "no consumers"); at[0] != (edge.Position{}) {
		t.Fatalf("receipt position = %v, want zero", at[0])
	}

	one, inOne := k.Subscribe(to, brokertest.Subscription("a", edge.Exclusive))
	two, inTwo := k.Subscribe(to, brokertest.Subscription("b", edge.Shared))
	three, inThree := k.Subscribe(to, brokertest.Subscription("b", edge.Shared))
	k.Publish(p, "no permits")

	for _, c := range []*topic.Consumer{one, two, three} {
		c.Flow(2)
	}

	k.Publish(p, "1", "2", "3", "4", "5")

	for name, x := range map[string]struct {
		in   *brokertest.Inbox
		want []string
	}{"one": {inOne, []string{"1", "2"}}, "two": {inTwo, []string{"1", "3"}}, "three": {inThree, []string{"2", "4"}}} {
		if got := x.in.Bodies(); !slices.Equal(got, x.want) {
			t.Errorf("%s got %q, want %q", name, got, x.want)
		}

		if at := x.in.All()[0].Entry.Position; at != (edge.Position{}) {
			t.Errorf("%s got position %v, want zero", name, at)
		}
	}

	st := to.Stats()
	if a, b := st.Subscriptions["a"], st.Subscriptions["b"]; a.Dropped != 4 || b.Dropped != 2 || st.Dropped != 6 {
		t.Errorf("dropped %d, %d and %d in total; want 4, 2 and 6", a.Dropped, b.Dropped, st.Dropped)
	}

	if st.Entries != 0 || st.MsgIn != 7 || st.MsgOut != 6 {
		t.Errorf("entries = %d, in = %d, out = %d; want 0, 7, 6", st.Entries, st.MsgIn, st.MsgOut)
	}
}

func TestNonPersistentNeverRedelivers(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic(nonPersistentTopic)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	at := k.Publish(p, "a", "b")
	k.Ack(c, at[0])
	c.Redeliver(nil, -1)
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}

	if id := c.LastID(); id.Last != edge.Earliest {
		t.Errorf("last ID = %v, want Earliest", id.Last)
	}

	k.Publish(p, "c")
	if got := in.Bodies(); !slices.Equal(got, []string{"a", "b", "c"}) || in.CloseErr() != nil {
		t.Errorf("got %q and close error %v, want [a b c] and nil", got, in.CloseErr())
	}

	if topic.Stats().Subscriptions["s"].Durable {
		t.Error("the subscription is reported as durable")
	}

	if st := c.Stats(); st.Permits != 7 || st.Unacked != 0 {
		t.Errorf("permits = %d, unacked = %d; want 7 and 0", st.Permits, st.Unacked)
	}
}

func TestNonPersistentKeySharedKeepsBatchesWhole(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic(nonPersistentTopic)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	one, inOne := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
	two, inTwo := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
	one.Flow(1)
	two.Flow(100)
	batch := brokertest.Message("batch")
	batch.Meta.Messages = 5
	batch.Meta.Batch = true
	batch.Meta.KeyHash = 65_000
	low := brokertest.Message("low")
	high := brokertest.Message("high")
	low.Meta.KeyHash = 1
	high.Meta.KeyHash = 65_000
	for _, m := range []edge.Message{batch, high, low} {
		brokertest.Recv(t, brokertest.Send(p, m))
	}

	if got := append(inOne.Bodies(), inTwo.Bodies()...); !slices.Equal(got, []string{"batch", "low"}) {
		t.Errorf("got %q, want [batch low]", got) // the batch exceeded its consumer's only permit
	}
}

func TestNonPersistentTopicIsRemovedWithoutClients(t *testing.T) {
	k := brokertest.New(t, nil)
	name := k.TopicName(nonPersistentTopic)
	topic := k.Topic(nonPersistentTopic)
	p, pe := k.Producer(topic, edge.ProducerOptions{})
	if names := k.Broker.Names("public/default"); !slices.Contains(names, name) {
		t.Fatalf("the topic is missing from %v", names)
	}

	if err := k.Broker.Unload(t.Context(), name); err != nil {
		t.Fatal(err)
	}

	if !errors.Is(pe.CloseErr(), edge.ErrUnloaded) || k.Broker.Exists(name) {
		t.Fatalf("after unload: producer close error = %v, want ErrUnloaded and no topic", pe.CloseErr())
	}

	if res := brokertest.Recv(t, brokertest.Send(p, brokertest.Message("late"))); !errors.Is(res.Err, edge.ErrClosed) {
		t.Fatalf("publish after unload: got %v, want ErrClosed", res.Err)
	}

	p, _ = k.Producer(k.Topic(nonPersistentTopic), edge.ProducerOptions{})
	if err := k.Broker.Delete(t.Context(), name, false); !errors.Is(err, edge.ErrTopicInUse) {
		t.Fatalf("delete with a producer: got %v, want ErrTopicInUse", err)
	}

	p.Close(nil)
	k.Broker.RunMaintenance(3 * time.Minute)
	if k.Broker.Exists(name) {
		t.Error("the topic exists without clients")
	}

	k.Restart(nil)
	if k.Broker.Exists(name) {
		t.Error("the topic exists after a restart")
	}
}

func TestNonPersistentDeliveryIsBoundedByMemory(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Memory = memory.NewLimiter(4 << 20) })
	topic := k.Topic(nonPersistentTopic)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	receiver := &retainingReceiver{}
	c, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.Exclusive), receiver, &brokertest.Peer{})
	if err != nil {
		t.Fatal(err)
	}

	c.Flow(1_000)

	for range 100 {
		m := brokertest.Message("")
		m.Data = make([]byte, 64<<10)
		brokertest.Recv(t, brokertest.Send(p, m))
	}

	_, limit := k.Broker.Memory().Usage(memory.PoolRead)
	if n := len(receiver.got); n == 0 || n*64<<10 > int(limit) {
		t.Errorf("%d messages of 64 KiB were delivered with a limit of %d bytes", n, limit)
	}

	for _, d := range receiver.got {
		d.Lease.Release()
	}
}

// retainingReceiver accepts all deliveries and does not release their leases.
type retainingReceiver struct {
	brokertest.Inbox
	got []edge.Delivery
}

func (r *retainingReceiver) WritableBytes() int { return 1 << 20 }

func (*retainingReceiver) Flush() {}

func (r *retainingReceiver) Deliver(d edge.Delivery) { r.got = append(r.got, d) }

// Consumers of all types connect and disconnect during publishing. Messages must be delivered at
// most once and in producer order, and no memory may leak.
func TestNonPersistentTopicUnderLoad(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic(nonPersistentTopic)
	const publishers, each = 4, 500
	var work sync.WaitGroup
	for i := range publishers {
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		work.Go(func() {
			for n := range each {
				m := brokertest.Message(fmt.Sprintf("%d %d", i, n))
				m.Meta.KeyHash = uint16(i)
				<-brokertest.Send(p, m)
			}

			p.Close(nil)
		})
	}

	steady, in := k.Subscribe(topic, brokertest.Subscription("steady", edge.Exclusive))
	steady.Flow(1 << 20)

	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.Failover, edge.KeyShared} {
		work.Go(func() {
			for n := range 50 {
				c, err := topic.Subscribe(t.Context(), brokertest.Subscription(fmt.Sprint(kind, n%2), kind),
					&brokertest.Inbox{Writable: -1}, &brokertest.Peer{})
				if err != nil {
					continue // the subscription is still busy
				}

				c.Flow(10)
				c.Redeliver(nil, -1)
				c.Close()
			}
		})
	}

	work.Wait()
	last := map[int]int{}
	for _, body := range in.Bodies() {
		var i, n int
		if _, err := fmt.Sscanf(body, "%d %d", &i, &n); err != nil {
			t.Fatal(err)
		}

		if before, ok := last[i]; ok && n <= before {
			t.Fatalf("publisher %d: message %d followed %d", i, n, before)
		}

		last[i] = n
	}

	if st := topic.Stats().Subscriptions["steady"]; st.MsgOut+st.Dropped > publishers*each {
		t.Errorf("%d delivered and %d dropped, want at most %d in total", st.MsgOut, st.Dropped, publishers*each)
	}
}

func TestWaitingProducerTakesOverNonPersistentTopic(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic(nonPersistentTopic)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	first, _ := k.Producer(topic, edge.ProducerOptions{Name: "first", Access: edge.AccessExclusive})
	second, listener := k.Producer(topic, edge.ProducerOptions{Name: "second", Access: edge.AccessWait})

	// After t.Fatal the cleanup would hang on the deadlocked topic.
	watchdog := time.AfterFunc(brokertest.WaitTimeout, func() { panic("Producer.Close is deadlocked") })
	first.Close(func() {})
	watchdog.Stop()
	if got := listener.ReadyEpochs(); !slices.Equal(got, []int64{1}) || !second.Ready() {
		t.Fatalf("the waiting producer got epochs %v and Ready is %t, want [1] and true", got, second.Ready())
	}

	k.Publish(second, "a")
	in.Await(t, 1)
	k.Broker.RunMaintenance(0)
}
