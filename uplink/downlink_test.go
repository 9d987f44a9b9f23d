package uplink

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/downlink"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

func (r *fixture) wantPayloads(topic string, want ...string) {
	r.t.Helper()
	if got := r.storedPayloads(topic); !slices.Equal(got, want) {
		r.t.Errorf("%s has %d messages %.60q, want %d %.60q", topic, len(got), got, len(want), want)
	}
}

func TestDownlinkKeepsNullEmptyAndDelayedMessages(t *testing.T) {
	f, due := startFakeSource(t), time.Now().Add(time.Hour).UnixMilli()
	f.publish(
		cloudEntry(&pulsarpb.MessageMetadata{NullValue: proto.Bool(true), PartitionKey: proto.String("AP8="), PartitionKeyB64Encoded: proto.Bool(true)}, nil),
		plainEntry(""),
		cloudEntry(&pulsarpb.MessageMetadata{DeliverAtTime: &due}, []byte("later")),
	)
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.down(received(3))
	r.wantPayloads("landing", "", "", "later")
	all := r.entries("landing")
	if m := storedMeta(t, all[0]); !m.GetNullValue() || !m.GetPartitionKeyB64Encoded() {
		t.Errorf("null value with a binary key: %v, %+v", m, all[0].Meta)
	}
	if m := storedMeta(t, all[2]); m.GetDeliverAtTime() != due || all[2].Meta.DeliverAt != due {
		t.Errorf("delayed message: %v, %+v", m, all[2].Meta)
	}
}

func TestDownlinkComparesWholeDeviceID(t *testing.T) {
	const a, b = "plant-north-assembly-line-03-gateway-a", "plant-north-assembly-line-03-gateway-b"
	f := startFakeSource(t)
	for _, device := range []string{a, b, b[:32]} {
		name := route.ProducerName(device, "persistent://public/default/t", "birth", "route", 0)
		f.publish(cloudEntry(&pulsarpb.MessageMetadata{ProducerName: &name}, []byte(device)))
	}
	r := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.EdgeID = b })
	r.eventually("all acknowledgements", f.allAcked)
	if s := r.up.Status().Downlinks[0]; s.Own != 1 {
		t.Fatalf("%d messages skipped as the device's own, want 1", s.Own)
	}
	r.wantPayloads("landing", a, b[:32])
}

// A reply that copies the properties of a downlink message is forwarded.
func TestReplyWithDownlinkPropertiesIsForwarded(t *testing.T) {
	r := newFixture(t, nil)
	r.put("in-a", &pulsarpb.MessageMetadata{Properties: []*pulsarpb.KeyValue{local.Property(downlink.SourceProperty, "cloud:1:2")}}, edge.EntryMetadata{}, []byte("0"))
	r.publish("in-a", 1, 2)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.Sent+s.Returned == 2 }); s.Returned != 0 {
		t.Fatalf("%d messages were not forwarded", s.Returned)
	}
	r.expect("out-a", 2)
}

// Redelivery stores nothing twice, whether entries are stored whole, split or chunked, and
// also if the chunks of two messages are interleaved.
func TestDownlinkDropsRedeliveredEntries(t *testing.T) {
	f := startFakeSource(t)
	f.locked(func() { f.dropAcks = true })
	large, x, y := strings.Repeat("L", 2500), strings.Repeat("x", 1500), strings.Repeat("y", 1500)
	f.publish(
		plainEntry("plain"), batchEntry("b0", "b1"), plainEntry(large), batchEntry("s0", large, "s2"),
		chunkEntry("A", 0, 3, 6, "A0"), chunkEntry("B", 0, 2, 2000, x), chunkEntry("A", 1, 3, 6, "A1"),
		chunkEntry("C", 0, 2, 4, "C0"),
	)
	r := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.MaxMessageSize = 1000 })
	r.eventually("the first delivery", func() bool {
		acks := 0
		for _, c := range f.seen(pulsarpb.BaseCommand_ACK) {
			acks += len(c.GetAck().GetMessageId())
		}
		return acks == 8
	})
	f.cut()
	r.down(func(s api.DownlinkStatus) bool { return s.Duplicates == 7 })
	f.publish(chunkEntry("B", 1, 2, 2000, y[:500]), chunkEntry("A", 2, 3, 6, "A2"), chunkEntry("C", 1, 2, 4, "C1"))
	r.down(received(10))
	r.wantPayloads("landing", "plain", "b0", "b1", large, "s0", large, "s2", x+y[:500], "A0A1A2", "C0C1")
	for _, e := range r.entries("landing") {
		if m, _ := opened(t, &e); len(m.Payload) > 1000 {
			t.Errorf("entry %v has a payload of %d bytes", e.Position, len(m.Payload))
		}
	}
}

