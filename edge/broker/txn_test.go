package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

// begin opens a transaction and adds the topics and subscriptions to it.
func (k *kit) begin(ttl time.Duration, topics []string, subs ...txn.Member) edge.TxnID {
	k.Helper()
	type begun struct {
		id  edge.TxnID
		err error
	}
	ch := make(chan begun, 1)
	co := k.broker.Coordinator()
	co.Begin(nil, ttl, func(id edge.TxnID, err error) { ch <- begun{id, err} })
	b := recv(k.T, ch)
	if b.err != nil {
		k.Fatal(b.err)
	}
	done := make(chan error, 2)
	var members []txn.Member
	for _, name := range topics {
		members = append(members, txn.Member{Topic: name})
	}
	co.Join(b.id, members, func(err error) { done <- err })
	co.Join(b.id, subs, func(err error) { done <- err })
	for range 2 {
		if err := recv(k.T, done); err != nil {
			k.Fatal(err)
		}
	}
	return b.id
}

func (k *kit) end(id edge.TxnID, commit bool) error {
	k.Helper()
	done := make(chan error, 1)
	k.broker.Coordinator().End(id, commit, func(err error) { done <- err })
	return recv(k.T, done)
}

func (k *kit) mustEnd(id edge.TxnID, commit bool) {
	k.Helper()
	if err := k.end(id, commit); err != nil {
		k.Fatal(err)
	}
}

// publishIn publishes messages in a transaction.
func (k *kit) publishIn(p *topic.Producer, id edge.TxnID, bodies ...string) (at []edge.Position) {
	k.Helper()
	for _, b := range bodies {
		a := recv(k.T, sendIn(p, id, b))
		if a.err != nil {
			k.Fatal(a.err)
		}
		at = append(at, a.Position)
	}
	return at
}

func sendIn(p *topic.Producer, id edge.TxnID, body string) <-chan publishResult {
	m := message(body)
	m.Meta.Producer, m.Meta.InTxn, m.Meta.Txn = p.Name(), true, id
	return send(p, m)
}

func ackIn(c *topic.Consumer, id edge.TxnID, cumulative bool, at ...edge.Position) <-chan error {
	done := make(chan error, 1)
	parts := make([]edge.AckID, len(at))
	for i, p := range at {
		parts[i].Position = p
	}
	c.AckIn(id, parts, cumulative, func(err error) { done <- err })
	return done
}

func (k *kit) mustAckIn(c *topic.Consumer, id edge.TxnID, at ...edge.Position) {
	k.Helper()
	if err := recv(k.T, ackIn(c, id, false, at...)); err != nil {
		k.Fatal(err)
	}
}

// wantOnly checks that in receives exactly want. It publishes a sentinel to prove that nothing else
// precedes it.
func (k *kit) wantOnly(t *topic.Topic, p *topic.Producer, in *inbox, want ...string) {
	k.Helper()
	k.publish(p, "then")
	if got := in.await(k.T, len(want)+1); !slices.Equal(got, append(slices.Clone(want), "then")) {
		k.Fatalf("got %q, want %q and the sentinel", got, want)
	}
}

// Consumers cannot read past the first entry of an open transaction, and LastID reports the entry
// before it.
func TestOpenTransactionLimitsReads(t *testing.T) {
	for _, commit := range []bool{true, false} {
		k := newKit(t, nil)
		top := k.topic("t")
		p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
		c, in := k.subscribe(top, subscription("s", edge.Shared))
		c.Flow(100)
		x, y := k.begin(time.Minute, []string{"t"}), k.begin(time.Minute, []string{"t"})
		a := k.publish(p, "a")
		k.publishIn(p, x, "x1")
		b := k.publish(p, "b")
		k.publishIn(p, y, "y1")
		k.publishIn(p, x, "x2")
		k.publish(p, "c")
		in.await(t, 1)
		if last := c.LastID().Last; last != a[0] || top.ReadLimit() != a[0] {
			t.Errorf("last ID = %v, read limit = %v; want %v", last, top.ReadLimit(), a[0])
		}
		k.mustEnd(x, commit)
		want := []string{"a", "x1", "b"}
		if !commit {
			want = []string{"a", "b"}
		}
		if got := in.await(t, len(want)); !slices.Equal(got, want) {
			t.Errorf("commit %t: %q, want %q", commit, got, want)
		}
		if last := c.LastID().Last; last != b[0] {
			t.Errorf("last ID = %v, want %v", last, b[0])
		}
		k.mustEnd(y, commit)
		want = []string{"a", "x1", "b", "y1", "x2", "c"}
		if !commit {
			want = []string{"a", "b", "c"}
		}
		k.wantOnly(top, p, in, want...)
		if err := k.end(x, commit); !errors.Is(err, edge.ErrTxnNotFound) {
			t.Errorf("second End: got %v, want ErrTxnNotFound", err)
		}
	}
}

