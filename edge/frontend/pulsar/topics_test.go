package pulsar

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/wire/pulsarpb"
)

func watchCmd(request, id uint64, pattern string) *pulsarpb.CommandWatchTopicList {
	return &pulsarpb.CommandWatchTopicList{
		RequestId: num(request), WatcherId: num(id), Namespace: proto.String("public/lists"), TopicsPattern: &pattern,
	}
}

func listsTopic(local string) edge.TopicName {
	return edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "lists", Local: local}
}

// The expected hashes come from Apache Pulsar.
func TestWatcherReportsCreatedAndDeletedTopics(t *testing.T) {
	f := serve(t)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(f.broker.Catalog().CreateNamespace(ctx, "public/lists", nil))
	must(f.broker.CreateTopic(ctx, listsTopic("a")))
	c := f.connect()
	c.send(watchCmd(17, 5, "persistent://public/lists/w.*"))
	c.expect(`WATCH_TOPIC_LIST_SUCCESS {request_id:17 watcher_id:5 topics_hash:"00000000"}`)
	must(f.broker.CreateTopic(ctx, listsTopic("w1")))
	c.expect(`WATCH_TOPIC_UPDATE {watcher_id:5 new_topics:"persistent://public/lists/w1" topics_hash:"0c853b12"}`)
	must(f.broker.CreateTopic(ctx, listsTopic("x1")))
	np := listsTopic("w0")
	np.Domain = edge.NonPersistent
	must(f.broker.CreateTopic(ctx, np))
	must(f.broker.CreateTopic(ctx, listsTopic("w2-partition-0")))
	c.expect(
		`WATCH_TOPIC_UPDATE {watcher_id:5 new_topics:"persistent://public/lists/w2-partition-0" topics_hash:"1b8fe6d2"}`)
	must(f.broker.Delete(ctx, listsTopic("w1"), false))
	c.expect(`WATCH_TOPIC_UPDATE {watcher_id:5 deleted_topics:"persistent://public/lists/w1" topics_hash:*`)

	c.send(watchCmd(18, 7, ""))
	c.expect(`WATCH_TOPIC_LIST_SUCCESS {request_id:18 watcher_id:7 topics_hash:"00000000"}`)
	again := watchCmd(19, 5, "persistent://public/lists/w.*")
	c.send(again)
	c.expect(
		`WATCH_TOPIC_LIST_SUCCESS {request_id:19 watcher_id:5 topic:"persistent://public/lists/w2-partition-0" topics_hash:*`)
	none := watchCmd(20, 6, "persistent://public/lists/none.*")
	none.TopicsHash = proto.String("00000000")
	c.send(none)
	c.expect(`WATCH_TOPIC_LIST_SUCCESS {request_id:20 watcher_id:6 topics_hash:"00000000"}`)
	nowhere := watchCmd(22, 8, "persistent://public/nowhere/.*")
	nowhere.Namespace = proto.String("public/nowhere")
	c.send(nowhere)
	c.expect(`WATCH_TOPIC_LIST_SUCCESS {request_id:22 watcher_id:8 topics_hash:"00000000"}`)

	c.send(&pulsarpb.CommandWatchTopicListClose{RequestId: num(23), WatcherId: num(5)})
	c.expect("SUCCESS {request_id:23}")
	must(f.broker.CreateTopic(ctx, listsTopic("w4")))
	c.send(&pulsarpb.CommandPing{}) // an update would arrive before the PONG
	c.expect("PONG {}")
}

func TestWatcherEndsWithItsPermission(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Authorize = true })
	ctx := t.Context()
	permit := func(permissions catalog.Permissions) error {
		return f.broker.UpdatePolicies(ctx, "public/lists", func(p *catalog.Policies) error {
			p.Permissions = &permissions
			return nil
		})
	}
	err := errors.Join(f.broker.Catalog().CreateNamespace(ctx, "public/lists", nil),
		permit(catalog.Permissions{"": {catalog.Consume}}))
	if err != nil {
		t.Fatal(err)
	}

	c := f.connect()
	c.send(watchCmd(1, 1, "persistent://public/lists/.*"))
	c.expect("WATCH_TOPIC_LIST_SUCCESS *")
	eventually(t, "the watcher runs", func() bool { return f.watchers() == 1 })
	if err := errors.Join(permit(nil), f.broker.CreateTopic(ctx, listsTopic("secret"))); err != nil {
		t.Fatal(err)
	}

	eventually(t, "the watcher has ended", func() bool { return f.watchers() == 0 })
	c.send(&pulsarpb.CommandPing{})
	c.expect("PONG*")
}

