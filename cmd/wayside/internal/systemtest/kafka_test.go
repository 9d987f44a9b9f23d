//go:build !lean

package systemtest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// kafkaClient returns a client of the named listener that produces to the topic readings.
func (b *testBroker) kafkaClient(listener string, options ...kgo.Opt) *kgo.Client {
	b.t.Helper()
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(b.address(listener)), kgo.AllowAutoTopicCreation(),
		kgo.DefaultProduceTopic("readings"))...)
	if err != nil {
		b.t.Fatal(err)
	}

	b.t.Cleanup(c.Close)

	return c
}

func produceRecord(t *testing.T, c *kgo.Client, key, value string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
	defer cancel()

	if err := c.ProduceSync(ctx, kgo.KeyStringRecord(key, value)).FirstErr(); err != nil {
		t.Fatalf("produce %s: %v", key, err)
	}
}

func TestBothKafkaListenersStoreInTheKafkaNamespace(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b, _, _ := serveTLS(t, dir,
		append(setFlags("listen.kafka_tls="+anyPort, "kafka.namespace=plant/logs"), "--kafka", anyPort)...)
	pem, err := os.ReadFile(filepath.Join(dir, "cert"))
	if err != nil {
		t.Fatal(err)
	}

	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(pem)
	produceRecord(t, b.kafkaClient("kafka"), "plain", "1")
	produceRecord(t, b.kafkaClient("kafka_tls", kgo.DialTLSConfig(config), kgo.ClientID("shipper")), "tls", "2")

	run(t, "", "consume", "plant/logs/readings", "--from", "earliest", "-n", "2", "--keys", "--url", b.url).want(t,
		exit.OK, "plain 1\ntls 2\n", "")
	run(t, "", "clients", "list", "--protocol", "kafka", "--search", "shipper", "--admin", b.admin).want(t,
		exit.OK, "kafka+tls", "")
	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.OK, "2 records received", "")
	b.stop()
}

func TestIdleKafkaGroupIsNamedAndKeptWhileTheListenerIsOff(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir, "--kafka", anyPort)
	producer := b.kafkaClient("kafka")
	produceRecord(t, producer, "a", "1")
	ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
	defer cancel()

	member := b.kafkaClient("kafka", kgo.ClientID("panel"), kgo.ConsumerGroup("display"), kgo.ConsumeTopics("readings"),
		kgo.DisableAutoCommit())
	fetches := member.PollFetches(ctx)
	if err := errors.Join(fetches.Err(), member.CommitRecords(ctx, fetches.Records()...)); err != nil {
		t.Fatal(err)
	}

	run(t, "", "kafka", "groups", "display", "--admin", b.admin).want(t, exit.OK, "panel", "")
	run(t, "", "kafka", "groups", "displai", "--admin", b.admin).want(t, exit.Failure, "", "did you mean display?")
	member.Close()
	produceRecord(t, producer, "b", "2")
	producer.Close()
	const idle = `"display" has no members and holds a backlog of 1 record`
	status := func() string { return run(t, "", "status", "--all", "--admin", b.admin).stdout }
	cmdtest.Eventually(t, "status names the group", func() bool { return strings.Contains(status(), idle) })
	if got := b.metric(`wayside_kafka_group_lag{cluster="standalone",group="display"}`); got != "1" {
		t.Errorf("the lag is %q, want 1", got)
	}

	b.stop()

	b = serve(t, dir)
	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.OK,
		`keep their backlog on 1 topic and collect nothing new, including subscription "kafka.display"`, "")
	run(t, "", "kafka", "groups", "--admin", b.admin).want(t, exit.Failure, "", "the Kafka listener is off")
	run(t, "", "subscriptions", "delete", "readings", "kafka.display", "--yes", "--admin", b.admin).want(t,
		exit.OK, anything, anything)
	if got := status(); strings.Contains(got, "kafka") {
		t.Errorf("status still mentions Kafka:\n%s", got)
	}

	b.stop()
}

func TestSubscriptionCommandsTreatKafkaMembersAsConsumers(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), "--kafka", anyPort)
	subscriptions := func(args ...string) result {
		return run(t, "", append(append([]string{"subscriptions"}, args...), "--admin", b.admin)...)
	}
	producer := b.kafkaClient("kafka")
	produceRecord(t, producer, "a", "1")
	ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
	defer cancel()

	member := b.kafkaClient("kafka", kgo.ClientID("panel"), kgo.ConsumerGroup("live"), kgo.ConsumeTopics("readings"),
		kgo.DisableAutoCommit())
	fetches := member.PollFetches(ctx)
	if err := errors.Join(fetches.Err(), member.CommitRecords(ctx, fetches.Records()...)); err != nil {
		t.Fatal(err)
	}

	produceRecord(t, producer, "b", "2")
	producer.Close()

	subscriptions("list", "--abandoned-after", "0s", "--stuck-after", "1h", "--json").want(t,
		exit.OK, `"state":"ok"`, "")
	subscriptions("list", "readings", "--abandoned-after", "0s", "--stuck-after", "0s").want(t, exit.OK,
		"wayside kafka groups live", "")
	subscriptions("reset", "readings", "kafka.live", "earliest").want(t, exit.Failure, "", "stop the group's consumers")
	subscriptions("delete", "readings", "kafka.live", "--yes").want(t, exit.Failure, "",
		"has 1 member; stop the group's consumers, or pass --force")
	subscriptions("delete", "readings", "kafka.live", "--yes", "--force").want(t, exit.OK, "deleted", "next commit")

	if err := member.CommitRecords(ctx, fetches.Records()...); err != nil {
		t.Fatal(err)
	}

	if err := member.LeaveGroupContext(ctx); err != nil {
		t.Fatal(err)
	}

	member.Close()
	subscriptions("list", "--abandoned-after", "0s").want(t, exit.OK, "ABANDONED", "")
	subscriptions("reset", "readings", "kafka.live", "earliest").want(t, exit.OK, "2 in the backlog", "")
	subscriptions("delete", "readings", "kafka.live", "--yes").want(t, exit.OK, "deleted", anything)
	b.stop()
}

