package broker_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// quota lets the store say that it has so many bytes.
func (k *kit) quota(bytes int64) {
	hook := func(st *edge.StoreStats) { st.Quota = bytes }
	k.hooks.stats.Store(&hook)
}

func hundredBytes(_ int, m *edge.Message) { m.Data = []byte(strings.Repeat("x", 100)) }

func TestAtTheQuotaProducersWaitUntilThereIsRoom(t *testing.T) {
	for full, want := range map[broker.FullPolicy]error{broker.FullHold: edge.ErrQuotaHold, broker.FullFail: edge.ErrQuotaFail} {
		k := newKit(t, func(o *broker.Options) { o.WhenFull = full })
		topic := k.topic("full")
		c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
		c.Flow(100)
		owner, ownerEnd := k.producer(topic, edge.ProducerOptions{Access: edge.AccessExclusive})
		_, waiterEnd := k.producer(topic, edge.ProducerOptions{Access: edge.AccessWait})
		k.publishAll(owner, messages(10, hundredBytes)...)
		k.quota(1_000)
		k.broker.RunMaintenance(0)
		for _, e := range []*end{ownerEnd, waiterEnd} {
			eventually(t, "a producer is closed", func() bool { return errors.Is(e.reason(), want) })
		}
		if len(waiterEnd.turns()) != 0 {
			t.Error("the one that waited had its turn on the way")
		}
		if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &end{}, &peer{}); !errors.Is(err, want) {
			t.Fatalf("a new producer: %v", err)
		}
		in.await(t, 10)
		k.ack(c, in.from(0)...)
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publish(p, "a")
	}
}

func TestDroppingTheOldestLetsABlockedConsumerGoOn(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull, o.UnackedPerConsumer = broker.FullDropOldest, 10 })
	topic := k.topic("drop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publishAll(p, messages(30, hundredBytes)...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 10)
	k.quota(2_000) // of 3,000 bytes 1,200 have to go
	k.broker.RunMaintenance(0)
	in.await(t, 20)
	if got := in.from(10)[0]; got.Less(at[12]) {
		t.Fatalf("then came %v", got)
	}
	if n := k.broker.Stats().Dropped; n < 12 || n > 14 {
		t.Fatalf("%d entries were dropped", n)
	}
}

// What a reader has in front of it that is acknowledged does not count for the room
// that is made.
func TestDroppingTheOldestBeginsAtTheSlowestCursor(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("drop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	at := k.publishAll(p, messages(100, hundredBytes)...)
	done := make(chan error, 1)
	c.Ack(parts(at[49]), true, func(err error) { done <- err })
	if err := recv(t, done); err != nil {
		t.Fatal(err)
	}
	k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	k.quota(4_000)
	k.broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n > 36 {
		t.Fatalf("%d of 50 entries are left where 36 fit", n)
	}
}

func TestAReaderHoldsWhatItHasNotRead(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 0 })
	topic := k.topic("floor")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(2_500, nil)...) // three ledgers
	durable, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	durable.Flow(3_000)
	reader, inReader := k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	eventually(t, "all came", func() bool { return in.count() == 2_500 })
	k.ack(durable, in.from(0)...)
	start := topic.Ledgers().Start()
	k.broker.RunMaintenance(0)
	barrier(t, k, topic)
	if topic.Ledgers().Start() != start {
		t.Fatal("a connected reader lost what it had not read")
	}
	reader.Flow(3_000)
	eventually(t, "all came", func() bool { return inReader.count() == 2_500 })
	k.ack(reader, inReader.from(0)...)
	k.broker.RunMaintenance(0)
	eventually(t, "closed ledgers are trimmed", func() bool { return start.Less(topic.Ledgers().Start()) })
}

// barrier waits until all that was asked of the store is done.
func barrier(t *testing.T, k *kit, topic *topic.Topic) {
	t.Helper()
	p, _ := k.producer(topic, edge.ProducerOptions{})
	done := make(chan struct{})
	p.Close(func() { close(done) })
	<-done
}

