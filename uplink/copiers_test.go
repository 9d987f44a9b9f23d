package uplink

import (
	"bytes"
	"cmp"
	"compress/zlib"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
	"wayside/uplink/internal/copier"
	"wayside/uplink/internal/priority"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// mqttFixture is a fixture whose routes read the MQTT topic mqtt.
type mqttFixture struct {
	*fixture
	layout *pattern.Layout
	opts   Options
}

func newMQTTFixture(t *testing.T, routes ...Route) *mqttFixture {
	fx := &mqttFixture{layout: &pattern.Layout{On: true, Default: mustName(t, "mqtt")}}
	fx.fixture = newFixture(t, func(o *Options) {
		// the fixture sets its own store
		o.Routes = fx.complete(routes)
		o.Store = nil
		o.Logger = slog.New(slog.DiscardHandler)
		fx.opts = *o
	})

	return fx
}

func (fx *mqttFixture) complete(routes []Route) []Route {
	routes = slices.Clone(routes)
	for i := range routes {
		routes[i].Layout = fx.layout
	}

	return routes
}

func (fx *mqttFixture) reload(routes ...Route) {
	fx.t.Helper()
	fx.opts.Routes = fx.complete(routes)
	if err := fx.up.Reload(fx.opts.Routes, 0); err != nil {
		fx.t.Fatal(err)
	}
}

// crash loses everything that is not synced, and starts again with the given routes.
func (fx *mqttFixture) crash(routes ...Route) {
	fx.store.Fail(errors.New("power failure"))
	_ = fx.up.Close(fx.context())
	_ = fx.broker.Close(fx.context())
	_ = fx.store.Close()
	fx.store = fx.store.Reopen()
	fx.opts.Routes = fx.complete(routes)
	fx.start(fx.opts)
}

// send stores one entry with the numbers from first on, one for each key. Several keys make a batch, which is
// compressed if first is even.
func (fx *mqttFixture) send(first int, keys ...string) {
	fx.t.Helper()
	if len(keys) == 1 {
		fx.put("mqtt", &pulsarpb.MessageMetadata{PartitionKey: &keys[0]}, edge.EntryMetadata{},
			[]byte(strconv.Itoa(first)))
		return
	}

	var payload []byte
	for i, key := range keys {
		payload, _ = wire.AppendSingle(payload, &pulsarpb.SingleMessageMetadata{PartitionKey: &key},
			[]byte(strconv.Itoa(first+i)))
	}

	n := int32(len(keys))
	meta := &pulsarpb.MessageMetadata{NumMessagesInBatch: &n}
	if first%2 == 0 {
		meta.Compression = pulsarpb.CompressionType_ZLIB.Enum()
		meta.UncompressedSize = proto.Uint32(uint32(len(payload)))
		var packed bytes.Buffer
		w := zlib.NewWriter(&packed)
		_, _ = w.Write(payload) // a buffer cannot fail
		_ = w.Close()
		payload = packed.Bytes()
	}

	fx.put("mqtt", meta, edge.EntryMetadata{Messages: n, Batch: true}, payload)
}

// settle waits until the copiers have read everything and the routes have no backlog.
func (fx *mqttFixture) settle() {
	fx.t.Helper()
	source := fx.topic("mqtt")
	fx.cloud.until(fx.t, "empty queues", func() bool {
		for _, c := range fx.up.copiers.all() {
			if !copier.Reached(fx.t.Context(), &c.Plan, source, edge.Latest) {
				return false
			}
		}

		st := fx.up.Status()

		return st.Uncounted == 0 && !slices.ContainsFunc(st.Topics, func(t TopicStatus) bool { return t.Backlog > 0 })
	})
}

func (fx *mqttFixture) holds(target, want string) {
	fx.t.Helper()
	if got := texts(fx.cloud.frames(fx.t, target, 0)); got != want {
		fx.t.Errorf("the cloud topic %s has %q, want %q", target, got, want)
	}
}

func (fx *mqttFixture) setPaused(route string, paused bool) {
	fx.t.Helper()
	change := fx.up.Resume
	if paused {
		change = fx.up.Pause
	}

	if err := change(fx.t.Context(), route); err != nil {
		fx.t.Fatal(err)
	}
}

// routeModel knows which messages each target must get: those that a route has selected while they were stored.
type routeModel struct {
	keys     []string                // by message number
	selected map[string]map[int]bool // by target
	priority map[[2]string]map[bool]bool
}

func (m *routeModel) apply(routes []Route) {
	for n, key := range m.keys {
		high := map[string]bool{}
		for _, r := range routes {
			if r.MQTT.Match(key) && !slices.ContainsFunc(r.Except, func(e string) bool {
				return filter.Match(e, key)
			}) {
				high[r.To] = high[r.To] || r.Priority == priority.High
			}
		}

		for to, isHigh := range high {
			if m.selected[to][n] {
				continue
			}

			m.selected[to][n] = true
			if m.priority[[2]string{to, key}] == nil {
				m.priority[[2]string{to, key}] = map[bool]bool{}
			}

			m.priority[[2]string{to, key}][isHigh] = true
		}
	}
}

func TestTargetsHoldExactlyTheSelectedMessagesAcrossEditsAndCrashes(t *testing.T) {
	t.Parallel()
	targets := []string{"x", "y", "z"}
	names := []string{"a", "a/1", "a/2", "b/1", "b/2", "b/2/c", "c/1", ""}
	filters := []string{"#", "a/#", "a/+", "b/#", "+/1", "+/2/#", "b/2", "c/1"}
	// Each target has a filter of its own, so that no edit looks like a corrected target.
	own := func(to string) Route { return Route{MQTT: filter.List("$" + to), To: to} }
	seeds := uint64(12)
	if testing.Short() {
		seeds = 4
	}

	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 0))
			pick := func(from []string) string { return from[rng.IntN(len(from))] }
			randomRoutes := func() (routes []Route) {
				for range rng.IntN(4) {
					r := Route{MQTT: filter.List(pick(filters)), To: pick(targets)}
					if more := pick(filters); more < r.MQTT.First() {
						r.MQTT = r.MQTT.With(more)
					}

					if rng.IntN(3) == 0 {
						r.Except = []string{pick(filters[1:])}
					}

					if rng.IntN(4) == 0 {
						r.Priority = priority.High
					}

					routes = append(routes, r, own(r.To))
				}

				return routes
			}
			routes := randomRoutes()
			fx := newMQTTFixture(t, routes...)
			m := routeModel{
				selected: map[string]map[int]bool{"x": {}, "y": {}, "z": {}},
				priority: map[[2]string]map[bool]bool{},
			}
			for range 120 {
				switch step := rng.IntN(25); {
				case step < 2:
					routes = randomRoutes()
					fx.reload(routes...)
				case step == 2:
					routes = randomRoutes()
					fx.crash(routes...)
				case step == 20 || step == 21: // a power cut at any point of an edit
					routes = randomRoutes()
					d := time.Duration(rng.IntN(1500)) * time.Microsecond
					st := fx.store
					done := make(chan bool)
					go func() { time.Sleep(d); st.Fail(errors.New("cut")); close(done) }()
					_ = fx.up.Reload(fx.complete(routes), 0)
					<-done
					fx.crash(routes...)
				case step == 22:
					_ = fx.broker.Unload(t.Context(), fx.layout.Default)
					clear(fx.producers)
				case step == 23:
					for _, q := range fx.broker.RouteQueues() {
						_ = fx.broker.Unload(t.Context(), q)
					}
				case step == 24:
					fx.up.copiers.deleteUnused(t.Context())
				case step == 3:
					fx.crash(routes...)
				case step == 4:
					fx.setPaused("", rng.IntN(2) == 0)
				case step == 5:
					fx.up.copiers.catchUp(t.Context())
					fx.up.copiers.deleteUnused(t.Context())
				default:
					keys := []string{pick(names)}
					for rng.IntN(3) == 0 {
						keys = append(keys, pick(names))
					}

					fx.send(len(m.keys), keys...)

					for _, key := range keys {
						m.keys = append(m.keys, cmp.Or(key, "$none")) // no filter selects an empty key
					}
				}

				m.apply(routes)
			}

			fx.reload(own("x"), own("y"), own("z"))
			fx.setPaused("", false)
			fx.settle()

			for _, to := range targets {
				last := map[string]int{}
				for text := range strings.FieldsSeq(texts(fx.cloud.frames(t, to, 0))) {
					n, _ := strconv.Atoi(text)
					key := m.keys[n]
					if !m.selected[to][n] {
						t.Errorf("%s has message %d of %s twice, or without a route", to, n, key)
					}

					if n < last[key] && len(m.priority[[2]string{to, key}]) == 1 {
						t.Errorf("%s has message %d of %s after %d", to, n, key, last[key])
					}

					delete(m.selected[to], n)
					last[key] = n
				}

				if len(m.selected[to]) > 0 {
					t.Errorf("%s lacks the messages %v", to, m.selected[to])
				}
			}
		})
	}
}