func TestLastIDSkipsAbortedEntriesAndMarkers(t *testing.T) {
	k := newKit(t, nil)
	newest := func() edge.Position { return k.topic("t").LastID().Last }
	p, _ := k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
	a := k.publish(p, "a")[0]
	x, y := k.begin(time.Minute, []string{"t"}), k.begin(time.Minute, []string{"t"})
	k.publishIn(p, x, "x1")
	k.publishIn(p, y, "y1")
	k.publishIn(p, x, "x2")
	k.mustEnd(x, false)
	if got := newest(); got != a {
		t.Errorf("last ID = %v, want %v", got, a)
	}
	k.mustEnd(y, false)
	if got := newest(); got != a {
		t.Errorf("last ID = %v, want %v", got, a)
	}
	k.restart(nil)
	if got := newest(); got != a {
		t.Errorf("last ID after restart = %v, want %v", got, a)
	}
	c, in := k.subscribe(k.topic("t"), subscription("s", edge.Exclusive))
	c.Flow(10)
	p, _ = k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
	k.wantOnly(k.topic("t"), p, in, "a")
}

func TestTransactionalAcksApplyOnCommit(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.Failover, edge.KeyShared} {
		k := newKit(t, nil)
		top := k.topic("t")
		p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
		at := k.publish(p, "a", "b", "c")
		c, in := k.subscribe(top, subscription("s", kind))
		c.Flow(100)
		in.await(t, 3)
		x := k.begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
		k.mustAckIn(c, x, at[0], at[2])
		if err := recv(t, ackIn(c, x, false, at[1], at[0])); !errors.Is(err, edge.ErrTxnConflict) {
			t.Errorf("%v: %v", kind, err)
		}
		if c.LastID().MarkDelete == at[0] {
			t.Errorf("%v: acknowledged before the commit", kind)
		}
		k.mustEnd(x, true)
		if got := c.LastID().MarkDelete; got != at[0] {
			t.Errorf("%v: mark-delete %v, want %v", kind, got, at[0])
		}
		if n := c.Stats().Unacked; kind.String() == "Shared" && n != 1 {
			t.Errorf("%v: unacked = %d, want 1", kind, n)
		}
		k.restart(nil)
		c, in = k.subscribe(k.topic("t"), subscription("s", kind))
		c.Flow(100)
		p, _ = k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
		k.wantOnly(k.topic("t"), p, in, "b")
	}
}

// Entries acknowledged in an open transaction are not delivered to any consumer. An abort
// redelivers them, with a higher redelivery count on Shared and Key_Shared.
func TestTransactionalAcksAreRedeliveredOnAbort(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.Failover, edge.KeyShared} {
		for _, again := range []string{"", "redeliver", "leave", "restart"} {
			k := newKit(t, nil)
			top := k.topic("t")
			p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
			at := k.publish(p, "a", "b", "c")
			c, in := k.subscribe(top, subscription("s", kind))
			c.Flow(100)
			in.await(t, 3)
			x := k.begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
			k.mustAckIn(c, x, at[1])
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
					k.restart(nil)
					top = k.topic("t")
				}
				c, in = k.subscribe(top, subscription("s", kind))
				c.Flow(100)
				want = []string{"a", "c"}
			}
			if got := in.await(t, len(want)); !slices.Equal(got, want) {
				t.Errorf("%s: before the abort got %q, want %q", name, got, want)
			}
			before := len(want)
			k.mustEnd(x, false)
			want = append(want, "b")
			if kind == edge.Exclusive || kind == edge.Failover {
				want = append(want[:before:before], "a", "b", "c")
			}
			if got := in.await(t, len(want)); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
			if b := in.all()[before]; (kind == edge.Shared || kind == edge.KeyShared) && b.Redelivered != 1 {
				t.Errorf("%s: redelivery count = %d, want 1", name, b.Redelivered)
			}
		}
	}
}