func TestAnIdleTopicIsUnloadedAndASoughtReaderIsNot(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("idle")
	sought := k.topic("sought")
	p, _ := k.producer(sought, edge.ProducerOptions{})
	at := k.publish(p, "a", "b")
	c, _ := k.subscribe(sought, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[1]}); err != nil {
		t.Fatal(err)
	}
	p.Close(nil)
	k.broker.RunMaintenance(30 * time.Second)
	if n := len(k.broker.OpenTopics()); n != 2 {
		t.Fatalf("%d topics are open", n)
	}
	k.broker.RunMaintenance(3 * time.Minute) // the reader's minute is over, and the topic idle
	k.broker.RunMaintenance(3 * time.Minute)
	if n := len(k.broker.OpenTopics()); n != 0 {
		t.Fatalf("%d topics are open", n)
	}
	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &end{}, &peer{}); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("the old topic took a producer: %v", err)
	}
}

func TestPartitionsAndPlainTopicsDoNotMeet(t *testing.T) {
	k := newKit(t, nil)
	opening, goOn := make(chan struct{}), make(chan struct{})
	var once atomic.Bool
	hook := func(edge.TopicName) {
		if once.CompareAndSwap(false, true) {
			close(opening)
			<-goOn
		}
	}
	k.hooks.open.Store(&hook)
	opened := outcome(func() error { _, err := k.broker.Open(t.Context(), k.name("x"), true); return err })
	<-opening
	split := outcome(func() error { return k.broker.CreatePartitions(t.Context(), k.name("x"), 2) })
	stillWaits(t, "creating partitions", split)
	close(goOn)
	if err := recv(t, opened); err != nil {
		t.Fatal(err)
	}
	if err := recv(t, split); !errors.Is(err, edge.ErrExists) {
		t.Fatalf("partitions beside a plain topic: %v", err)
	}
	if _, ok := k.broker.Catalog().Partitions(k.name("x")); ok {
		t.Fatal("the plain topic is partitioned")
	}
}

func TestPartitionsNeverBecomeFewer(t *testing.T) {
	k := newKit(t, nil)
	for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		base := k.name(name)
		if err := k.broker.CreatePartitions(t.Context(), base, 2); err != nil {
			t.Fatal(err)
		}
		if err := k.broker.Unload(t.Context(), base.WithPartition(0)); err != nil {
			t.Fatal(err)
		}
		hook := func(edge.TopicName) { <-time.After(5 * time.Millisecond) } // both have begun by then
		k.hooks.open.Store(&hook)
		more := outcome(func() error { return k.broker.UpdatePartitions(t.Context(), base, 9) })
		less := outcome(func() error { return k.broker.UpdatePartitions(t.Context(), base, 3) })
		if err := recv(t, more); err != nil {
			t.Fatal(err)
		}
		_ = recv(t, less)
		k.hooks.open.Store(nil)
		if n, _ := k.broker.Catalog().Partitions(base); n != 9 {
			t.Fatalf("%s has %d partitions", name, n)
		}
	}
}

// burstKit has a quota of 100,000 bytes from its start, and a topic whose subscription takes nothing. No round of
// housekeeping comes.
func burstKit(t *testing.T, full broker.FullPolicy) (*kit, *topic.Producer, *end) {
	k := newKit(t, nil)
	k.quota(100_000)
	k.restart(func(o *broker.Options) { o.WhenFull = full })
	topic := k.topic("burst")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	p, e := k.producer(topic, edge.ProducerOptions{})
	return k, p, e
}

func TestABurstEndsAtTheQuota(t *testing.T) {
	k, p, e := burstKit(t, broker.FullHold)
	k.publishAll(p, messages(999, hundredBytes)...)
	if e.reason() != nil {
		t.Fatalf("below the quota: %v", e.reason())
	}
	for range 1 + 1000/64 + 1 { // the last, and a step
		recv(t, send(p, messages(1, hundredBytes)[0]))
	}
	eventually(t, "the producer is closed", func() bool { return errors.Is(e.reason(), edge.ErrQuotaHold) })
}

func TestABurstDropsNoMoreThanItHasTo(t *testing.T) {
	k, p, _ := burstKit(t, broker.FullDropOldest)
	left := func() int64 { return k.topic("burst").Stats().Subscriptions["s"].Backlog }
	for round := range 100 {
		k.publishAll(p, messages(30, hundredBytes)...)
		eventually(t, "the quota is kept", func() bool { return left() <= 1000+1000/64 })
		if n := left(); round > 30 && n < 890 {
			t.Fatalf("%d entries are left where nine tenths of the quota are 900", n)
		}
	}
}