func TestQueueFollowsACorrectedTargetOnlyIfThatSelectsIt(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "typo"})
	fx.setPaused("", true)
	fx.send(0, "a/1")
	fx.reload(Route{MQTT: "a/#", To: "out"})
	fx.setPaused("", false)
	fx.settle()
	fx.holds("out", "0")

	fx.setPaused("", true)
	fx.send(1, "a/1")
	fx.reload(Route{MQTT: "b/#", To: "other"})
	fx.setPaused("", false)
	fx.settle()
	fx.holds("other", "")
	if got := fx.up.Status().OrphanedRoutes; len(got) != 1 || got[0].Name != "a/#" || got[0].Messages != 1 {
		t.Fatalf("orphaned routes = %+v, want a/# with one message", got)
	}

	fx.up.copiers.deleteUnused(t.Context())
	if _, err := fx.up.Cursors().Delete(t.Context(), "a/#"); err != nil {
		t.Fatal(err)
	}

	fx.eventually("only the queue of b/# to remain", func() bool {
		fx.up.copiers.deleteUnused(t.Context()) // like the uplink's sweep, which repeats a refused deletion
		return len(fx.broker.RouteQueues()) == 1
	})
}

func TestFormerTargetGetsNothingTwice(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"})
	fx.send(0, "a/1")
	fx.settle()
	fx.reload(Route{MQTT: "a/#", To: "two"})
	fx.send(1, "a/1")
	fx.reload(Route{MQTT: "a/#", To: "two"}, Route{MQTT: "a/#", To: "one"})
	fx.settle()
	fx.holds("one", "0 1")
	fx.holds("two", "1")
}

