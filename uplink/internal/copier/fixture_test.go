package copier

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/cloud"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	// forwarder is the subscription that holds the backlog of a queue.
	forwarder = "forwarder"
	// compressAbove and batchSpan are the fixture's settings for Compression.
	compressAbove = 800
	batchSpan     = time.Minute
	// maxUncompressed bounds the batches that the tests read, in bytes.
	maxUncompressed = 1 << 20
)

// fixture is a broker on an in-memory store, with one copier. The test takes the part of the uplink: it edits the
// plan, runs the copier and empties the queues. Each message has its number, from 0, as its payload.
//
// A fixture must be created inside synctest.Test, so that waiting takes no real time.
type fixture struct {
	t      *testing.T
	store  *edgetest.MemStore
	broker *broker.Broker
	source *topic.Topic
	sensor *inproc.Producer
	sent   int

	plan     plan.Plan
	linger   time.Duration // Copier.Linger
	copier   *Copier
	cancel   context.CancelFunc
	result   chan error // receives the result of Run; nil while no copier runs
	unpacker wire.BatchReader

	// These are added to the broker's wall clock and to its time since boot, in nanoseconds.
	wallOffset, uptimeOffset atomic.Int64

	diskFull   atomic.Bool
	storeQuota atomic.Int64 // in bytes; 0 means none
	whenFull   broker.FullPolicy
}

// fillableStore reports a quota, and a full disk while full is set.
type fillableStore struct {
	edge.Store
	full  *atomic.Bool
	quota *atomic.Int64
}

func (s fillableStore) Stats() edge.StoreStats {
	stats := s.Store.Stats()
	if quota := s.quota.Load(); quota > 0 {
		stats.Quota = quota
		stats.Capacity = quota
	}

	if s.full.Load() {
		stats.Headroom = 32 << 20
		stats.FreeBytes = 0
	}

	return stats
}

func newFixture(t *testing.T, filters ...plan.Filter) *fixture {
	fx := &fixture{t: t, store: edgetest.NewMemStore()}
	fx.openBroker()
	t.Cleanup(fx.close)

	fx.edit(filters...)

	return fx
}

func topicName(t *testing.T, name string) edge.TopicName {
	t.Helper()

	parsed, err := edge.ParseTopicName(name)
	if err != nil {
		t.Fatal(err)
	}

	return parsed
}

func (fx *fixture) must(err error) {
	fx.t.Helper()

	if err != nil {
		fx.t.Fatal(err)
	}
}

func (fx *fixture) openBroker() {
	booted := time.Now().Add(-time.Hour)

	o := broker.DefaultOptions()
	o.WhenFull = fx.whenFull
	o.Boot = uint64(booted.UnixMilli())
	o.Clock = func() time.Time { return time.Now().Add(time.Duration(fx.wallOffset.Load())) }
	o.SinceBoot = func() time.Duration { return time.Since(booted) + time.Duration(fx.uptimeOffset.Load()) }
	o.SystemSubscription = func(edge.TopicName, string) edge.SystemSubscription {
		return edge.SystemSubscription{Protected: true, TrackGaps: true, Active: true}
	}
	o.OnCreate = func(name edge.TopicName) []string {
		if name.IsRouteQueue() {
			return []string{forwarder}
		}

		return nil
	}

	var err error

	fx.broker, err = broker.New(fillableStore{fx.store, &fx.diskFull, &fx.storeQuota}, o)
	fx.must(err)

	ctx := fx.t.Context()
	fx.source, err = fx.broker.Open(ctx, topicName(fx.t, "mqtt"), true)
	fx.must(err)

	fx.sensor, err = inproc.NewProducer(ctx, fx.broker, fx.source, edge.ProducerOptions{Name: "sensor"}, local.Peer)
	fx.must(err)
}

// close stops everything, and checks that the copier has released its memory.
func (fx *fixture) close() {
	fx.stop()
	fx.unpacker.Close()
	fx.must(errors.Join(fx.broker.Close(context.Background()), fx.store.Close()))

	if n := fx.copier.UnsyncedBytes.Load(); n != 0 {
		fx.t.Errorf("%d bytes still count as unsynced", n)
	}

	for _, pool := range []memory.Pool{memory.PoolPublish, memory.PoolRead, memory.PoolUplink} {
		if n, _ := fx.broker.Memory().Usage(pool); n != 0 {
			fx.t.Errorf("%d bytes of the pool %v are still held", n, pool)
		}
	}
}

