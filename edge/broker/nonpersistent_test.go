package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

const nonPersistentTopic = "non-persistent://public/default/np"

func TestNonPersistentDeliversImmediatelyOrDrops(t *testing.T) {
	k := newKit(t, nil)
	to := k.topic(nonPersistentTopic)
	p, _ := k.producer(to, edge.ProducerOptions{Name: "p", Deduplicate: true})
	if at := k.publish(p, "no consumers"); at[0] != (edge.Position{}) {
		t.Fatalf("receipt position = %v, want zero", at[0])
	}
	one, inOne := k.subscribe(to, subscription("a", edge.Exclusive))
	two, inTwo := k.subscribe(to, subscription("b", edge.Shared))
	three, inThree := k.subscribe(to, subscription("b", edge.Shared))
	k.publish(p, "no permits")
	for _, c := range []*topic.Consumer{one, two, three} {
		c.Flow(2)
	}
	k.publish(p, "1", "2", "3", "4", "5")
	for name, x := range map[string]struct {
		in   *inbox
		want []string
	}{"one": {inOne, []string{"1", "2"}}, "two": {inTwo, []string{"1", "3"}}, "three": {inThree, []string{"2", "4"}}} {
		if got := x.in.bodies(); !slices.Equal(got, x.want) {
			t.Errorf("%s got %q, want %q", name, got, x.want)
		}
		if at := x.in.all()[0].Entry.Position; at != (edge.Position{}) {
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
	k := newKit(t, nil)
	topic := k.topic(nonPersistentTopic)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(10)
	at := k.publish(p, "a", "b")
	k.ack(c, at[0])
	c.Redeliver(nil, -1)
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}
	if id := c.LastID(); id.Last != edge.Earliest {
		t.Errorf("last ID = %v, want Earliest", id.Last)
	}
	k.publish(p, "c")
	if got := in.bodies(); !slices.Equal(got, []string{"a", "b", "c"}) || in.closeErr() != nil {
		t.Errorf("got %q and close error %v, want [a b c] and nil", got, in.closeErr())
	}
	if topic.Stats().Subscriptions["s"].Durable {
		t.Error("the subscription is reported as durable")
	}
	if st := c.Stats(); st.Permits != 7 || st.Unacked != 0 {
		t.Errorf("permits = %d, unacked = %d; want 7 and 0", st.Permits, st.Unacked)
	}
}

func TestNonPersistentKeySharedKeepsBatchesWhole(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic(nonPersistentTopic)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	one, inOne := k.subscribe(topic, subscription("s", edge.KeyShared))
	two, inTwo := k.subscribe(topic, subscription("s", edge.KeyShared))
	one.Flow(1)
	two.Flow(100)
	batch := message("batch")
	batch.Meta.Messages, batch.Meta.Batch, batch.Meta.KeyHash = 5, true, 65_000
	low, high := message("low"), message("high")
	low.Meta.KeyHash, high.Meta.KeyHash = 1, 65_000
	for _, m := range []edge.Message{batch, high, low} {
		recv(t, send(p, m))
	}
	if got := append(inOne.bodies(), inTwo.bodies()...); !slices.Equal(got, []string{"batch", "low"}) {
		t.Errorf("got %q, want [batch low]", got) // the batch exceeded its consumer's only permit
	}
}

func TestNonPersistentTopicIsRemovedWithoutClients(t *testing.T) {
	k := newKit(t, nil)
	name := k.name(nonPersistentTopic)
	topic := k.topic(nonPersistentTopic)
	p, pe := k.producer(topic, edge.ProducerOptions{})
	if names := k.broker.Names("public/default"); !slices.Contains(names, name) {
		t.Fatalf("the topic is missing from %v", names)
	}
	if err := k.broker.Unload(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(pe.closeErr(), edge.ErrUnloaded) || k.broker.Exists(name) {
		t.Fatalf("after unload: producer close error = %v, want ErrUnloaded and no topic", pe.closeErr())
	}
	if res := recv(t, send(p, message("late"))); !errors.Is(res.err, edge.ErrClosed) {
		t.Fatalf("publish after unload: got %v, want ErrClosed", res.err)
	}
	p, _ = k.producer(k.topic(nonPersistentTopic), edge.ProducerOptions{})
	if err := k.broker.Delete(t.Context(), name, false); !errors.Is(err, edge.ErrTopicInUse) {
		t.Fatalf("delete with a producer: got %v, want ErrTopicInUse", err)
	}
	p.Close(nil)
	k.broker.RunMaintenance(3 * time.Minute)
	if k.broker.Exists(name) {
		t.Error("the topic exists without clients")
	}
	k.restart(nil)
	if k.broker.Exists(name) {
		t.Error("the topic exists after a restart")
	}
}

func TestNonPersistentDeliveryIsBoundedByMemory(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Memory = memory.NewLimiter(4 << 20) })
	topic := k.topic(nonPersistentTopic)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	receiver := &retainingReceiver{}
	c, err := topic.Subscribe(t.Context(), subscription("s", edge.Exclusive), receiver, &peer{})
	if err != nil {
		t.Fatal(err)
	}
	c.Flow(1_000)
	for range 100 {
		m := message("")
		m.Data = make([]byte, 64<<10)
		recv(t, send(p, m))
	}
	_, limit := k.broker.Memory().Usage(memory.PoolRead)
	if n := len(receiver.got); n == 0 || n*64<<10 > int(limit) {
		t.Errorf("%d messages of 64 KiB were delivered with a limit of %d bytes", n, limit)
	}
	for _, d := range receiver.got {
		d.Lease.Release()
	}
}

