package topic_test

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

// lockedLog is a log destination that tests may read while the broker runs.
type lockedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.text.Write(p)
}

func (l *lockedLog) contains(s string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	return strings.Contains(l.text.String(), s)
}

func TestEveryPauseIsLoggedAndCounted(t *testing.T) {
	t.Parallel()
	consume := func(
		k *brokertest.Kit, topic *topic.Topic, o edge.SubscribeOptions, list []edge.Message,
	) (*topic.Consumer, *brokertest.Inbox) {
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, list...)
		c, in := k.Subscribe(topic, o)
		c.Flow(100_000)

		return c, in
	}
	shared := brokertest.Subscription("s", edge.Shared)
	withPolicies := func(p catalog.Policies) func(*brokertest.Kit, *topic.Topic) {
		return func(k *brokertest.Kit, topic *topic.Topic) {
			err := k.Broker.UpdatePolicies(k.Context(), "public/default", func(set *catalog.Policies) error {
				*set = p
				return nil
			})
			if err != nil {
				k.Fatal(err)
			}

			consume(k, topic, shared, brokertest.Messages(20, nil))
		}
	}
	ten := int64(10)
	for reason, cause := range map[edge.PauseReason]func(*brokertest.Kit, *topic.Topic){
		edge.PausedConsumerUnacked:     withPolicies(catalog.Policies{UnackedPerConsumer: &ten}),
		edge.PausedSubscriptionUnacked: withPolicies(catalog.Policies{UnackedPerSubscription: &ten}),
		edge.PausedDispatchRate: withPolicies(catalog.Policies{
			DispatchRate: &catalog.DispatchRate{Messages: 1, Period: 3600},
		}),
		edge.PausedPendingMemory: func(k *brokertest.Kit, topic *topic.Topic) {
			consume(k, topic, shared, brokertest.Messages(8_500, nil))
		},
		edge.PausedAckMemory: func(k *brokertest.Kit, topic *topic.Topic) {
			c, in := consume(k, topic, brokertest.Subscription("s", edge.Exclusive), brokertest.Messages(21_000, nil))
			in.Await(k.T, 21_000)
			k.Ack(c, oddPositions(in.From(0))...)
			c.Wake()
		},
		edge.PausedReplayLimit: func(k *brokertest.Kit, topic *topic.Topic) {
			o := brokertest.Subscription("s", edge.KeyShared)
			// no consumer owns key hash 0
			o.Sticky = true
			o.Ranges = []edge.HashRange{{First: 1, Last: 1}}
			consume(k, topic, o, brokertest.Messages(2_500, nil))
		},
		edge.PausedTransaction: func(k *brokertest.Kit, topic *topic.Topic) {
			begun := make(chan edge.TxnID, 1)
			joined := make(chan error, 1)
			k.Broker.Coordinator().Begin(nil, time.Hour, func(id edge.TxnID, _ error) { begun <- id })
			list := brokertest.Messages(1, nil)
			list[0].Meta.InTxn = true
			list[0].Meta.Txn = brokertest.Recv(k.T, begun)
			k.Broker.Coordinator().Join(list[0].Meta.Txn, []txn.Member{{Topic: "t"}}, func(err error) { joined <- err })
			if err := brokertest.Recv(k.T, joined); err != nil {
				k.Fatal(err)
			}

			consume(k, topic, shared, list)
		},
	} {
		t.Run(reason.Label(), func(t *testing.T) {
			var log lockedLog
			k := brokertest.New(t, func(o *broker.Options) {
				o.Memory = memory.NewLimiter(limitForObjects(1280 << 10))
				o.Logger = slog.New(slog.NewTextHandler(&log, nil))
			})
			topic := k.Topic("t")
			cause(k, topic)
			brokertest.Eventually(t, "the subscription is paused", func() bool {
				return k.Broker.Stats().Paused[reason] == 1
			})
			k.Broker.RunMaintenance(10 * time.Second)
			got := topic.Stats().Subscriptions["s"].Paused
			if got != reason.String() || k.Broker.Stats().Pauses[reason] == 0 {
				t.Errorf("stats say %q after %d pauses, want %q", got, k.Broker.Stats().Pauses[reason], reason)
			}

			if !log.contains("reason=" + reason.Label()) {
				t.Error("the pause is not logged")
			}
		})
	}
}