// start runs a new copier for the plan, and waits until it is idle.
func (fx *fixture) start() {
	encoder := sync.OnceValues(func() (*wire.ZstdEncoder, error) { return wire.NewZstdEncoder(batchBytes) })
	c := &Copier{
		Plan:                fx.plan,
		Broker:              fx.broker,
		Logger:              slog.New(slog.DiscardHandler),
		Entries:             cloud.NewEntryReader(fx.broker.Memory(), &fx.unpacker, maxUncompressed),
		MaxUncompressedSize: maxUncompressed,
		Unreadable:          new(atomic.Int64),
		Repeated:            new(Repeats),
		UnsyncedBytes:       new(atomic.Int64),
		Linger:              fx.linger,
		Compression: Compression{
			Above:    compressAbove,
			Span:     batchSpan,
			Encoder:  encoder,
			Saveable: new(atomic.Int64),
		},
	}

	ctx, cancel := context.WithCancel(fx.t.Context())
	result := make(chan error, 1)

	go func() { result <- c.Run(ctx, func() {}) }()

	fx.copier = c
	fx.cancel = cancel
	fx.result = result

	synctest.Wait()
}

// stop stops the copier, if one runs. It must not have failed.
func (fx *fixture) stop() {
	if fx.result == nil {
		return
	}

	if err := fx.interrupt(); err != nil && !errors.Is(err, context.Canceled) {
		fx.t.Errorf("the copier failed: %v", err)
	}
}

// interrupt stops the copier, and returns the result of Run.
func (fx *fixture) interrupt() error {
	fx.cancel()
	err := <-fx.result
	fx.result = nil

	return err
}

// restart stops the copier and the broker in order, and starts new ones on the same data.
func (fx *fixture) restart() {
	fx.stop()
	fx.must(fx.broker.Close(fx.t.Context()))
	fx.reopen()
}

// crash is like restart, but loses everything that is not synced.
func (fx *fixture) crash() {
	fx.store.Fail(errors.New("power failure"))

	if fx.result != nil {
		_ = fx.interrupt()
	}

	_ = fx.broker.Close(fx.t.Context())
	fx.reopen()
}

func (fx *fixture) reopen() {
	fx.must(fx.store.Close())
	fx.store = fx.store.Reopen()

	fx.openBroker()
	fx.start()
}

// rewind moves the cursor of a stopped copier back, as a crash does that comes before the cursor is saved.
func (fx *fixture) rewind(to edge.Position) {
	fx.must(fx.source.Subscriptions().Rewind(fx.t.Context(), fx.plan.Subscription(), to, attachment(fx.plan.Last())))
}

// edit replaces the filters, and starts a copier for the new plan. Without filters, it removes the route.
func (fx *fixture) edit(filters ...plan.Filter) {
	fx.stop()

	e := plan.Edit{
		End:       func(edge.TopicName) edge.Position { return fx.source.Ledgers().End() },
		IsDrained: func(*plan.Plan) bool { return false },
	}
	if len(filters) > 0 {
		e.Wants = []plan.Want{{Source: fx.source.Name(), Target: topicName(fx.t, "out"), Filters: filters}}
	}

	var former []plan.Plan
	if fx.plan.ID != "" {
		former = append(former, fx.plan)
	}

	fx.plan = e.Apply(former)[0]
	fx.start()
}

// setQuota gives the source and each queue a backlog quota.
func (fx *fixture) setQuota(bytes int64, policy string) {
	fx.must(fx.broker.UpdatePolicies(fx.t.Context(), "public/default", func(p *catalog.Policies) error {
		p.BacklogSize = &catalog.BacklogQuota{Size: bytes, Policy: policy}
		return nil
	}))
}

func (fx *fixture) nextPayload() []byte {
	fx.sent++
	return []byte(strconv.Itoa(fx.sent - 1))
}

