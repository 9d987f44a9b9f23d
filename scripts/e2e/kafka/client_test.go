package kafka

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// record is a Kafka record. A nil slice is null.
type record struct {
	key, value []byte
	headers    []header
	timestamp  int64 // in milliseconds; 0 leaves it to the producer

	partition int32 // set by consumers
	offset    int64
}

type header struct {
	name  string
	value []byte
}

// String formats the key, the value and the headers.
func (r record) String() string {
	s := fmt.Sprintf("key %s value %s", quote(r.key), quote(r.value))
	for _, h := range r.headers {
		s += fmt.Sprintf(" header %q=%s", h.name, quote(h.value))
	}

	return s
}

func quote(b []byte) string {
	if b == nil {
		return "null"
	}

	return fmt.Sprintf("%q", b)
}

// target says where and how to produce.
type target struct {
	addr, topic, codec string
	// kills turns on idempotence and shortens the backoff, for a broker that is killed every second.
	// The Java client needs neither.
	kills bool
}

// client is a Kafka client library or program.
type client struct {
	name string
	// produce returns nil if all records were acknowledged.
	produce func(ctx context.Context, to target, records iter.Seq[record]) error
	// consume reports to m until ctx is done, and then leaves the group.
	consume func(ctx context.Context, addr, topic, group string, m *member) error

	noTimestamps      bool     // it cannot set a timestamp
	noNullHeaders     bool     // it cannot send a header with a null value
	noRepeatedHeaders bool     // its headers are a map
	noEmptyFields     bool     // it reads an empty key, value or header as null
	noCodecs          []string // those that it lacks by default
	givesUp           bool     // its producer reports an error after a few seconds without a broker
}

// clients returns the clients for a kind of broker. Each needs a broker of its own, so only some are
// run against Apache Kafka, which is slow to start.
func clients(t *testing.T, kind string) []client {
	all := []client{
		kcat(), java(t), franz(), saramaClient("sarama", true), saramaClient("sarama-fixed-versions", false), python(t),
	}
	if kind == wayside {
		all = append(all, kafkaGo(), kafkaJS(), oldSarama())
	}

	return all
}

// codecs returns those of the given codecs that the client has.
func (c client) codecs(all ...string) []string {
	return slices.DeleteFunc(all, func(codec string) bool { return slices.Contains(c.noCodecs, codec) })
}

// send produces records and waits for their acknowledgements.
func (c client) send(t *testing.T, b *broker, topic, codec string, records []record) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.Timeout)
	defer cancel()

	if err := c.produce(ctx, target{addr: b.addr, topic: topic, codec: codec}, slices.Values(records)); err != nil {
		t.Fatalf("produce to %s with codec %s: %v", topic, codec, err)
	}
}

// member is a running consumer in a group.
type member struct {
	t      *testing.T
	cancel context.CancelFunc
	done   chan struct{}
	err    error // valid after done is closed

	mu         sync.Mutex
	partitions []int32
	records    []record
}

// join starts a consumer in the group that has the topic's name. It leaves when the test ends.
func (c client) join(t *testing.T, b *broker, topic string) *member {
	ctx, cancel := context.WithCancel(context.Background())
	m := &member{t: t, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(m.done)

		m.err = c.consume(ctx, b.addr, topic, topic, m)
	}()
	t.Cleanup(m.leave)

	return m
}

// leave closes the consumer and waits for it.
func (m *member) leave() {
	m.t.Helper()
	m.cancel()
	if <-m.done; m.err != nil {
		m.t.Errorf("consumer: %v", m.err)
		m.err = nil
	}
}

func (m *member) assign(partitions []int32) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.partitions = partitions
}

func (m *member) receive(r record) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.records = append(m.records, r)
}

func (m *member) assigned() []int32 {
	m.mu.Lock()
	defer m.mu.Unlock()

	return slices.Clone(m.partitions)
}

// take waits until the members have received n records together, and removes and returns all that
// they have.
func take(t *testing.T, n int, members ...*member) (records []record) {
	t.Helper()

	for deadline := time.Now().Add(2 * harness.Timeout); len(records) < n; time.Sleep(5 * time.Millisecond) {
		for _, m := range members {
			m.mu.Lock()
			records = append(records, m.records...)
			m.records = nil
			m.mu.Unlock()

			select {
			case <-m.done:
				t.Fatalf("a consumer stopped after %d of %d records", len(records), n)
			default:
			}
		}

		if time.Now().After(deadline) {
			t.Fatalf("received %d records, want %d", len(records), n)
		}
	}

	return records
}