func TestSwitchBetweenFromAndMQTTSendsTheBacklogFirstAndOnce(t *testing.T) {
	t.Parallel()
	from := Route{From: "mqtt", To: "out"}
	mqtt := Route{MQTT: "#", To: "out"}
	for name, routes := range map[string][]Route{
		"from first": {from, mqtt, from, mqtt},
		"mqtt first": {mqtt, from, mqtt, from},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newMQTTFixture(t, routes[0])
			n := 0
			send := func() {
				for range 5 {
					fx.send(n, "a")
					n++
				}
			}
			for _, next := range routes[1:] {
				send()
				fx.settle()
				fx.setPaused("", true)
				send()
				fx.reload(next)
				send()
				fx.setPaused("", false)
				fx.expect("out", n)
			}

			fx.setPaused("", true) // several switches in one outage

			for _, next := range routes {
				send()
				fx.reload(next)
			}

			send()
			fx.setPaused("", false)
			fx.settle()
			fx.holds("out", count(0, n))
		})
	}
}

func TestPauseOfOneRouteHoldsTheQueueThatItShares(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"}, Route{MQTT: "b/#", To: "out"},
		Route{MQTT: "b/alarm", To: "out", Priority: priority.High})
	fx.setPaused("b/#", true)
	fx.send(1, "b/1")
	fx.send(0, "b/alarm")
	fx.expect("out", 1)
	if st := fx.up.Status(); st.Topics[0].Topic != "a/#, b/#" {
		t.Errorf("the shared queue is listed as %q", st.Topics[0].Topic)
	}

	fx.setPaused("b/#", false)
	fx.expect("out", 2)
}

