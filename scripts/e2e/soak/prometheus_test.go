package soak

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// A real Prometheus loads the rules in configs/ and scrapes healthy and faulty brokers. Every alert
// fires for its fault and not for the healthy broker, and every query of the Grafana dashboard
// returns data.
func TestBuiltPrometheus(t *testing.T) {
	t.Parallel()
	clock := harness.NewFakeClock(t)
	dir := t.TempDir()
	clock.SetToEpoch()
	pair := harness.CertificateFile(t)
	cloud := harness.StartBroker(t, t.TempDir(), harness.Set("limits.message_size=64KiB", "storage.quota=8MiB")...)
	startWithUplink := func(url, topic string, more ...string) *harness.Broker {
		return harness.StartBroker(t, t.TempDir(), harness.Set(append(more, frequentChecks, "uplink.url="+url,
			"uplink.routes=[{from: t, to: "+topic+"}]")...)...)
	}
	healthyKafkaAddr := harness.FreeAddr()
	// A data cap also counts the closed connections of other programs on this machine to the same address.
	ownCloud := harness.StartBroker(t, t.TempDir(), harness.Set("storage.quota=8MiB")...)
	healthy := startWithUplink(ownCloud.URL, "healthy", "storage.quota=8MiB", "uplink.data_cap.monthly=1GB",
		"storage.flash_tbw=60000TB", "listen.mqtt="+harness.FreeAddr(),
		"listen.kafka="+healthyKafkaAddr)
	full := startWithUplink("pulsar://127.0.0.1:1", "t", "storage.quota=1MiB", "storage.when_full=fail")
	refused := startWithUplink(cloud.URL, "no/such/t", "storage.quota=1MiB", "storage.when_full=drop-oldest")
	// The data cap's forecast needs time left in the month, and the month must not end during the test.
	midMonth := harness.NewFakeClock(t)
	now := time.Now()
	midMonth.Set(time.Until(time.Date(now.Year(), now.Month()+1, 15, 0, 0, 0, 0, time.UTC)))
	metered := midMonth.StartBroker(t.TempDir(), harness.Set(frequentChecks, "uplink.url="+cloud.URL,
		"uplink.routes=[{from: t, to: metered}]", "uplink.data_cap.monthly=4MiB")...)
	misconfigured := clock.StartBroker(filepath.Join(dir, "data"),
		harness.Set("storage.quota=100TiB", "storage.file_limit=100TiB", "storage.flash_tbw=1GiB",
			"listen.pulsar_tls=127.0.0.1:0", "tls.cert_file="+pair, "tls.key_file="+pair)...)
	harness.Must(t, os.Rename(filepath.Join(dir, "data"), filepath.Join(dir, "moved")))
	mqttAddr := harness.FreeAddr()
	crowded := harness.StartBroker(t, t.TempDir(),
		harness.Set("listen.mqtt="+mqttAddr, "mqtt.queue_quota=1MiB", "mqtt.retained_quota=1MiB")...)
	ruled := harness.StartBroker(t, t.TempDir(), harness.Set(frequentChecks, "topics.auto_create_namespaces=false",
		"rules=[{name: strict, from: t, to: u, where: value.ok}, {name: lost, from: t, to: no/such/t}]")...)
	droppingAddr := harness.FreeAddr()
	expiringAddr := harness.FreeAddr()
	dropping := harness.StartBroker(t, t.TempDir(),
		harness.Set("listen.kafka="+droppingAddr, "limits.message_size=64KiB")...)
	expiring := harness.StartBroker(t, t.TempDir(), harness.Set("listen.kafka="+expiringAddr, "kafka.group_expiry=1s",
		"expect=[{from: absent, every: 1s}]")...)
	alertsByInstance := map[string]string{
		"127.0.0.1:1":                  "Down",
		healthy.Config.AdminAddr:       "",
		full.Config.AdminAddr:          "RefusesPublishers QuotaNearlyUsed BufferFullSoon UplinkDown",
		refused.Config.AdminAddr:       "UplinkRefused MessagesLost Degraded",
		metered.Config.AdminAddr:       "DataCapNearlyUsed DataCapWillBeReached MessagesDeadLettered",
		misconfigured.Config.AdminAddr: "DiskSmallerThanQuota DataAtRisk FlashWear ClockWrong CertificateExpiring",
		crowded.Config.AdminAddr:       "MQTTMessagesLost MQTTQueueQuotaNearlyUsed MQTTRetainedQuotaNearlyUsed MQTTClientIDConflict",
		ruled.Config.AdminAddr:         "RuleBlocked RuleRejectsMessages",
		dropping.Config.AdminAddr:      "KafkaRecordsLost",
		expiring.Config.AdminAddr:      "KafkaRecordsLost SensorsSilent",
	}
	p := harness.StartPrometheus(t, "alerts.yaml", "wayside", slices.Collect(maps.Keys(alertsByInstance))...)
	publishN(t, healthy, 1, 10)
	publishN(t, metered, 1, 10)
	publishN(t, full, 1, 1<<20)
	publishN(t, refused, 200, 10<<10)
	p.Await(fmt.Sprintf(`wayside_uplink_dead_letters_total{instance=%q}`, metered.Config.AdminAddr))
	publishN(t, metered, 1, 100<<10)
	publishN(t, metered, 500, 10<<10)
	p.Await(fmt.Sprintf(`wayside_mqtt_takeovers_total{instance=%q}`, crowded.Config.AdminAddr))
	overloadMQTT(t, mqttAddr, crowded)
	p.Await(fmt.Sprintf(`wayside_rule_rejected_total{instance=%q}`, ruled.Config.AdminAddr))
	publishN(t, ruled, 5, 10)
	leaveKafkaBacklog(t, healthyKafkaAddr)
	p.Await(fmt.Sprintf(`wayside_kafka_dropped_batches_total{instance=%q}`, dropping.Config.AdminAddr))
	produceKafka(t, droppingAddr, 100<<10, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite())
	p.Await(fmt.Sprintf(`wayside_kafka_expired_records_total{instance=%q}`, expiring.Config.AdminAddr))
	leaveKafkaBacklog(t, expiringAddr)

	tried := map[string]bool{}
	for instance, alerts := range alertsByInstance {
		for alert := range strings.FieldsSeq(alerts) {
			tried[alert] = true
			if alert != "FlashWear" || misconfigured.Metric("wayside_disk_written_bytes_total") > 0 {
				// not every file system has block device statistics
				p.Await(fmt.Sprintf(`ALERTS{alertname="Wayside%s",alertstate="firing",instance=%q}`, alert, instance))
			}
		}
	}

	if all := strings.Count(harness.ReadConfig(t, "alerts.yaml"), "- alert:"); len(tried) != all {
		t.Errorf("%d of %d alerts are covered", len(tried), all)
	}

	const volatile = ` unless on (instance) wayside_disk_warnings > 0` // temporary directories may be volatile
	if got := p.Query(fmt.Sprintf(`ALERTS{instance=%q}`, healthy.Config.AdminAddr) + volatile); len(got) > 0 {
		t.Errorf("the healthy broker has the alerts %s", got)
	}

	p.AwaitDashboard("grafana.json")
}

