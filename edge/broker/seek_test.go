package broker_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
)

func TestSeekClosesConsumerAndMovesCursor(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("seek")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			at := k.publish(p, numbers(0, 6)...)
			c, in := k.subscribe(topic, subscription("s", kind))
			c.Flow(100)
			in.await(t, 6)
			k.ack(c, at...)
			if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[4]}); err != nil {
				t.Fatal(err)
			}
			if in.closeErr() == nil {
				t.Fatal("the consumer was not closed")
			}
			c, in = k.subscribe(topic, subscription("s", kind))
			if got := c.LastID().MarkDelete; got != at[3] {
				t.Fatalf("mark-delete is %v, want %v", got, at[3])
			}
			c.Flow(100)
			if got := in.await(t, 2); !slices.Equal(got, numbers(4, 2)) {
				t.Fatalf("got %v", got)
			}
		})
	}
}

func TestReaderKeepsSeekPositionAcrossReconnect(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("reader")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 6)...)
	o := edge.SubscribeOptions{Name: "r", Type: edge.Exclusive, Start: &edge.Earliest, Epoch: -1}
	c, in := k.subscribe(topic, o)
	c.Flow(100)
	in.await(t, 6)
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[5]}); err != nil {
		t.Fatal(err)
	}
	c.Close() // as a front end does when the client disconnects
	c, in = k.subscribe(topic, o)
	c.Flow(100)
	if got := in.await(t, 1); !slices.Equal(got, []string{"5"}) {
		t.Fatalf("got %v", got)
	}
	c.Close()
	c, in = k.subscribe(topic, o)
	c.Flow(100)
	if got := in.await(t, 6); !slices.Equal(got, numbers(0, 6)) {
		t.Fatalf("without a seek got %v", got)
	}
}

func TestLastIDOfEveryState(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("last")
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	if id := c.LastID(); id.Last != edge.Earliest || id.MarkDelete.Entry != -1 {
		t.Fatalf("empty topic: %+v", id)
	}
	p, _ := k.producer(topic, edge.ProducerOptions{})
	m := message("batch")
	m.Meta.Messages, m.Meta.Batch = 4, true
	at := recv(t, send(p, m)).Position
	if id := c.LastID(); id.Last != at || id.Messages != 4 || !id.Batch {
		t.Fatalf("a batch: %+v", id)
	}
}

func TestPeekFindsTheNthUnacked(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("peek")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 6)...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(10)
	in.await(t, 6)
	k.ack(c, at[0], at[2])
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
		{edge.Earliest, 10, []edge.Position{at[1], at[3], at[4], at[5]}}, {edge.Earliest, 3, []edge.Position{at[1], at[3], at[4]}},
		{at[2], 2, at[3:5]}, {at[5], 9, at[5:]}, {at[5].Next(), 9, nil}, {at[0], 0, nil},
	} {
		if got, err := topic.Subscriptions().Unacked(t.Context(), "s", c.from, c.most); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%d from %v: %v, %v; want %v", c.most, c.from, got, err, c.want)
		}
	}
	if _, err := topic.Subscriptions().Unacked(t.Context(), "none", edge.Earliest, 1); !errors.Is(err, edge.ErrSubscriptionNotFound) {
		t.Errorf("missing subscription: got %v, want ErrSubscriptionNotFound", err)
	}
	if e, err := topic.Entry(t.Context(), at[2]); err != nil || string(e.Data) != "2" {
		t.Errorf("Entry = %q, %v; want 2", e.Data, err)
	}
}

func TestSeekByTimeFindsFirstEntryAtOrAfter(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("time")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publishAll(p, messages(5, func(i int, m *edge.Message) { m.Meta.PublishTime = int64(100 + 10*i) })...)
	for time, next := range map[int64]int{0: 0, 100: 0, 101: 1, 125: 3, 140: 4, 141: 5} {
		if err := topic.Subscriptions().Create(t.Context(), "s", edge.Latest); err != nil {
			t.Fatal(err)
		}
		if err := topic.Subscriptions().Reset(t.Context(), "s", edge.SeekTarget{ByTime: true, Time: time}); err != nil {
			t.Fatal(err)
		}
		want := edge.Position{Ledger: at[0].Ledger, Entry: at[0].Entry + int64(next) - 1}
		if got := topic.Stats().Subscriptions["s"].MarkDelete; got != want {
			t.Errorf("time %d: mark-delete is %v, want %v", time, got, want)
		}
		if err := topic.Subscriptions().Delete(t.Context(), "s", false); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSubscribeWithRollbackDuration(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Clock = func() time.Time { return time.UnixMilli(10_000) } })
	topic := k.topic("rollback")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(5, func(i int, m *edge.Message) { m.Meta.PublishTime = int64(6_000 + 1_000*i) })...)
	o := subscription("s", edge.Exclusive)
	o.Initial, o.Rollback = edge.InitialLatest, 2*time.Second
	c, in := k.subscribe(topic, o)
	c.Flow(10)
	if got := in.await(t, 3); !slices.Equal(got, numbers(2, 3)) {
		t.Fatalf("got %v", got)
	}
}

func TestNonDurableStartPosition(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("start")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 4)...)
	next, beyond := at[3].Next(), at[3].Next().Next()
	cases := []struct {
		name    string
		start   *edge.Position
		initial edge.InitialPosition
		want    []string
	}{
		{"default options", nil, edge.InitialLatest, []string{"4"}},
		{"earliest without a start", nil, edge.InitialEarliest, numbers(0, 5)},
		{"explicit start", &at[2], edge.InitialEarliest, numbers(2, 3)},
		{"just beyond the end", &next, edge.InitialEarliest, []string{"4"}},
		{"beyond the end", &beyond, edge.InitialLatest, []string{"4"}},
		{"beyond the end, earliest", &beyond, edge.InitialEarliest, numbers(0, 5)},
	}
	ins := make([]*inbox, len(cases))
	for i, c := range cases {
		r, in := k.subscribe(topic, edge.SubscribeOptions{Name: c.name, Start: c.start, Initial: c.initial, Epoch: -1})
		r.Flow(100)
		ins[i] = in
	}
	k.publish(p, "4")
	for i, c := range cases {
		if got := ins[i].await(t, len(c.want)); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
