package broker_test

import (
	"fmt"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/topic"
)

// producerAs adds a producer of a role to the topic t.
func (k *kit) producerAs(role, name string, deduplicate bool) *topic.Producer {
	k.Helper()
	o := edge.ProducerOptions{Name: name, UserProvided: true, Deduplicate: deduplicate}
	p, err := k.topic("t").AddProducer(k.Context(), o, &producerEvents{}, inproc.Peer{Role: role})
	if err != nil {
		k.Fatal(err)
	}
	return p
}

// wantStores publishes a sequence ID and checks whether that stores a message.
func (k *kit) wantStores(p *topic.Producer, sequence int64, want bool) {
	k.Helper()
	m := message("x")
	m.Meta.Producer, m.Meta.SequenceID = p.Name(), sequence
	done := make(chan error, 1)
	p.Publish(m, func(r edge.Receipt, err error) {
		if err == nil && r.Duplicate == want {
			err = fmt.Errorf("sequence ID %d: duplicate is %v", sequence, r.Duplicate)
		}
		done <- err
	})
	if err := recv(k.T, done); err != nil {
		k.Fatal(err)
	}
}

func TestProducerNameBelongsToItsRole(t *testing.T) {
	k := newKit(t, nil)
	k.wantStores(k.producerAs("other", "pump", true), 1000, true)
	k.wantStores(k.producerAs("owner", "pump", true), 1, true)
	k.restart(nil)
	for _, name := range []string{"pump", edge.ProducerKey("owner", "pump")} {
		k.producerAs("other", name, false) // without deduplication, a producer drops the sequence of its name
	}
	owner := k.producerAs("owner", "pump", true)
	k.wantStores(owner, 1, false)
	k.wantStores(owner, 2, true)
}

func TestRoleContinuesASequenceThatHasNoRole(t *testing.T) {
	k := newKit(t, nil)
	k.wantStores(k.producerAs("", "pump", true), 5, true)
	k.restart(nil)
	k.wantStores(k.producerAs("other", "pump", true), 1000, true)
	owner := k.producerAs("owner", "pump", true)
	k.wantStores(owner, 5, false)
	k.wantStores(owner, 6, true)
}

func TestRoleWithManyProducerNamesLosesItsOwn(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	owner := k.producerAs("owner", "pump", true)
	k.wantStores(owner, 1, true)
	owner.Close(nil)
	for i := range edge.MaxSequences {
		k.producerAs("other", fmt.Sprint(i), true).Close(nil)
	}
	k.wantStores(k.producerAs("owner", "pump", true), 1, false)
}