func TestSharedQueueStaysPausedWhenThePausedFilterIsEdited(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"}, Route{MQTT: "b/#", To: "out"})
	fx.setPaused("b/#", true)
	fx.reload(Route{MQTT: "a/#", To: "out"}, Route{MQTT: "b/+", To: "out"})
	if fx.up.pausedSince("a/#", "b/+") == nil || fx.up.pausedSince("b/#") != nil {
		t.Errorf("the pause did not pass to the queue's routes: %v", fx.up.Status().Routes)
	}
}

func TestCopierSkipsDownlinkAndLocalMessagesAndCountsUnreadableKeys(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "#", To: "out", Provenance: route.ProvenanceFull})
	key := proto.String("a")
	fx.put("mqtt", &pulsarpb.MessageMetadata{PartitionKey: key}, edge.EntryMetadata{Downlink: true}, []byte("down"))
	fx.put("mqtt", &pulsarpb.MessageMetadata{PartitionKey: key, ReplicateTo: []string{wire.LocalCluster}},
		edge.EntryMetadata{}, []byte("local"))
	encrypted := &pulsarpb.MessageMetadata{
		NumMessagesInBatch: proto.Int32(2),
		EncryptionKeys:     []*pulsarpb.EncryptionKeys{{Key: key, Value: []byte("k")}},
	}
	fx.put("mqtt", encrypted, edge.EntryMetadata{Messages: 2, Batch: true, Encrypted: true}, []byte("ciphertext"))
	fx.send(0, "a")
	fx.settle()
	fx.holds("out", "0")
	if n := fx.up.Status().incidents.unreadable; n != 2 {
		t.Errorf("%d unreadable messages, want 2", n)
	}

	if names := fx.broker.Names(""); len(names) != 1 {
		t.Errorf("topics = %v, want only the source", names)
	}
}

func TestQueueHasTheTimeToLiveOfItsSourceAndReportsGapsUnderItsName(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out", ApplyTTL: true})
	fx.setPaused("", true)
	fx.stamp = true
	fx.send(0, "a/1")
	fx.up.copiers.catchUp(t.Context())
	setTTL := func(p *catalog.Policies) error { p.TTL = new(int64(1)); return nil }
	if err := fx.broker.UpdatePolicies(t.Context(), fx.layout.Default.String(), setTTL); err != nil {
		t.Fatal(err)
	}

	fx.cloud.until(t, "expired messages", func() bool {
		if queue := fx.broker.Loaded(fx.layout.Default.RouteQueue("a/#")); queue != nil {
			queue.Retention().ApplyTTL()
		}

		topics := fx.up.Status().Topics

		return len(topics) == 1 && topics[0].Missing[edge.DropAge] > 0
	})
	fx.setPaused("", false)
	record := texts(fx.cloud.frames(t, gapTopic, 1))
	if !strings.Contains(record, `"topic":"persistent://public/default/mqtt"`) {
		t.Errorf("gap record = %s, want the name of the source", record)
	}
}

func TestMessagesFromARunWithoutTheUplinkAreSent(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	fx.send(0, "a/1")
	if err := fx.up.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	Suspend(fx.broker, fx.up.opts)
	fx.send(1, "a/1")
	fx.restart(fx.opts)
	fx.send(2, "a/1")
	fx.settle()
	fx.holds("out", "0 1 2")
}

func TestCopierContinuesOnARecreatedSource(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	fx.send(0, "a/1", "a/1")
	fx.reload(Route{MQTT: "#", To: "out"})
	fx.settle()
	if err := fx.broker.Delete(t.Context(), fx.layout.Default, true); err != nil {
		t.Fatal(err)
	}

	clear(fx.producers)
	fx.send(2, "a/1")
	fx.settle()
	fx.holds("out", "0 1 2")
}

func TestEditOnAFullDiskTakesEffectOnceThereIsSpace(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	fx.send(0, "a/1", "b/1")
	fx.settle()
	fx.store.Fail(edge.ErrStoreFull)
	fx.reload(Route{MQTT: "#", To: "out"})
	fx.cloud.until(t, "a warning", func() bool {
		return slices.ContainsFunc(new(fx.up.Status()).Problems(), func(p edge.Problem) bool {
			return strings.Contains(p.Message, "failed to queue")
		})
	})
	fx.store.Fail(nil)
	fx.settle()
	fx.holds("out", "0 1")
}

