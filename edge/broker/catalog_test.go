package broker_test

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

// wantErr fails the test unless errors.Is(err, want).
func wantErr(t *testing.T, desc string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: got %v, want %v", desc, err, want)
	}
}

func TestCatalogSurvivesRestart(t *testing.T) {
	k := newKit(t, nil)
	ctx := t.Context()
	tenant := catalog.Tenant{AdminRoles: []string{"boss"}, AllowedClusters: []string{"standalone"}}
	avro := edge.Schema{Name: "r", Type: 4, Data: []byte(schemaA), Properties: map[string]string{"k": "v"}}
	check := func(step string) {
		t.Helper()
		c := k.broker.Catalog()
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
		if n, ok := k.broker.Catalog().Partitions(k.name("acme/a/parts")); !ok || n != 3 {
			t.Errorf("%s: %d partitions", step, n)
		}
		if got, version, err := k.broker.Schemas().Get(ctx, k.name("acme/a/parts-partition-1"), -1); err != nil || version != 0 || string(got.Data) != schemaA {
			t.Errorf("%s: schema %+v, version %d, %v", step, got, version, err)
		}
		if got := k.broker.Names("acme/a"); len(got) != 3 || got[2] != k.name("acme/a/parts-partition-2") {
			t.Errorf("%s: topics %v", step, got)
		}
		if got := k.broker.Catalog().PartitionedTopics("acme/a"); !slices.Equal(got, []edge.TopicName{k.name("acme/a/parts")}) {
			t.Errorf("%s: partitioned topics %v", step, got)
		}
	}
	c := k.broker.Catalog()
	for _, err := range []error{
		c.PutTenant(ctx, "acme", tenant),
		c.CreateNamespace(ctx, "acme/a", []byte(`{"x":1}`)),
		c.CreateNamespace(ctx, "acme/b", nil),
		k.broker.CreatePartitions(ctx, k.name("acme/a/parts"), 3),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if v, err := k.broker.Schemas().Register(ctx, k.name("acme/a/parts"), avro, false); v != 0 || err != nil {
		t.Fatal(v, err)
	}
	check("before")
	first := k.topic("acme/a/parts-partition-0")
	p, _ := k.producer(first, edge.ProducerOptions{})
	name := p.Name()
	k.restart(nil)
	check("after")
	if p, _ := k.producer(k.topic("acme/a/parts-partition-0"), edge.ProducerOptions{}); p.Name() == name {
		t.Errorf("producer name %s was generated twice", name)
	}
}

func TestCatalogErrors(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.AutoCreate = false })
	ctx, c := t.Context(), k.broker.Catalog()
	wantErr(t, "invalid tenant name", c.PutTenant(ctx, "a/b", catalog.Tenant{}), edge.ErrInvalidTopicName)
	wantErr(t, "invalid namespace name", c.CreateNamespace(ctx, "public", nil), edge.ErrInvalidTopicName)
	wantErr(t, "namespace of a missing tenant", c.CreateNamespace(ctx, "nobody/a", nil), edge.ErrTenantNotFound)
	wantErr(t, "existing namespace", c.CreateNamespace(ctx, "public/default", nil), edge.ErrExists)
	wantErr(t, "policies", c.CreateNamespace(ctx, "public/big", make([]byte, 1<<20)), edge.ErrLimit)
	wantErr(t, "delete missing tenant", c.DeleteTenant(ctx, "nobody"), edge.ErrTenantNotFound)
	wantErr(t, "delete non-empty tenant", c.DeleteTenant(ctx, "public"), edge.ErrNotEmpty)
	wantErr(t, "delete missing namespace", k.broker.DeleteNamespace(ctx, "public/nothing"), edge.ErrNamespaceNotFound)
	wantErr(t, "lookup in missing namespace", k.broker.Lookup(k.name("public/nothing/t")), edge.ErrNamespaceNotFound)
	wantErr(t, "create topic in missing namespace", k.broker.CreateTopic(ctx, k.name("public/nothing/t")), edge.ErrNamespaceNotFound)
	if err := k.broker.CreateTopic(ctx, k.name("plain")); err != nil {
		t.Fatal(err)
	}
	wantErr(t, "existing topic", k.broker.CreateTopic(ctx, k.name("plain")), edge.ErrExists)
	wantErr(t, "partition a non-partitioned topic", k.broker.CreatePartitions(ctx, k.name("plain"), 2), edge.ErrExists)
	wantErr(t, "zero partitions", k.broker.CreatePartitions(ctx, k.name("x"), 0), edge.ErrBadRequest)
	wantErr(t, "partitions of a partition", k.broker.CreatePartitions(ctx, k.name("x-partition-0"), 2), edge.ErrInvalidTopicName)
	wantErr(t, "add partitions to a non-partitioned topic", k.broker.UpdatePartitions(ctx, k.name("plain"), 2), edge.ErrNotAllowed)
	wantErr(t, "delete partitions of a non-partitioned topic", k.broker.DeletePartitions(ctx, k.name("plain"), true), edge.ErrTopicNotFound)
	if err := k.broker.CreatePartitions(ctx, k.name("p"), 2); err != nil {
		t.Fatal(err)
	}
	wantErr(t, "fewer partitions", k.broker.UpdatePartitions(ctx, k.name("p"), 1), edge.ErrBadRequest)
	_, err := k.broker.Open(ctx, k.name("p"), true)
	wantErr(t, "open the base name", err, edge.ErrNotAllowed)
	_, err = k.broker.Open(ctx, k.name("p-partition-2"), true)
	wantErr(t, "partition index out of range", err, edge.ErrTopicNotFound)
	_, err = k.broker.Open(ctx, k.name("missing"), false)
	wantErr(t, "a missing topic", err, edge.ErrTopicNotFound)
	_, err = k.broker.TopicStats(ctx, k.name("missing"))
	wantErr(t, "stats of a missing topic", err, edge.ErrTopicNotFound)
	for name, want := range map[string]int{"p": 2, "plain": 0, "p-partition-1": 0, "p-partition-2": -1, "missing": -1} {
		n, err := k.broker.PartitionMetadata(ctx, k.name(name), true)
		if want < 0 {
			wantErr(t, "metadata of "+name, err, edge.ErrTopicNotFound)
		} else if n != want || err != nil {
			t.Errorf("PartitionMetadata(%s) = %d, %v", name, n, err)
		}
	}
	_, clients := k.producer(k.topic("p-partition-1"), edge.ProducerOptions{})
	wantErr(t, "deleting partitions in use", k.broker.DeletePartitions(ctx, k.name("p"), false), edge.ErrTopicInUse)
	wantErr(t, "delete non-empty namespace", k.broker.DeleteNamespace(ctx, "public/default"), edge.ErrNotEmpty)
	if err := k.broker.DeletePartitions(ctx, k.name("p"), true); err != nil {
		t.Fatal(err)
	}
	for _, name := range k.broker.Names("public/default") {
		if err := k.broker.Delete(ctx, name, true); err != nil {
			t.Fatal(err)
		}
	}
	if err := k.broker.DeleteNamespace(ctx, "public/default"); err != nil {
		t.Fatal(err)
	}
	if len(k.broker.Names("")) != 0 || len(k.broker.Catalog().PartitionedTopics("public/default")) != 0 || clients.closeErr() == nil {
		t.Errorf("topics %v and %v remain, producer close error %v; want no topics and an error", k.broker.Names(""), k.broker.Catalog().PartitionedTopics("public/default"), clients.closeErr())
	}
	if err := c.DeleteTenant(ctx, "public"); err != nil {
		t.Fatal(err)
	}
}

