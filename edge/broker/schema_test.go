package broker_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/schema"
	"wayside/edge/topic"
)

const (
	schemaA  = `{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}`
	schemaAB = `{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"int","default":0}]}`
	schemaS  = `{"type":"record","name":"R","fields":[{"name":"a","type":"string"}]}`
)

func avro(text string) *edge.Schema { return &edge.Schema{Type: 4, Data: []byte(text)} }

// tryProducer adds and closes a producer with schema s, which may be nil, and returns its schema
// version.
func tryProducer(k *brokertest.Kit, topic *topic.Topic, s *edge.Schema) (int64, error) {
	p, err := topic.AddProducer(k.Context(), edge.ProducerOptions{Schema: s},
		&brokertest.ProducerEvents{}, &brokertest.Peer{})
	if err != nil {
		return -1, err
	}

	p.Close(nil)

	return p.SchemaVersion(), nil
}

func tryConsumer(k *brokertest.Kit, topic *topic.Topic, name string, s *edge.Schema, anySchema bool) error {
	o := brokertest.Subscription(name, edge.Shared)
	o.Schema = s
	o.AnySchema = anySchema
	_, err := topic.Subscribe(k.Context(), o, &brokertest.Inbox{}, &brokertest.Peer{})

	return err
}

// The expected results were observed on Pulsar 4.0.7.
func TestConsumerSchemaDependsOnEarlierClients(t *testing.T) {
	k := brokertest.New(t, nil)
	for _, c := range []struct {
		name   string
		before func(*topic.Topic) error
		err    error
	}{
		{"nobody", func(*topic.Topic) error { return nil }, nil},
		{
			"a consumer that accepts any schema",
			func(topic *topic.Topic) error { return tryConsumer(k, topic, "any", nil, true) },
			nil,
		},
		{
			"a consumer without a schema",
			func(topic *topic.Topic) error { return tryConsumer(k, topic, "none", nil, false) },
			edge.ErrIncompatibleSchema,
		},
		{"a producer without a schema", func(topic *topic.Topic) error {
			_, err := topic.AddProducer(k.Context(), edge.ProducerOptions{},
				&brokertest.ProducerEvents{}, &brokertest.Peer{})
			return err
		}, edge.ErrIncompatibleSchema},
		{
			"a compatible schema",
			func(topic *topic.Topic) error { _, err := tryProducer(k, topic, avro(schemaAB)); return err },
			nil,
		},
		{
			"an incompatible schema",
			func(topic *topic.Topic) error { _, err := tryProducer(k, topic, avro(schemaS)); return err },
			edge.ErrIncompatibleSchema,
		},
	} {
		topic := k.Topic("after " + c.name)
		if err := c.before(topic); err != nil {
			t.Fatal(c.name, err)
		}

		err := tryConsumer(k, topic, "s", avro(schemaA), false)
		if !errors.Is(err, c.err) {
			t.Errorf("after %s: %v", c.name, err)
		}
	}
}

func TestSchemaPolicies(t *testing.T) {
	k := brokertest.New(t, nil)
	yes := true
	no := false
	never := edge.AlwaysIncompatible.String()
	older := "Forward"
	set := func(of string, change func(*catalog.Policies)) {
		t.Helper()
		err := k.Broker.UpdatePolicies(k.Context(), of, func(p *catalog.Policies) error { change(p); return nil })
		if err != nil {
			t.Fatal(err)
		}
	}
	topic := k.Topic("t")
	if v, err := tryProducer(k, topic, avro(schemaA)); v != 0 || err != nil {
		t.Fatal(v, err)
	}

	set("public/default", func(p *catalog.Policies) {
		p.SchemaEnforced = &yes
		p.SchemaAutoUpdate = &no
	})
	_, err := tryProducer(k, topic, nil)
	brokertest.WantErr(t, "no schema with validation enforced", err, edge.ErrIncompatibleSchema)
	if _, err := tryProducer(k, k.Topic("bare"), nil); err != nil {
		t.Errorf("no schema on a topic without one: %v", err)
	}

	_, err = tryProducer(k, topic, avro(schemaAB))
	brokertest.WantErr(t, "new schema with auto-update disabled", err, edge.ErrIncompatibleSchema)
	if v, err := k.Broker.Schemas().Register(k.Context(), topic.Name(), *avro(schemaAB), true); v != 1 || err != nil {
		t.Errorf("admin Register = %d, %v; want 1", v, err)
	}

	if v, err := tryProducer(k, topic, avro(schemaAB)); v != 1 || err != nil {
		t.Errorf("registered schema: got %d, %v; want 1", v, err)
	}

	set("public/default", func(p *catalog.Policies) { *p = catalog.Policies{SchemaStrategy: &never} })
	got := k.Broker.Schemas().Policy(topic.Name())
	if got != (schema.Policy{Strategy: edge.AlwaysIncompatible, AutoUpdate: true}) {
		t.Errorf("namespace policy = %+v, want AlwaysIncompatible with AutoUpdate", got)
	}

	set("public/default", func(p *catalog.Policies) { *p = catalog.Policies{SchemaAutoUpdateStrategy: &older} })
	if got := k.Broker.Schemas().Policy(topic.Name()).Strategy; got != edge.Forward {
		t.Errorf("strategy from the legacy namespace policy = %v, want Forward", got)
	}

	set(topic.Name().String(), func(p *catalog.Policies) { p.SchemaStrategy = &never })
	if got := k.Broker.Schemas().Policy(topic.Name()).Strategy; got != edge.AlwaysIncompatible {
		t.Errorf("topic strategy = %v, want AlwaysIncompatible", got)
	}
}

