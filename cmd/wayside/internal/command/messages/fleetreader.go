package messages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/uplink"
)

// The messages that the client fetches ahead for each partition. A table should appear quickly, also far from the
// cloud. A service must stay small, also if the topic has messages of several megabytes.
const (
	tableQueueSize  = 200
	listenQueueSize = 16
)

// fleetReader passes the messages of a topic to a fleet, with a non-durable subscription for each partition.
// One goroutine at a time may use it.
type fleetReader struct {
	client     pulsar.Client
	topic      string
	queueSize  int
	fleet      *fleet
	partitions map[string]*partitionReader
	reading    sync.WaitGroup
}

type partitionReader struct {
	reader   pulsar.Reader
	stop     context.CancelFunc
	live     atomic.Bool                      // the stored messages have been read
	position atomic.Pointer[pulsar.MessageID] // the last message that the fleet has, or nil
	advanced chan struct{}                    // signals a new position
}

// openReader connects to the cloud, and reads the stored records into a new fleet. The caller must close the reader.
func (f *fleetFlags) openReader(ctx context.Context, env *command.Env, topic edge.TopicName) (*fleetReader, error) {
	client, err := f.connect(ctx, env)
	if err != nil {
		return nil, err
	}

	r := &fleetReader{
		client:     client,
		topic:      topic.String(),
		queueSize:  tableQueueSize,
		fleet:      newFleet(time.Now()),
		partitions: map[string]*partitionReader{},
	}
	if f.listen != "" {
		r.queueSize = listenQueueSize
	}

	// A reader would create the topic. It reports every other refusal.
	lookup, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()

	if missing, _ := uplink.TopicMissing(lookup, f.url, env.Credentials.PulsarAuth(), r.topic); missing {
		r.close()
		return nil, exit.New(exit.Failure, "topic not found", r.topic, noRecordsAdvice)
	}

	if err := r.catchUp(ctx); err != nil {
		r.close()
		return nil, exit.New(exit.Failure, "cannot read", r.topic, cloudAdvice(err, topic))
	}

	return r, nil
}

func (r *fleetReader) close() {
	for _, p := range r.partitions {
		p.stop()
	}

	closeWithTimeout(r.client.Close, r.reading.Wait) // The client closes its readers.
}

// catchUp returns nil once the fleet has every message that was stored before the call, also in new partitions.
func (r *fleetReader) catchUp(ctx context.Context) error {
	names, err := askCloud(ctx, func() ([]string, error) { return r.client.TopicPartitions(r.topic) })
	if err != nil {
		return err
	}

	for _, name := range names {
		if r.partitions[name] == nil {
			if err := r.openPartition(ctx, name); err != nil {
				return err
			}
		}

		if err := r.partitions[name].catchUp(ctx); err != nil {
			return err
		}
	}

	return nil
}

func (r *fleetReader) openPartition(ctx context.Context, name string) error {
	reader, err := askCloud(ctx, func() (pulsar.Reader, error) {
		return r.client.CreateReader(pulsar.ReaderOptions{
			Topic:                    name,
			StartMessageID:           pulsar.EarliestMessageID(),
			ReadCompacted:            true,
			ReceiverQueueSize:        r.queueSize,
			SubscriptionRolePrefix:   "wayside-fleet",
			MaxPendingChunkedMessage: 1,

			// By default, encrypted messages would stop the reader.
			Decryption: &pulsar.MessageDecryptionInfo{
				ConsumerCryptoFailureAction: crypto.ConsumerCryptoFailureActionConsume,
			},
		})
	})
	if err != nil {
		return err
	}

	ctx, stop := context.WithCancel(ctx)
	p := &partitionReader{reader: reader, stop: stop, advanced: make(chan struct{}, 1)}
	r.partitions[name] = p
	r.reading.Go(func() { p.read(ctx, r.fleet) })

	return nil
}

// askCloud returns the result of a call of the Pulsar client. It gives the call up when ctx ends or the call outlasts
// the client's own timeout, which does not apply while the client reconnects.
func askCloud[T any](ctx context.Context, call func() (T, error)) (zero T, _ error) {
	var result T
	err := command.Bounded(ctx, operationTimeout+time.Second, func() (err error) {
		result, err = call()
		return err
	})

	if errors.Is(err, context.DeadlineExceeded) {
		return zero, fmt.Errorf("the cloud has not answered for %v", operationTimeout)
	}

	if err != nil {
		return zero, err
	}

	return result, nil
}

// read adds messages to f until ctx ends. If the reader fails before that, catchUp reports the missing messages.
func (p *partitionReader) read(ctx context.Context, f *fleet) {
	for {
		m, err := p.reader.Next(ctx)
		if err != nil {
			return
		}

		var arrived time.Time
		if p.live.Load() {
			arrived = time.Now()
		} else if stamp := m.BrokerPublishTime(); stamp != nil && stamp.UnixMilli() > 0 {
			arrived = *stamp
		}

		f.add(m.Topic(), m.Key(), m.Payload(), arrived)

		p.position.Store(new(m.ID()))

		select {
		case p.advanced <- struct{}{}:
		default:
		}
	}
}

// catchUp waits for the message that is last now, so it ends even if gateways keep sending.
func (p *partitionReader) catchUp(ctx context.Context) error {
	last, err := askCloud(ctx, p.reader.GetLastMessageID)
	if err != nil {
		return err
	}

	for last.EntryID() >= 0 && !p.hasRead(last) {
		select {
		case <-p.advanced:
		case <-time.After(operationTimeout):
			return errors.New("the last messages do not arrive; they may be encrypted or damaged")
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	p.live.Store(true)

	return nil
}

func (p *partitionReader) hasRead(id pulsar.MessageID) bool {
	position := p.position.Load()
	if position == nil {
		return false
	}

	read := *position

	return cmp.Or(
		cmp.Compare(read.LedgerID(), id.LedgerID()),
		cmp.Compare(read.EntryID(), id.EntryID()),
		cmp.Compare(max(read.BatchIdx(), 0), id.BatchIdx()),
	) >= 0
}
