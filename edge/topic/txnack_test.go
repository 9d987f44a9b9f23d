package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

func ackIn(c *topic.Consumer, id edge.TxnID, cumulative bool, at ...edge.Position) <-chan error {
	done := make(chan error, 1)
	parts := make([]edge.AckID, len(at))

	for i, p := range at {
		parts[i].Position = p
	}

	c.AckIn(id, parts, cumulative, func(err error) { done <- err })

	return done
}

func mustAckIn(k *brokertest.Kit, c *topic.Consumer, id edge.TxnID, at ...edge.Position) {
	k.Helper()
	if err := brokertest.Recv(k.T, ackIn(c, id, false, at...)); err != nil {
		k.Fatal(err)
	}
}

func TestTransactionalAcksApplyOnCommit(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.Failover, edge.KeyShared} {
		k := brokertest.New(t, nil)
		top := k.Topic("t")
		p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
		at := k.Publish(p, "a", "b", "c")
		c, in := k.Subscribe(top, brokertest.Subscription("s", kind))
		c.Flow(100)
		in.Await(t, 3)
		x := k.Begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
		mustAckIn(k, c, x, at[0], at[2])
		if err := brokertest.Recv(t, ackIn(c, x, false, at[1], at[0])); !errors.Is(err, edge.ErrTxnConflict) {
			t.Errorf("%v: %v", kind, err)
		}

		if c.LastID().MarkDelete == at[0] {
			t.Errorf("%v: acknowledged before the commit", kind)
		}

		k.MustEnd(x, true)
		if got := c.LastID().MarkDelete; got != at[0] {
			t.Errorf("%v: mark-delete %v, want %v", kind, got, at[0])
		}

		if n := c.Stats().Unacked; kind.String() == "Shared" && n != 1 {
			t.Errorf("%v: unacked = %d, want 1", kind, n)
		}

		k.Restart(nil)
		c, in = k.Subscribe(k.Topic("t"), brokertest.Subscription("s", kind))
		c.Flow(100)
		p, _ = k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
		k.WantOnly(k.Topic("t"), p, in, "b")
	}
}

// Entries acknowledged in an open transaction are not delivered to any consumer. An abort
// redelivers them, with a higher redelivery count on Shared and Key_Shared.
func TestTransactionalAcksAreRedeliveredOnAbort(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.Failover, edge.KeyShared} {
		for _, again := range []string{"", "redeliver", "leave", "restart"} {
			k := brokertest.New(t, nil)
			top := k.Topic("t")
			p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
			at := k.Publish(p, "a", "b", "c")
			c, in := k.Subscribe(top, brokertest.Subscription("s", kind))
			c.Flow(100)
			in.Await(t, 3)
			x := k.Begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
			mustAckIn(k, c, x, at[1])
			name := fmt.Sprintf("%v, %s", kind, again)
			want := []string{"a", "b", "c"}
			switch again {
			case "redeliver":
				c.Redeliver(nil, -1)
				want = append(want, "a", "c")
			case "restart", "leave":
				if again == "leave" {
					c.Close()
				} else {
					k.Restart(nil)
					top = k.Topic("t")
				}

				c, in = k.Subscribe(top, brokertest.Subscription("s", kind))
				c.Flow(100)
				want = []string{"a", "c"}
			}

			if got := in.Await(t, len(want)); !slices.Equal(got, want) {
				t.Errorf("%s: before the abort got %q, want %q", name, got, want)
			}

			before := len(want)
			k.MustEnd(x, false)
			want = append(want, "b")
			if kind == edge.Exclusive || kind == edge.Failover {
				want = append(want[:before:before], "a", "b", "c")
			}

			if got := in.Await(t, len(want)); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}

			if b := in.All()[before]; (kind == edge.Shared || kind == edge.KeyShared) && b.Redelivered != 1 {
				t.Errorf("%s: redelivery count = %d, want 1", name, b.Redelivered)
			}
		}
	}
}

// Aborting a cumulative acknowledgement redelivers nothing until the consumer requests it.
func TestCumulativeAbortIsSilent(t *testing.T) {
	k := brokertest.New(t, nil)
	top := k.Topic("t")
	p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
	at := k.Publish(p, "a", "b", "c")
	c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(100)
	in.Await(t, 3)
	x := k.Begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
	if err := brokertest.Recv(t, ackIn(c, x, true, at[1])); err != nil {
		t.Fatal(err)
	}

	k.MustEnd(x, false)
	k.WantOnly(top, p, in, "a", "b", "c")
	c.Redeliver(nil, -1)
	if got := in.Await(t, 8); !slices.Equal(got[4:], []string{"a", "b", "c", "then"}) {
		t.Errorf("redelivered %q, want [a b c then]", got[4:])
	}
}

// Acknowledging part of a batch in a transaction leaves the rest to be delivered and acknowledged.
func TestBatchInTransactions(t *testing.T) {
	k := brokertest.New(t, nil)
	top := k.Topic("t")
	p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
	m := brokertest.Message("batch")
	m.Meta.Messages = 4
	m.Meta.Batch = true
	at := brokertest.Recv(t, brokertest.Send(p, m)).Position
	c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	in.Await(t, 1)
	sub := txn.Member{Topic: "t", Subscription: "s"}
	x := k.Begin(time.Minute, nil, sub)
	y := k.Begin(time.Minute, nil, sub)
	part := func(id edge.TxnID, rest uint64) error {
		done := make(chan error, 1)
		c.AckIn(id, []edge.AckID{{Position: at, AckSet: []uint64{rest}, Size: 4}}, false,
			func(err error) { done <- err })
		return brokertest.Recv(t, done)
	}
	if err := errors.Join(part(x, 0b1110), part(y, 0b1101)); err != nil {
		t.Fatal(err)
	}

	unacked := func(want int64) {
		t.Helper()
		if n := c.Stats().Unacked; n != want {
			t.Errorf("%d unacknowledged, want %d", n, want)
		}
	}
	unacked(2)
	c.Redeliver(nil, -1)
	in.Await(t, 2)
	c.Ack([]edge.AckID{{Position: at, AckSet: []uint64{0b1011}}}, false, nil)
	unacked(1)
	k.MustEnd(y, false)
	in.Await(t, 3)
	unacked(2)
	k.MustEnd(x, true)
	unacked(2)
	var rests [][]uint64
	for _, d := range in.All() {
		rests = append(rests, d.AckSet)
	}

	if fmt.Sprint(rests) != "[[] [12] [10]]" {
		t.Errorf("ack sets = %v, want [[] [12] [10]]", rests)
	}

	if err := part(k.Begin(time.Minute, nil, sub), 0b0101); err != nil {
		t.Error(err)
	}

	unacked(0)
}

func TestCumulativeAckInTransaction(t *testing.T) {
	for _, commit := range []bool{true, false} {
		k := brokertest.New(t, nil)
		top := k.Topic("t")
		p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
		at := k.Publish(p, "a", "b", "c")
		c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Exclusive))
		c.Flow(100)
		in.Await(t, 3)
		x := k.Begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
		if err := brokertest.Recv(t, ackIn(c, x, true, at[1])); err != nil {
			t.Fatal(err)
		}

		k.Restart(nil)
		k.MustEnd(x, commit)
		want := []string{"c"}
		if !commit {
			want = []string{"a", "b", "c"}
		}

		c, in = k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Exclusive))
		c.Flow(100)
		if got := in.Await(t, len(want)); !slices.Equal(got, want) {
			t.Errorf("commit %t: %q, want %q", commit, got, want)
		}
	}
}