func TestSchemasAreBounded(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.SchemaStrategy = edge.AlwaysCompatible })
	put := func(s edge.Schema) (int64, error) {
		return k.Broker.Schemas().Register(k.Context(), k.TopicName("t"), s, false)
	}
	_, err := put(edge.Schema{Type: 0, Data: make([]byte, 1<<20)})
	brokertest.WantErr(t, "oversized schema", err, edge.ErrInvalidSchema)
	_, err = put(edge.Schema{Type: 0, Properties: map[string]string{"k": string(make([]byte, 1<<20))}})
	brokertest.WantErr(t, "oversized property", err, edge.ErrInvalidSchema)

	for i := range 100 {
		if v, err := put(edge.Schema{Type: 0, Data: []byte{byte(i)}}); v != int64(i) || err != nil {
			t.Fatal(i, v, err)
		}
	}

	_, err = put(edge.Schema{Type: 0, Data: []byte("one more")})
	brokertest.WantErr(t, "too many versions", err, edge.ErrLimit)

	for i := range 3 {
		_, err = k.Broker.Schemas().Register(k.Context(), k.TopicName("u"),
			edge.Schema{Type: 0, Data: append(make([]byte, 120<<10), byte(i))}, false)
		if err != nil {
			break
		}
	}

	if err == nil {
		_, err = k.Broker.Schemas().Register(k.Context(), k.TopicName("u"),
			edge.Schema{Type: 0, Data: make([]byte, 120<<10)}, false)
	}

	brokertest.WantErr(t, "total size of a topic's schemas", err, edge.ErrLimit)
}

// Concurrent registrations of two schemas must yield one version per schema.
func TestConcurrentSchemaRegistration(t *testing.T) {
	k := brokertest.New(t, nil)
	var all sync.WaitGroup
	versions := make([]int64, 40)
	for i := range versions {
		all.Go(func() {
			s := avro([]string{schemaA, schemaAB}[i%2])
			var err error
			versions[i], err = k.Broker.Schemas().Register(context.Background(), k.TopicName("t"), *s, false)
			if err != nil {
				t.Error(err)
			}
		})
	}

	all.Wait()

	for i, v := range versions {
		if v != versions[i%2] || v < 0 || v > 1 {
			t.Fatalf("versions %v", versions)
		}
	}
}

func TestSchemaVersionsAfterDelete(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	c := k.Broker.Schemas()
	if _, err := tryProducer(k, topic, avro(schemaA)); err != nil {
		t.Fatal(err)
	}

	if v, err := c.Delete(k.Context(), topic.Name()); v != 1 || err != nil {
		t.Fatal(v, err)
	}

	if s, at, err := c.GetLive(k.Context(), topic.Name(), -1); err != nil || at != 1 || !s.Deleted {
		t.Errorf("GetLive(latest) = %+v, %d, %v; want the deletion marker at version 1", s, at, err)
	}

	_, _, err := c.GetLive(k.Context(), topic.Name(), 0)
	brokertest.WantErr(t, "GetLive of a deleted version", err, edge.ErrSchemaNotFound)
	if s, _, err := c.Get(k.Context(), topic.Name(), 0); err != nil || string(s.Data) != schemaA {
		t.Errorf("Get did not return the deleted version: %v", err)
	}

	if v, err := tryProducer(k, topic, avro(schemaS)); v != 2 || err != nil {
		t.Errorf("next schema: got %d, %v; want 2", v, err)
	}
}
