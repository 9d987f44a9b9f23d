package broker_test

import (
	"errors"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

func TestFullQueueRefusesOnlyTheProducersOfSelectedMessages(t *testing.T) {
	for full, want := range map[broker.FullPolicy]error{broker.FullHold: edge.ErrQuotaHold, broker.FullFail: edge.ErrQuotaFail} {
		k := newKit(t, func(o *broker.Options) {
			o.WhenFull, o.BatchCodec = full, textCodec{}
			o.Queues = func(source edge.TopicName, key string, hasKey bool) []edge.TopicName {
				if source.Local != "source" || hasKey && key != "routed" {
					return nil
				}
				source.Local = "queue"
				return []edge.TopicName{source}
			}
		})
		source, queue := k.topic("source"), k.topic("queue")
		forwarder, in := k.subscribe(queue, subscription("s", edge.Exclusive))
		copier, copierEvents := k.producer(queue, edge.ProducerOptions{Admitted: true})
		local, localEvents := k.producer(source, edge.ProducerOptions{})
		k.publishAll(copier, messages(10, hundredBytes)...)
		k.setQuota(1_000)
		k.broker.RunMaintenance(0)

		for i, body := range []string{"routed=1", "local=1 routed=1", "sealed"} {
			named := edge.ProducerOptions{Name: strings.Repeat("p", i+1), UserProvided: true}
			p, events := k.producer(source, named)
			if err := recv(t, send(p, message(body))).err; !errors.Is(err, want) || !errors.Is(err, edge.ErrClosed) {
				t.Fatalf("%s: got %v, want %v", body, err, want)
			}
			eventually(t, "the producer is closed", func() bool { return errors.Is(events.closeErr(), want) })
			if _, err := source.AddProducer(t.Context(), named, &producerEvents{}, &peer{}); !errors.Is(err, want) {
				t.Fatalf("%s: the producer returns with %v, want %v", body, err, want)
			}
		}
		downlink := message("routed=1")
		downlink.Meta.Downlink = true
		k.publishAll(local, message("local=1"), message("local=2 other=3"), downlink)
		k.publish(copier, "copy")
		k.producer(queue, edge.ProducerOptions{Admitted: true})
		if err := errors.Join(localEvents.closeErr(), copierEvents.closeErr()); err != nil {
			t.Fatalf("another producer was closed: %v", err)
		}

		forwarder.Flow(100)
		in.await(t, 11)
		k.ack(forwarder, in.from(0)...)
		p, _ := k.producer(source, edge.ProducerOptions{Name: "p", UserProvided: true})
		k.publish(p, "routed=1")
	}
}

func TestHealthReportsAQueueOverItsBacklogQuotaOnlyWhileARouteFillsIt(t *testing.T) {
	for _, routed := range []bool{true, false} {
		k := newKit(t, func(o *broker.Options) {
			o.Queues = func(source edge.TopicName, _ string, _ bool) []edge.TopicName {
				if !routed {
					return nil
				}
				return []edge.TopicName{source.RouteQueue("a/#")}
			}
		})
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaHold}
		})
		queue, err := k.broker.Open(catalog.WithSystemTopic(t.Context()), k.name("source").RouteQueue("a/#"), true)
		k.must(err)
		k.subscribe(queue, subscription("s", edge.Exclusive))
		copier, _ := k.producer(queue, edge.ProducerOptions{Admitted: true})
		k.publishAll(copier, messages(10, hundredBytes)...)
		k.broker.RunMaintenance(0)
		if got := k.problem("backlog_quota_exceeded"); (got != "") != routed {
			t.Errorf("with a route: %t; backlog_quota_exceeded is %q", routed, got)
		}
	}
}
