package uplink

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/wire/wiretest"
)

// fresh is a name that no earlier test has used.
func fresh(name string) string { return name + "-" + strconv.FormatInt(time.Now().UnixNano(), 36) }

// cloudClient is a client of the cloud itself, not through the proxy.
func (p *realPulsar) client(t *testing.T) pulsar.Client {
	c, err := quietClient(p.url, true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// Everything that was published in the cloud is here once, in order and with all its
// fields, whatever happened to the broker, the link and the cloud.
func TestCloudDownlink(t *testing.T) {
	cloud := findPulsar(t)
	kills, cuts, count := 4, 2, 6000
	if os.Getenv("WAYSIDE_RUN") == "full" {
		kills, cuts, count = 24, 12, 40_000
	}
	if n, err := strconv.Atoi(os.Getenv("WAYSIDE_DOWN_KILLS")); err == nil {
		kills, cuts, count = n, n/2, 1500*n
	}
	seed := seedOf(t)
	t.Logf("seed %d", seed)
	topic, dir := fresh("down"), t.TempDir()
	log, err := os.Create(filepath.Join(dir, "broker.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	r := &trial{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 5)), cloud: cloud, log: log, config: childConfig{
		Data: filepath.Join(dir, "data"), Listen: freeAddress(t), URL: "pulsar://" + cloud.proxy.Addr(), Listener: edgeListener,
		Downlinks: []Downlink{{From: topic, To: "landed-{topic}", Start: StartEarliest}},
	}}
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	r.revive()
	published := make(chan error, 1)
	c := cloud.client(t)
	spread := time.Duration(kills+cuts) * 1500 * time.Millisecond
	go func() {
		l := load{topic: topic, count: count, batched: true, seed: seed, spread: spread}
		published <- l.run(ctx, c)
	}()
	var troubles []func()
	for range kills {
		troubles = append(troubles, func() { r.kill(); r.revive() })
	}
	modes := []wiretest.Mode{wiretest.Reset, wiretest.Refuse, wiretest.Blackhole, wiretest.HalfOpen}
	for i := range cuts {
		troubles = append(troubles, func() { r.cut(modes[i%len(modes)]) })
	}
	troubles = append(troubles, func() {
		if err := cloud.restart([]string{"stop", "kill"}[r.rng.IntN(2)]); err != nil {
			t.Error(err)
		}
	})
	r.rng.Shuffle(len(troubles), func(i, j int) { troubles[i], troubles[j] = troubles[j], troubles[i] })
	for _, x := range troubles {
		select {
		case <-time.After(time.Duration(r.rng.IntN(2000)) * time.Millisecond):
		case <-ctx.Done():
		}
		x()
	}
	if err := <-published; err != nil {
		t.Fatal(err)
	}
	local, err := quietClient("pulsar://"+r.config.Listen, true)
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close()
	got, err := compare(ctx, local, "landed-"+topic, topic, count)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d messages, %d kills, %d cuts, 1 restart of the cloud: %v", count, kills, cuts, &got)
	if !got.clean() {
		r.showLog()
		t.Errorf("%v", &got)
	}
	if err := r.life.stop(); err != nil {
		t.Errorf("the broker did not stop cleanly: %v", err)
	}
	awaitSettled(ctx, t, c, topic, "wayside.edge-under-test")
}

// awaitSettled wants nothing of a subscription to be left: what is here is acknowledged
// there. Another consumer gets nothing but a mark that is published now.
func awaitSettled(ctx context.Context, t *testing.T, c pulsar.Client, topic, subscription string) {
	t.Helper()
	p, err := c.CreateProducer(pulsar.ProducerOptions{Topic: topic, SendTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if _, err := p.Send(ctx, &pulsar.ProducerMessage{Payload: []byte("mark")}); err != nil {
		t.Fatal(err)
	}
	var held pulsar.Consumer
	if err := retry(ctx, func() (err error) {
		held, err = c.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: subscription})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	m, err := held.Receive(ctx)
	if err != nil || string(m.Payload()) != "mark" {
		t.Errorf("still unacknowledged in the cloud: %v, %v", m, err)
	}
}

// downRig is a rig whose cloud is a real Pulsar.
func downRig(t *testing.T, cloud *realPulsar, change func(*Options, *broker.Options)) *fixture {
	r := &fixture{t: t, store: edgetest.NewMemStore()}
	o := testOptions("pulsar://" + cloud.proxy.Addr())
	o.Listener, o.OperationTimeout, o.EdgeID = edgeListener, 5*time.Second, fresh("e")
	bo := broker.DefaultOptions()
	bo.AutoCreateNamespaces = true
	change(&o, &bo)
	up, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	bo.OnCreate, bo.SystemSubscription, bo.Logger = up.InitialSubscriptions, up.SystemSubscription, o.Logger
	if r.broker, err = broker.New(r.store, bo); err != nil {
		t.Fatal(err)
	}
	r.edgeID = o.EdgeID
	r.up, r.producers, r.next = up, map[string]*topic.Producer{}, map[string]int64{}
	up.Start(r.broker)
	t.Cleanup(r.stop)
	return r
}

// down waits until a downlink's status is as wanted.
func (r *fixture) down(is func(api.DownlinkStatus) bool) api.DownlinkStatus {
	r.t.Helper()
	ctx := r.context()
	for {
		s := r.up.Status().Downlinks[0]
		if is(s) {
			return s
		}
		select {
		case <-ctx.Done():
			r.t.Fatalf("the downlink stays %+v", s)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func received(n int64) func(api.DownlinkStatus) bool {
	return func(s api.DownlinkStatus) bool { return s.Received == n }
}

func send(t *testing.T, c pulsar.Client, o pulsar.ProducerOptions, all ...*pulsar.ProducerMessage) {
	t.Helper()
	o.SendTimeout = -1
	p, err := c.CreateProducer(o)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	for _, m := range all {
		if _, err := p.Send(t.Context(), m); err != nil {
			t.Fatal(err)
		}
	}
}

// entries reads a whole local topic.
func (r *fixture) entries(topic string) []edge.Entry {
	r.t.Helper()
	top := r.topic(topic)
	var all []edge.Entry
	for i := range top.LastID().Last.Entry + 1 {
		p := top.LastID().Last
		p.Entry = i
		e, err := top.Entry(r.context(), p)
		if err != nil {
			r.t.Fatal(err)
		}
		all = append(all, e)
	}
	return all
}

// What an edge sent up does not come down, and what came down does not go up, though
// routes and downlinks touch the same topics; the rest goes its way.
func TestCloudDownlinkDoesNotLoop(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	above, other := fresh("above"), fresh("other")
	r := downRig(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: above, To: "x", Start: StartEarliest}, {From: other, To: "y", Start: StartEarliest}}
		o.Routes = []Route{{From: "x", To: other}, {From: "y", To: above, Provenance: ProvenanceNone}}
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	send(t, c, pulsar.ProducerOptions{Topic: above}, &pulsar.ProducerMessage{Payload: []byte("from above")})
	r.down(received(1))
	r.publish("x", 0, 3)
	r.publish("y", 0, 2)
	own := func(i int, n int64) {
		ctx := r.context()
		for r.up.Status().Downlinks[i].Own != n {
			select {
			case <-ctx.Done():
				t.Fatalf("%+v", r.up.Status())
			case <-time.After(10 * time.Millisecond):
			}
		}
	}
	own(1, 3) // what x sent to other
	own(0, 2) // what y sent to above
	st := r.up.Status()
	returned := int64(0)
	for _, s := range st.Topics {
		returned += s.Returned
		if s.Backlog != 0 && s.State != api.Idle && s.State != api.Connected {
			t.Errorf("%+v", s)
		}
	}
	if returned != 1 || st.Downlinks[0].Received != 1 || st.Downlinks[1].Received != 0 {
		t.Errorf("%d returned, %+v", returned, st.Downlinks)
	}
	if got := fmt.Sprint(len(r.entries("x")), " ", len(r.entries("y"))); got != "4 2" {
		t.Errorf("x and y have %s entries", got)
	}
}

// A downlink whose local quota is full waits with its reason, and goes on by itself.
func TestCloudDownlinkWaitsForRoom(t *testing.T) {
	cloud := findPulsar(t)
	c, topic := cloud.client(t), fresh("full")
	r := downRig(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: StartEarliest}}
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	boom := fmt.Errorf("disk: %w", edge.ErrStoreFull)
	r.store.Fail(boom)
	send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte("1")}, &pulsar.ProducerMessage{Payload: []byte("2")})
	s := r.down(func(s api.DownlinkStatus) bool { return s.State == api.Waiting })
	if !strings.Contains(s.Reason, edge.ErrStoreFull.Error()) && !strings.Contains(s.Reason, edge.ErrQuotaHold.Error()) || s.Received != 0 {
		t.Errorf("%+v", s)
	}
	r.store.Fail(nil)
	r.down(received(2))
	if n := len(r.entries("landing")); n != 2 {
		t.Errorf("%d entries", n)
	}
}

// What is not on disk here is not acknowledged there, even when the downlink ends.
func TestCloudDownlinkAcknowledgesWhatIsDurable(t *testing.T) {
	cloud := findPulsar(t)
	c, topic := cloud.client(t), fresh("durable")
	r := downRig(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: StartEarliest}}
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte("first")})
	r.down(received(1))
	r.store.Hold()
	send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte("held")})
	for ctx := r.context(); ; {
		if used, _ := r.broker.Memory().Usage(memory.PoolPublish); used > 0 {
			break
		}
		select {
		case <-ctx.Done():
			t.Fatal("nothing was handed to the store")
		case <-time.After(time.Millisecond):
		}
	}
	hurry, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_ = r.up.Close(hurry) // it says whether the cloud's answer came in time, which is not the question
	var held pulsar.Consumer
	if err := retry(r.context(), func() (err error) {
		held, err = c.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: "wayside." + r.edgeID})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	m, err := held.Receive(r.context())
	if err != nil || string(m.Payload()) != "held" {
		t.Errorf("%v, %v", m, err)
	}
	held.Close()
	r.store.Release()
}
