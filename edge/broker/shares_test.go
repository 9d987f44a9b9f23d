package broker_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
	"wayside/edge/memory"
)

func actingAs(k *brokertest.Kit, c *memory.Client) context.Context {
	return memory.WithOwner(k.Context(), c.Owner())
}

// consumeAs opens or creates a topic and subscribes to it on behalf of c.
func consumeAs(
	k *brokertest.Kit, c *memory.Client, name string, o edge.SubscribeOptions,
) (closeConsumer func(), err error) {
	for {
		topic, err := k.Broker.Open(actingAs(k, c), k.TopicName(name), true)
		if err != nil {
			return nil, err
		}

		consumer, err := topic.Subscribe(actingAs(k, c), o, &brokertest.Inbox{Writable: -1}, &brokertest.Peer{})
		if !errors.Is(err, edge.ErrUnloaded) {
			return consumer.Close, err
		}
	}
}

// wantServed requires that a new connection can create a topic and subscribe to it.
func wantServed(k *brokertest.Kit, role, host string) {
	k.Helper()
	c := newClient(k, role, host)
	connection, err := k.Broker.Reserve(c, 14<<10, "a connection")
	k.Must(err)
	defer connection.Release()

	closeConsumer, err := consumeAs(k, c, "of-"+role+"-"+host, brokertest.Subscription("s", edge.Shared))
	k.Must(err)
	closeConsumer()
}

// fill calls create until it is refused for lack of memory.
func fill(k *brokertest.Kit, create func(i int) error) {
	k.Helper()
	var err error
	for i := 0; err == nil && i < 10_000; i++ {
		err = create(i)
	}

	brokertest.WantMemoryRefusal(k.T, err)
}

func TestOneConnectionLeavesRoomForTopicsOfOthers(t *testing.T) {
	for name, create := range map[string]func(ctx context.Context, k *brokertest.Kit, i int) error{
		"topics": func(ctx context.Context, k *brokertest.Kit, i int) error {
			return k.Broker.CreateTopic(ctx, k.TopicName(fmt.Sprint(i)))
		},
		"namespaces": func(ctx context.Context, k *brokertest.Kit, i int) error {
			return k.Broker.Catalog().EnsureNamespace(ctx, "public", fmt.Sprint("public/", i))
		},
		"subscriptions of routed topics": func(ctx context.Context, k *brokertest.Kit, i int) error {
			name := fmt.Sprint("routed-", i%4)
			if i < 4 {
				routedTopic(k, name)
			}

			return k.Topic(name).Subscriptions().CreateWithProperties(ctx, fmt.Sprint(i), edge.Latest, largeProperties)
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, brokertest.WithMemory(4<<20))
			ctx := actingAs(k, newClient(k, "greedy", "a"))
			fill(k, func(i int) error { return create(ctx, k, i) })
			if got := k.Problem("memory_full"); !strings.Contains(got, `role "greedy"`) {
				t.Errorf("memory_full is %q, want it to name the role", got)
			}

			wantServed(k, "greedy", "a")
			wantServed(k, "greedy", "b")
			wantServed(k, "other", "a")
		})
	}
}

func TestTopicsThatAConnectionKeepsLoadedCountAsItsOwn(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(4<<20))
	greedy := newClient(k, "", "a")
	large := brokertest.Subscription("s", edge.Shared)
	large.Properties = largeProperties
	fill(k, func(i int) error {
		large.Name = fmt.Sprint(i)
		_, err := consumeAs(k, greedy, fmt.Sprint(i/20), large)
		return err
	})

	for i := range 20 { // more than is free
		charge, err := k.Broker.Reserve(newClient(k, "", "b"), 14<<10, "a connection")
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		defer charge.Release()
	}

	if n := k.Broker.Stats().MemoryEvictions; n != 1 {
		t.Errorf("%d connections were evicted, want 1", n)
	}
}

func TestConnectionsOfOneHostYieldToTheTopicsOfAnother(t *testing.T) {
	k := brokertest.New(t, nil)
	fill(k, func(int) error {
		charge, err := k.Broker.Reserve(newClient(k, "", "a"), 14<<10, "a connection")
		k.Cleanup(charge.Release)
		return err
	})
	wantServed(k, "", "b")
	ctx := memory.WithOwner(t.Context(), memory.NewOwner("", "c")) // an HTTP request
	for i := range 50 {
		k.Must(k.Broker.CreateTopic(ctx, k.TopicName(fmt.Sprint(i))))
	}

	if got := k.Problem("memory_full"); k.Broker.Stats().MemoryEvictions == 0 || !strings.Contains(got, "host a") {
		t.Errorf("memory_full is %q after %d evictions", got, k.Broker.Stats().MemoryEvictions)
	}
}

// A client that leaves the reserve to others is refused before the memory is full. Idle topics must yield by then.
func TestIdleTopicsAreUnloadedBeforeALargeClientIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no time passes between the requests
		k := brokertest.New(t, brokertest.WithMemory(4<<20))
		c := newClient(k, "", "")
		large := brokertest.Subscription("s", edge.Shared)
		large.Properties = largeProperties
		busy, err := k.Broker.Reserve(c, k.Broker.Memory().Objects().Limit()/8*7+1, "producers")
		k.Must(err)
		defer busy.Release()

		for i := range 20 {
			closeConsumer, err := consumeAs(k, c, fmt.Sprint(i), large)
			if err != nil {
				t.Fatalf("topic %d: %v", i, err)
			}

			closeConsumer()
		}
	})
}

func TestSchemasOfOneRoleLeaveRoomAlsoAfterRestart(t *testing.T) {
	k := brokertest.New(t, nil)
	greedy := actingAs(k, newClient(k, "greedy", "a"))
	other := actingAs(k, newClient(k, "other", "b"))
	register := func(ctx context.Context, i int) error {
		large := edge.Schema{Type: 1, Properties: map[string]string{"doc": strings.Repeat("x", 100<<10)}}
		_, err := k.Broker.Schemas().Register(ctx, k.TopicName(fmt.Sprint(i)), large, false)
		return err
	}
	fit := int(k.Broker.Memory().Limit() / 8 / (100 << 10))
	stored := 0

	for stored <= fit && register(greedy, stored) == nil {
		stored++
	}

	if stored < fit*8/10 || stored >= fit {
		t.Fatalf("stored %d schemas, want a little less than %d", stored, fit)
	}

	k.Must(register(other, stored))

	k.Restart(nil)
	var err error
	for err == nil && stored <= fit {
		stored++
		err = register(k.Context(), stored)
	}

	brokertest.WantErr(t, "a schema beyond the total", err, edge.ErrLimit)
	k.Must(k.Broker.Schemas().Purge(k.Context(), k.TopicName("0")))
	k.Must(register(k.Context(), stored))
}