func TestWatchValidationAndLimits(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(watchCmd(1, 1, "persistent://public/lists/"+strings.Repeat("a", 37))) // 50 without scheme
	c.expect("WATCH_TOPIC_LIST_SUCCESS {request_id:1 *")
	c.send(&pulsarpb.CommandWatchTopicListClose{RequestId: num(1), WatcherId: num(1)})
	c.expect("SUCCESS {request_id:1}")
	c.send(watchCmd(1, 1, "persistent://public/lists/"+strings.Repeat("a", 40)))
	c.expect(
		`ERROR {request_id:1 error:NotAllowedError message:"Unable to create topic list watcher: Pattern longer than maximum: 50"}`)
	c.send(watchCmd(2, 1, "persistent://public/lists/(?!a).*"))
	c.expect(`ERROR {request_id:2 error:NotAllowedError message:"Unable to create topic list watcher: *`)
	odd := watchCmd(3, 1, ".*")
	odd.Namespace = proto.String("public")
	c.send(odd)
	c.expect(`ERROR {request_id:3 error:MetadataError *`)

	for id := range uint64(maxWatchersPerConnection) {
		c.send(watchCmd(id+10, id, ".*"))
		c.expect("WATCH_TOPIC_LIST_SUCCESS *")
	}

	c.send(watchCmd(4, maxWatchersPerConnection, ".*"))
	c.expect(`ERROR {request_id:4 error:NotAllowedError *`)
	c.send(watchCmd(5, 0, ".*")) // replaces an existing watcher
	c.expect("WATCH_TOPIC_LIST_SUCCESS *")
	f.server.watchers.Add(nil, maxWatchersPerBroker)
	c.send(watchCmd(6, 0, ".*"))
	c.expect(
		`ERROR {request_id:6 error:NotAllowedError message:"Unable to create topic list watcher: at most 1000 per broker"}`)
	f.server.watchers.Add(nil, -maxWatchersPerBroker)
}

// Counted repetition and Unicode classes let a short pattern compile to
// megabytes and take seconds per name.
func TestExpensiveWatchPatternsAreRefused(t *testing.T) {
	c := serve(t).connect()
	for _, pattern := range []string{`(?:.*.*.*.*.*.*.*.*.*.*){1000}x`, `((.?){30}){30}`, `\pL{90}`, `.{500,}`} {
		c.send(watchCmd(1, 1, pattern))
		c.expect(`ERROR {request_id:1 error:NotAllowedError *`)
	}

	c.send(watchCmd(2, 1, `public/lists/[0-9a-f]{32}-\d{1,4}`))
	c.expect("WATCH_TOPIC_LIST_SUCCESS {request_id:2 *")
}

func TestLaggingWatcherGetsFullList(t *testing.T) {
	f := serve(t)
	ctx := t.Context()
	if err := f.broker.Catalog().CreateNamespace(ctx, "public/lists", nil); err != nil {
		t.Fatal(err)
	}

	c := f.connect()
	const many = 1_000
	for i := range many {
		if err := f.broker.CreateTopic(ctx, listsTopic(fmt.Sprint("t", i))); err != nil {
			t.Fatal(err)
		}
	}

	c.send(watchCmd(1, 1, "public/lists/t.*"))
	c.expect("WATCH_TOPIC_LIST_SUCCESS *")
	if err := f.server.listLock.Acquire(ctx); err != nil { // block the watcher while topics are deleted
		t.Fatal(err)
	}

	for i := range many {
		if err := f.broker.Delete(ctx, listsTopic(fmt.Sprint("t", i)), false); err != nil {
			t.Fatal(err)
		}
	}

	if err := f.broker.CreateTopic(ctx, listsTopic("t9999")); err != nil {
		t.Fatal(err)
	}

	f.server.listLock.Release()
	c.expect(`WATCH_TOPIC_UPDATE {watcher_id:1 new_topics:"persistent://public/lists/t9999" topics_hash:*`)
}

