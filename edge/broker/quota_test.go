package broker_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// setQuota makes the store report a quota of the given size.
func (k *kit) setQuota(bytes int64) {
	hook := func(st *edge.StoreStats) { st.Quota, st.Capacity = bytes, bytes }
	k.hooks.stats.Store(&hook)
}

func hundredBytes(_ int, m *edge.Message) { m.Data = []byte(strings.Repeat("x", 100)) }

func TestQuotaBlocksProducersUntilBacklogDrains(t *testing.T) {
	for full, want := range map[broker.FullPolicy]error{broker.FullHold: edge.ErrQuotaHold, broker.FullFail: edge.ErrQuotaFail} {
		k := newKit(t, func(o *broker.Options) { o.WhenFull = full })
		topic := k.topic("full")
		c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
		c.Flow(100)
		owner, ownerEvents := k.producer(topic, edge.ProducerOptions{Access: edge.AccessExclusive})
		_, waiterEvents := k.producer(topic, edge.ProducerOptions{Access: edge.AccessWait})
		k.publishAll(owner, messages(10, hundredBytes)...)
		k.setQuota(1_000)
		k.broker.RunMaintenance(0)
		for _, e := range []*producerEvents{ownerEvents, waiterEvents} {
			eventually(t, "a producer is closed", func() bool { return errors.Is(e.closeErr(), want) })
		}
		if len(waiterEvents.readyEpochs()) != 0 {
			t.Error("the waiting producer became ready before it was closed")
		}
		if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); !errors.Is(err, want) {
			t.Fatalf("new producer: got %v, want a quota error", err)
		}
		in.await(t, 10)
		k.ack(c, in.from(0)...)
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publish(p, "a")
	}
}

func TestDropOldestCountsTheMessagesOfBatches(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("drop")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})

	var published int64
	k.publishAll(p, messages(30, func(i int, m *edge.Message) {
		hundredBytes(i, m)
		m.Meta.Batch = true
		m.Meta.Messages = int32(1 + i)
		published += int64(m.Meta.Messages)
	})...)

	for _, quota := range []int64{2_000, 1_000} {
		k.setQuota(quota)
		k.broker.RunMaintenance(0)

		kept := topic.Subscriptions().BacklogMessages(t.Context(), "s")
		if dropped := k.broker.Stats().Dropped; dropped == 0 || dropped+kept != published {
			t.Errorf("quota %d: %d of %d messages are kept, and %d count as dropped", quota, kept, published, dropped)
		}
	}
}

func TestDropOldestUnblocksConsumer(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull, o.UnackedPerConsumer = broker.FullDropOldest, 10 })
	topic := k.topic("drop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publishAll(p, messages(30, hundredBytes)...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 10)
	k.setQuota(2_000) // 1,200 of 3,000 bytes must be dropped
	k.broker.RunMaintenance(0)
	in.await(t, 20)
	if got := in.from(10)[0]; got.Less(at[12]) {
		t.Fatalf("next delivery = %v, want entry 12 or later", got)
	}
	if n := k.broker.Stats().Dropped; n < 12 || n > 14 {
		t.Fatalf("dropped = %d, want 12 to 14", n)
	}
}

func TestDropOldestSparesALimitedInputOfRules(t *testing.T) {
	const rule = edge.RuleSubscriptionPrefix + "r"
	k := newKit(t, func(o *broker.Options) {
		o.WhenFull = broker.FullDropOldest
		o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
			return edge.SystemSubscription{Active: name == rule}
		}
	})
	topic := k.topic("drop")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	if err := topic.Subscriptions().Ensure(t.Context(), rule); err != nil {
		t.Fatal(err)
	}
	p, _ := k.producer(topic, edge.ProducerOptions{})
	backlog := func(name string) int64 { return topic.SubscriptionStats(name).Backlog }

	k.publishAll(p, messages(100, hundredBytes)...)
	k.setQuota(4_000)
	k.broker.RunMaintenance(0)
	if backlog(rule) != 100 || backlog("s") > 36 {
		t.Fatalf("the rule has %d entries and the client %d, want 100 and at most 36", backlog(rule), backlog("s"))
	}
	if holders := k.broker.Holders(false); len(holders) == 0 || holders[0].Name != "s" {
		t.Errorf("the holders are %+v, want the client first", holders)
	}

	for _, m := range messages(20, func(_ int, m *edge.Message) { m.Data = make([]byte, 1<<20) }) {
		k.publishAll(p, m)
	}
	k.broker.RunMaintenance(0)
	if backlog(rule) == 120 {
		t.Fatal("a rule that does not advance keeps its whole backlog")
	}
}

