package pulsar

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/wire/pulsarpb"
)

func TestInvalidTopicNames(t *testing.T) {
	f := serve(t)
	c := f.connect()

	for _, test := range []struct{ topic, code, text string }{
		{"", "InvalidTopicName", "Invalid topic name: *"},
		{"a/b", "InvalidTopicName", "Invalid topic name: *"},
		{public, "InvalidTopicName", "Invalid topic name: *"},
		{"persistent://public/default", "InvalidTopicName", "Invalid topic name: *"},
		{"persistent://public/default/a/b", "InvalidTopicName", "Invalid topic name: *"},
		{"mem://public/default/x", "InvalidTopicName", "Invalid topic name: *"},
		{"persistent://pub lic/default/x", "InvalidTopicName", "Invalid topic name: *"},
		{"persistent://public/nowhere/x", "TopicNotFound", "Namespace not found: public/nowhere"},
		{"persistent://nobody/default/x", "TopicNotFound", "Namespace not found: nobody/default"},
	} {
		topic := &test.topic
		failed := `error:` + test.code + ` message:"` + test.text + `"}`
		c.send(&pulsarpb.CommandLookupTopic{Topic: topic, RequestId: num(1)})
		c.expect("LOOKUP_RESPONSE {response:Failed request_id:1 " + failed)
		c.send(&pulsarpb.CommandPartitionedTopicMetadata{Topic: topic, RequestId: num(2)})
		c.expect("PARTITIONED_METADATA_RESPONSE {request_id:2 response:Failed " + failed)
		c.send(&pulsarpb.CommandProducer{Topic: topic, ProducerId: num(1), RequestId: num(3)})
		c.expect("ERROR {request_id:3 " + failed)
		c.send(&pulsarpb.CommandSubscribe{
			Topic:        topic,
			Subscription: proto.String("s"),
			SubType:      exclusive.Enum(),
			ConsumerId:   num(1),
			RequestId:    num(4),
		})
		c.expect("ERROR {request_id:4 " + failed)
	}
}

func TestMetadataOfMissingTopics(t *testing.T) {
	f := serve(t)
	c := f.connect()
	ask := func(topic string, create *bool, want string) {
		t.Helper()
		c.send(&pulsarpb.CommandPartitionedTopicMetadata{
			Topic:                       &topic,
			RequestId:                   num(1),
			MetadataAutoCreationEnabled: create,
		})
		c.expect("PARTITIONED_METADATA_RESPONSE {" + want + "}")
	}
	const missing = `request_id:1 response:Failed error:TopicNotFound message:""`
	ask(public+"m", nil, "partitions:0 request_id:1 response:Success")
	ask("m", nil, "partitions:0 request_id:1 response:Success")
	ask(public+"m", proto.Bool(false), missing)
	ask("persistent://public/nowhere/m", proto.Bool(false), missing)
	ask("persistent://public/nowhere/m", nil,
		`request_id:1 response:Failed error:TopicNotFound message:"Namespace not found: public/nowhere"`)
	if f.broker.Exists(topicName(t, "m")) {
		t.Error("PARTITIONED_METADATA created the topic")
	}

	if err := f.broker.CreatePartitions(t.Context(), topicName(t, "parts"), 3); err != nil {
		t.Fatal(err)
	}

	ask(public+"parts", proto.Bool(false), "partitions:3 request_id:1 response:Success")
	ask(public+"parts-partition-2", nil, "partitions:0 request_id:1 response:Success")
	ask(public+"parts-partition-3", nil, missing)
	ask("persistent://pulsar/system/transaction_coordinator_assign", nil, "partitions:1 request_id:1 response:Success")
}

func TestWithoutAutoCreation(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.AutoCreate = false })
	c := f.connect()
	c.send(&pulsarpb.CommandLookupTopic{Topic: proto.String(public + "none"), RequestId: num(1)})
	c.expect("LOOKUP_RESPONSE {*response:Connect *")
	c.send(&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(public + "none"), RequestId: num(2)})
	c.expect(`PARTITIONED_METADATA_RESPONSE {request_id:2 response:Failed error:TopicNotFound message:""}`)
	c.send(producerCmd("none", 1, 3))
	c.expect(`ERROR {request_id:3 error:TopicNotFound message:"Topic not found persistent://public/default/none"}`)
	c.send(subscribeCmd("none", "s", exclusive, 1, 4))
	c.expect(`ERROR {request_id:4 error:TopicNotFound message:"Topic persistent://public/default/none does not exist"}`)
}

