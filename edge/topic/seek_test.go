package topic_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
)

func TestSeekClosesConsumerAndMovesCursor(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("seek")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			at := k.Publish(p, brokertest.Numbers(0, 6)...)
			c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
			c.Flow(100)
			in.Await(t, 6)
			k.Ack(c, at...)
			if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[4]}); err != nil {
				t.Fatal(err)
			}

			if in.CloseErr() == nil {
				t.Fatal("the consumer was not closed")
			}

			c, in = k.Subscribe(topic, brokertest.Subscription("s", kind))
			if got := c.LastID().MarkDelete; got != at[3] {
				t.Fatalf("mark-delete is %v, want %v", got, at[3])
			}

			c.Flow(100)
			if got := in.Await(t, 2); !slices.Equal(got, brokertest.Numbers(4, 2)) {
				t.Fatalf("got %v", got)
			}
		})
	}
}

func TestReaderKeepsSeekPositionAcrossReconnect(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("reader")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 6)...)
	o := edge.SubscribeOptions{Name: "r", Type: edge.Exclusive, Start: &edge.Earliest, Epoch: -1}
	c, in := k.Subscribe(topic, o)
	c.Flow(100)
	in.Await(t, 6)
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[5]}); err != nil {
		t.Fatal(err)
	}

	c.Close() // as a front end does when the client disconnects
	c, in = k.Subscribe(topic, o)
	c.Flow(100)
	if got := in.Await(t, 1); !slices.Equal(got, []string{"5"}) {
		t.Fatalf("got %v", got)
	}

	c.Close()
	c, in = k.Subscribe(topic, o)
	c.Flow(100)
	if got := in.Await(t, 6); !slices.Equal(got, brokertest.Numbers(0, 6)) {
		t.Fatalf("without a seek got %v", got)
	}
}

func TestSeekByTimeFindsFirstEntryAtOrAfter(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("time")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(5, func(i int, m *edge.Message) {
		m.Meta.PublishTime = int64(100 + 10*i)
	})...)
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
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = func() time.Time { return time.UnixMilli(10_000) } })
	topic := k.Topic("rollback")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(5, func(i int, m *edge.Message) {
		m.Meta.PublishTime = int64(6_000 + 1_000*i)
	})...)
	o := brokertest.Subscription("s", edge.Exclusive)
	o.Initial = edge.InitialLatest
	o.Rollback = 2 * time.Second
	c, in := k.Subscribe(topic, o)
	c.Flow(10)
	if got := in.Await(t, 3); !slices.Equal(got, brokertest.Numbers(2, 3)) {
		t.Fatalf("got %v", got)
	}
}

func TestNonDurableStartPosition(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("start")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 4)...)
	next := at[3].Next()
	beyond := at[3].Next().Next()
	cases := []struct {
		name    string
		start   *edge.Position
		initial edge.InitialPosition
		want    []string
	}{
		{"default options", nil, edge.InitialLatest, []string{"4"}},
		{"earliest without a start", nil, edge.InitialEarliest, brokertest.Numbers(0, 5)},
		{"explicit start", &at[2], edge.InitialEarliest, brokertest.Numbers(2, 3)},
		{"just beyond the end", &next, edge.InitialEarliest, []string{"4"}},
		{"beyond the end", &beyond, edge.InitialLatest, []string{"4"}},
		{"beyond the end, earliest", &beyond, edge.InitialEarliest, brokertest.Numbers(0, 5)},
	}
	ins := make([]*brokertest.Inbox, len(cases))

	for i, c := range cases {
		r, in := k.Subscribe(topic, edge.SubscribeOptions{Name: c.name, Start: c.start, Initial: c.initial, Epoch: -1})
		r.Flow(100)
		ins[i] = in
	}

	k.Publish(p, "4")

	for i, c := range cases {
		if got := ins[i].Await(t, len(c.want)); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