// Acknowledged entries that only a reader has not read do not count as freed space.
func TestDropOldestStartsAtSlowestDurableCursor(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("drop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	at := k.publishAll(p, messages(100, hundredBytes)...)
	done := make(chan error, 1)
	c.Ack(ackIDs(at[49]), true, func(err error) { done <- err })
	if err := recv(t, done); err != nil {
		t.Fatal(err)
	}
	k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	k.setQuota(4_000)
	k.broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n > 36 {
		t.Fatalf("backlog = %d, want at most 36", n)
	}
}

func TestConnectedReaderPreventsTrimming(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 0 })
	topic := k.topic("floor")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(2_500, nil)...) // three ledgers
	durable, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	durable.Flow(3_000)
	reader, inReader := k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	eventually(t, "the consumer has received all entries", func() bool { return in.count() == 2_500 })
	k.ack(durable, in.from(0)...)
	start := topic.Ledgers().Start()
	k.broker.RunMaintenance(0)
	barrier(t, k, topic)
	if topic.Ledgers().Start() != start {
		t.Fatal("entries were trimmed before a connected reader read them")
	}
	reader.Flow(3_000)
	eventually(t, "the reader has received all entries", func() bool { return inReader.count() == 2_500 })
	k.ack(reader, inReader.from(0)...)
	k.broker.RunMaintenance(0)
	eventually(t, "closed ledgers are trimmed", func() bool { return start.Less(topic.Ledgers().Start()) })
}

// barrier waits until the store has completed all earlier operations on the topic.
func barrier(t *testing.T, k *kit, topic *topic.Topic) {
	t.Helper()
	p, _ := k.producer(topic, edge.ProducerOptions{})
	done := make(chan struct{})
	p.Close(func() { close(done) })
	<-done
}

func TestIdleTopicsAreUnloadedAfterSeekGracePeriod(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("idle")
	withReader := k.topic("sought")
	p, _ := k.producer(withReader, edge.ProducerOptions{})
	at := k.publish(p, "a", "b")
	c, _ := k.subscribe(withReader, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[1]}); err != nil {
		t.Fatal(err)
	}
	p.Close(nil)
	k.broker.RunMaintenance(30 * time.Second)
	if n := len(k.broker.OpenTopics()); n != 2 {
		t.Fatalf("%d topics are loaded, want 2", n)
	}
	k.broker.RunMaintenance(3 * time.Minute) // the reader's one-minute grace period is over and the topic is idle
	k.broker.RunMaintenance(3 * time.Minute)
	if n := len(k.broker.OpenTopics()); n != 0 {
		t.Fatalf("%d topics are loaded, want 0", n)
	}
	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("AddProducer on the unloaded topic: got %v, want ErrUnloaded", err)
	}
}

func TestCreatePartitionsWaitsForConcurrentOpen(t *testing.T) {
	k := newKit(t, nil)
	opening, resume := make(chan struct{}), make(chan struct{})
	var once atomic.Bool
	hook := func(edge.TopicName) {
		if once.CompareAndSwap(false, true) {
			close(opening)
			<-resume
		}
	}
	k.hooks.open.Store(&hook)
	opened := goErr(func() error { _, err := k.broker.Open(t.Context(), k.name("x"), true); return err })
	<-opening
	split := goErr(func() error { return k.broker.CreatePartitions(t.Context(), k.name("x"), 2) })
	wantBlocked(t, "creating partitions", split)
	close(resume)
	if err := recv(t, opened); err != nil {
		t.Fatal(err)
	}
	if err := recv(t, split); !errors.Is(err, edge.ErrExists) {
		t.Fatalf("CreatePartitions: got %v, want ErrExists", err)
	}
	if _, ok := k.broker.Catalog().Partitions(k.name("x")); ok {
		t.Fatal("the non-partitioned topic has partitions")
	}
}