func TestNonPersistentTopics(t *testing.T) {
	f := serve(t)
	c := f.connect()
	name := "non-persistent://public/default/np"
	c.send(&pulsarpb.CommandProducer{Topic: &name, ProducerId: num(1), RequestId: num(1)})
	c.expect(`PRODUCER_SUCCESS {request_id:1 *`)
	sub := subscribeCmd("x", "s", pulsarpb.CommandSubscribe_Shared, 1, 2)
	sub.Topic = &name
	c.send(sub)
	c.expect("SUCCESS {request_id:2}")
	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(0)}, entryOf(t, 0, 0, []byte("dropped")))
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:0 message_id {ledgerId:0 entryId:0}*")
	c.send(flowCmd(1, 10))
	c.send(&pulsarpb.CommandPing{})
	c.expect("PONG {}")
	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(1)}, entryOf(t, 1, 0, []byte("given")))
	c.expectAnyOrder("SEND_RECEIPT {producer_id:1 sequence_id:1 message_id {ledgerId:0 entryId:0}*",
		`MESSAGE {consumer_id:1 message_id {ledgerId:0 entryId:0 *"given"`)
	c.send(&pulsarpb.CommandGetTopicsOfNamespace{
		RequestId: num(3),
		Namespace: proto.String("public/default"),
		Mode:      pulsarpb.CommandGetTopicsOfNamespace_NON_PERSISTENT.Enum(),
	})
	c.expect(`GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:3 topics:"` + name + `" *`)
	ack := ackCmd(1, 5, &pulsarpb.MessageIdData{LedgerId: num(0), EntryId: num(0)})
	c.send(ack)
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:5}")
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(1), RequestId: num(6), MessagePublishTime: num(1)})
	c.expect("SUCCESS {request_id:6}")
	c.send(&pulsarpb.CommandGetLastMessageId{ConsumerId: num(1), RequestId: num(7)})
	c.expect(
		"GET_LAST_MESSAGE_ID_RESPONSE {last_message_id {ledgerId:18446744073709551615 entryId:18446744073709551615 *request_id:7*")
}