// Aborting a cumulative acknowledgement redelivers nothing until the consumer requests it.
func TestCumulativeAbortIsSilent(t *testing.T) {
	k := newKit(t, nil)
	top := k.topic("t")
	p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
	at := k.publish(p, "a", "b", "c")
	c, in := k.subscribe(top, subscription("s", edge.Exclusive))
	c.Flow(100)
	in.await(t, 3)
	x := k.begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
	if err := recv(t, ackIn(c, x, true, at[1])); err != nil {
		t.Fatal(err)
	}
	k.mustEnd(x, false)
	k.wantOnly(top, p, in, "a", "b", "c")
	c.Redeliver(nil, -1)
	if got := in.await(t, 8); !slices.Equal(got[4:], []string{"a", "b", "c", "then"}) {
		t.Errorf("redelivered %q, want [a b c then]", got[4:])
	}
}

// Acknowledging part of a batch in a transaction leaves the rest to be delivered and acknowledged.
func TestBatchInTransactions(t *testing.T) {
	k := newKit(t, nil)
	top := k.topic("t")
	p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
	m := message("batch")
	m.Meta.Messages, m.Meta.Batch = 4, true
	at := recv(t, send(p, m)).Position
	c, in := k.subscribe(top, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 1)
	sub := txn.Member{Topic: "t", Subscription: "s"}
	x, y := k.begin(time.Minute, nil, sub), k.begin(time.Minute, nil, sub)
	part := func(id edge.TxnID, rest uint64) error {
		done := make(chan error, 1)
		c.AckIn(id, []edge.AckID{{Position: at, AckSet: []uint64{rest}, Size: 4}}, false, func(err error) { done <- err })
		return recv(t, done)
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
	in.await(t, 2)
	c.Ack([]edge.AckID{{Position: at, AckSet: []uint64{0b1011}}}, false, nil)
	unacked(1)
	k.mustEnd(y, false)
	in.await(t, 3)
	unacked(2)
	k.mustEnd(x, true)
	unacked(2)
	var rests [][]uint64
	for _, d := range in.all() {
		rests = append(rests, d.AckSet)
	}
	if fmt.Sprint(rests) != "[[] [12] [10]]" {
		t.Errorf("ack sets = %v, want [[] [12] [10]]", rests)
	}
	if err := part(k.begin(time.Minute, nil, sub), 0b0101); err != nil {
		t.Error(err)
	}
	unacked(0)
}

func TestCumulativeAckInTransaction(t *testing.T) {
	for _, commit := range []bool{true, false} {
		k := newKit(t, nil)
		top := k.topic("t")
		p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
		at := k.publish(p, "a", "b", "c")
		c, in := k.subscribe(top, subscription("s", edge.Exclusive))
		c.Flow(100)
		in.await(t, 3)
		x := k.begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
		if err := recv(t, ackIn(c, x, true, at[1])); err != nil {
			t.Fatal(err)
		}
		k.restart(nil)
		k.mustEnd(x, commit)
		want := []string{"c"}
		if !commit {
			want = []string{"a", "b", "c"}
		}
		c, in = k.subscribe(k.topic("t"), subscription("s", edge.Exclusive))
		c.Flow(100)
		if got := in.await(t, len(want)); !slices.Equal(got, want) {
			t.Errorf("commit %t: %q, want %q", commit, got, want)
		}
	}
}

// Topics and subscriptions that were not added to a transaction are rejected, as is any operation
// after its outcome is decided.
func TestTransactionRejectsNonMembers(t *testing.T) {
	k := newKit(t, nil)
	top, other := k.topic("t"), k.topic("other")
	p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
	q, _ := k.producer(other, edge.ProducerOptions{Name: "q"})
	at := k.publish(p, "a")
	c, in := k.subscribe(top, subscription("s", edge.Shared))
	c.Flow(10)
	in.await(t, 1)
	x := k.begin(time.Minute, []string{"t"})
	refused := func(desc string, err error) {
		t.Helper()
		if !errors.Is(err, edge.ErrNotAllowed) {
			t.Errorf("%s: %v", desc, err)
		}
	}
	refused("topic not added", recv(t, sendIn(q, x, "x")).err)
	refused("subscription not added", recv(t, ackIn(c, x, false, at...)))
	refused("another coordinator's ID", recv(t, sendIn(p, edge.TxnID{Most: 1, Least: x.Least}, "x")).err)
	k.store.Hold()
	ended := make(chan error, 1)
	k.broker.Coordinator().End(x, true, func(err error) { ended <- err })
	late := sendIn(p, x, "late")
	opposite := make(chan error, 1)
	k.broker.Coordinator().End(x, false, func(err error) { opposite <- err })
	if err := recv(t, opposite); !errors.Is(err, edge.ErrTxnStatus) {
		t.Errorf("abort during commit: got %v, want ErrTxnStatus", err)
	}
	k.store.Release()
	refused("late", recv(t, late).err)
	if err := recv(t, ended); err != nil {
		t.Error(err)
	}
	k.publish(q, "x") // the transaction must not block the other topic
	if other.ReadLimit() != other.Ledgers().End() {
		t.Error("the other topic's read limit is before its end")
	}
}

func TestTransactionExpires(t *testing.T) {
	k := newKit(t, nil)
	top := k.topic("t")
	p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
	c, in := k.subscribe(top, subscription("s", edge.Shared))
	c.Flow(10)
	var x edge.TxnID
	for ttl := 100 * time.Millisecond; ; ttl *= 2 { // retry until a slow machine publishes in time
		x = k.begin(ttl, []string{"t"})
		if a := recv(t, sendIn(p, x, "x")); a.err == nil {
			break
		} else if ttl > 3*time.Second {
			t.Fatal(a.err)
		}
	}
	k.wantOnly(top, p, in)
	if err := k.end(x, true); !errors.Is(err, edge.ErrTxnNotFound) && !errors.Is(err, edge.ErrTxnStatus) { // the status may still be ABORTING
		t.Error(err)
	}
}

func TestOpenTransactionSurvivesRestartAndUnload(t *testing.T) {
	for _, commit := range []bool{true, false} {
		k := newKit(t, nil)
		p, _ := k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
		k.publish(p, "a")
		x := k.begin(time.Minute, []string{"t"})
		y := k.begin(time.Minute, []string{"t"})
		k.publishIn(p, x, "x1")
		k.publishIn(p, y, "y1")
		k.publish(p, "b")
		k.restart(nil)
		if err := k.broker.Unload(t.Context(), k.name("t")); err != nil {
			t.Fatal(err)
		}
		c, in := k.subscribe(k.topic("t"), subscription("s", edge.Shared))
		c.Flow(10)
		in.await(t, 1)
		p, _ = k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
		k.publishIn(p, x, "x2")
		k.mustEnd(x, commit)
		k.mustEnd(y, true)
		want := []string{"a", "x1", "y1", "b", "x2"}
		if !commit {
			want = []string{"a", "y1", "b"}
		}
		k.wantOnly(k.topic("t"), p, in, want...)
		if z := k.begin(time.Minute, nil); z.Least <= y.Least {
			t.Errorf("transaction ID %v was reused", z)
		}
	}
}

func TestDisablingTransactionsAbortsOpenOnesAndKeepsCommittedOnes(t *testing.T) {
	k := newKit(t, nil)
	p, _ := k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
	c, _ := k.subscribe(k.topic("t"), subscription("s", edge.Shared))
	first := k.publish(p, "a")
	open := k.begin(time.Hour, []string{"t"}, txn.Member{Topic: "t", Subscription: "s"})
	committed := k.begin(time.Hour, []string{"t"})
	k.mustAckIn(c, open, first...)
	k.publishIn(p, open, "open")
	k.publishIn(p, committed, "committed")
	k.mustEnd(committed, true)
	k.publish(p, "b")
	k.restart(func(o *broker.Options) { o.Transactions = false })
	eventually(t, "the abort", func() bool { return len(k.broker.Coordinator().All()) == 0 })
	c, in := k.subscribe(k.topic("t"), subscription("s", edge.Shared))
	c.Flow(10)
	p, _ = k.producer(k.topic("t"), edge.ProducerOptions{Name: "p"})
	k.wantOnly(k.topic("t"), p, in, "a", "committed", "b")
}

// A topic that is being consumed accepts any number of aborted transactions, because acknowledged
// entries are trimmed to make room. Unacknowledged entries are kept, and aborted ones among them
// are not delivered.
func TestAbortedTransactionsAreForgottenOnceConsumed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, func(o *broker.Options) { o.KeepAcked = 1 << 30 })
		top := k.topic("t")
		p, _ := k.producer(top, edge.ProducerOptions{Name: "p"})
		c, in := k.subscribe(top, subscription("s", edge.Exclusive))
		const each = 600
		for round := 1; round <= 2; round++ {
			var last edge.Position
			for range each {
				x := k.begin(time.Minute, []string{"t"})
				k.publishIn(p, x, "aborted")
				k.mustEnd(x, false)
				last = k.publish(p, "plain")[0]
			}
			k.broker.RunMaintenance(0)
			c.Flow(each)
			for _, got := range in.await(t, round*each) {
				if got != "plain" {
					t.Fatalf("got %q, want only plain messages", got)
				}
			}
			x := k.begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
			if err := recv(t, ackIn(c, x, true, last)); err != nil {
				t.Fatal(err)
			}
			k.mustEnd(x, true)
			k.broker.RunMaintenance(0)
		}
	})
}