func TestPartitionCountNeverDecreases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
			base := k.name(name)
			if err := k.broker.CreatePartitions(t.Context(), base, 2); err != nil {
				t.Fatal(err)
			}
			if err := k.broker.Unload(t.Context(), base.WithPartition(0)); err != nil {
				t.Fatal(err)
			}
			hook := func(edge.TopicName) { <-time.After(5 * time.Millisecond) } // long enough for both updates to start
			k.hooks.open.Store(&hook)
			more := goErr(func() error { return k.broker.UpdatePartitions(t.Context(), base, 9) })
			less := goErr(func() error { return k.broker.UpdatePartitions(t.Context(), base, 3) })
			if err := recv(t, more); err != nil {
				t.Fatal(err)
			}
			_ = recv(t, less)
			k.hooks.open.Store(nil)
			if n, _ := k.broker.Catalog().Partitions(base); n != 9 {
				t.Fatalf("%s has %d partitions, want 9", name, n)
			}
		}
	})
}

// burstKit starts a broker with a quota of 100,000 bytes and a topic whose consumer has no permits.
// No periodic maintenance runs.
func burstKit(t *testing.T, full broker.FullPolicy) (*kit, *topic.Producer, *producerEvents) {
	k := newKit(t, nil)
	k.setQuota(100_000)
	k.restart(func(o *broker.Options) { o.WhenFull = full })
	topic := k.topic("burst")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	p, e := k.producer(topic, edge.ProducerOptions{})
	return k, p, e
}

func TestBurstStopsAtQuota(t *testing.T) {
	k, p, e := burstKit(t, broker.FullHold)
	k.publishAll(p, messages(999, hundredBytes)...)
	if e.closeErr() != nil {
		t.Fatalf("producer closed below the quota: %v", e.closeErr())
	}
	for range 1 + 1000/64 + 1 { // the last message that fits, plus one check interval
		recv(t, send(p, messages(1, hundredBytes)[0]))
	}
	eventually(t, "the producer is closed", func() bool { return errors.Is(e.closeErr(), edge.ErrQuotaHold) })
}

func TestBurstDropsOnlyToLowWatermark(t *testing.T) {
	k, p, _ := burstKit(t, broker.FullDropOldest)
	left := func() int64 { return k.topic("burst").Stats().Subscriptions["s"].Backlog }
	for round := range 100 {
		k.publishAll(p, messages(30, hundredBytes)...)
		eventually(t, "the backlog is within the quota", func() bool { return left() <= 1000+1000/64 })
		if n := left(); round > 30 && n < 890 {
			t.Fatalf("backlog = %d, want about 900 (nine tenths of the quota)", n)
		}
	}
}

// setDisk makes the store report a disk that holds less than the quota, with a headroom of 1,000 bytes.
func (k *kit) setDisk(capacity, free, overrun int64) {
	hook := func(st *edge.StoreStats) {
		st.Overrun = overrun
		st.Quota, st.Capacity, st.FreeBytes, st.Headroom, st.DiskLimited = 1<<30, capacity, free, 1_000, true
	}
	k.hooks.stats.Store(&hook)
	for range 3 {
		k.broker.RunMaintenance(0)
	}
}

func TestDropOldestOnAFilledDiskGivesUpOnlyWhatNewMessagesTake(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("drop")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	wantDropped := func(want int64) {
		t.Helper()
		if n := k.broker.Stats().Dropped; n < want || n > want+want/5 { // a drop may include one more entry
			t.Fatalf("%d entries were dropped, want %d", n, want)
		}
	}
	k.setDisk(1<<20, 1<<20, 0)
	k.publishAll(p, messages(100, hundredBytes)...)
	k.setDisk(5_000, 1<<20, 0)
	wantDropped(0)
	k.publishAll(p, messages(5, hundredBytes)...)
	k.setDisk(5_000, 1<<20, 0)
	wantDropped(5)

	k.setDisk(5_000, 900, 0) // the other program has taken a part of the headroom
	k.publishAll(p, messages(5, hundredBytes)...)
	k.setDisk(5_000, 900, 0)
	wantDropped(10)

	k.setDisk(2_000, 0, 0)
	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); !errors.Is(err, edge.ErrQuotaHold) {
		t.Fatalf("new producer: got %v, want it to wait", err)
	}
	k.setDisk(2_000, 0, 0)
	wantDropped(10)
	k.setDisk(1<<20, 0, 0) // the capacity says nothing about who took the space
	wantDropped(10)
	k.setDisk(2_000, 0, 400)
	wantDropped(10)
	k.setDisk(2_000, 300, 700) // the store itself has run out of space
	wantDropped(17)
}

