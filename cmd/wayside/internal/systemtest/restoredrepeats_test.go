//go:build !lean

package systemtest

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// consumeAsGroup reads and commits the topic readings up to a value, and returns the values.
func (b *testBroker) consumeAsGroup(last string) (values []string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), cmdtest.Timeout)
	defer cancel()

	member := b.kafkaClient("kafka", kgo.ConsumerGroup("valve"), kgo.ConsumeTopics("readings"), kgo.DisableAutoCommit())
	defer member.Close()

	for !slices.Contains(values, last) {
		fetches := member.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			b.t.Fatal(err)
		}

		if err := member.CommitRecords(ctx, fetches.Records()...); err != nil {
			b.t.Fatal(err)
		}

		for _, r := range fetches.Records() {
			values = append(values, string(r.Value))
		}
	}

	return values
}

func TestRestoreOfARunningGatewayRepeatsNoCommandForPulsarOrKafka(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	dir := t.TempDir()
	settings := append(setFlags("uplink.url="+cloud.url, "uplink.downlinks=[{from: commands, to: readings}]"),
		"--kafka", anyPort)

	b := serve(t, dir, settings...)
	newConsumer(t, b.client(), "readings", "relay").Close()
	b.produce("readings", "first")
	b.consumeAsGroup("first")
	b.awaitDownlink(0)
	cloud.produce("commands", "toggle")
	cloud.produce("commands", "state", "--property", "mqtt.retain=1")
	b.awaitDownlink(2)
	b.produce("readings", "21")

	backups := t.TempDir()
	run(t, "", "backup", filepath.Join(backups, "running"), "--data", dir).want(t, exit.OK, anything, anything)
	b.stop()
	run(t, "", "backup", filepath.Join(backups, "stopped"), "--data", dir).want(t, exit.OK, anything, anything)

	// Without the downlink, nothing is fetched again.
	for name, want := range map[string][]string{"running": {"state", "21"}, "stopped": {"toggle", "state", "21"}} {
		run(t, "", "restore", filepath.Join(backups, name), "--data", dir, "--force").want(t, exit.OK, anything, "")
		b = serve(t, dir, "--kafka", anyPort)
		status := run(t, "", "status", "--admin", b.admin).stdout
		if strings.Contains(status, "2 commands for Pulsar or Kafka consumers") != (name == "running") {
			t.Errorf("%s: the status is:\n%s", name, status)
		}

		discarded := b.metricValue("wayside_commands_discarded_total")
		if want := map[string]float64{"running": 2}[name]; discarded != want {
			t.Errorf("%s: the metrics count %v discarded commands, want %v", name, discarded, want)
		}

		relay := newConsumer(t, b.client(), "readings", "relay")
		if got := receive(t, relay, 1+len(want)); !slices.Equal(got[1:], want) {
			t.Errorf("%s: the Pulsar consumer has received %q, want first and %q", name, got, want)
		}

		relay.Close()
		if got := b.consumeAsGroup("21"); !slices.Equal(got, want) {
			t.Errorf("%s: the Kafka consumer has received %q, want %q", name, got, want)
		}

		b.stop()
	}
}

func TestRestoreRepeatsNoKafkaCommandThatFollowsAnotherMessage(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	dir := t.TempDir()
	settings := append(setFlags("uplink.url="+cloud.url, "uplink.downlinks=[{from: commands, to: readings}]"),
		"--kafka", anyPort)

	b := serve(t, dir, settings...)
	b.produce("readings", "first")
	b.consumeAsGroup("first")
	b.awaitDownlink(0)
	cloud.produce("commands", "toggle")
	cloud.produce("commands", "state", "--property", "mqtt.retain=1")
	cloud.produce("commands", "toggle")
	b.awaitDownlink(3)
	b.produce("readings", "21")
	cloud.produce("commands", "toggle")
	b.awaitDownlink(4)

	backup := filepath.Join(t.TempDir(), "backup")
	run(t, "", "backup", backup, "--data", dir).want(t, exit.OK, anything, anything)
	b.stop()

	r := run(t, "", "restore", backup, "--data", dir, "--force")
	r.want(t, exit.OK, anything, "")

	if strings.Contains(r.stdout, "kafka.valve") {
		t.Errorf("restore has printed:\n%s", r.stdout)
	}

	b = serve(t, dir, "--kafka", anyPort)
	if discarded := b.metricValue("wayside_commands_discarded_total"); discarded != 3 {
		t.Errorf("the metrics count %v discarded commands, want 3", discarded)
	}

	b.stop()

	// The discarded commands stay hidden after a restart, and a new one arrives.
	b = serve(t, dir, settings...)
	cloud.produce("commands", "new")

	got := b.consumeAsGroup("new")
	if slices.Contains(got, "toggle") || !slices.Equal(got[:2], []string{"state", "21"}) {
		t.Errorf("the Kafka consumer has received %q", got)
	}
}