// retainingReceiver accepts all deliveries and does not release their leases.
type retainingReceiver struct {
	inbox
	got []edge.Delivery
}

func (r *retainingReceiver) WritableBytes() int { return 1 << 20 }

func (*retainingReceiver) Flush() {}

func (r *retainingReceiver) Deliver(d edge.Delivery) { r.got = append(r.got, d) }

// Consumers of all types connect and disconnect during publishing. Messages must be delivered at
// most once and in producer order, and no memory may leak.
func TestNonPersistentTopicUnderLoad(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic(nonPersistentTopic)
	const publishers, each = 4, 500
	var work sync.WaitGroup
	for i := range publishers {
		p, _ := k.producer(topic, edge.ProducerOptions{})
		work.Go(func() {
			for n := range each {
				m := message(fmt.Sprintf("%d %d", i, n))
				m.Meta.KeyHash = uint16(i)
				<-send(p, m)
			}
			p.Close(nil)
		})
	}
	steady, in := k.subscribe(topic, subscription("steady", edge.Exclusive))
	steady.Flow(1 << 20)
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.Failover, edge.KeyShared} {
		work.Go(func() {
			for n := range 50 {
				c, err := topic.Subscribe(t.Context(), subscription(fmt.Sprint(kind, n%2), kind), &inbox{writable: -1}, &peer{})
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
	for _, body := range in.bodies() {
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
	k := newKit(t, nil)
	topic := k.topic(nonPersistentTopic)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(10)
	first, _ := k.producer(topic, edge.ProducerOptions{Name: "first", Access: edge.AccessExclusive})
	second, listener := k.producer(topic, edge.ProducerOptions{Name: "second", Access: edge.AccessWait})

	// After t.Fatal the cleanup would hang on the deadlocked topic.
	watchdog := time.AfterFunc(waitTimeout, func() { panic("Producer.Close is deadlocked") })
	first.Close(func() {})
	watchdog.Stop()
	if got := listener.readyEpochs(); !slices.Equal(got, []int64{1}) || !second.Ready() {
		t.Fatalf("the waiting producer got epochs %v and Ready is %t, want [1] and true", got, second.Ready())
	}
	k.publish(second, "a")
	in.await(t, 1)
	k.broker.RunMaintenance(0)
}
