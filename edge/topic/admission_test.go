package topic_test

import (
	"errors"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestFullQueueRefusesOnlyTheProducersOfSelectedMessages(t *testing.T) {
	for full, want := range map[broker.FullPolicy]error{
		broker.FullHold: edge.ErrQuotaHold,
		broker.FullFail: edge.ErrQuotaFail,
	} {
		k := brokertest.New(t, func(o *broker.Options) {
			o.WhenFull = full
			o.BatchCodec = brokertest.TextCodec{}
			o.Queues = func(source edge.TopicName, key string, hasKey bool) []edge.TopicName {
				if source.Local != "source" || (hasKey && key != "routed") {
					return nil
				}

				source.Local = "queue"

				return []edge.TopicName{source}
			}
		})
		source := k.Topic("source")
		queue := k.Topic("queue")
		forwarder, in := k.Subscribe(queue, brokertest.Subscription("s", edge.Exclusive))
		copier, copierEvents := k.Producer(queue, edge.ProducerOptions{Admitted: true})
		local, localEvents := k.Producer(source, edge.ProducerOptions{})
		k.PublishAll(copier, brokertest.Messages(10, brokertest.HundredBytes)...)
		k.SetQuota(1_000)
		k.Broker.RunMaintenance(0)

		for i, body := range []string{"routed=1", "local=1 routed=1", "sealed"} {
			named := edge.ProducerOptions{Name: strings.Repeat("p", i+1), UserProvided: true}
			p, events := k.Producer(source, named)
			err := brokertest.Recv(t, brokertest.Send(p, brokertest.Message(body))).Err
			if !errors.Is(err, want) || !errors.Is(err, edge.ErrClosed) {
				t.Fatalf("%s: got %v, want %v", body, err, want)
			}

			brokertest.Eventually(t, "the producer is closed", func() bool {
				return errors.Is(events.CloseErr(), want)
			})
			if _, err := source.AddProducer(t.Context(), named, &brokertest.ProducerEvents{},
				&brokertest.Peer{}); !errors.Is(err, want) {
				t.Fatalf("%s: the producer returns with %v, want %v", body, err, want)
			}
		}

		downlink := brokertest.Message("routed=1")
		downlink.Meta.Downlink = true
		k.PublishAll(local, brokertest.Message("local=1"), brokertest.Message("local=2 other=3"), downlink)
		k.Publish(copier, "copy")
		k.Producer(queue, edge.ProducerOptions{Admitted: true})
		if err := errors.Join(localEvents.CloseErr(), copierEvents.CloseErr()); err != nil {
			t.Fatalf("another producer was closed: %v", err)
		}

		forwarder.Flow(100)
		in.Await(t, 11)
		k.Ack(forwarder, in.From(0)...)
		p, _ := k.Producer(source, edge.ProducerOptions{Name: "p", UserProvided: true})
		k.Publish(p, "routed=1")
	}
}

func TestHealthReportsAQueueOverItsBacklogQuotaOnlyWhileARouteFillsIt(t *testing.T) {
	for _, routed := range []bool{true, false} {
		k := brokertest.New(t, func(o *broker.Options) {
			o.Queues = func(source edge.TopicName, _ string, _ bool) []edge.TopicName {
				if !routed {
					return nil
				}

				return []edge.TopicName{source.RouteQueue("a/#")}
			}
		})
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaHold}
		})
		queue, err := k.Broker.Open(catalog.WithSystemTopic(t.Context()), k.TopicName("source").RouteQueue("a/#"), true)
		k.Must(err)
		k.Subscribe(queue, brokertest.Subscription("s", edge.Exclusive))
		copier, _ := k.Producer(queue, edge.ProducerOptions{Admitted: true})
		k.PublishAll(copier, brokertest.Messages(10, brokertest.HundredBytes)...)
		k.Broker.RunMaintenance(0)
		if got := k.Problem("backlog_quota_exceeded"); (got != "") != routed {
			t.Errorf("with a route: %t; backlog_quota_exceeded is %q", routed, got)
		}
	}
}
