package broker_test

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestCatalogSurvivesRestart(t *testing.T) {
	k := brokertest.New(t, nil)
	ctx := t.Context()
	tenant := catalog.Tenant{AdminRoles: []string{"boss"}, AllowedClusters: []string{"standalone"}}
	avro := edge.Schema{Name: "r", Type: 4, Data: []byte(schemaA), Properties: map[string]string{"k": "v"}}
	check := func(step string) {
		t.Helper()
		c := k.Broker.Catalog()
		if got, ok := c.Tenant("acme"); !ok || !reflect.DeepEqual(got, tenant) {
			t.Errorf("%s: tenant %+v", step, got)
		}

		if got := c.Tenants(); !slices.Equal(got, []string{"acme", "public"}) {
			t.Errorf("%s: tenants %v", step, got)
		}

		if got := c.Namespaces("acme"); !slices.Equal(got, []string{"acme/a", "acme/b"}) {
			t.Errorf("%s: namespaces %v", step, got)
		}

		if got, ok := c.NamespaceData("acme/a"); !ok || string(got) != `{"x":1}` {
			t.Errorf("%s: policies %s", step, got)
		}

		if n, ok := k.Broker.Catalog().Partitions(k.TopicName("acme/a/parts")); !ok || n != 3 {
			t.Errorf("%s: %d partitions", step, n)
		}

		got, version, err := k.Broker.Schemas().Get(ctx, k.TopicName("acme/a/parts-partition-1"), -1)
		if err != nil || version != 0 || string(got.Data) != schemaA {
			t.Errorf("%s: schema %+v, version %d, %v", step, got, version, err)
		}

		if got := k.Broker.Names("acme/a"); len(got) != 3 || got[2] != k.TopicName("acme/a/parts-partition-2") {
			t.Errorf("%s: topics %v", step, got)
		}

		if got := k.Broker.Catalog().PartitionedTopics("acme/a"); !slices.Equal(got,
			[]edge.TopicName{k.TopicName("acme/a/parts")}) {
			t.Errorf("%s: partitioned topics %v", step, got)
		}
	}
	c := k.Broker.Catalog()

	for _, err := range []error{
		c.PutTenant(ctx, "acme", tenant),
		c.CreateNamespace(ctx, "acme/a", []byte(`{"x":1}`)),
		c.CreateNamespace(ctx, "acme/b", nil),
		k.Broker.CreatePartitions(ctx, k.TopicName("acme/a/parts"), 3),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	if v, err := k.Broker.Schemas().Register(ctx, k.TopicName("acme/a/parts"), avro, false); v != 0 || err != nil {
		t.Fatal(v, err)
	}

	check("before")
	first := k.Topic("acme/a/parts-partition-0")
	p, _ := k.Producer(first, edge.ProducerOptions{})
	name := p.Name()
	k.Restart(nil)
	check("after")
	if p, _ := k.Producer(k.Topic("acme/a/parts-partition-0"), edge.ProducerOptions{}); p.Name() == name {
		t.Errorf("producer name %s was generated twice", name)
	}
}

func TestCatalogErrors(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.AutoCreate = false })
	ctx := t.Context()
	c := k.Broker.Catalog()
	brokertest.WantErr(t, "invalid tenant name", c.PutTenant(ctx, "a/b", catalog.Tenant{}), edge.ErrInvalidTopicName)
	brokertest.WantErr(t, "invalid namespace name", c.CreateNamespace(ctx, "public", nil), edge.ErrInvalidTopicName)
	brokertest.WantErr(t, "namespace of a missing tenant", c.CreateNamespace(ctx, "nobody/a", nil),
		edge.ErrTenantNotFound)
	brokertest.WantErr(t, "existing namespace", c.CreateNamespace(ctx, "public/default", nil), edge.ErrExists)
	brokertest.WantErr(t, "policies", c.CreateNamespace(ctx, "public/big", make([]byte, 1<<20)), edge.ErrLimit)
	brokertest.WantErr(t, "delete missing tenant", c.DeleteTenant(ctx, "nobody"), edge.ErrTenantNotFound)
	brokertest.WantErr(t, "delete non-empty tenant", c.DeleteTenant(ctx, "public"), edge.ErrNotEmpty)
	brokertest.WantErr(t, "delete missing namespace", k.Broker.DeleteNamespace(ctx, "public/nothing"),
		edge.ErrNamespaceNotFound)
	brokertest.WantErr(t, "lookup in missing namespace", k.Broker.Lookup(k.TopicName("public/nothing/t")),
		edge.ErrNamespaceNotFound)
	brokertest.WantErr(t, "create topic in missing namespace",
		k.Broker.CreateTopic(ctx, k.TopicName("public/nothing/t")), edge.ErrNamespaceNotFound)
	if err := k.Broker.CreateTopic(ctx, k.TopicName("plain")); err != nil {
		t.Fatal(err)
	}

	brokertest.WantErr(t, "existing topic", k.Broker.CreateTopic(ctx, k.TopicName("plain")), edge.ErrExists)
	brokertest.WantErr(t, "partition a non-partitioned topic",
		k.Broker.CreatePartitions(ctx, k.TopicName("plain"), 2), edge.ErrExists)
	brokertest.WantErr(t, "zero partitions", k.Broker.CreatePartitions(ctx, k.TopicName("x"), 0), edge.ErrBadRequest)
	brokertest.WantErr(t, "partitions of a partition", k.Broker.CreatePartitions(ctx, k.TopicName("x-partition-0"), 2),
		edge.ErrInvalidTopicName)
	brokertest.WantErr(t, "add partitions to a non-partitioned topic",
		k.Broker.UpdatePartitions(ctx, k.TopicName("plain"), 2), edge.ErrNotAllowed)
	brokertest.WantErr(t, "delete partitions of a non-partitioned topic",
		k.Broker.DeletePartitions(ctx, k.TopicName("plain"), true), edge.ErrTopicNotFound)
	if err := k.Broker.CreatePartitions(ctx, k.TopicName("p"), 2); err != nil {
		t.Fatal(err)
	}

	brokertest.WantErr(t, "fewer partitions", k.Broker.UpdatePartitions(ctx, k.TopicName("p"), 1), edge.ErrBadRequest)
	_, err := k.Broker.Open(ctx, k.TopicName("p"), true)
	brokertest.WantErr(t, "open the base name", err, edge.ErrNotAllowed)
	_, err = k.Broker.Open(ctx, k.TopicName("p-partition-2"), true)
	brokertest.WantErr(t, "partition index out of range", err, edge.ErrTopicNotFound)
	_, err = k.Broker.Open(ctx, k.TopicName("missing"), false)
	brokertest.WantErr(t, "a missing topic", err, edge.ErrTopicNotFound)
	_, err = k.Broker.TopicStats(ctx, k.TopicName("missing"))
	brokertest.WantErr(t, "stats of a missing topic", err, edge.ErrTopicNotFound)

	for name, want := range map[string]int{"p": 2, "plain": 0, "p-partition-1": 0, "p-partition-2": -1, "missing": -1} {
		n, err := k.Broker.PartitionMetadata(ctx, k.TopicName(name), true)
		if want < 0 {
			brokertest.WantErr(t, "metadata of "+name, err, edge.ErrTopicNotFound)
		} else if n != want || err != nil {
			t.Errorf("PartitionMetadata(%s) = %d, %v", name, n, err)
		}
	}

	_, clients := k.Producer(k.Topic("p-partition-1"), edge.ProducerOptions{})
	brokertest.WantErr(t, "deleting partitions in use",
		k.Broker.DeletePartitions(ctx, k.TopicName("p"), false), edge.ErrTopicInUse)
	brokertest.WantErr(t, "delete non-empty namespace",
		k.Broker.DeleteNamespace(ctx, "public/default"), edge.ErrNotEmpty)
	if err := k.Broker.DeletePartitions(ctx, k.TopicName("p"), true); err != nil {
		t.Fatal(err)
	}

	for _, name := range k.Broker.Names("public/default") {
		if err := k.Broker.Delete(ctx, name, true); err != nil {
			t.Fatal(err)
		}
	}

	if err := k.Broker.DeleteNamespace(ctx, "public/default"); err != nil {
		t.Fatal(err)
	}

	if len(k.Broker.Names("")) != 0 || len(k.Broker.Catalog().PartitionedTopics("public/default")) != 0 ||
		clients.CloseErr() == nil {
		t.Errorf("topics %v and %v remain, producer close error %v; want no topics and an error",
			k.Broker.Names(""), k.Broker.Catalog().PartitionedTopics("public/default"), clients.CloseErr())
	}

	if err := c.DeleteTenant(ctx, "public"); err != nil {
		t.Fatal(err)
	}
}

