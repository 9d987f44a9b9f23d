package broker_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

func TestClientsCannotCrowdOutInternalSubscriptions(t *testing.T) {
	k := newKit(t, reserve)
	topic := k.topic("full")
	k.rule(topic.Name().String(), func(p *catalog.Policies) { p.Subscriptions, p.Consumers = new(int64(1)), new(int64(1)) })
	k.subscribe(topic, subscription("client", edge.Exclusive))
	o := subscription("up", edge.Exclusive)
	o.System = true
	k.subscribe(topic, o)
}

// Generated producer names are predictable, so a client can publish under one in advance.
func TestGeneratedProducerNameHasNoHistory(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.topic("names")
	first, _ := k.producer(topic, edge.ProducerOptions{})
	next := fmt.Sprint(strings.TrimSuffix(first.Name(), "0"), 1)
	squatter, _ := k.producer(topic, edge.ProducerOptions{Name: next, UserProvided: true})
	k.publishAll(squatter, messages(3, func(i int, m *edge.Message) { m.Meta.Producer, m.Meta.SequenceID = next, int64(100+i) })...)
	squatter.Close(nil)
	if p, _ := k.producer(topic, edge.ProducerOptions{}); p.Name() != next || p.LastSequence() != -1 {
		t.Errorf("producer %s starts after sequence %d, want %s and -1", p.Name(), p.LastSequence(), next)
	}
}

func TestClientsCannotWriteTransactionMarkers(t *testing.T) {
	k := newKit(t, nil)
	p, _ := k.producer(k.topic("markers"), edge.ProducerOptions{})
	answer := make(chan error, 1)
	p.Publish(edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: 21, InTxn: true}, Data: []byte("x")}, func(_ edge.Receipt, err error) { answer <- err })
	if err := <-answer; !errors.Is(err, edge.ErrNotAllowed) || !strings.Contains(err.Error(), "marker") {
		t.Errorf("got %v, want the marker refused", err)
	}
}