func TestDownlinkStoresOnlyUnacknowledgedPartOfBatch(t *testing.T) {
	f := startFakeSource(t)
	f.add(feedEntry{data: batchEntry("0", "1", "2", "3"), ackSet: []int64{0b1010}}, feedEntry{data: batchEntry("4"), ackSet: []int64{0}})
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.eventually("all acknowledgements", f.allAcked)
	r.wantPayloads("landing", "1", "3")
}

// After a crash in the middle of a split batch, the whole batch may be redelivered.
func TestDownlinkCompletesPartlyStoredBatch(t *testing.T) {
	f := startFakeSource(t)
	f.locked(func() { f.dropAcks = true })
	f.add(feedEntry{data: batchEntry("0", "1", "2"), ackSet: []int64{0b001}})
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.down(received(1))
	f.locked(func() { f.entries[0].ackSet = nil })
	f.cut()
	r.down(received(3))
	r.wantPayloads("landing", "0", "1", "2")
}

func TestDownlinkSplitsBatchOverLocalPartitions(t *testing.T) {
	f := startFakeSource(t)
	r := &fixture{t: t, store: edgetest.NewMemStore(), core: func(o *broker.Options) { o.AutoPartitions = 2 }}
	o := testOptions(f.url())
	o.Downlinks = []Downlink{{From: "t", To: "parts"}}
	r.start(o)
	t.Cleanup(r.stop)
	keys, want := strings.Fields("a b c d e f g h"), map[int][]string{}
	for _, k := range keys {
		p := int(wire.KeyHash([]byte(k))) % 2
		want[p] = append(want[p], k)
	}
	f.publish(batchEntry(keys...))
	r.down(received(8))
	r.wantPayloads("parts-partition-0", want[0]...)
	r.wantPayloads("parts-partition-1", want[1]...)
}

func TestDownlinkSplitsHugeBatch(t *testing.T) {
	f, want := startFakeSource(t), strings.Fields(count(0, 10_001))
	f.publish(batchEntry(want...), batchEntry("a", "b"))
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.down(received(10_003))
	if entries, _, _ := r.topic("landing").Ledgers().Totals(); entries != 10_002 {
		t.Errorf("%d entries, want 10,001 single messages and one batch", entries)
	}
}

func TestDownlinkRequestsEntryDamagedInTransitAgain(t *testing.T) {
	f, damaged := startFakeSource(t), plainEntry("1")
	damaged[len(damaged)-1] ^= 1
	f.add(feedEntry{data: plainEntry("0")}, feedEntry{data: plainEntry("1"), first: damaged}, feedEntry{data: plainEntry("2")})
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.eventually("all acknowledgements", f.allAcked)
	r.wantPayloads("landing", "0", "1", "2")
}

// The first host is down, the second redirects the lookup, and the owner is reached through
// the service URL.
func TestDownlinkFollowsRedirectThroughProxy(t *testing.T) {
	service, other := startFakeSource(t), startFakeSource(t)
	answer := func(f *fakeSource, r *pulsarpb.CommandLookupTopicResponse) {
		f.locked(func() {
			f.intercept = func(p *wiretest.Peer, c *pulsarpb.BaseCommand) bool {
				if c.GetType() != pulsarpb.BaseCommand_LOOKUP {
					return false
				}
				r.RequestId = c.GetLookupTopic().RequestId
				return p.Send(r) == nil
			}
		})
	}
	answer(service, &pulsarpb.CommandLookupTopicResponse{
		Response: pulsarpb.CommandLookupTopicResponse_Redirect.Enum(), BrokerServiceUrl: proto.String(other.url()), Authoritative: proto.Bool(true),
	})
	answer(other, &pulsarpb.CommandLookupTopicResponse{
		Response: pulsarpb.CommandLookupTopicResponse_Connect.Enum(), BrokerServiceUrl: proto.String("pulsar://127.0.0.1:2"), ProxyThroughServiceUrl: proto.Bool(true),
	})
	service.publish(plainEntry("0"))
	r := newDownlinkFixture(t, "pulsar://127.0.0.1:1,"+service.listener.Addr().String(), "t", func(o *Options) { o.Listener = "outside" })
	r.down(received(1))
	if q := other.seen(pulsarpb.BaseCommand_LOOKUP)[0].GetLookupTopic(); !q.GetAuthoritative() || q.GetAdvertisedListenerName() != "outside" {
		t.Errorf("redirected lookup: %v", q)
	}
	if c := service.seen(pulsarpb.BaseCommand_CONNECT); c[len(c)-1].GetConnect().GetProxyToBrokerUrl() != "127.0.0.1:2" {
		t.Errorf("connections to the proxy: %v", c)
	}
}