func TestAutoCreatedPartitionedTopics(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.AutoPartitions = 2 })
	c := f.connect()

	for topic, want := range map[string]string{
		"many": "partitions:2", "s-DLQ": "partitions:0", "s-RETRY": "partitions:0", "x-partition-0": "partitions:0",
	} {
		c.send(&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(public + topic), RequestId: num(2)})
		c.expect(`PARTITIONED_METADATA_RESPONSE {` + want + ` request_id:2 response:Success}`)
	}

	c.send(&pulsarpb.CommandPartitionedTopicMetadata{
		Topic:                       proto.String(public + "no"),
		RequestId:                   num(3),
		MetadataAutoCreationEnabled: proto.Bool(false),
	})
	c.expect(`PARTITIONED_METADATA_RESPONSE {request_id:3 response:Failed error:TopicNotFound message:""}`)
	c.send(&pulsarpb.CommandGetTopicsOfNamespace{RequestId: num(4), Namespace: proto.String("public/default")})
	c.expect(`GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:4 topics:"` + public + `many-partition-0" topics:"` +
		public + `many-partition-1" *`)
}

func TestAdvertisedAddresses(t *testing.T) {
	for _, test := range []struct{ given, scheme, want string }{
		{"edge-7", "pulsar", "pulsar://edge-7:6650"},
		{"edge-7:7000", "pulsar", "pulsar://edge-7:7000"},
		{"pulsar://10.0.0.1:6650", "pulsar", "pulsar://10.0.0.1:6650"},
		{"pulsar://10.0.0.1:6650/", "pulsar", "pulsar://10.0.0.1:6650"},
		{"[fd00::1]:6650", "pulsar", "pulsar://[fd00::1]:6650"},
		{"fd00::1", "pulsar", "pulsar://[fd00::1]:6650"},
		{"http://edge-7", "pulsar", ""},
		{"pulsar://", "pulsar", ""},
		{"edge 7", "pulsar", ""},
		{"edge/7", "pulsar", ""},
	} {
		got, err := serviceURL(test.scheme, test.given, "6650")
		if (err != nil) != (test.want == "") || got != test.want {
			t.Errorf("serviceURL(%q) = %q, %v; want %q", test.given, got, err, test.want)
		}
	}
}

func TestLookupReturnsAdvertisedAddress(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) {
		o.Advertised = "edge-7"
		o.AdvertisedTLS = "edge-7"
	})
	c := f.connect()
	c.send(&pulsarpb.CommandLookupTopic{Topic: proto.String("x"), RequestId: num(1)})
	c.expect(
		`LOOKUP_RESPONSE {brokerServiceUrl:"pulsar://edge-7:6650" brokerServiceUrlTls:"pulsar+ssl://edge-7:6651" response:Connect request_id:1 authoritative:true proxy_through_service_url:false}`)
}

func TestLookupWithoutATCPAddress(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		c.send(&pulsarpb.CommandLookupTopic{Topic: proto.String("x"), RequestId: num(1)})
		c.expect(`LOOKUP_RESPONSE {brokerServiceUrl:"pulsar://wayside:6650" *proxy_through_service_url:true}`)
	})
}

func TestPartitionedMetadataResponseFields(t *testing.T) {
	c := serve(t).connect()
	for _, name := range []string{"plain", "x-partition-7"} {
		m := c.roundTrip(&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(public +
			name), RequestId: num(1)}).GetPartitionMetadataResponse()
		if m.Partitions == nil || m.Response == nil {
			t.Errorf("%s: %v", name, m)
		}
	}

	m := c.roundTrip(&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String("a/b"), RequestId: num(1)}).
		GetPartitionMetadataResponse()
	if m.Response == nil {
		t.Errorf("a bad name: %v", m)
	}
}

