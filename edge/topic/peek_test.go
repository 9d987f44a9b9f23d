package topic_test

import (
	"errors"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
)

func TestLastIDOfEveryState(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("last")
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	if id := c.LastID(); id.Last != edge.Earliest || id.MarkDelete.Entry != -1 {
		t.Fatalf("empty topic: %+v", id)
	}

	p, _ := k.Producer(topic, edge.ProducerOptions{})
	m := brokertest.Message("batch")
	m.Meta.Messages = 4
	m.Meta.Batch = true
	at := brokertest.Recv(t, brokertest.Send(p, m)).Position
	if id := c.LastID(); id.Last != at || id.Messages != 4 || !id.Batch {
		t.Fatalf("a batch: %+v", id)
	}
}

func TestPeekFindsTheNthUnacked(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("peek")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 6)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	in.Await(t, 6)
	k.Ack(c, at[0], at[2])

	for n, want := range map[int]string{1: "1", 2: "3", 4: "5"} {
		if e, err := topic.Subscriptions().Peek(t.Context(), "s", n); err != nil || string(e.Data) != want {
			t.Errorf("Peek(%d) = %q, %v; want %s", n, e.Data, err, want)
		}
	}

	for _, n := range []int{5, 0, -1} {
		if _, err := topic.Subscriptions().Peek(t.Context(), "s", n); !errors.Is(err, edge.ErrMessageNotFound) {
			t.Errorf("Peek(%d): got %v, want ErrMessageNotFound", n, err)
		}
	}

	for _, c := range []struct {
		from edge.Position
		most int
		want []edge.Position
	}{
		{edge.Earliest, 10, []edge.Position{at[1], at[3], at[4], at[5]}},
		{edge.Earliest, 3, []edge.Position{at[1], at[3], at[4]}},
		{at[2], 2, at[3:5]},
		{at[5], 9, at[5:]},
		{at[5].Next(), 9, nil},
		{at[0], 0, nil},
	} {
		got, err := topic.Subscriptions().Unacked(t.Context(), "s", c.from, c.most)
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%d from %v: %v, %v; want %v", c.most, c.from, got, err, c.want)
		}
	}

	_, err := topic.Subscriptions().Unacked(t.Context(), "none", edge.Earliest, 1)
	if !errors.Is(err, edge.ErrSubscriptionNotFound) {
		t.Errorf("missing subscription: got %v, want ErrSubscriptionNotFound", err)
	}

	if e, err := topic.Entry(t.Context(), at[2]); err != nil || string(e.Data) != "2" {
		t.Errorf("Entry = %q, %v; want 2", e.Data, err)
	}
}
