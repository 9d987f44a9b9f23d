package broker_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/topic"
)

// Topics that are already loaded do not count against the number that one round loads for trimming.
func TestUnloadedTopicsAreLoadedForTrimming(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 0 })
	for i := range 12 {
		topic := k.Topic(fmt.Sprint("t", i))
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(20-i, nil)...)
		p.Close(nil)
		if i == 11 {
			if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
				t.Fatal(err)
			}
		}
	}

	k.Broker.RunMaintenance(0)
	if n := len(k.Broker.OpenTopics()); n != 12 {
		t.Fatalf("%d topics are loaded, want 12", n)
	}
}

func TestMaintenanceRunsPeriodically(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.MaintenanceInterval = time.Millisecond
		o.IdleUnload = 0
	})
	k.Topic("idle")
	brokertest.Eventually(t, "the idle topic is unloaded", func() bool { return len(k.Broker.OpenTopics()) == 0 })
}

// An unloaded topic is loaded once all its messages have expired.
func TestMessagesOfUnloadedTopicsExpire(t *testing.T) {
	now := &brokertest.FakeClock{}
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = now.Time })
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	topic := k.Topic("quiet")
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(3, func(_ int, m *edge.Message) {
		m.Meta.ReceiveTime = now.Time().UnixMilli()
	})...)
	p.Close(nil)
	c.Close()
	k.Broker.RunMaintenance(3 * time.Minute)
	if len(k.Broker.OpenTopics()) != 0 {
		t.Fatal("the topic is still loaded")
	}

	now.Advance(time.Hour)
	k.Broker.RunMaintenance(0)
	k.Broker.RunMaintenance(0)
	if n := k.Topic("quiet").Stats().Subscriptions["s"].Backlog; n != 0 {
		t.Errorf("backlog = %d, want 0", n)
	}
}

// The store can ask for any topic, loaded or not, whether acknowledged entries must be retained.
func TestRetainCallbackFollowsPolicies(t *testing.T) {
	k := brokertest.New(t, nil)
	own := k.TopicName("retained")
	wide := k.TopicName("persistent://public/wide/any")
	other := k.TopicName("other")
	check := func(when string, want ...bool) {
		t.Helper()

		for i, name := range []edge.TopicName{own, wide, other} {
			if k.Hooks.Retains(name) != want[i] {
				t.Errorf("%s: unexpected retention for %s: %t", when, name, !want[i])
			}
		}
	}
	check("without policies", false, false, false)
	always := func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: -1, MiB: -1} }
	k.SetPolicies(own.String(), always)
	k.SetPolicies("public/wide", always)
	check("with policies", true, true, false)
	p, _ := k.Producer(k.Topic("again"), edge.ProducerOptions{})
	failPublish(k, k.Topic("short"), edge.ErrStoreFull)
	check("store full", false, false, false)
	k.Publish(p, "a")
	check("store no longer full", true, true, false)
}

func TestRetainedEntriesAreTrimmedWhenStoreIsFull(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("kept")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(5_000)
	k.PublishAll(p, brokertest.Messages(4_500, brokertest.HundredBytes)...)
	in.Await(t, 4_500)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.Retention = &catalog.Retention{Minutes: -1, MiB: -1}
	})
	k.Ack(c, in.From(0)...)
	k.Broker.RunMaintenance(time.Hour)
	brokertest.Barrier(t, k, topic)
	if n := len(topic.Ledgers().Closed); n != 4 {
		t.Fatalf("got %d closed ledgers, want 4", n)
	}

	k.SetQuota(400_000)
	k.Broker.RunMaintenance(0)
	brokertest.Eventually(t, "half of the ledgers are trimmed", func() bool {
		n := len(topic.Ledgers().Closed)
		return n == 2 || n == 1
	})
}

func TestIdleTopicsAreUnloadedAfterSeekGracePeriod(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("idle")
	withReader := k.Topic("sought")
	p, _ := k.Producer(withReader, edge.ProducerOptions{})
	at := k.Publish(p, "a", "b")
	c, _ := k.Subscribe(withReader, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[1]}); err != nil {
		t.Fatal(err)
	}

	p.Close(nil)
	k.Broker.RunMaintenance(30 * time.Second)
	if n := len(k.Broker.OpenTopics()); n != 2 {
		t.Fatalf("%d topics are loaded, want 2", n)
	}

	k.Broker.RunMaintenance(3 * time.Minute) // the reader's one-minute grace period is over and the topic is idle
	k.Broker.RunMaintenance(3 * time.Minute)
	if n := len(k.Broker.OpenTopics()); n != 0 {
		t.Fatalf("%d topics are loaded, want 0", n)
	}

	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &brokertest.ProducerEvents{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("AddProducer on the unloaded topic: got %v, want ErrUnloaded", err)
	}
}