func TestLookupResponseFields(t *testing.T) {
	c := serve(t).connect()
	for topic, failed := range map[string]bool{public + "x": false, "a/b": true, "persistent://no/where/x": true} {
		m := c.roundTrip(&pulsarpb.CommandLookupTopic{Topic: &topic, RequestId: num(1)}).GetLookupTopicResponse()
		if m.Response == nil || (failed && (m.Error == nil || m.Message == nil)) {
			t.Errorf("lookup of %s: %v", topic, m)
		}

		p := c.roundTrip(&pulsarpb.CommandPartitionedTopicMetadata{Topic: &topic, RequestId: num(1)}).
			GetPartitionMetadataResponse()
		if failed && (p.Error == nil || p.Message == nil) {
			t.Errorf("partitions of %s: %v", topic, p)
		}
	}
}

func TestLookupFailuresKeepTheConnection(t *testing.T) {
	closesConnection := map[pulsarpb.ServerError]bool{
		pulsarpb.ServerError_ServiceNotReady: true,
		pulsarpb.ServerError_TooManyRequests: true,
	}
	for _, f := range errorMappings {
		if code, _ := mapLookupError(f.err); closesConnection[code] {
			t.Errorf("%v maps to %v", f.err, code)
		}
	}

	r := serve(t)
	c := r.connect()
	if err := r.broker.Close(t.Context()); err != nil { // everything fails now
		t.Fatal(err)
	}

	m := c.roundTrip(&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(public + "x"), RequestId: num(1)}).
		GetPartitionMetadataResponse()
	if m.Error != nil && closesConnection[m.GetError()] {
		t.Errorf("response of a closed broker = %v", m)
	}
}

func TestLookupReturnsURL(t *testing.T) {
	m := serve(t).connect().roundTrip(&pulsarpb.CommandLookupTopic{Topic: proto.String(public +
		"x"), RequestId: num(1)}).GetLookupTopicResponse()
	if !strings.HasPrefix(m.GetBrokerServiceUrl(), "pulsar://") || m.BrokerServiceUrlTls != nil {
		t.Errorf("%v", m)
	}
}

func TestLookupsDoNotCreateTopics(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.AutoPartitions = 2 })
	c := f.connect()
	topic := proto.String(public + "phantom")
	c.roundTrip(&pulsarpb.CommandPartitionedTopicMetadata{
		Topic:                       topic,
		RequestId:                   num(1),
		MetadataAutoCreationEnabled: proto.Bool(false),
	})
	c.roundTrip(&pulsarpb.CommandLookupTopic{Topic: topic, RequestId: num(2)})
	if names := f.broker.Names(""); len(names) > 0 || len(f.broker.Catalog().PartitionedTopics("public/default")) > 0 {
		t.Errorf("topics were created: %v", names)
	}
}

func TestShortAndFullNamesAreEquivalent(t *testing.T) {
	f := serve(t)
	c := f.connect()
	full := producerCmd("one", 1, 1)
	short := producerCmd("one", 2, 2)
	full.ProducerName = proto.String("a")
	short.ProducerName = proto.String("b")
	short.Topic = proto.String("one")
	c.send(full, short)
	c.expectAnyOrder("PRODUCER_SUCCESS {request_id:1 *", "PRODUCER_SUCCESS {request_id:2 *")
	if names := f.broker.Names(""); len(names) != 1 {
		t.Errorf("topics = %v, want one", names)
	}
}

// A client that reconnects while its topic is being deleted must not get a permanent error.
func TestRequestsWaitForTopicDeletion(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect().withConsumer("going", "s", shared, 1)
	f.store.Hold() // the deletion waits for its commit
	deleted := make(chan error, 1)
	go func() { deleted <- f.broker.Delete(t.Context(), publicTopic("going"), true) }()
	c.expect("CLOSE_CONSUMER *")
	c.send(subscribeCmd("going", "s", shared, 1, 8), producerCmd("going", 1, 9))
	c.sync()
	f.store.Release()
	c.expectAnyOrder("SUCCESS {request_id:8}", "PRODUCER_SUCCESS {request_id:9 *")
	if err := <-deleted; err != nil {
		t.Fatal(err)
	}
}

func TestLookupKeepsClientsOnDialedAddress(t *testing.T) {
	m := serve(t).connect().roundTrip(&pulsarpb.CommandLookupTopic{Topic: proto.String(public +
		"x"), RequestId: num(1)}).GetLookupTopicResponse()
	if !m.GetProxyThroughServiceUrl() || !m.GetAuthoritative() {
		t.Errorf("%v", m)
	}
}