// wayside uplink wait succeeds if the status has neither a backlog nor an uncounted topic.
func TestMessageThatCannotBeQueuedIsNotReportedAsForwarded(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	fx.send(0, "a/1")
	fx.settle()

	// The disk fills between the message and its copy.
	fx.up.copiers.stop()
	fx.send(1, "a/1")
	fx.store.Fail(edge.ErrStoreFull)

	var running sync.WaitGroup
	running.Go(func() { fx.up.copiers.run(t.Context(), fx.up.copiers.all()[0]) })
	t.Cleanup(running.Wait)

	var st Status
	fx.cloud.until(t, "a failed copy", func() bool {
		st = fx.up.Status()
		return strings.Contains(st.Reason, "failed to queue") && st.Topics[0].Backlog == 0
	})

	if st.Uncounted != 1 {
		t.Errorf("%d topics are uncounted, want 1", st.Uncounted)
	}

	fx.store.Fail(nil)
	fx.settle()
	fx.holds("out", "0 1")
}

func TestFlushedMessageThatTheCopierHasNotReadIsNotReportedAsForwarded(t *testing.T) {
	t.Parallel()

	for _, prio := range priority.All() {
		fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out", Priority: prio})
		fx.send(0, "a/1")
		fx.settle()

		// The flush gives up waiting, as it does while the copier waits for the store.
		fx.up.copiers.stop()
		fx.send(1, "a/1")
		fx.up.copiers.catchUpWithin(t.Context(), 0)
		if st := fx.up.Status(); st.Uncounted != 1 {
			t.Errorf("%v: %d topics are uncounted, want 1", prio, st.Uncounted)
		}

		fx.reload(fx.opts.Routes...)
		fx.settle()
		fx.holds("out", "0 1")
	}
}

func TestChunkedMessageIsCopiedWhole(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a", To: "out"})
	for i := range int32(3) {
		meta := &pulsarpb.MessageMetadata{
			PartitionKey:      proto.String("a"),
			Uuid:              proto.String("u"),
			ChunkId:           &i,
			NumChunksFromMsg:  proto.Int32(3),
			TotalChunkMsgSize: proto.Int32(3),
		}
		fx.put("mqtt", meta, edge.EntryMetadata{Chunk: edge.Chunk{UUID: "u", ID: i, Total: 3}}, []byte{'0' + byte(i)})
	}

	fx.settle()
	fx.holds("out", "012")
}

func TestMQTTRoutesThatConflictAreRefused(t *testing.T) {
	t.Parallel()
	fx := mqttFixture{layout: &pattern.Layout{On: true, Default: mustName(t, "mqtt")}}
	for want, routes := range map[string][]Route{
		"shares a queue": {
			{MQTT: "a/#", To: "out"},
			{MQTT: "b/#", To: "out", Compression: route.CompressionZstd},
		},
		"already forwards all": {{MQTT: "a/#", To: "out"}, {From: "*", To: "out"}},
		"cannot be used with":  {{MQTT: "a/#", Forward: route.ForwardAcknowledged, Subscription: "s"}},
	} {
		err := ValidateRoutes(testOptions("pulsar://localhost:1", fx.complete(routes)...))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", routes, err, want)
		}
	}
}

func TestDeletionOfAnUnusedQueueIsNoError(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	fx.send(0, "a/1")
	fx.settle()
	fx.reload(Route{MQTT: "a/#", To: "out", Priority: priority.High})
	fx.eventually("the normal queue and its forwarder to end", func() bool {
		fx.up.copiers.deleteUnused(t.Context())
		return len(fx.broker.RouteQueues()) == 1 && len(fx.up.forwarders()) == 1 &&
			fx.broker.Exists(fx.up.forwarders()[0].Topic)
	})
	if last := fx.up.Status().LastError; last.Reason != "" {
		t.Errorf("last error = %+v, want none", last)
	}
}
