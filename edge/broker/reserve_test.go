package broker_test

import (
	"fmt"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/topic"
)

const (
	ruleSubscription  = edge.RuleSubscriptionPrefix + "alarm"
	routeSubscription = "route"
)

// withRuleAndRoute describes ruleSubscription and routeSubscription as their owners would.
func withRuleAndRoute(o *broker.Options) {
	all := map[string]edge.SystemSubscription{
		ruleSubscription:  {Protected: true, TrackGaps: true, Active: true, Owner: "rule alarm"},
		routeSubscription: {Protected: true, TrackGaps: true, Active: true},
	}
	o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription { return all[name] }
}

func subscribeAsBroker(k *brokertest.Kit, to *topic.Topic, name string) *topic.Consumer {
	options := brokertest.Subscription(name, edge.Exclusive)
	options.System = true
	c, _ := k.Subscribe(to, options)

	return c
}

func TestAbandonedTopicsDoNotTakeTheReserveOfALiveOne(t *testing.T) {
	const quota = 1 << 20
	picture := strings.Repeat("x", 16<<10)

	// consumed returns a consumer that has acknowledged all messages of the topic.
	consumed := func(k *brokertest.Kit, to *topic.Topic) *topic.Consumer {
		c, in := k.Subscribe(to, brokertest.Subscription("s", edge.Exclusive))
		p, _ := k.Producer(to, edge.ProducerOptions{})
		c.Flow(1)
		k.Publish(p, picture) // a backlog is estimated from the average size of the entries
		in.Await(k.T, 1)
		k.Ack(c, in.From(0)...)

		return c
	}
	absent := func(k *brokertest.Kit, to *topic.Topic) { k.Must(to.Subscriptions().Ensure(k.Context(), "s")) }
	silent := func(k *brokertest.Kit, to *topic.Topic) {
		k.Subscribe(to, brokertest.Subscription("s", edge.Exclusive))
	}
	upToDate := func(k *brokertest.Kit, to *topic.Topic) { consumed(k, to) }
	departed := func(k *brokertest.Kit, to *topic.Topic) { consumed(k, to).Close() }

	// Rules and routes acknowledge by saving their state.
	saved := func(name string) func(*brokertest.Kit, *topic.Topic) {
		return func(k *brokertest.Kit, to *topic.Topic) {
			c := subscribeAsBroker(k, to, name)
			p, _ := k.Producer(to, edge.ProducerOptions{})
			k.Publish(p, picture)

			end := to.Ledgers().End()
			k.Must(async.Wait(k.Context(), func(done func(error)) { c.SaveAttachment(nil, 1, &end, done) }))
		}
	}
	newRule := func(k *brokertest.Kit, to *topic.Topic) { subscribeAsBroker(k, to, ruleSubscription) }

	for name, c := range map[string]struct {
		abandoned, live func(*brokertest.Kit, *topic.Topic)
	}{
		"absent consumers beside a new one":       {absent, silent},
		"stuck consumers beside a working one":    {silent, upToDate},
		"departed consumers beside a working one": {departed, upToDate},
		"idle routes beside a working consumer":   {saved(routeSubscription), upToDate},
		"stuck consumers beside a working rule":   {silent, saved(ruleSubscription)},
		"stuck consumers beside a new rule":       {silent, newRule},
	} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, func(o *broker.Options) {
				withRuleAndRoute(o)
				o.MaxMessageSize = 2 * len(picture)
			})
			open := func(name string, subscribe func(*brokertest.Kit, *topic.Topic)) *topic.Producer {
				subscribe(k, k.Topic(name))
				p, _ := k.Producer(k.Topic(name), edge.ProducerOptions{})

				return p
			}

			live := open("live", c.live)
			var abandoned []*topic.Producer
			for i := range 40 {
				abandoned = append(abandoned, open(fmt.Sprint("abandoned", i), c.abandoned))
			}

			outage := open("outage", absent)
			for range quota / len(picture) {
				k.Publish(outage, picture)
			}

			k.SetQuota(quota)
			k.Broker.RunMaintenance(0)

			var last error
			for _, p := range abandoned {
				last = brokertest.Recv(t, brokertest.Send(p, brokertest.Message(picture))).Err
			}

			brokertest.WantErr(t, "the last abandoned topic", last, edge.ErrQuotaHold)
			k.Publish(live, picture)
		})
	}
}