// The store hears of acknowledgements late. Nothing gives way to what is not there any more.
func TestNothingIsDroppedForWhatIsAcknowledged(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("drop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	at := k.publishAll(p, messages(100, hundredBytes)...)
	k.store.Hold()
	c.Ack(parts(at[51]), true, nil)
	k.quota(5_000)
	k.broker.RunMaintenance(0)
	if n := k.broker.Stats().Dropped; n != 0 {
		t.Errorf("%d entries were dropped with 4,800 of 5,000 bytes waiting", n)
	}
}

// Cases that people met with other brokers, by the numbers that they have among ours: what
// is full, and what is too old. Times are the broker's own.

// DF-05: a backlog quota fired, consumers drained everything, and producers stay blocked.
func TestEmptyBacklogBlocksNoProducer(t *testing.T) {
	for name, rule := range map[string]func(*catalog.Policies){
		"size": func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaHold}
		},
		"age": func(p *catalog.Policies) {
			p.BacklogAge = &catalog.BacklogQuota{Time: 10, Policy: catalog.QuotaHold}
		},
	} {
		t.Run(name, func(t *testing.T) {
			now := &wall{}
			k := newKit(t, func(o *broker.Options) { o.Clock = now.time })
			if err := k.broker.CreatePartitions(t.Context(), k.name("df05"), 2); err != nil {
				t.Fatal(err)
			}
			topic := k.topic("df05-partition-0")
			k.rule(own, rule)
			c, in := k.subscribe(topic, subscription("s", edge.KeyShared))
			c.Flow(100)
			old, end := k.producer(topic, edge.ProducerOptions{Name: "old", UserProvided: true})
			k.publishAll(old, messages(12, func(i int, m *edge.Message) {
				hundredBytes(i, m)
				m.Meta.ReceiveTime = now.time().UnixMilli()
			})...)
			now.pass(11 * time.Second)
			k.broker.RunMaintenance(0)
			eventually(t, "the producer is blocked", func() bool { return errors.Is(end.reason(), edge.ErrQuotaHold) })
			in.await(t, 12)
			k.ack(c, in.from(0)...)
			if n := topic.Stats().BacklogSize; n != 0 {
				t.Errorf("a backlog of %d bytes", n)
			}
			for _, name := range []string{"old", "new"} {
				p, end := k.producer(topic, edge.ProducerOptions{Name: name, UserProvided: true})
				k.publishAll(p, messages(1, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
				k.broker.RunMaintenance(0)
				if err := end.reason(); err != nil {
					t.Errorf("%s is blocked: %v", name, err)
				}
			}
		})
	}
}

// DF-07: a full stream that refuses new data is expected to take some again as old ones
// are taken away, and does not. The consumer stands for whatever drains slowly, the uplink
// too, whose cursor is one.
func TestQuotaReleasesProducersAsBacklogDrains(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullFail })
	topic := k.topic("df07")
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(1000)
	k.quota(2_000)
	p, end := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(20, hundredBytes)...)
	k.broker.RunMaintenance(0)
	eventually(t, "the producer is refused", func() bool { return errors.Is(end.reason(), edge.ErrQuotaFail) })
	in.await(t, 20)
	for n := range 50 { // a message leaves, a message comes, and the one after it does not
		k.ack(c, in.from(n)[0])
		// A quota check that began before the acknowledgement may still close the new producer.
		eventually(t, "the message is stored", func() bool {
			p, _ := k.producer(topic, edge.ProducerOptions{})
			defer p.Close(nil)
			err := recv(t, send(p, messages(1, hundredBytes)[0])).err
			if !errors.Is(err, edge.ErrClosed) {
				k.must(err)
			}
			return err == nil
		})
		in.await(t, 21+n)
		if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, newEnd(), &peer{}); !errors.Is(err, edge.ErrQuotaFail) {
			t.Fatalf("after %d: one too many: %v", n, err)
		}
	}
	if st := k.broker.Stats().Store; st.BacklogBytes != st.Quota {
		t.Errorf("%d of %d bytes", st.BacklogBytes, st.Quota)
	}
}