// publishN publishes n messages of size bytes to the topic "t".
func publishN(t *testing.T, b *harness.Broker, n, size int) {
	p := harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "t", DisableBatching: true})
	defer p.Close()

	for range n {
		harness.Publish(t, p, strings.Repeat("x", size))
	}
}

// overloadMQTT reuses a client ID, and exceeds the quotas of queues and of retained messages. It
// leaves the queues nearly full.
func overloadMQTT(t *testing.T, addr string, b *harness.Broker) {
	absent := mqtttest.Connect(t, addr, mqtttest.V311, mqtttest.Packet{ClientID: "absent"})
	absent.Subscribe("#", 1)
	absent.Disconnect()
	var c *mqtttest.Client
	for range 30 {
		c = mqtttest.Connect(t, addr, mqtttest.V311, mqtttest.Packet{ClientID: "clone", CleanStart: true})
	}

	for i := 0; i < 200 || b.Metric("wayside_mqtt_queued_bytes") < 0.85*(1<<20); i++ {
		if i == 1000 {
			t.Fatal("the queues do not approach their quota")
		}

		c.Publish(mqtttest.Packet{
			Topic:   fmt.Sprint("t/", i),
			Payload: strings.Repeat("x", 10<<10),
			QoS:     1,
			Retain:  true,
		})
	}
}

// produceKafka produces a record of size bytes to the topic "k". The client is closed with the test.
func produceKafka(t *testing.T, addr string, size int, options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(addr), kgo.AllowAutoTopicCreation())...)
	harness.Must(t, err)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()

	harness.Must(t, c.ProduceSync(ctx, &kgo.Record{Topic: "k", Value: make([]byte, size)}).FirstErr())

	return c
}

// leaveKafkaBacklog creates a Kafka group that has no members and one unread record.
func leaveKafkaBacklog(t *testing.T, addr string) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = "absent"
	req.Topics = []kmsg.OffsetCommitRequestTopic{
		{Topic: "k", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 0}}},
	}
	resp, err := req.RequestWith(t.Context(), produceKafka(t, addr, 10))
	harness.Must(t, err)
	harness.Must(t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
}