// setDisk makes the store report a disk that holds less than the quota, with a headroom of 1,000 bytes.
func setDisk(k *brokertest.Kit, capacity, free, overrun int64) {
	hook := func(st *edge.StoreStats) {
		st.Overrun = overrun
		st.Quota = 1 << 30
		st.Capacity = capacity
		st.FreeBytes = free
		st.Headroom = 1_000
		st.DiskLimited = true
	}
	k.Hooks.Stats.Store(&hook)

	for range 3 {
		k.Broker.RunMaintenance(0)
	}
}

func TestSlowReaderYieldsToTheStoreButNotToAnotherProgram(t *testing.T) {
	for overrun, skips := range map[int64]bool{1_000: true, 0: false} {
		k := brokertest.New(t, nil)
		topic := k.Topic("read")
		k.Subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		setDisk(k, 1<<20, 1<<20, 0)
		k.PublishAll(p, brokertest.Messages(100, brokertest.HundredBytes)...)
		setDisk(k, 1<<20, 0, overrun)
		if n := k.Broker.Stats().Dropped; n > 0 != skips {
			t.Errorf("overrun %d: the reader skipped %d entries", overrun, n)
		}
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
func failPublish(k *brokertest.Kit, topic *topic.Topic, cause error) {
	k.Helper()
	p, e := k.Producer(topic, edge.ProducerOptions{})
	k.Store.Fail(cause)
	if res := brokertest.Recv(k.T, brokertest.Send(p, brokertest.Message("a"))); res.Err == nil {
		k.Fatal("a failed write got a receipt")
	}

	brokertest.Eventually(k.T, "the producer is closed", func() bool { return e.CloseErr() != nil })
	k.Store.Fail(nil)
}

// When the store is full, the broker trims acknowledged entries, reports a health problem and
// briefly rejects producers. It logs each kind of failure only once.
func TestFullStoreTrimsAcknowledgedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &logCounter{}
		k := brokertest.New(t, func(o *broker.Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		to := k.Topic("short")
		p, _ := k.Producer(to, edge.ProducerOptions{})
		k.Publish(p, "a", "b", "c")
		kept := func() (n int64) {
			for _, summary := range k.Broker.Summaries() {
				n += summary.Bytes
			}

			return n
		}
		k.Broker.RunMaintenance(0)
		if kept() == 0 || len(k.Broker.Health()) != 0 {
			t.Fatalf("before the store is full: %d bytes stored, health %v; want data and no problems",
				kept(), k.Broker.Health())
		}

		failPublish(k, to, edge.ErrStoreFull)
		if why := k.Broker.Health(); len(why) != 1 || !strings.Contains(why[0].Message, "no room") {
			t.Errorf("health = %v, want one problem about the full store", why)
		}

		_, err := to.AddProducer(t.Context(), edge.ProducerOptions{}, &brokertest.ProducerEvents{}, &brokertest.Peer{})
		if !errors.Is(err, edge.ErrQuotaHold) {
			t.Errorf("producer right after the failure: got %v, want ErrQuotaHold", err)
		}

		brokertest.Eventually(t, "acknowledged entries are trimmed", func() bool {
			k.Broker.RunMaintenance(0)
			return kept() == 0
		})
		var again *topic.Producer
		brokertest.Eventually(t, "a producer is admitted again", func() bool {
			var err error
			again, err = to.AddProducer(t.Context(), edge.ProducerOptions{},
				&brokertest.ProducerEvents{}, &brokertest.Peer{})
			return err == nil
		})
		k.Publish(again, "d")
		if why := k.Broker.Health(); len(why) != 0 {
			t.Errorf("health after recovery = %v, want no problems", why)
		}

		for range 3 {
			failPublish(k, to, errors.New("a broken disk"))
		}

		if n := log.count("publishing failed"); n != 2 {
			t.Errorf("got %d log lines about failures, want 2 (one per kind)", n)
		}
	})
}

// An idle topic with an unforwarded backlog must not be loaded for expiry in every round.
func TestTopicWithProtectedBacklogIsLoadedOnce(t *testing.T) {
	now := &brokertest.FakeClock{}
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = now.Time; brokertest.WithSystemSubscriptions(o) })
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	topic := k.Topic("waits")
	c, _ := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(3, func(_ int, m *edge.Message) {
		m.Meta.ReceiveTime = now.Time().UnixMilli()
	})...)
	p.Close(nil)
	c.Close()
	now.Advance(time.Hour)
	k.Broker.RunMaintenance(3 * time.Minute)

	for round, want := range []int{1, 0, 0} {
		k.Broker.RunMaintenance(0)
		if n := len(k.Broker.OpenTopics()); n != want {
			t.Errorf("round %d: %d topics are loaded, want %d", round, n, want)
		}

		k.Broker.RunMaintenance(3 * time.Minute)
	}

	if n := k.Topic("waits").Stats().Subscriptions["up"].Backlog; n != 3 {
		t.Errorf("backlog = %d, want 3", n)
	}
}

