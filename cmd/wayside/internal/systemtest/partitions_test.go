//go:build !lean

package systemtest

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func TestTargetsOfTheBrokerAreNotPartitionedByTheirFirstClient(t *testing.T) {
	t.Parallel()
	b := serveMQTT(t, t.TempDir(), "topics.auto_partitions=2", "listen.kafka="+anyPort,
		"uplink.url=pulsar://"+unusedAddress(t),
		"uplink.downlinks=[{from: commands, to: landing}]",
		`rules=[{name: a, from: in, to: out, errors: bad}, {name: b, from: "raw-*", to: "clean-{topic}"}, {name: c, from: in, to: readings}]`)
	c := b.client()
	defer c.Close()

	produceRecord(t, b.kafkaClient("kafka", kgo.AllowAutoTopicCreation()), "key", "1") // to readings

	for topic, want := range map[string]int{
		"out":         1,
		"bad":         1,
		"clean-raw-1": 1,
		"readings":    1,
		"landing":     1,
		"mqtt":        1,
		"wayside.dlq": 1,
		"in":          2,
	} {
		got, err := c.TopicPartitions(topic)
		if err != nil || len(got) != want || (want == 1 && got[0] != "persistent://public/default/"+topic) {
			t.Errorf("%s: got %q and %v, want %d", topic, got, err, want)
		}
	}

	out := newConsumer(t, c, "out", "s")
	publish(t, newProducer(t, c, producerOptions("in")), "1")
	receive(t, out, 1)
}
