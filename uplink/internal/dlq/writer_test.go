package dlq

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
)

func TestDeadLetterIsStoredAlthoughTheReserveIsUsedUp(t *testing.T) {
	const quota = 64 << 10
	k := brokertest.New(t, func(o *broker.Options) {
		o.InternalTopic = func(name edge.TopicName) bool { return name.Local == "dlq" }
		o.MaxMessageSize = quota
	})
	k.SetQuota(quota)

	queue := k.Topic("queue")
	k.Must(queue.Subscriptions().Ensure(t.Context(), "s"))
	copier, _ := k.Producer(queue, edge.ProducerOptions{Admitted: true})
	for range 8 {
		k.Publish(copier, strings.Repeat("x", quota/2))
		k.Broker.RunMaintenance(0)
	}

	p, err := OpenProducer(t.Context(), k.Broker, k.TopicName("dlq"), "route")
	k.Must(err)
	defer p.Close()

	_, err = p.Publish(t.Context(), brokertest.Message(strings.Repeat("x", 2<<10)))
	k.Must(err)
}