func TestSlowReaderYieldsToTheStoreButNotToAnotherProgram(t *testing.T) {
	for overrun, skips := range map[int64]bool{1_000: true, 0: false} {
		k := newKit(t, nil)
		topic := k.topic("read")
		k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.setDisk(1<<20, 1<<20, 0)
		k.publishAll(p, messages(100, hundredBytes)...)
		k.setDisk(1<<20, 0, overrun)
		if n := k.broker.Stats().Dropped; n > 0 != skips {
			t.Errorf("overrun %d: the reader skipped %d entries", overrun, n)
		}
	}
}

// The store's backlog size lags behind acknowledgements. The stale size must not cause drops.
func TestDropOldestAccountsForUnsavedAcks(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("drop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	at := k.publishAll(p, messages(100, hundredBytes)...)
	k.store.Hold()
	c.Ack(ackIDs(at[51]), true, nil)
	k.setQuota(5_000)
	k.broker.RunMaintenance(0)
	if n := k.broker.Stats().Dropped; n != 0 {
		t.Errorf("%d entries were dropped with a backlog of 4,800 and a quota of 5,000 bytes", n)
	}
}

// Producers that a backlog quota blocked must be accepted again once consumers have drained the
// backlog.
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
			now := &fakeClock{}
			k := newKit(t, func(o *broker.Options) { o.Clock = now.time })
			if err := k.broker.CreatePartitions(t.Context(), k.name("t"), 2); err != nil {
				t.Fatal(err)
			}
			topic := k.topic("t-partition-0")
			k.setPolicies(defaultNamespace, rule)
			c, in := k.subscribe(topic, subscription("s", edge.KeyShared))
			c.Flow(100)
			old, events := k.producer(topic, edge.ProducerOptions{Name: "old", UserProvided: true})
			k.publishAll(old, messages(12, func(i int, m *edge.Message) {
				hundredBytes(i, m)
				m.Meta.ReceiveTime = now.time().UnixMilli()
			})...)
			now.advance(11 * time.Second)
			k.broker.RunMaintenance(0)
			eventually(t, "the producer is blocked", func() bool { return errors.Is(events.closeErr(), edge.ErrQuotaHold) })
			in.await(t, 12)
			k.ack(c, in.from(0)...)
			if n := topic.Stats().BacklogSize; n != 0 {
				t.Errorf("backlog = %d bytes, want 0", n)
			}
			for _, name := range []string{"old", "new"} {
				p, events := k.producer(topic, edge.ProducerOptions{Name: name, UserProvided: true})
				k.publishAll(p, messages(1, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
				k.broker.RunMaintenance(0)
				if err := events.closeErr(); err != nil {
					t.Errorf("%s is blocked: %v", name, err)
				}
			}
		})
	}
}

// A full store must accept one new message for each that is acknowledged. The consumer represents
// any slow drain, including the uplink.
func TestQuotaReleasesProducersAsBacklogDrains(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullFail })
	topic := k.topic("t")
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(1000)
	k.setQuota(2_000)
	p, events := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(20, hundredBytes)...)
	k.broker.RunMaintenance(0)
	eventually(t, "the producer is refused", func() bool { return errors.Is(events.closeErr(), edge.ErrQuotaFail) })
	in.await(t, 20)
	for n := range 50 { // each acknowledgement makes room for exactly one message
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
		if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); !errors.Is(err, edge.ErrQuotaFail) {
			t.Fatalf("round %d: got %v, want ErrQuotaFail", n, err)
		}
	}
	if st := k.broker.Stats().Store; st.BacklogBytes != st.Quota {
		t.Errorf("backlog = %d bytes, want %d", st.BacklogBytes, st.Quota)
	}
}