func TestDownlinkAnswersChallengeAndResubscribes(t *testing.T) {
	f := startFakeSource(t)
	var tokens atomic.Int64
	r := newDownlinkFixture(t, f.url(), "t", func(o *Options) {
		o.Auth.Token = func() (string, error) { return fmt.Sprint("token-", tokens.Add(1)), nil }
	})
	f.publish(plainEntry("0"))
	r.down(received(1))
	f.locked(func() { _ = f.consumer.Send(&pulsarpb.CommandAuthChallenge{}) }) // a failure shows below
	r.eventually("the authentication response", func() bool { return len(f.seen(pulsarpb.BaseCommand_AUTH_RESPONSE)) == 1 })
	if got := f.seen(pulsarpb.BaseCommand_AUTH_RESPONSE)[0].GetAuthResponse().GetResponse(); got.GetAuthMethodName() != "token" || string(got.GetAuthData()) != "token-2" {
		t.Errorf("authentication response: %v", got)
	}
	f.locked(func() {
		_ = f.consumer.Send(&pulsarpb.CommandCloseConsumer{ConsumerId: &f.consumerID, RequestId: proto.Uint64(0)}) // likewise
		f.consumer = nil
	})
	f.publish(plainEntry("1"))
	r.down(received(2))
}

func TestDownlinkReplacesSilentConnection(t *testing.T) {
	f := startFakeSource(t)
	r := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.KeepAlive = 50 * time.Millisecond })
	r.eventually("a keepalive", func() (connected bool) {
		pinged := len(f.seen(pulsarpb.BaseCommand_PING)) > 0
		f.locked(func() {
			if silent := f.consumer; pinged && silent != nil {
				f.consumer, connected = nil, true
				f.intercept = func(p *wiretest.Peer, _ *pulsarpb.BaseCommand) bool { return p == silent }
			}
		})
		return connected
	})
	f.publish(plainEntry("0"))
	r.down(received(1))
}

// A schema that the cloud keeps failing to return does not block the topic forever.
func TestDownlinkDeadLettersMessageWithUnavailableSchema(t *testing.T) {
	f := startFakeSource(t)
	f.locked(func() {
		f.intercept = func(p *wiretest.Peer, c *pulsarpb.BaseCommand) bool {
			return c.GetType() == pulsarpb.BaseCommand_GET_SCHEMA &&
				p.Send(&pulsarpb.CommandGetSchemaResponse{RequestId: c.GetGetSchema().RequestId, ErrorCode: pulsarpb.ServerError_UnknownError.Enum()}) == nil
		}
	})
	f.publish(cloudEntry(&pulsarpb.MessageMetadata{SchemaVersion: make([]byte, 8)}, []byte("typed")), plainEntry("next"))
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.eventually("all acknowledgements", f.allAcked)
	r.wantPayloads("landing", "next")
	r.wantPayloads("wayside.dlq", "typed")
}

func TestDownlinkCreatesItsTopicsWhenMemoryIsFull(t *testing.T) {
	for partitions, target := range []string{"public/new/landing", "public/new/landing-partition-0"} {
		f, budget := startFakeSource(t), memory.NewLimiter(32<<20)
		r := &fixture{t: t, store: edgetest.NewMemStore(), core: func(o *broker.Options) { o.Memory, o.AutoPartitions = budget, partitions }}
		o := testOptions(f.url())
		r.start(o)
		t.Cleanup(r.stop)
		r.broker.ChargeForwarding(20 << 20)
		o.Downlinks = []Downlink{{From: "t", To: "public/new/landing", Start: StartEarliest}}
		r.restart(o)
		f.publish(cloudEntry(&pulsarpb.MessageMetadata{MarkerType: proto.Int32(21)}, nil), plainEntry("valid"))
		r.down(func(s api.DownlinkStatus) bool { return s.Received == 1 && s.DeadLetters == 1 })
		r.wantPayloads(target, "valid")
	}
}
