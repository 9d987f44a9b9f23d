package kafka

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/scripts/e2e/harness"
)

// The brokers under test.
const (
	wayside = "wayside"
	apache  = "kafka"
)

// broker is a Wayside or Apache Kafka process. It is killed when the test that last started it ends.
type broker struct {
	kind       string
	dir        string
	addr       string // of the Kafka listener
	controller string // Apache Kafka only
	config     harness.Config

	wayside *harness.Broker
	kill    func()
}

// startBroker starts a broker. The settings apply to Wayside.
func startBroker(t *testing.T, kind string, settings ...string) *broker {
	t.Helper()
	b := &broker{kind: kind, dir: t.TempDir(), addr: harness.FreeAddr(), controller: harness.FreeAddr()}
	b.config = harness.Config{
		Command:   []string{harness.Env(t, "WAYSIDE_BINARY")},
		Dir:       b.dir,
		Addr:      harness.FreeAddr(),
		AdminAddr: harness.FreeAddr(),
		Args:      append(harness.Set(settings...), "--kafka", b.addr),
	}
	b.start(t)

	return b
}

// start starts the broker on its data and addresses.
func (b *broker) start(t *testing.T) {
	t.Helper()
	if b.kind == apache {
		b.startApache(t)
		return
	}

	process := harness.StartBrokerWith(t, b.config)
	b.wayside = process
	b.kill = process.Kill
	t.Cleanup(func() {
		for line := range strings.Lines(process.Log()) {
			// With a quota of a few MiB, bursts reach the file limit first. Producers retry.
			if strings.Contains(line, `"level":"ERROR"`) && !strings.Contains(line, "no space left in the store") {
				t.Errorf("the broker logged: %s", line)
			}
		}

		if b.wayside == process {
			logOnFailure(t, wayside, process.Log())
		}
	})
}

func (b *broker) startApache(t *testing.T) {
	t.Helper()
	log, err := os.Create(filepath.Join(b.dir, "log"))
	harness.Must(t, err)
	defer log.Close()

	// The records have old timestamps, which the default retention would delete.
	cmd := command(context.Background(), harness.Env(t, "WAYSIDE_KAFKA_RUN"), b.dir, b.addr, b.controller,
		"group.initial.rebalance.delay.ms=0", "log.retention.ms=-1")
	cmd.Env = append(os.Environ(), "KAFKA_JVM=-Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1")
	cmd.Stdout = log
	cmd.Stderr = log
	harness.Must(t, cmd.Start())
	kill := func() {
		cmd.Process.Kill()
		cmd.Wait()
	}
	b.kill = kill
	t.Cleanup(func() {
		kill()
		output, _ := os.ReadFile(log.Name())
		logOnFailure(t, apache, string(output))
	})
	b.retry(t, 5*harness.Timeout, func(ctx context.Context, c *kgo.Client) error { return c.Ping(ctx) })
}

// retry calls fn with a new client until it succeeds, and fails the test after timeout.
func (b *broker) retry(t *testing.T, timeout time.Duration, fn func(context.Context, *kgo.Client) error) {
	t.Helper()
	c, err := kgo.NewClient(kgo.SeedBrokers(b.addr))
	harness.Must(t, err)
	defer c.Close()

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	harness.Must(t, harness.Retry(ctx, func() error { return fn(ctx, c) }))
}

func (b *broker) createTopic(t *testing.T, name string, partitions int32) {
	t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: partitions, ReplicationFactor: 1}}
	b.retry(t, harness.Timeout, func(ctx context.Context, c *kgo.Client) error {
		resp, err := req.RequestWith(ctx, c)
		if err != nil {
			return err
		}

		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
}

// committed returns the sum of a group's committed offsets.
func committed(ctx context.Context, c *kgo.Client, group string) (sum int, err error) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = group
	resp, err := req.RequestWith(ctx, c)
	if err != nil {
		return 0, err
	}

	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			sum += int(max(p.Offset, 0))
		}
	}

	return sum, kerr.ErrorForCode(resp.ErrorCode)
}

// command returns a command that the kernel kills if the test process dies.
func command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func tail(output string) string { return output[max(0, len(output)-3000):] }

func logOnFailure(t *testing.T, name, output string) {
	if t.Failed() {
		t.Logf("end of the output of %s:\n%s", name, tail(output))
	}
}