func TestCommandInHealthFreesTheBacklogOfALiveKafkaGroup(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), "--kafka", anyPort, "--set", "storage.quota=1MiB")
	producer := b.kafkaClient("kafka", kgo.ProducerBatchCompression(kgo.NoCompression()))
	produceRecord(t, producer, "a", "1")
	ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
	defer cancel()

	member := b.kafkaClient("kafka", kgo.ConsumerGroup("live"), kgo.ConsumeTopics("readings"), kgo.DisableAutoCommit())
	fetches := member.PollFetches(ctx)
	if err := errors.Join(fetches.Err(), member.CommitRecords(ctx, fetches.Records()...)); err != nil {
		t.Fatal(err)
	}

	produceRecord(t, producer, "b", strings.Repeat("x", 900_000))
	producer.Close()
	var command []string
	cmdtest.Eventually(t, "health names a command", func() bool {
		status := run(t, "", "status", "--json", "--admin", b.admin).stdout
		_, rest, found := strings.Cut(status, "run wayside ")
		rest, _, _ = strings.Cut(rest, `"`)
		command = strings.Fields(rest)

		return found
	})
	run(t, "", append(command, "--yes", "--admin", b.admin)...).want(t, exit.OK, "deleted", anything)
	member.Close()
	b.stop()
}

func TestKafkaGroupCollectsNothingWhileTheListenerIsOff(t *testing.T) {
	t.Parallel()
	t.Run("after a commit", func(t *testing.T) { testKafkaListenerOff(t, false) })
	t.Run("after a reset", func(t *testing.T) { testKafkaListenerOff(t, true) })
}

func testKafkaListenerOff(t *testing.T, reset bool) {
	t.Parallel()
	dir := t.TempDir()
	small := setFlags("storage.quota=1MiB", "storage.keep_acked=0", "storage.when_full=fail", fastMaintenance)
	b := serve(t, dir, "--kafka", anyPort)
	produce := func(key string) {
		producer := b.kafkaClient("kafka")
		defer producer.Close()

		produceRecord(t, producer, key, "1")
	}
	// consume reads and commits up to a key, and returns the keys that are not empty.
	consume := func(last string) (keys []string) {
		ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
		defer cancel()

		member := b.kafkaClient("kafka", kgo.ConsumerGroup("display"), kgo.ConsumeTopics("readings"),
			kgo.DisableAutoCommit())
		defer member.Close()

		for !slices.Contains(keys, last) {
			fetches := member.PollFetches(ctx)
			if err := errors.Join(fetches.Err(), member.CommitRecords(ctx, fetches.Records()...)); err != nil {
				t.Fatal(err)
			}

			for _, r := range fetches.Records() {
				if len(r.Key) > 0 {
					keys = append(keys, string(r.Key))
				}
			}
		}

		return keys
	}
	produce("read")
	consume("read")
	if reset {
		b.command("subscriptions reset readings kafka.display latest").want(t, exit.OK, "0 in the backlog", "")
	}

	produce("unread")
	b.stop()

	b = serve(t, dir, small...)
	client := b.client()
	producer := newProducer(t, client, producerOptions("readings"))

	for range 40 {
		publish(t, producer, strings.Repeat("x", 100<<10))
	}

	client.Close()
	b.stop()

	b = serve(t, dir, "--kafka", anyPort)
	produce("new")
	b.wantResponse("GET /admin/v2/persistent/public/default/readings/subscription/kafka.display/properties",
		http.StatusOK, "{}")
	if got := consume("new"); !slices.Equal(got, []string{"unread", "new"}) {
		t.Errorf("the group has read %q", got)
	}
}

func TestKafkaGroupCollectsNothingInTheFormerNamespace(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir, "--kafka", anyPort)
	readOne := func(topic string) {
		ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
		defer cancel()

		run(t, "1\n", "produce", "readings", "--url", b.url).want(t, exit.OK, "1 confirmed", "")
		member := b.kafkaClient("kafka", kgo.ConsumerGroup("display"), kgo.ConsumeTopics(topic),
			kgo.DisableAutoCommit())
		defer member.Close()

		fetches := member.PollFetches(ctx)
		if err := errors.Join(fetches.Err(), member.CommitRecords(ctx, fetches.Records()...)); err != nil {
			t.Fatal(err)
		}
	}
	const properties = "GET /admin/v2/persistent/public/default/readings/subscription/kafka.display/properties"
	readOne("readings")

	for range 2 {
		b.stop()
		b = serve(t, dir, "--kafka", anyPort, "--set", "kafka.namespace=public/other",
			"--set", "namespaces={public/other: {}}")
		b.wantResponse(properties, http.StatusOK, "wayside.end")
	}

	readOne("public/default/readings")
	b.wantResponse(properties, http.StatusOK, "{}")
}