func TestAutoCreateNamespaces(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.AutoCreateNamespaces = true })
	k.Topic("acme/plant/a")
	if got := k.Broker.Catalog().Namespaces("acme"); !slices.Equal(got, []string{"acme/plant"}) {
		t.Fatalf("namespaces = %v, want [acme/plant]", got)
	}
}

func TestIncompatibleClientSchemasAreRejected(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("schema")
	first := &edge.Schema{Type: 4, Data: []byte(schemaA)}
	other := &edge.Schema{Type: 4, Data: []byte(schemaS)}
	p, _ := k.Producer(topic, edge.ProducerOptions{Schema: first})
	if p.SchemaVersion() != 0 {
		t.Errorf("schema version = %d, want 0", p.SchemaVersion())
	}

	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Schema: other},
		&brokertest.ProducerEvents{}, &brokertest.Peer{})
	brokertest.WantErr(t, "producer with an incompatible schema", err, edge.ErrIncompatibleSchema)
	o := brokertest.Subscription("s", edge.Shared)
	o.Schema = other
	_, err = topic.Subscribe(t.Context(), o, &brokertest.Inbox{}, &brokertest.Peer{})
	brokertest.WantErr(t, "consumer with an incompatible schema", err, edge.ErrIncompatibleSchema)
	o.Schema = first
	k.Subscribe(topic, o)
	if p, _ := k.Producer(topic, edge.ProducerOptions{}); p.SchemaVersion() != -1 {
		t.Errorf("version without a schema = %d, want -1", p.SchemaVersion())
	}
}

