package topic_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/txn"
)

// Consumers cannot read past the first entry of an open transaction, and LastID reports the entry
// before it.
func TestOpenTransactionLimitsReads(t *testing.T) {
	for _, commit := range []bool{true, false} {
		k := brokertest.New(t, nil)
		top := k.Topic("t")
		p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
		c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Shared))
		c.Flow(100)
		x := k.Begin(time.Minute, []string{"t"})
		y := k.Begin(time.Minute, []string{"t"})
		a := k.Publish(p, "a")
		k.PublishIn(p, x, "x1")
		b := k.Publish(p, "b")
		k.PublishIn(p, y, "y1")
		k.PublishIn(p, x, "x2")
		k.Publish(p, "c")
		in.Await(t, 1)
		if last := c.LastID().Last; last != a[0] || top.ReadLimit() != a[0] {
			t.Errorf("last ID = %v, read limit = %v; want %v", last, top.ReadLimit(), a[0])
		}

		k.MustEnd(x, commit)
		want := []string{"a", "x1", "b"}
		if !commit {
			want = []string{"a", "b"}
		}

		if got := in.Await(t, len(want)); !slices.Equal(got, want) {
			t.Errorf("commit %t: %q, want %q", commit, got, want)
		}

		if last := c.LastID().Last; last != b[0] {
			t.Errorf("last ID = %v, want %v", last, b[0])
		}

		k.MustEnd(y, commit)
		want = []string{"a", "x1", "b", "y1", "x2", "c"}
		if !commit {
			want = []string{"a", "b", "c"}
		}

		k.WantOnly(top, p, in, want...)
		if err := k.End(x, commit); !errors.Is(err, edge.ErrTxnNotFound) {
			t.Errorf("second End: got %v, want ErrTxnNotFound", err)
		}
	}
}

func TestLastIDSkipsAbortedEntriesAndMarkers(t *testing.T) {
	k := brokertest.New(t, nil)
	newest := func() edge.Position { return k.Topic("t").LastID().Last }
	p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
	a := k.Publish(p, "a")[0]
	x := k.Begin(time.Minute, []string{"t"})
	y := k.Begin(time.Minute, []string{"t"})
	k.PublishIn(p, x, "x1")
	k.PublishIn(p, y, "y1")
	k.PublishIn(p, x, "x2")
	k.MustEnd(x, false)
	if got := newest(); got != a {
		t.Errorf("last ID = %v, want %v", got, a)
	}

	k.MustEnd(y, false)
	if got := newest(); got != a {
		t.Errorf("last ID = %v, want %v", got, a)
	}

	k.Restart(nil)
	if got := newest(); got != a {
		t.Errorf("last ID after restart = %v, want %v", got, a)
	}

	c, in := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Exclusive))
	c.Flow(10)
	p, _ = k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
	k.WantOnly(k.Topic("t"), p, in, "a")
}

// Topics and subscriptions that were not added to a transaction are rejected, as is any operation
// after its outcome is decided.
func TestTransactionRejectsNonMembers(t *testing.T) {
	k := brokertest.New(t, nil)
	top := k.Topic("t")
	other := k.Topic("other")
	p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
	q, _ := k.Producer(other, edge.ProducerOptions{Name: "q"})
	at := k.Publish(p, "a")
	c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	in.Await(t, 1)
	x := k.Begin(time.Minute, []string{"t"})
	refused := func(desc string, err error) {
		t.Helper()
		if !errors.Is(err, edge.ErrNotAllowed) {
			t.Errorf("%s: %v", desc, err)
		}
	}
	refused("topic not added", brokertest.Recv(t, brokertest.SendIn(q, x, "x")).Err)
	refused("subscription not added", brokertest.Recv(t, ackIn(c, x, false, at...)))
	refused("another coordinator's ID",
		brokertest.Recv(t, brokertest.SendIn(p, edge.TxnID{Most: 1, Least: x.Least}, "x")).Err)
	k.Store.Hold()
	ended := make(chan error, 1)
	k.Broker.Coordinator().End(x, true, func(err error) { ended <- err })
	late := brokertest.SendIn(p, x, "late")
	opposite := make(chan error, 1)
	k.Broker.Coordinator().End(x, false, func(err error) { opposite <- err })
	if err := brokertest.Recv(t, opposite); !errors.Is(err, edge.ErrTxnStatus) {
		t.Errorf("abort during commit: got %v, want ErrTxnStatus", err)
	}

	k.Store.Release()
	refused("late", brokertest.Recv(t, late).Err)
	if err := brokertest.Recv(t, ended); err != nil {
		t.Error(err)
	}

	k.Publish(q, "x") // the transaction must not block the other topic
	if other.ReadLimit() != other.Ledgers().End() {
		t.Error("the other topic's read limit is before its end")
	}
}