func TestAutoCreateNamespaces(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.AutoCreateNamespaces = true })
	k.topic("acme/plant/a")
	if got := k.broker.Catalog().Namespaces("acme"); !slices.Equal(got, []string{"acme/plant"}) {
		t.Fatalf("namespaces = %v, want [acme/plant]", got)
	}
}

func TestIncompatibleClientSchemasAreRejected(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("schema")
	first, other := &edge.Schema{Type: 4, Data: []byte(schemaA)}, &edge.Schema{Type: 4, Data: []byte(schemaS)}
	p, _ := k.producer(topic, edge.ProducerOptions{Schema: first})
	if p.SchemaVersion() != 0 {
		t.Errorf("schema version = %d, want 0", p.SchemaVersion())
	}
	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Schema: other}, &producerEvents{}, &peer{})
	wantErr(t, "producer with an incompatible schema", err, edge.ErrIncompatibleSchema)
	o := subscription("s", edge.Shared)
	o.Schema = other
	_, err = topic.Subscribe(t.Context(), o, &inbox{}, &peer{})
	wantErr(t, "consumer with an incompatible schema", err, edge.ErrIncompatibleSchema)
	o.Schema = first
	k.subscribe(topic, o)
	if p, _ := k.producer(topic, edge.ProducerOptions{}); p.SchemaVersion() != -1 {
		t.Errorf("version without a schema = %d, want -1", p.SchemaVersion())
	}
}