// Acknowledged entries stay readable up to Options.KeepAcked. Beyond that, the oldest ledgers
// across all topics are trimmed.
func TestNewestAcknowledgedDataIsKept(t *testing.T) {
	const entry, minute = 100, 60_000
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 3 * edgetest.MemRollAfter * entry })
	stored := func(topic *topic.Topic) int64 {
		_, _, bytes := topic.Ledgers().Totals()
		return bytes / entry
	}
	fill := func(topic *topic.Topic, ledgers int, publish int64) {
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(ledgers*edgetest.MemRollAfter, func(_ int, m *edge.Message) {
			m.Data = make([]byte, entry)
			m.Meta.PublishTime = publish
		})...)
		p.Close(nil)
	}
	a := k.Topic("a")
	b := k.Topic("b")
	fill(a, 2, 10*minute)
	fill(b, 1, 5*minute)
	k.Broker.RunMaintenance(0)
	if stored(a) != 2*edgetest.MemRollAfter || stored(b) != edgetest.MemRollAfter {
		t.Fatalf("%d and %d entries are stored, want none trimmed", stored(a), stored(b))
	}

	fill(a, 1, 1) // the newest ledger, although its producer's clock went back
	k.Broker.RunMaintenance(0)
	brokertest.Barrier(t, k, b)
	k.Broker.RunMaintenance(0)
	brokertest.Barrier(t, k, b)
	if stored(a) != 3*edgetest.MemRollAfter || stored(b) != 0 {
		t.Fatalf("%d and %d entries are stored, want only b trimmed", stored(a), stored(b))
	}

	late, in := k.Subscribe(a, brokertest.Subscription("late", edge.Exclusive))
	late.Flow(5000)
	in.Await(t, 3*edgetest.MemRollAfter)
}

// Each trimmed ledger costs several pages of the store, however small it is. Devices that always publish in the same
// order must not make maintenance close the same, nearly empty ledgers in every round.
func TestTopicsThatPublishInTurnAreTrimmedRarely(t *testing.T) {
	const topics, keptRounds, rounds, entry = 20, 10, 50, 100
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = topics * keptRounds * entry })
	var list []*topic.Topic
	var producers []*topic.Producer
	for i := range topics {
		list = append(list, k.Topic(strconv.Itoa(i)))
		p, _ := k.Producer(list[i], edge.ProducerOptions{})
		producers = append(producers, p)
	}

	ledgers := map[[2]int64]bool{}
	for round := range rounds {
		for i, p := range producers {
			at := k.PublishAll(p, brokertest.Messages(1, func(_ int, m *edge.Message) {
				m.Data = make([]byte, entry)
				m.Meta.PublishTime = int64(1000*round + i + 1)
			})...)
			ledgers[[2]int64{int64(i), at[0].Ledger}] = true
		}

		k.Broker.RunMaintenance(0)
		brokertest.Barrier(t, k, list[0])
	}

	if n, limit := len(ledgers), topics*(1+rounds/keptRounds); n <= topics || n > limit {
		t.Errorf("the topics have had %d ledgers, want between %d and %d", n, topics+1, limit)
	}
}

// Acknowledged data never exceeds the free space, so that it cannot fill the store.
func TestAcknowledgedDataLeavesRoom(t *testing.T) {
	const entry = 100
	k := brokertest.New(t, nil)
	topic := k.Topic("a")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(4*edgetest.MemRollAfter, brokertest.HundredBytes)...)

	for _, ledgers := range []int64{4, 2, 1} {
		room := ledgers * edgetest.MemRollAfter * entry
		hook := func(st *edge.StoreStats) {
			st.FreeBytes = room
			st.Headroom = 0
		}
		k.Hooks.Stats.Store(&hook)
		k.Broker.RunMaintenance(0)
		brokertest.Barrier(t, k, topic)
		if _, _, bytes := topic.Ledgers().Totals(); bytes != room {
			t.Errorf("%d bytes are stored, want %d", bytes, room)
		}
	}
}

// Heavy publishing triggers trimming before the next maintenance round.
func TestTrimmingKeepsUpWithPublishers(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 1 << 20 }) // maintenance runs hourly
	topic := k.Topic("busy")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	for range 8 {
		k.PublishAll(p, brokertest.Messages(edgetest.MemRollAfter, func(_ int, m *edge.Message) {
			m.Data = make([]byte, 1000)
		})...)
		brokertest.Eventually(t, "the topic exceeds KeepAcked by at most one ledger and one trim interval",
			func() bool {
				_, _, bytes := topic.Ledgers().Totals()
				return bytes <= 1<<20+1<<20+edgetest.MemRollAfter*1000
			})
	}

	if topic.Ledgers().Start().Ledger == 0 && topic.Ledgers().Start().Entry == 0 {
		t.Error("nothing was trimmed")
	}
}
