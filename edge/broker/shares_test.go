package broker_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/edge/memory"
)

func (k *kit) actingAs(c *memory.Client) context.Context {
	return memory.WithOwner(k.Context(), c.Owner())
}

// consumeAs opens or creates a topic and subscribes to it on behalf of c.
func (k *kit) consumeAs(c *memory.Client, name string, o edge.SubscribeOptions) (closeConsumer func(), err error) {
	for {
		topic, err := k.broker.Open(k.actingAs(c), k.name(name), true)
		if err != nil {
			return nil, err
		}
		consumer, err := topic.Subscribe(k.actingAs(c), o, &inbox{writable: -1}, &peer{})
		if !errors.Is(err, edge.ErrUnloaded) {
			return consumer.Close, err
		}
	}
}

// wantServed requires that a new connection can create a topic and subscribe to it.
func (k *kit) wantServed(role, host string) {
	k.Helper()
	c := k.client(role, host)
	connection, err := k.broker.Reserve(c, 14<<10, "a connection")
	k.must(err)
	defer connection.Release()
	closeConsumer, err := k.consumeAs(c, "of-"+role+"-"+host, subscription("s", edge.Shared))
	k.must(err)
	closeConsumer()
}

// fill calls create until it is refused for lack of memory.
func (k *kit) fill(create func(i int) error) {
	k.Helper()
	var err error
	for i := 0; err == nil && i < 10_000; i++ {
		err = create(i)
	}
	wantMemoryRefusal(k.T, err)
}

func TestOneConnectionLeavesRoomForTopicsOfOthers(t *testing.T) {
	for name, create := range map[string]func(ctx context.Context, k *kit, i int) error{
		"topics": func(ctx context.Context, k *kit, i int) error {
			return k.broker.CreateTopic(ctx, k.name(fmt.Sprint(i)))
		},
		"namespaces": func(ctx context.Context, k *kit, i int) error {
			return k.broker.Catalog().EnsureNamespace(ctx, "public", fmt.Sprint("public/", i))
		},
		"subscriptions of routed topics": func(ctx context.Context, k *kit, i int) error {
			name := fmt.Sprint("routed-", i%4)
			if i < 4 {
				k.route(name)
			}
			return k.topic(name).Subscriptions().CreateWithProperties(ctx, fmt.Sprint(i), edge.Latest, largeProperties)
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, withMemory(4<<20))
			ctx := k.actingAs(k.client("greedy", "a"))
			k.fill(func(i int) error { return create(ctx, k, i) })
			if got := k.problem("memory_full"); !strings.Contains(got, `role "greedy"`) {
				t.Errorf("memory_full is %q, want it to name the role", got)
			}
			k.wantServed("greedy", "a")
			k.wantServed("greedy", "b")
			k.wantServed("other", "a")
		})
	}
}

func TestTopicsThatAConnectionKeepsLoadedCountAsItsOwn(t *testing.T) {
	k := newKit(t, withMemory(4<<20))
	greedy, large := k.client("", "a"), subscription("s", edge.Shared)
	large.Properties = largeProperties
	k.fill(func(i int) error {
		large.Name = fmt.Sprint(i)
		_, err := k.consumeAs(greedy, fmt.Sprint(i/20), large)
		return err
	})
	for i := range 20 { // more than is free
		charge, err := k.broker.Reserve(k.client("", "b"), 14<<10, "a connection")
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		defer charge.Release()
	}
	if n := k.broker.Stats().MemoryEvictions; n != 1 {
		t.Errorf("%d connections were evicted, want 1", n)
	}
}

func TestConnectionsOfOneHostYieldToTheTopicsOfAnother(t *testing.T) {
	k := newKit(t, nil)
	k.fill(func(int) error {
		charge, err := k.broker.Reserve(k.client("", "a"), 14<<10, "a connection")
		k.Cleanup(charge.Release)
		return err
	})
	k.wantServed("", "b")
	ctx := memory.WithOwner(t.Context(), memory.NewOwner("", "c")) // an HTTP request
	for i := range 50 {
		k.must(k.broker.CreateTopic(ctx, k.name(fmt.Sprint(i))))
	}
	if got := k.problem("memory_full"); k.broker.Stats().MemoryEvictions == 0 || !strings.Contains(got, "host a") {
		t.Errorf("memory_full is %q after %d evictions", got, k.broker.Stats().MemoryEvictions)
	}
}

// A client that leaves the reserve to others is refused before the memory is full. Idle topics must yield by then.
func TestIdleTopicsAreUnloadedBeforeALargeClientIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no time passes between the requests
		k := newKit(t, withMemory(4<<20))
		c, large := k.client("", ""), subscription("s", edge.Shared)
		large.Properties = largeProperties
		busy, err := k.broker.Reserve(c, k.broker.Memory().Objects().Limit()/8*7+1, "producers")
		k.must(err)
		defer busy.Release()
		for i := range 20 {
			closeConsumer, err := k.consumeAs(c, fmt.Sprint(i), large)
			if err != nil {
				t.Fatalf("topic %d: %v", i, err)
			}
			closeConsumer()
		}
	})
}

func TestSchemasOfOneRoleLeaveRoomAlsoAfterRestart(t *testing.T) {
	k := newKit(t, nil)
	greedy, other := k.actingAs(k.client("greedy", "a")), k.actingAs(k.client("other", "b"))
	register := func(ctx context.Context, i int) error {
		large := edge.Schema{Type: 1, Properties: map[string]string{"doc": strings.Repeat("x", 100<<10)}}
		_, err := k.broker.Schemas().Register(ctx, k.name(fmt.Sprint(i)), large, false)
		return err
	}
	fit := int(k.broker.Memory().Limit() / 8 / (100 << 10))
	stored := 0
	for stored <= fit && register(greedy, stored) == nil {
		stored++
	}
	if stored < fit*8/10 || stored >= fit {
		t.Fatalf("stored %d schemas, want a little less than %d", stored, fit)
	}
	k.must(register(other, stored))

	k.restart(nil)
	var err error
	for err == nil && stored <= fit {
		stored++
		err = register(k.Context(), stored)
	}
	wantErr(t, "a schema beyond the total", err, edge.ErrLimit)
	k.must(k.broker.Schemas().Purge(k.Context(), k.name("0")))
	k.must(register(k.Context(), stored))
}
