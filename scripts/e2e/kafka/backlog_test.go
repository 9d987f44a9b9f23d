package kafka

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/scripts/e2e/harness"
)

// retention keeps the records until a consumer arrives.
const retention = "namespaces={public/default: {retention: 1h, retention_size: 1GiB}}"

// A producer queues records while the broker is away, and then sends them in its largest requests. After
// another restart, a consumer reads them as a stored backlog.
func TestBuiltBacklogs(t *testing.T) {
	t.Parallel()

	for _, c := range []client{franz(), kcat(), kafkaGo(), kafkaJS(), oldSarama()} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			const topic, count = "backlog", 20_000
			b := startBroker(t, wayside, "limits.message_size=1MiB", retention)
			b.createTopic(t, topic, 8)
			records := numbered("back", count) // about 1,000 bytes each
			resent := sendDuringOutage(t, b, c, topic, records)

			b.kill()
			b.start(t)
			m := c.join(t, b, topic)
			missing := map[string]string{}
			total := 0

			for _, r := range records {
				missing[string(r.key)] = string(r.value)
			}

			for len(missing) > 0 {
				for _, r := range take(t, 1, m) {
					if want, ok := missing[string(r.key)]; (ok && want != string(r.value)) || (!ok && !resent) {
						t.Fatalf("got a wrong or repeated record: %.100v", r)
					}

					delete(missing, string(r.key))
					total++
				}
			}

			b.retry(t, harness.Timeout, func(ctx context.Context, admin *kgo.Client) error {
				sum, err := committed(ctx, admin, topic)
				if err == nil && sum < total {
					err = fmt.Errorf("the committed offsets add up to %d, want %d", sum, total)
				}

				return err
			})
		})
	}
}

// sendDuringOutage kills the broker before the first record, and starts it once the producer has many. If
// the client gives up meanwhile, it sends the records again, as an application would, and reports that.
func sendDuringOutage(t *testing.T, b *broker, c client, topic string, records []record) (resent bool) {
	const queued = 9000 // fewer than any client buffers
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.Timeout)
	defer cancel()

	full := make(chan struct{})
	result := make(chan error, 1)
	go func() {
		result <- c.produce(ctx, target{addr: b.addr, topic: topic, codec: "none"}, func(yield func(record) bool) {
			b.kill()

			for i, r := range records {
				if i == queued {
					close(full)
				}

				if !yield(r) {
					return
				}
			}
		})
	}()
	var err error
	select {
	case <-full:
		b.start(t)
		err = <-result
	case err = <-result:
		b.start(t)
	}

	if err != nil && c.givesUp && ctx.Err() == nil {
		t.Logf("sending again after: %v", err)
		err = c.produce(ctx, target{addr: b.addr, topic: topic, codec: "none"}, slices.Values(records))
		resent = true
	}

	harness.Must(t, err)

	return resent
}

// Clients fill their batches up to about 1 MB, which with binary keys is more than 1 MiB in Pulsar's format.
func TestBuiltFullBatchesWithASmallMessageSize(t *testing.T) {
	t.Parallel()

	for _, c := range []client{franz(), kcat()} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			b := startBroker(t, wayside, "limits.message_size=1MiB", retention)
			b.createTopic(t, "full", 1)
			records := make([]record, 20_000)
			for i := range records {
				records[i] = record{key: fmt.Appendf(nil, "\xff%031d", i), value: fmt.Appendf(nil, "%0100d", i)}
			}

			sendDuringOutage(t, b, c, "full", records)
			consumer := harness.NewConsumer(t, harness.NewClient(t, b.wayside.URL), "full", "check")
			for i, r := range records {
				if m := receivePulsar(t, consumer); string(m.Payload()) != string(r.value) {
					t.Fatalf("message %d is %q", i, m.Payload())
				}
			}
		})
	}
}