func TestGetTopicsOfNamespace(t *testing.T) {
	f := serve(t)
	if err := f.broker.Catalog().CreateNamespace(t.Context(), "public/lists", nil); err != nil {
		t.Fatal(err)
	}

	for _, local := range []string{"a", "ccc"} {
		err := f.broker.CreateTopic(t.Context(), edge.TopicName{
			Domain:    edge.Persistent,
			Tenant:    "public",
			Namespace: "lists",
			Local:     local,
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	err := f.broker.CreatePartitions(t.Context(), edge.TopicName{
		Domain:    edge.Persistent,
		Tenant:    "public",
		Namespace: "lists",
		Local:     "b",
	}, 2)
	if err != nil {
		t.Fatal(err)
	}

	const (
		a, b0, b1, ccc = `topics:"persistent://public/lists/a" `, `topics:"persistent://public/lists/b-partition-0" `,
			`topics:"persistent://public/lists/b-partition-1" `, `topics:"persistent://public/lists/ccc" `
		all = a + b0 + b1 + ccc
	)
	c := f.connect()
	for _, test := range []struct {
		m    *pulsarpb.CommandGetTopicsOfNamespace
		want string
	}{
		{&pulsarpb.CommandGetTopicsOfNamespace{}, all + `filtered:false topics_hash:"554d52f9" changed:true`},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsHash: proto.String("554d52f9")},
			`filtered:false topics_hash:"554d52f9" changed:false`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsHash: proto.String("12345678")},
			all + `filtered:false topics_hash:"554d52f9" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{Mode: pulsarpb.CommandGetTopicsOfNamespace_NON_PERSISTENT.Enum()},
			`filtered:false topics_hash:"00000000" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{Mode: pulsarpb.CommandGetTopicsOfNamespace_ALL.Enum()},
			all + `filtered:false topics_hash:"554d52f9" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("persistent://public/lists/.*")},
			all + `filtered:true topics_hash:"554d52f9" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("public/lists/b.*")},
			b0 + b1 + `filtered:true topics_hash:"6a29926f" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("persistent://public/lists/b")},
			b0 + b1 + `filtered:true topics_hash:"6a29926f" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("^persistent://public/lists/b$")},
			b0 + b1 + `filtered:true topics_hash:"6a29926f" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("persistent://public/lists/c")},
			`filtered:true topics_hash:"00000000" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("persistent://public/lists/(")},
			all + `filtered:false topics_hash:"554d52f9" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{
				TopicsPattern: proto.String("persistent://public/lists/" + strings.Repeat("a", 40) + ".*"),
			},
			all + `filtered:false topics_hash:"554d52f9" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{TopicsPattern: proto.String("public/lists/[a-z]{3}")},
			`topics:"persistent://public/lists/ccc" filtered:true topics_hash:"` +
				topicsHash(slices.Values([]string{"persistent://public/lists/ccc"})) + `" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{
				TopicsPattern: proto.String("(?:.*.*.*.*.*.*.*.*.*.*.*.*.*.*){1000}x"),
			},
			all + `filtered:false topics_hash:"554d52f9" changed:true`,
		},
		{
			&pulsarpb.CommandGetTopicsOfNamespace{Namespace: proto.String("public/nowhere")},
			`filtered:false topics_hash:"00000000" changed:true`,
		},
	} {
		test.m.RequestId = num(4)
		if test.m.Namespace == nil {
			test.m.Namespace = proto.String("public/lists")
		}

		c.send(test.m)
		c.expect("GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:4 " + test.want + "}")
	}

	c.send(&pulsarpb.CommandGetTopicsOfNamespace{RequestId: num(5), Namespace: proto.String("public")})
	c.expect("ERROR {request_id:5 error:MetadataError *")
}

// The expected hash comes from Apache Pulsar.
func TestTopicsHashWithBothDomains(t *testing.T) {
	names := []string{
		"non-persistent://public/lists/np", "persistent://public/lists/a", "persistent://public/lists/b-partition-0",
		"persistent://public/lists/b-partition-1", "persistent://public/lists/ccc",
	}
	if got := topicsHash(slices.Values(names)); got != "9e755878" {
		t.Errorf("topicsHash = %s", got)
	}
}

func TestOnlyWatchersGetTopicUpdates(t *testing.T) {
	f := serve(t)
	c := f.connect()
	watching := f.connect()
	cmd := watchCmd(1, 1, "public/default/.*")
	cmd.Namespace = proto.String("public/default")
	watching.send(cmd)
	watching.expect("WATCH_TOPIC_LIST_SUCCESS *")
	c.withProducer("x")
	watching.expect(`WATCH_TOPIC_UPDATE *`)
	c.send(&pulsarpb.CommandPing{})
	c.expect("PONG {}")
}

func TestPartitionsAreListedIndividually(t *testing.T) {
	f := serve(t)
	if err := f.broker.CreatePartitions(t.Context(), publicTopic("p"), 2); err != nil {
		t.Fatal(err)
	}

	m := f.connect().roundTrip(&pulsarpb.CommandGetTopicsOfNamespace{
		RequestId: num(1),
		Namespace: proto.String("public/default"),
	}).GetGetTopicsOfNamespaceResponse()
	if got := strings.Join(m.GetTopics(), " "); got != public+"p-partition-0 "+public+"p-partition-1" {
		t.Errorf("listed: %s", got)
	}
}

// The expected hash comes from Apache Pulsar.
func TestTopicsHashMatchesPulsar(t *testing.T) {
	f := serve(t)
	for _, name := range []string{"a", "b-partition-0", "b-partition-1", "ccc"} {
		if _, err := f.broker.Open(t.Context(), listsTopic(name), true); err == nil {
			t.Fatal("Open created a namespace")
		}
	}

	if err := f.broker.Catalog().CreateNamespace(t.Context(), "public/lists", nil); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"ccc", "b-partition-1", "a", "b-partition-0"} {
		if _, err := f.broker.Open(t.Context(), listsTopic(name), true); err != nil {
			t.Fatal(err)
		}
	}

	m := f.connect().roundTrip(&pulsarpb.CommandGetTopicsOfNamespace{
		RequestId: num(1),
		Namespace: proto.String("public/lists"),
	}).GetGetTopicsOfNamespaceResponse()
	if m.GetTopicsHash() != "554d52f9" {
		t.Errorf("hash %s of %v", m.GetTopicsHash(), m.GetTopics())
	}
}

func TestAnchoredPatternsWithSchemeMatch(t *testing.T) {
	for pattern, want := range map[string]bool{
		"^persistent://public/default/p$": true, "persistent://public/default/p": true, "public/default/p": true,
		"^public/default/.*$": true, "^persistent://public/default/q$": false,
	} {
		re, ok := compilePattern(pattern)
		names := filterTopics([]edge.TopicName{publicTopic("p-partition-1")},
			pulsarpb.CommandGetTopicsOfNamespace_ALL, re)
		if !ok || (len(names) == 1) != want {
			t.Errorf("%s matches: %v", pattern, names)
		}
	}
}

// watchers returns the number of topic list watchers.
func (f *fixture) watchers() int64 {
	used, _ := f.server.watchers.Usage()
	return used
}
