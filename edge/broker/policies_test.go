package broker_test

import (
	"fmt"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestAutoTopicCreationPolicy(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.AutoPartitions = 2 })
	ask := func(name string, create bool) (int, error) {
		return k.Broker.PartitionMetadata(t.Context(), k.TopicName(name), create)
	}
	k.Topic("plain")

	for name, want := range map[string]int{"plain": 0, "a": 2, "b-DLQ": 0, "b-RETRY": 0, "c-partition-0": 0} {
		if n, err := ask(name, true); n != want || err != nil {
			t.Errorf("%s has %d partitions: %v", name, n, err)
		}
	}

	if n, err := ask("a", false); n != 2 || err != nil || !k.Broker.Exists(k.TopicName("a-partition-1")) {
		t.Errorf("existing topic has %d partitions, error %v; want 2", n, err)
	}

	for rule, want := range map[catalog.AutoTopics]int{
		{Allow: true}:                          2,
		{Allow: true, Type: catalog.AutoPlain}: 0,
		{Allow: true, Type: catalog.AutoPartitioned, Partitions: 5}:  5,
		{Allow: false, Type: catalog.AutoPartitioned, Partitions: 5}: -1,
	} {
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.AutoTopics = &rule })
		name := fmt.Sprint("by", want)
		n, err := ask(name, true)
		if want < 0 {
			brokertest.WantErr(t, "not allowed", err, edge.ErrTopicNotFound)
			continue
		}

		if n != want || err != nil || !k.Broker.AutoCreates(k.TopicName(name)) {
			t.Errorf("policy %+v: got %d partitions, error %v", rule, n, err)
		}
	}
}

func TestNamespaceTopicLimit(t *testing.T) {
	k := brokertest.New(t, nil)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.Topics = new(int64(3)) })
	k.Topic("a")
	brokertest.WantErr(t, "three partitions",
		k.Broker.CreatePartitions(t.Context(), k.TopicName("p"), 3), edge.ErrLimit)
	if err := k.Broker.CreatePartitions(t.Context(), k.TopicName("p"), 2); err != nil {
		t.Fatal(err)
	}

	_, err := k.Broker.Open(t.Context(), k.TopicName("b"), true)
	brokertest.WantErr(t, "topic above the limit", err, edge.ErrLimit)
	k.Topic("a")
}

func TestPropertiesOfPartitionedTopics(t *testing.T) {
	k := brokertest.New(t, nil)
	ctx := t.Context()
	a := k.TopicName("a")
	longer := k.TopicName("ab")
	note := func(of edge.TopicName, key, value string) error {
		return k.Broker.Catalog().UpdatePartitionProperties(ctx, of, func(p map[string]string) { p[key] = value })
	}
	has := func(of edge.TopicName, want int, when string) {
		t.Helper()
		if p, err := k.Broker.Catalog().PartitionProperties(of); len(p) != want || err != nil {
			t.Errorf("%s has unexpected properties %v %s: %v", of, p, when, err)
		}
	}
	brokertest.WantErr(t, "missing topic", note(a, "k", "v"), edge.ErrTopicNotFound)

	for _, name := range []edge.TopicName{a, longer} {
		if err := k.Broker.CreatePartitions(ctx, name, 1); err != nil {
			t.Fatal(err)
		}
	}

	for _, key := range []string{"k", "l"} {
		if err := note(longer, key, "v"); err != nil {
			t.Fatal(err)
		}
	}

	has(a, 0, "at first")
	brokertest.WantErr(t, "oversized value", note(longer, "m", strings.Repeat("x", 40_000)), edge.ErrLimit)
	k.Restart(nil)
	has(longer, 2, "after a restart")
	if err := k.Broker.DeletePartitions(ctx, longer, false); err != nil {
		t.Fatal(err)
	}

	if err := k.Broker.CreatePartitions(ctx, longer, 1); err != nil {
		t.Fatal(err)
	}

	has(longer, 0, "after recreation")
}
