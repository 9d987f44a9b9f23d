package brokertest

import (
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

// Begin opens a transaction and adds the topics and subscriptions to it.
func (k *Kit) Begin(ttl time.Duration, topics []string, subs ...txn.Member) edge.TxnID {
	k.Helper()
	type begun struct {
		id  edge.TxnID
		err error
	}
	ch := make(chan begun, 1)
	co := k.Broker.Coordinator()
	co.Begin(nil, ttl, func(id edge.TxnID, err error) { ch <- begun{id, err} })
	b := Recv(k.T, ch)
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
		if err := Recv(k.T, done); err != nil {
			k.Fatal(err)
		}
	}

	return b.id
}

// End commits or aborts a transaction and waits for the result.
func (k *Kit) End(id edge.TxnID, commit bool) error {
	k.Helper()
	done := make(chan error, 1)
	k.Broker.Coordinator().End(id, commit, func(err error) { done <- err })
	return Recv(k.T, done)
}

// MustEnd is like End, but fails the test on an error.
func (k *Kit) MustEnd(id edge.TxnID, commit bool) {
	k.Helper()
	if err := k.End(id, commit); err != nil {
		k.Fatal(err)
	}
}

// PublishIn publishes messages in a transaction.
func (k *Kit) PublishIn(p *topic.Producer, id edge.TxnID, bodies ...string) (at []edge.Position) {
	k.Helper()

	for _, b := range bodies {
		a := Recv(k.T, SendIn(p, id, b))
		if a.Err != nil {
			k.Fatal(a.Err)
		}

		at = append(at, a.Position)
	}

	return at
}

// SendIn is like Send, in a transaction.
func SendIn(p *topic.Producer, id edge.TxnID, body string) <-chan PublishResult {
	m := Message(body)
	m.Meta.Producer = p.Name()
	m.Meta.InTxn = true
	m.Meta.Txn = id

	return Send(p, m)
}

// WantOnly checks that in receives exactly want. It publishes a sentinel to prove that nothing else
// precedes it.
func (k *Kit) WantOnly(t *topic.Topic, p *topic.Producer, in *Inbox, want ...string) {
	k.Helper()
	k.Publish(p, "then")
	if got := in.Await(k.T, len(want)+1); !slices.Equal(got, append(slices.Clone(want), "then")) {
		k.Fatalf("got %q, want %q and the sentinel", got, want)
	}
}