func TestWatcherWakesOnCreateAndDelete(t *testing.T) {
	k := newKit(t, nil)
	watcher := k.broker.WatchAll()
	wake, stop := watcher.Wake(), watcher.Stop
	none := func(desc string) {
		t.Helper()
		select {
		case <-wake:
			t.Errorf("unexpected wakeup after %s", desc)
		default:
		}
	}
	none("nothing")
	k.topic("a")
	k.topic("b")
	recv(t, wake)
	none("consuming the notification")
	k.topic("a")
	if err := k.broker.Unload(t.Context(), k.name("a")); err != nil {
		t.Fatal(err)
	}
	none("an unload")
	if err := k.broker.Delete(t.Context(), k.name("a"), false); err != nil {
		t.Fatal(err)
	}
	recv(t, wake)
	stop()
	k.topic("c")
	none("stopping the watcher")
}

func TestNamesAreSortedLexically(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.AutoCreateNamespaces = true })
	var want []string
	for _, name := range []string{"a/b/t", "a-b/c/t", "a/b-c/t", "a/b/t-partition-10", "a/b/t-partition-9"} {
		want = append(want, k.topic(name).Name().String())
	}
	slices.Sort(want)
	if got := fmt.Sprint(k.broker.Names("")); got != fmt.Sprint(want) {
		t.Fatalf("got %v\nwant %v", got, want)
	}
}

// A role's quota covers every way of creating topics and subscriptions and survives restarts.
// Deleted objects no longer count, and other roles are unaffected.
func TestRoleQuotaLimitsTopicsAndSubscriptions(t *testing.T) {
	few := func(o *broker.Options) {
		o.Authorize, o.Superusers, o.TopicsPerRole, o.SubscriptionsPerRole = true, []string{"root"}, 3, 1
	}
	k := newKit(t, few)
	pump := catalog.WithRole(t.Context(), "pump")
	want := func(want, got error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
	want(nil, k.broker.CreateTopic(pump, k.name("a")))
	want(edge.ErrLimit, k.broker.CreatePartitions(pump, k.name("p"), 3))
	want(nil, k.broker.CreatePartitions(pump, k.name("p"), 2))
	want(nil, k.topic("a").Subscriptions().Create(pump, "odd \"\n\xff", edge.Earliest))
	for range 2 {
		want(edge.ErrLimit, k.broker.CreateTopic(pump, k.name("b")))
		want(edge.ErrLimit, k.broker.CreateTopic(pump, k.name("non-persistent://public/default/b")))
		want(edge.ErrLimit, k.broker.UpdatePartitions(pump, k.name("p"), 3))
		want(edge.ErrLimit, k.topic("theirs").Subscriptions().Create(pump, "s", edge.Earliest))
		k.restart(few)
	}
	want(nil, k.broker.CreateTopic(catalog.WithRole(pump, "valve"), k.name("valve")))
	want(nil, k.broker.CreatePartitions(catalog.WithRole(pump, "root"), k.name("wide"), 4))

	want(nil, k.broker.Delete(pump, k.name("a"), true))
	want(nil, k.broker.CreateTopic(pump, k.name("b")))
	want(nil, k.topic("theirs").Subscriptions().Create(pump, "s", edge.Earliest))
	want(nil, k.broker.Delete(pump, k.name("b"), true))
	want(nil, k.topic("p-partition-0").Subscriptions().Create(t.Context(), "away", edge.Earliest))
	want(nil, k.broker.UpdatePartitions(pump, k.name("p"), 3))
	want(edge.ErrExists, k.topic("p-partition-2").Subscriptions().Create(t.Context(), "away", edge.Earliest))
	want(nil, k.topic("theirs").Subscriptions().DeleteSystem(pump, "s"))
	k.restart(few)
	want(nil, k.topic("theirs").Subscriptions().Create(pump, "another", edge.Earliest))
}