func TestWatcherWakesOnCreateAndDelete(t *testing.T) {
	k := brokertest.New(t, nil)
	watcher := k.Broker.WatchAll()
	wake := watcher.Wake()
	stop := watcher.Stop
	none := func(desc string) {
		t.Helper()

		select {
		case <-wake:
			t.Errorf("unexpected wakeup after %s", desc)
		default:
		}
	}
	none("nothing")
	k.Topic("a")
	k.Topic("b")
	brokertest.Recv(t, wake)
	none("consuming the notification")
	k.Topic("a")
	if err := k.Broker.Unload(t.Context(), k.TopicName("a")); err != nil {
		t.Fatal(err)
	}

	none("an unload")
	if err := k.Broker.Delete(t.Context(), k.TopicName("a"), false); err != nil {
		t.Fatal(err)
	}

	brokertest.Recv(t, wake)
	stop()
	k.Topic("c")
	none("stopping the watcher")
}

func TestNamesAreSortedLexically(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.AutoCreateNamespaces = true })
	var want []string
	for _, name := range []string{"a/b/t", "a-b/c/t", "a/b-c/t", "a/b/t-partition-10", "a/b/t-partition-9"} {
		want = append(want, k.Topic(name).Name().String())
	}

	slices.Sort(want)
	if got := fmt.Sprint(k.Broker.Names("")); got != fmt.Sprint(want) {
		t.Fatalf("got %v\nwant %v", got, want)
	}
}

// A role's quota covers every way of creating topics and subscriptions and survives restarts.
// Deleted objects no longer count, and other roles are unaffected.
func TestRoleQuotaLimitsTopicsAndSubscriptions(t *testing.T) {
	few := func(o *broker.Options) {
		o.Authorize = true
		o.Superusers = []string{"root"}
		o.TopicsPerRole = 3
		o.SubscriptionsPerRole = 1
	}
	k := brokertest.New(t, few)
	pump := catalog.WithRole(t.Context(), "pump")
	want := func(want, got error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
	want(nil, k.Broker.CreateTopic(pump, k.TopicName("a")))
	want(edge.ErrLimit, k.Broker.CreatePartitions(pump, k.TopicName("p"), 3))
	want(nil, k.Broker.CreatePartitions(pump, k.TopicName("p"), 2))
	want(nil, k.Topic("a").Subscriptions().Create(pump, "odd \"\n\xff", edge.Earliest))

	for range 2 {
		want(edge.ErrLimit, k.Broker.CreateTopic(pump, k.TopicName("b")))
		want(edge.ErrLimit, k.Broker.CreateTopic(pump, k.TopicName("non-persistent://public/default/b")))
		want(edge.ErrLimit, k.Broker.UpdatePartitions(pump, k.TopicName("p"), 3))
		want(edge.ErrLimit, k.Topic("theirs").Subscriptions().Create(pump, "s", edge.Earliest))
		k.Restart(few)
	}

	want(nil, k.Broker.CreateTopic(catalog.WithRole(pump, "valve"), k.TopicName("valve")))
	want(nil, k.Broker.CreatePartitions(catalog.WithRole(pump, "root"), k.TopicName("wide"), 4))

	want(nil, k.Broker.Delete(pump, k.TopicName("a"), true))
	want(nil, k.Broker.CreateTopic(pump, k.TopicName("b")))
	want(nil, k.Topic("theirs").Subscriptions().Create(pump, "s", edge.Earliest))
	want(nil, k.Broker.Delete(pump, k.TopicName("b"), true))
	want(nil, k.Topic("p-partition-0").Subscriptions().Create(t.Context(), "away", edge.Earliest))
	want(nil, k.Broker.UpdatePartitions(pump, k.TopicName("p"), 3))
	want(edge.ErrExists, k.Topic("p-partition-2").Subscriptions().Create(t.Context(), "away", edge.Earliest))
	want(nil, k.Topic("theirs").Subscriptions().DeleteSystem(pump, "s"))
	k.Restart(few)
	want(nil, k.Topic("theirs").Subscriptions().Create(pump, "another", edge.Earliest))
}
