package broker_test

import (
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/txn"
)

// A topic takes transactions however many were aborted, as long as it is consumed: what is only kept
// for late readers gives way. What somebody still waits for stays, and what is aborted in it is not read.
func TestAbortedTransactionsAreForgottenOnceConsumed(t *testing.T) {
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
				t.Fatalf("%q has come", got)
			}
		}
		x := k.begin(time.Minute, nil, txn.Member{Topic: "t", Subscription: "s"})
		if err := recv(t, ackIn(c, x, true, last)); err != nil {
			t.Fatal(err)
		}
		k.mustEnd(x, true)
		k.broker.RunMaintenance(0)
	}
}