// entry completes a header as the MQTT listener does, and returns the entry.
func (fx *fixture) entry(header *pulsarpb.MessageMetadata, payload []byte) edge.Message {
	now := fx.broker.Clock().Now()
	header.ProducerName = new("sensor")
	header.SequenceId = new(uint64(fx.sent))
	header.PublishTime = new(uint64(now.Wall))

	data, err := wire.Build(header, payload)
	fx.must(err)

	m, err := inproc.NewMessage("sensor", data, now)
	fx.must(err)

	return m
}

func (fx *fixture) publish(m edge.Message) {
	_, err := fx.sensor.Publish(fx.t.Context(), m)
	fx.must(err)
}

// send stores one message of about 250 bytes for each MQTT name.
func (fx *fixture) send(names ...string) {
	padding := []*pulsarpb.KeyValue{local.Property("pad", strings.Repeat("x", 200))}

	for _, name := range names {
		fx.publish(fx.entry(&pulsarpb.MessageMetadata{PartitionKey: &name, Properties: padding}, fx.nextPayload()))
	}
}

func (fx *fixture) sendMany(name string, n int) { fx.send(slices.Repeat([]string{name}, n)...) }

// sendBatch stores one entry with a message for each MQTT name, as a Pulsar client does.
func (fx *fixture) sendBatch(names ...string) {
	var payload []byte

	for _, name := range names {
		var err error

		payload, err = wire.AppendSingle(payload,
			&pulsarpb.SingleMessageMetadata{PartitionKey: &name}, fx.nextPayload())
		fx.must(err)
	}

	fx.publish(fx.entry(&pulsarpb.MessageMetadata{NumMessagesInBatch: new(int32(len(names)))}, payload))
}

// settle lets the copier do all that it can. An open batch stays open.
func (fx *fixture) settle() {
	time.Sleep(2 * time.Second)
	synctest.Wait()
}

// flush is like settle, and then closes the open batch.
func (fx *fixture) flush() {
	fx.settle()
	fx.copier.Flush(fx.source.Ledgers().End())
	fx.settle()
}

func (fx *fixture) queue(prio priority.Priority) *topic.Topic {
	queue, err := fx.broker.Open(catalog.WithSystemTopic(fx.t.Context()), fx.plan.Queue(prio), true)
	fx.must(err)

	return queue
}

// entries returns the backlog of a queue.
func (fx *fixture) entries(prio priority.Priority) (all []edge.Entry) {
	queue := fx.queue(prio)
	positions, err := queue.Subscriptions().Unacked(fx.t.Context(), forwarder, edge.Earliest, 10_000)
	fx.must(err)

	for _, at := range positions {
		e, err := queue.Entry(fx.t.Context(), at)
		fx.must(err)

		all = append(all, e)
	}

	return all
}

// queued returns the numbers of the messages in the backlog of a queue.
func (fx *fixture) queued(prio priority.Priority) (all []int) {
	for _, e := range fx.entries(prio) {
		fx.must(fx.unpacker.Unpack(e.Data, maxUncompressed, func(m wire.SingleMessage) error {
			n, err := strconv.Atoi(string(m.Payload))
			all = append(all, n)

			return err
		}))
	}

	return all
}

// forward acknowledges the backlog of the normal queue, and returns its numbers.
func (fx *fixture) forward() []int {
	all := fx.queued(priority.Normal)
	fx.must(fx.queue(priority.Normal).Subscriptions().SkipAll(fx.t.Context(), forwarder))

	return all
}

// wantQueued lets the copier settle, and checks the backlog of a queue.
func (fx *fixture) wantQueued(prio priority.Priority, want ...int) {
	fx.t.Helper()
	fx.settle()

	if got := fx.queued(prio); !slices.Equal(got, want) {
		fx.t.Fatalf("%v has the messages %v, want %v", fx.plan.Queue(prio), got, want)
	}
}

// wantHeld checks how many messages the source keeps for the copier.
func (fx *fixture) wantHeld(want int64) {
	fx.t.Helper()

	if got := fx.source.Subscriptions().BacklogMessages(fx.t.Context(), fx.plan.Subscription()); got != want {
		fx.t.Errorf("the source keeps %d messages for the copier, want %d", got, want)
	}
}

// numbers returns the numbers in [from, to).
func numbers(from, to int) (all []int) {
	for n := from; n < to; n++ {
		all = append(all, n)
	}

	return all
}
