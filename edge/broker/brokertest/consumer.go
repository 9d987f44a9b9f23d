package brokertest

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// Inbox is an edge.Receiver that records all calls. Deliveries become visible after Flush.
type Inbox struct {
	Mu        sync.Mutex      // guards all fields
	unflushed []edge.Delivery // not flushed yet
	Got       []edge.Delivery
	Active    []bool
	Ended     int
	closed    error
	Writable  int // writable bytes; negative means unlimited
}

func (in *Inbox) WritableBytes() int {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	if in.Writable < 0 {
		return 1 << 20
	}

	return in.Writable
}

func (in *Inbox) Flush() {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	in.Got = append(in.Got, in.unflushed...)
	in.unflushed = nil
}

func (in *Inbox) Deliver(d edge.Delivery) {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	if in.Writable >= 0 {
		in.Writable -= len(d.Entry.Data)
	}

	d.Lease.Release()
	d.Lease = memory.Lease{}
	in.unflushed = append(in.unflushed, d)
}

func (in *Inbox) ActiveChanged(active bool) {
	in.Mu.Lock()
	in.Active = append(in.Active, active)
	in.Mu.Unlock()
}

func (in *Inbox) EndReached() { in.Mu.Lock(); in.Ended++; in.Mu.Unlock() }

func (in *Inbox) Closed(err error) { in.Mu.Lock(); in.closed = err; in.Mu.Unlock() }

// All returns a copy of the deliveries.
func (in *Inbox) All() []edge.Delivery {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	return append([]edge.Delivery(nil), in.Got...)
}

// Count returns the number of deliveries.

func (in *Inbox) Count() int {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	return len(in.Got)
}

// Bodies returns the bodies of the deliveries.
func (in *Inbox) Bodies() []string { return bodiesOf(in.All()) }

func bodiesOf(all []edge.Delivery) []string {
	var s []string
	for _, d := range all {
		s = append(s, string(d.Entry.Data))
	}

	return s
}

// CloseErr returns the argument of Closed, or nil before that call.

func (in *Inbox) CloseErr() error {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	return in.closed
}

// Await waits for a total of n deliveries and returns all bodies.
func (in *Inbox) Await(t *testing.T, n int) []string {
	t.Helper()
	Eventually(t, fmt.Sprintf("%d entries are delivered", n), func() bool { return in.Count() >= n })
	return in.Bodies()
}

// Subscription returns the options of a durable subscription that starts at the earliest entry.
func Subscription(name string, kind edge.SubscriptionType) edge.SubscribeOptions {
	return edge.SubscribeOptions{
		Name: name, Type: kind, Durable: true, AutoSubscribe: true, Epoch: -1, Initial: edge.InitialEarliest,
	}
}

// Subscribe adds a consumer to a topic. It has no permits yet.
func (k *Kit) Subscribe(t *topic.Topic, o edge.SubscribeOptions) (*topic.Consumer, *Inbox) {
	k.Helper()
	in := &Inbox{Writable: -1}
	c, err := t.Subscribe(k.Context(), o, in, &Peer{})
	for k.Reopened(&t, err) {
		c, err = t.Subscribe(k.Context(), o, in, &Peer{})
	}

	if err != nil {
		k.Fatal(err)
	}

	return c, in
}

// AckIDs returns the IDs that acknowledge whole entries.
func AckIDs(at ...edge.Position) []edge.AckID {
	var ps []edge.AckID
	for _, p := range at {
		ps = append(ps, edge.AckID{Position: p})
	}

	return ps
}

// Ack acknowledges entries and waits until the acknowledgement is durable.
func (k *Kit) Ack(c *topic.Consumer, at ...edge.Position) {
	k.Helper()
	done := make(chan error, 1)
	c.Ack(AckIDs(at...), false, func(err error) { done <- err })
	if err := Recv(k.T, done); err != nil {
		k.Fatal(err)
	}
}

// ReadAll subscribes with o and returns the bodies up to the last message ID.
func (k *Kit) ReadAll(t *topic.Topic, o edge.SubscribeOptions) []string {
	k.Helper()
	c, in := k.Subscribe(t, o)
	defer c.Close()

	last := c.LastID().Last
	c.Flow(1 << 20)
	var got []string
	for from := *o.Start; from.Less(last); {
		in.Await(k.T, len(got)+1)
		all := in.All()
		got = bodiesOf(all)
		from = all[len(all)-1].Entry.Position
	}

	return got
}

// From returns the positions of all deliveries after the first n.
func (in *Inbox) From(n int) []edge.Position {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	var at []edge.Position
	for _, d := range in.Got[n:] {
		at = append(at, d.Entry.Position)
	}

	return at
}

// ActiveChanges returns the arguments of all ActiveChanged calls.
func (in *Inbox) ActiveChanges() []bool {
	in.Mu.Lock()
	defer in.Mu.Unlock()

	return slices.Clone(in.Active)
}