func newEnd() *end { return &end{} }

// MG-01: the far end was never reachable since the first start: limits are not applied, and
// memory climbs. What the uplink has for a topic is a cursor that stands still.
func TestDropOldestKeepsBacklogWithinQuota(t *testing.T) {
	const quota = 50_000
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("mg01")
	k.subscribe(topic, subscription("never", edge.Exclusive)) // it takes nothing
	k.quota(quota)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	const n = 3_000
	used := func() (sum int64) {
		for _, s := range []memory.Pool{memory.PoolPublish, memory.PoolRead, memory.PoolSubscription, memory.PoolCache} {
			u, _ := k.broker.Memory().Usage(s)
			sum += u
		}
		return sum
	}
	var early int64
	for i := 0; i < n; i += 100 {
		k.publishAll(p, messages(100, hundredBytes)...)
		k.broker.RunMaintenance(0)
		if live := topic.Stats().BacklogSize; live >= quota {
			t.Fatalf("%d bytes after %d messages", live, i+100)
		}
		if i == n/3 {
			early = used()
		}
	}
	if late := used(); late > early+early/4+64<<10 {
		t.Errorf("memory grew from %d to %d bytes", early, late)
	}
	backlog := topic.Stats().Subscriptions["never"].Backlog
	if dropped := k.broker.Stats().Dropped; dropped+backlog != n || dropped == 0 {
		t.Errorf("%d dropped and %d left of %d", dropped, backlog, n)
	}
}

// lines is a log.
type lines struct {
	mu  sync.Mutex
	all bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) { l.mu.Lock(); defer l.mu.Unlock(); return l.all.Write(p) }

func (l *lines) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.all.String(), text)
}

// failing publishes to a store that fails, and waits until the producer is closed.
func (k *kit) failing(topic *topic.Topic, cause error) {
	k.Helper()
	p, e := k.producer(topic, edge.ProducerOptions{})
	k.store.Fail(cause)
	if a := recv(k.T, send(p, message("a"))); a.err == nil {
		k.Fatal("a failed write was receipted")
	}
	eventually(k.T, "the producer is closed", func() bool { return e.reason() != nil })
	k.store.Fail(nil)
}

// A store without room lets what is acknowledged go, though it may be kept as long as
// there is room; says so in its health; admits nobody for a moment; and fills no log.
func TestWhereThereIsNoRoomNothingAcknowledgedIsKept(t *testing.T) {
	log := &lines{}
	k := newKit(t, func(o *broker.Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	to := k.topic("short")
	p, _ := k.producer(to, edge.ProducerOptions{})
	k.publish(p, "a", "b", "c")
	kept := func() (n int64) {
		for _, r := range k.broker.Summaries() {
			n += r.Bytes
		}
		return n
	}
	k.broker.RunMaintenance(0)
	if kept() == 0 || len(k.broker.Health()) != 0 {
		t.Fatalf("with room: %d bytes are kept, health %v", kept(), k.broker.Health())
	}
	k.failing(to, edge.ErrStoreFull)
	if why := k.broker.Health(); len(why) != 1 || !strings.Contains(why[0].Message, "no room") {
		t.Errorf("health %v", why)
	}
	if _, err := to.AddProducer(t.Context(), edge.ProducerOptions{}, &end{}, &peer{}); !errors.Is(err, edge.ErrQuotaHold) {
		t.Errorf("a producer at once: %v", err)
	}
	eventually(t, "what is acknowledged is let go", func() bool { k.broker.RunMaintenance(0); return kept() == 0 })
	var again *topic.Producer
	eventually(t, "a producer is admitted again", func() bool {
		var err error
		again, err = to.AddProducer(t.Context(), edge.ProducerOptions{}, &end{}, &peer{})
		return err == nil
	})
	k.publish(again, "d")
	if why := k.broker.Health(); len(why) != 0 {
		t.Errorf("health after all %v", why)
	}
	for range 3 {
		k.failing(to, errors.New("a broken disk"))
	}
	if n := log.count("publishing failed"); n != 2 {
		t.Errorf("%d lines about failures, want one of each kind", n)
	}
}