// The quota must apply and memory must stay flat even if the cloud has never been reachable. To the
// broker, that is a cursor that never advances.
func TestDropOldestKeepsBacklogWithinQuota(t *testing.T) {
	const quota = 50_000
	k := newKit(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.topic("t")
	k.subscribe(topic, subscription("never", edge.Exclusive)) // grants no permits
	k.setQuota(quota)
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
			t.Fatalf("backlog = %d bytes after %d messages, want less than the quota", live, i+100)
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
		t.Errorf("%d dropped and %d in the backlog, want some drops and a total of %d", dropped, backlog, n)
	}
}

// logCounter is a concurrency-safe log destination that counts occurrences of a text.
type logCounter struct {
	mu  sync.Mutex
	all bytes.Buffer
}

func (l *logCounter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all.Write(p)
}

func (l *logCounter) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.all.String(), text)
}

// failPublish makes one publish fail with cause and waits until its producer is closed.
func (k *kit) failPublish(topic *topic.Topic, cause error) {
	k.Helper()
	p, e := k.producer(topic, edge.ProducerOptions{})
	k.store.Fail(cause)
	if res := recv(k.T, send(p, message("a"))); res.err == nil {
		k.Fatal("a failed write got a receipt")
	}
	eventually(k.T, "the producer is closed", func() bool { return e.closeErr() != nil })
	k.store.Fail(nil)
}

// When the store is full, the broker trims acknowledged entries, reports a health problem and
// briefly rejects producers. It logs each kind of failure only once.
func TestFullStoreTrimsAcknowledgedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &logCounter{}
		k := newKit(t, func(o *broker.Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		to := k.topic("short")
		p, _ := k.producer(to, edge.ProducerOptions{})
		k.publish(p, "a", "b", "c")
		kept := func() (n int64) {
			for _, summary := range k.broker.Summaries() {
				n += summary.Bytes
			}
			return n
		}
		k.broker.RunMaintenance(0)
		if kept() == 0 || len(k.broker.Health()) != 0 {
			t.Fatalf("before the store is full: %d bytes stored, health %v; want data and no problems", kept(), k.broker.Health())
		}
		k.failPublish(to, edge.ErrStoreFull)
		if why := k.broker.Health(); len(why) != 1 || !strings.Contains(why[0].Message, "no room") {
			t.Errorf("health = %v, want one problem about the full store", why)
		}
		if _, err := to.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); !errors.Is(err, edge.ErrQuotaHold) {
			t.Errorf("producer right after the failure: got %v, want ErrQuotaHold", err)
		}
		eventually(t, "acknowledged entries are trimmed", func() bool { k.broker.RunMaintenance(0); return kept() == 0 })
		var again *topic.Producer
		eventually(t, "a producer is admitted again", func() bool {
			var err error
			again, err = to.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{})
			return err == nil
		})
		k.publish(again, "d")
		if why := k.broker.Health(); len(why) != 0 {
			t.Errorf("health after recovery = %v, want no problems", why)
		}
		for range 3 {
			k.failPublish(to, errors.New("a broken disk"))
		}
		if n := log.count("publishing failed"); n != 2 {
			t.Errorf("got %d log lines about failures, want 2 (one per kind)", n)
		}
	})
}

func TestRereadEntriesHoldNoProducer(t *testing.T) {
	k := newKit(t, nil)
	source, unread := k.topic("source"), k.topic("unread")
	k.subscribe(unread, subscription("s", edge.Exclusive))
	p, _ := k.producer(source, edge.ProducerOptions{})
	k.publishAll(p, messages(200, hundredBytes)...)
	p, _ = k.producer(unread, edge.ProducerOptions{})
	k.publishAll(p, messages(30, hundredBytes)...)
	k.setQuota(10_000)

	source.Retention().ExpectReread(edge.CopierPrefix + "a")
	if err := source.Subscriptions().Ensure(t.Context(), edge.CopierPrefix+"a"); err != nil {
		t.Fatal(err)
	}
	k.broker.RunMaintenance(0)
	if store := k.broker.Stats().Store; store.BacklogBytes >= store.Quota {
		t.Errorf("the statistics show %d bytes of a quota of %d", store.BacklogBytes, store.Quota)
	}
	for _, topic := range []*topic.Topic{source, unread} {
		if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); err != nil {
			t.Error(err)
		}
	}
}
