package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/boltstore"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// life is a broker in this process on a store on disk, with an uplink to a real Pulsar.
type life struct {
	*fixture
	disk *boltstore.Store
	log  *slog.Logger
}

func beginLife(t *testing.T, dir string, o Options) *life {
	l := &life{fixture: &fixture{t: t}, log: slog.New(slog.NewTextHandler(writer{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	so := boltstore.DefaultOptions()
	so.Path, so.Logger, so.JournalBytes = dir, l.log, 16<<20
	var err error
	if l.disk, err = boltstore.Open(so); err != nil {
		t.Fatal(err)
	}
	o.Logger, o.Store = l.log, l.disk
	if l.up, err = New(o); err != nil {
		t.Fatal(err)
	}
	bo := broker.DefaultOptions()
	bo.Memory = memory.NewLimiter(max(32<<20, 128*int64(o.WindowBytes))) // its share holds what is read
	bo.OnCreate, bo.SystemSubscription, bo.Logger = l.up.InitialSubscriptions, l.up.SystemSubscription, l.log
	if l.broker, err = broker.New(l.disk, bo); err != nil {
		t.Fatal(err)
	}
	l.producers, l.next = map[string]*topic.Producer{}, map[string]int64{}
	l.up.Start(l.broker)
	t.Cleanup(l.end)
	return l
}

func (l *life) end() {
	if l.up == nil {
		return
	}
	for _, c := range []func(context.Context) error{l.up.Close, l.broker.Close} {
		if err := c(l.context()); err != nil {
			l.t.Error(err)
		}
	}
	if err := l.disk.Close(); err != nil {
		l.t.Error(err)
	}
	l.up = nil
}

// drained waits until nothing of the uplink waits.
func (l *life) drained() {
	l.t.Helper()
	deadline := time.After(2 * time.Minute)
	for {
		left, status := int64(0), l.up.Status()
		for _, s := range status.Topics {
			left += s.Backlog
		}
		if left == 0 && status.Uncounted == 0 {
			return
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-deadline:
			l.t.Fatalf("%d messages are left: %+v", left, l.up.Status())
		}
	}
}

// holdTopics subscribes to topics of the cloud, which throws away what nobody wants.
func holdTopics(t *testing.T, c pulsar.Client, topics ...string) {
	t.Helper()
	ctx, cancel := testContext(time.Minute)
	defer cancel()
	for _, topic := range topics {
		err := retry(ctx, func() error {
			s, err := c.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: "hold", SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest})
			if err == nil {
				s.Close()
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// everything reads a topic of the cloud from its beginning to its present end.
func everything(t *testing.T, c pulsar.Client, topic string) (all []pulsar.Message) {
	t.Helper()
	r, err := c.CreateReader(pulsar.ReaderOptions{Topic: topic, StartMessageID: pulsar.EarliestMessageID()})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	ctx, cancel := testContext(time.Minute)
	defer cancel()
	for r.HasNext() {
		m, err := r.Next(ctx)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, m)
	}
	return all
}

// While three topics are published to, the routes are reloaded 20 times: the target of
// one goes to and fro, another changes how it sends, a third stays as it is, and the
// whole is paused over a restart in the middle. Nothing is lost, doubled or out of order;
// between two targets each message is on one, in order there.
func TestCloudReload(t *testing.T) {
	cloud := findPulsar(t)
	c, err := quietClient(cloud.url, true)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	rng := rand.New(rand.NewPCG(seedOf(t), 7))
	stamp := fmt.Sprintf("reload-%d-", time.Now().UnixNano())
	targets := []string{stamp + "moving-0", stamp + "moving-1", stamp + "dressed", stamp + "still"}
	holdTopics(t, c, targets...)
	routes := func(i int) []Route {
		all := []Route{
			{Name: "moving", From: "moving", To: targets[i%2]},
			{Name: "dressed", From: "dressed", To: targets[2], Compression: []Compression{CompressionNone, CompressionLZ4, CompressionZstd}[i%3]},
			{Name: "still", From: "still", To: targets[3]},
		}
		if i%4 == 3 {
			all[1].DeadLetterTopic = "elsewhere"
		}
		return all
	}
	dir := filepath.Join(t.TempDir(), "data")
	child := childConfig{URL: "pulsar://" + cloud.proxy.Addr(), Listener: edgeListener, Routes: routes(0), Messages: 50, Bytes: 32 << 10}
	const each, reloads = 3_000, 20
	l := beginLife(t, dir, child.options())
	sent := 0
	part := func(n int) { // entries of one message, and of ten
		for _, topic := range []string{"moving", "dressed", "still"} {
			if sent/n%2 == 0 {
				l.publish(topic, sent, sent+n)
				continue
			}
			for i := sent; i < sent+n; i += 10 {
				l.batch(topic, i, i+10)
			}
		}
		sent += n
	}
	const parts = each / 100
	half := func(from, to int) {
		published := make(chan struct{}, parts)
		go func() {
			defer close(published)
			for range parts {
				part(each / (2 * parts))
				published <- struct{}{}
			}
		}()
		for i := from; i < to; i++ { // each somewhere in what is published meanwhile
			for range 1 + rng.IntN(parts/(reloads/2)) {
				<-published
			}
			if err := l.up.Reload(routes(i), 0); err != nil {
				t.Error(err)
			}
		}
		for range published { // to the end
		}
	}
	half(1, 1+reloads/2)
	if err := l.up.Pause(l.context(), ""); err != nil {
		t.Fatal(err)
	}
	l.end()
	child.Routes = routes(reloads / 2)
	l = beginLife(t, dir, child.options())
	before := len(everything(t, c, targets[3]))
	half(1+reloads/2, 1+reloads)
	if now := len(everything(t, c, targets[3])); now != before {
		t.Errorf("while paused %d messages came", now-before)
	}
	if err := l.up.Resume(l.context(), ""); err != nil {
		t.Fatal(err)
	}
	l.drained()
	for i := range 3 { // and some more in the new life, under way
		part(each / 60)
		if err := l.up.Reload(routes(i), 0); err != nil {
			t.Error(err)
		}
	}
	l.drained()
	seen := map[string]map[string]int{}
	for i, target := range targets {
		topic := []string{"moving", "moving", "dressed", "still"}[i]
		if seen[topic] == nil {
			seen[topic] = map[string]int{}
		}
		last, n := -1, 0
		for _, m := range everything(t, c, target) {
			var k int
			if _, err := fmt.Sscan(string(m.Payload()), &k); err != nil {
				t.Fatal(err)
			}
			if k <= last {
				t.Errorf("%s: %d behind %d", target, k, last)
			}
			last = k
			seen[topic][string(m.Payload())]++
			n++
		}
		t.Logf("%s: %d messages", target, n)
	}
	for topic, numbers := range seen {
		if len(numbers) != sent {
			t.Errorf("%s: %d of %d messages", topic, len(numbers), sent)
		}
		for k, n := range numbers {
			if n != 1 {
				t.Errorf("%s: %s is there %d times", topic, k, n)
			}
		}
	}
	for _, s := range l.up.Status().Topics {
		t.Logf("%s: %d sent, %d duplicates, %d conflicts, %d parked", s.Topic, s.Sent, s.Duplicates, s.Conflicts, s.DeadLetters)
	}
}