func TestTransactionExpires(t *testing.T) {
	k := brokertest.New(t, nil)
	top := k.Topic("t")
	p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
	c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	var x edge.TxnID
	for ttl := 100 * time.Millisecond; ; ttl *= 2 { // retry until a slow machine publishes in time
		x = k.Begin(ttl, []string{"t"})
		if a := brokertest.Recv(t, brokertest.SendIn(p, x, "x")); a.Err == nil {
			break
		} else if ttl > 3*time.Second {
			t.Fatal(a.Err)
		}
	}

	k.WantOnly(top, p, in)
	err := k.End(x, true)
	if !errors.Is(err, edge.ErrTxnNotFound) && !errors.Is(err, edge.ErrTxnStatus) { // the status may still be ABORTING
		t.Error(err)
	}
}

func TestOpenTransactionSurvivesRestartAndUnload(t *testing.T) {
	for _, commit := range []bool{true, false} {
		k := brokertest.New(t, nil)
		p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
		k.Publish(p, "a")
		x := k.Begin(time.Minute, []string{"t"})
		y := k.Begin(time.Minute, []string{"t"})
		k.PublishIn(p, x, "x1")
		k.PublishIn(p, y, "y1")
		k.Publish(p, "b")
		k.Restart(nil)
		if err := k.Broker.Unload(t.Context(), k.TopicName("t")); err != nil {
			t.Fatal(err)
		}

		c, in := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Shared))
		c.Flow(10)
		in.Await(t, 1)
		p, _ = k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
		k.PublishIn(p, x, "x2")
		k.MustEnd(x, commit)
		k.MustEnd(y, true)
		want := []string{"a", "x1", "y1", "b", "x2"}
		if !commit {
			want = []string{"a", "y1", "b"}
		}

		k.WantOnly(k.Topic("t"), p, in, want...)
		if z := k.Begin(time.Minute, nil); z.Least <= y.Least {
			t.Errorf("transaction ID %v was reused", z)
		}
	}
}

func TestDisablingTransactionsAbortsOpenOnesAndKeepsCommittedOnes(t *testing.T) {
	k := brokertest.New(t, nil)
	p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
	c, _ := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Shared))
	first := k.Publish(p, "a")
	open := k.Begin(time.Hour, []string{"t"}, txn.Member{Topic: "t", Subscription: "s"})
	committed := k.Begin(time.Hour, []string{"t"})
	mustAckIn(k, c, open, first...)
	k.PublishIn(p, open, "open")
	k.PublishIn(p, committed, "committed")
	k.MustEnd(committed, true)
	k.Publish(p, "b")
	k.Restart(func(o *broker.Options) { o.Transactions = false })
	brokertest.Eventually(t, "the abort", func() bool { return len(k.Broker.Coordinator().All()) == 0 })
	c, in := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	p, _ = k.Producer(k.Topic("t"), edge.ProducerOptions{Name: "p"})
	k.WantOnly(k.Topic("t"), p, in, "a", "committed", "b")
}

// A topic that is being consumed accepts any number of aborted transactions, because acknowledged
// entries are trimmed to make room. Unacknowledged entries are kept, and aborted ones among them
// are not delivered.
func TestAbortedTransactionsAreForgottenOnceConsumed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 1 << 30 })
		top := k.Topic("t")
		p, _ := k.Producer(top, edge.ProducerOptions{Name: "p"})
		c, in := k.Subscribe(top, brokertest.Subscription("s", edge.Exclusive))
		const each = 600
		for round := 1; round <= 2; round++ {
			var last edge.Position
			for range each {
				x := k.Begin(time.Minute, []string{"t"})
				k.PublishIn(p, x, "aborted")
				k.MustEnd(x, false)
				last = k.Publish(p, "plain")[0]
			}

			k.Broker.RunMaintenance(0)
			c.Flow(each)

			for _, got := range in.Await(t, round*each) {
				if got != "plain" {
					t.Fatalf("got %q, want only plain messages", got)
				}
			}

			x := k.Begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
			if err := brokertest.Recv(t, ackIn(c, x, true, last)); err != nil {
				t.Fatal(err)
			}

			k.MustEnd(x, true)
			k.Broker.RunMaintenance(0)
		}
	})
}
