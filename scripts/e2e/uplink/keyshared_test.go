package uplink

import (
	"bufio"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

// Six gateways forward full batches of mixed keys to one topic with three Key_Shared consumers of the Java client. Each
// key stays with one consumer and in order. A message shows its own sequence ID and ordering key, not those of its
// batch.
func TestCloudKeySharedConsumersKeepEachKey(t *testing.T) {
	t.Parallel()
	const gateways, keys, each = 6, 50, 1000
	cloud := harness.FindPulsar(t)
	topic := fmt.Sprint("keys-", time.Now().UnixMilli())
	java := exec.CommandContext(t.Context(), "java", "-Xmx256m", "-XX:TieredStopAtLevel=1",
		"-cp", filepath.Join(harness.Env(t, "WAYSIDE_JAVA_CLIENT"), "jars", "*"), "testdata/keyshared/Consume.java",
		cloud.URL, topic, fmt.Sprint(gateways*each))
	var stderr strings.Builder
	java.Stderr = &stderr
	stdout, err := java.StdoutPipe()
	harness.Must(t, err)
	harness.Must(t, java.Start())
	t.Cleanup(func() { _ = java.Wait() }) // it is killed when the test ends
	lines := bufio.NewScanner(stdout)
	for lines.Text() != "ready" {
		if !lines.Scan() {
			t.Fatalf("the Java client has failed: %v: %s", java.Wait(), &stderr)
		}
	}

	orderingKeyOf := func(i int) string { return []string{"", "own"}[i%keys%2] }
	for g := range gateways {
		id := fmt.Sprint("gateway-", g)
		b := harness.StartBroker(t, t.TempDir(),
			harness.Set("edge.id="+id, "uplink.url="+harness.Env(t, "WAYSIDE_PULSAR_TLS"),
				"uplink.tls.ca_file="+harness.Env(t, "WAYSIDE_PULSAR_KEYS")+"/cloud.pem",
				"uplink.routes=[{from: in, to: "+topic+", linger: 1s}]")...)
		p := harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "in", DisableBatching: true})
		for i := range each {
			m := &pulsar.ProducerMessage{
				Payload:     fmt.Append(nil, i),
				Key:         fmt.Sprint(id, "/", i%keys),
				OrderingKey: orderingKeyOf(i),
			}
			// a failure shows as a missing message
			p.SendAsync(t.Context(), m, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
		}

		harness.Must(t, p.FlushWithCtx(t.Context()))
	}

	// the last is by consumer
	owners := map[string]string{}
	counts := map[string]int{}
	received := map[string]int{}
	for total := 0; total < gateways*each; {
		if !lines.Scan() {
			t.Fatalf("the consumers have received only %v: %v: %s", received, java.Wait(), &stderr)
		}

		var consumer, key, orderingKey string
		var sequenceID, i int
		_, err := fmt.Sscanf(lines.Text(), "message %s %s %s %d %d", &consumer, &key, &orderingKey, &sequenceID, &i)
		if err != nil {
			continue // the client's log
		}

		switch {
		case counts[key] > 0 && owners[key] != consumer:
			t.Fatalf("key %s has reached the consumers %s and %s", key, owners[key], consumer)
		case i/keys != counts[key]:
			t.Fatalf("key %s: got message %d after %d others", key, i, counts[key])
		case sequenceID != i || strings.TrimPrefix(orderingKey, "-") != orderingKeyOf(i):
			t.Fatalf("key %s: message %d has the sequence ID %d and the ordering key %s",
				key, i, sequenceID, orderingKey)
		}

		owners[key] = consumer
		counts[key]++
		received[consumer]++
		total++
	}

	var stats struct{ EntriesAddedCounter int }
	cloud.GetJSON(t, "/admin/v2/persistent/public/default/"+topic+"/internalStats", &stats)
	t.Logf("%d entries; messages by consumer: %v", stats.EntriesAddedCounter, received)
	if len(received) < 2 || stats.EntriesAddedCounter > gateways*each/keys {
		t.Errorf("want several busy consumers, and batches of at least %d messages", keys)
	}
}
