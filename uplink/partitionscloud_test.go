package uplink

import (
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// cloudRig forwards in-a to a new topic of the real Pulsar at url, and returns that topic's name.
func cloudRig(t *testing.T, url string) (r *fixture, target string) {
	target = fmt.Sprint("link-", time.Now().UnixNano())
	return newFixture(t, func(o *Options) {
		o.URL, o.Routes = url, []Route{{From: "in-a", To: target}}
		o.OperationTimeout, o.ReceiptTimeout = 30*time.Second, 30*time.Second
	}), target
}

// realPulsarURL skips the test unless a real Pulsar is running.
func realPulsarURL(t *testing.T) string {
	url := os.Getenv("WAYSIDE_PULSAR")
	if url == "" {
		t.Skip("WAYSIDE_PULSAR names no real Pulsar: scripts/e2e/uplink/run starts one")
	}
	return url
}

// subscribeInCloud subscribes to all partitions of a topic of the real Pulsar.
func subscribeInCloud(t *testing.T, topic string) pulsar.Consumer {
	t.Helper()
	client, err := quietClient(realPulsarURL(t), true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	c, err := client.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: "check", SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// receiveInOrder receives the numbers below total, each once, and in order
// where they come from one of the local partitions and have the same key.
func receiveInOrder(t *testing.T, c pulsar.Consumer, local, total int) {
	t.Helper()
	ctx, cancel := testContext(time.Minute)
	defer cancel()
	seen, last := map[int]bool{}, map[string]int{}
	for len(seen) < total {
		m, err := c.Receive(ctx)
		if err != nil {
			t.Fatalf("%d of %d messages arrived: %v", len(seen), total, err)
		}
		i, _ := strconv.Atoi(string(m.Payload()))
		stream := fmt.Sprint(i%max(local, 1), m.Key())
		if seen[i] || m.Key() != "" && i < last[stream] {
			t.Fatalf("message %d arrived twice or out of order", i)
		}
		seen[i], last[stream] = true, i
	}
}

func TestCloudPartitionCounts(t *testing.T) {
	url := realPulsarURL(t)
	const missing = -1
	for _, c := range []struct{ local, cloud int }{{3, missing}, {3, 0}, {3, 1}, {3, 2}, {3, 3}, {2, 4}, {0, 1}, {0, 2}} {
		t.Run(fmt.Sprintf("%d to %d", c.local, c.cloud), func(t *testing.T) {
			r, target := cloudRig(t, url)
			switch c.cloud {
			case missing:
				r.publishToPartitions(c.local, 0, c.local)
				for k := range c.local {
					r.status(sourceTopic(c.local, k), func(s TopicStatus) bool { return s.Sent == 1 })
				}
				if stats := new(realPulsar).admin(t, http.MethodGet, target+"/stats", ""); !strings.Contains(stats, `"msgInCounter":3,`) {
					t.Errorf("the cloud topic has not received 3 messages: %s", stats)
				}
				return
			case 0:
			default:
				setPartitions(t, http.MethodPut, target, c.cloud)
			}
			consumer := subscribeInCloud(t, target)
			r.publishToPartitions(c.local, 0, 60)
			receiveInOrder(t, consumer, c.local, 60)
		})
	}
}

func TestCloudBehindDeadHost(t *testing.T) {
	live := strings.TrimPrefix(realPulsarURL(t), "pulsar://")
	for _, hosts := range []string{deadHost + "," + live, live + "," + deadHost} {
		r, target := cloudRig(t, "pulsar://"+hosts)
		consumer := subscribeInCloud(t, target)
		r.publishToPartitions(0, 0, 10)
		receiveInOrder(t, consumer, 0, 10)
	}
}
