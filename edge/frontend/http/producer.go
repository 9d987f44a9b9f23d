package http

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/async"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/wire"
)

const (
	// unnamedProducer is the producer of stored entries that are not deduplicated.
	unnamedProducer = "wayside.http"
	// maxProducerName bounds a producer name in bytes.
	maxProducerName = 256
	// maxMetadata is by how many bytes an entry may exceed the largest payload. Pulsar clients accept
	// frames of 10 KiB more than that payload, which includes the MESSAGE command.
	maxMetadata = 8 << 10
	// entryOverhead estimates the memory of a message in flight apart from its bytes.
	entryOverhead = 512
)

// producer is the producer of one request on one topic or partition.
type producer struct {
	service *Service
	core    *topic.Producer
	topic   edge.TopicName
	name    string // "" unless its messages are deduplicated

	closeReason atomic.Pointer[error] // set if the broker has closed the producer
}

// Ready implements edge.ProducerListener. A shared producer never waits.
func (p *producer) Ready(int64) {}

// Closed implements edge.ProducerListener.
func (p *producer) Closed(reason error) { p.closeReason.Store(&reason) }

// addProducer adds a producer to a topic that is not partitioned, or to a partition. name is "" for
// messages without sequence IDs, and schema may be nil. The caller must call close.
func (s *Service) addProducer(
	ctx context.Context, r *request, to edge.TopicName, name string, schema *edge.Schema,
) (*producer, error) {
	if err := s.broker.StorageFailure(); err != nil {
		return nil, err
	}

	o := edge.ProducerOptions{Name: name, UserProvided: name != "", Unsequenced: name == "", Schema: schema}
	peer := inproc.Peer{Addr: r.RemoteAddr, Role: rest.Role(r.Request), ClientVersion: "HTTP"}
	p := &producer{service: s, topic: to, name: name}
	err := s.broker.WithTopic(ctx, to, s.broker.AutoCreates(to), func(t *topic.Topic) (err error) {
		p.core, err = t.AddProducer(ctx, o, p, peer)
		return err
	})
	if err != nil {
		return nil, err
	}

	if !p.core.MayRead() {
		p.close()
		return nil, rest.Errorf(http.StatusTooManyRequests, "The publish rate of %s is exceeded: retry later", to)
	}

	return p, nil
}

// close removes the producer, and drops its messages that still wait for a publish rate.
func (p *producer) close() { p.core.Close(nil) }

// outcome is the result of publishing one message. Its fields are valid once done is closed.
type outcome struct {
	topic   edge.TopicName
	done    chan struct{}
	receipt edge.Receipt
	err     error
}

// publish publishes an entry without blocking. It takes over the entry and its lease.
func (p *producer) publish(entry []byte, lease memory.Lease) *outcome {
	o := &outcome{topic: p.topic, done: make(chan struct{})}
	done := func(receipt edge.Receipt, err error) {
		if reason := p.closeReason.Load(); reason != nil && errors.Is(err, edge.ErrClosed) {
			err = *reason // such as a quota that filled while the body was read
		}

		o.receipt = receipt
		o.err = err
		close(o.done)
	}
	m, err := inproc.NewMessage(cmp.Or(p.name, unnamedProducer), entry, p.service.broker.Clock().Now())
	m.Lease = lease
	if err != nil {
		p.core.Reject(m, err, done)
		return o
	}

	p.core.Publish(m, done)

	return o
}

// await blocks until a message is synced, and returns its ID as the Java client prints it:
// ledger:entry:partition. The position of a duplicate is -1:-1. If ctx ends first, the message may
// still be stored.
func (s *Service) await(ctx context.Context, o *outcome) (id string, err error) {
	select {
	case <-o.done:
	case <-ctx.Done():
	}

	if !async.IsClosed(o.done) { // it is preferred, because a request may wait for many messages
		return "", ctx.Err()
	}

	if o.err != nil {
		return "", o.err
	}

	at := edge.Earliest
	if !o.receipt.Duplicate {
		at = o.receipt.Position
		s.stats.Update(func(total *Status) { total.Messages++ })
	}

	_, partition := o.topic.Partition()

	return fmt.Sprintf("%d:%d:%d", at.Ledger, at.Entry, partition), nil
}

// route returns the partition of name for a message, or name itself if it has no partitions. A key
// selects the partition as in the Java client. Without one, a deduplicated producer always gets the
// same partition, because each has its own sequence IDs, and other messages take turns.
func route(name edge.TopicName, partitions int, key *string, producerName string, turn int) edge.TopicName {
	switch {
	case partitions == 0:
		return name
	case key != nil:
		turn = wire.JavaStringHash(*key)
	case producerName != "":
		turn = wire.JavaStringHash(producerName)
	}

	return name.WithPartition(turn % partitions)
}

// checkSize returns a 413 error if a message is too large for the broker or the topic.
func (s *Service) checkSize(name edge.TopicName, metadata, payload int64) error {
	limit := int64(s.opts.MaxMessageSize)
	if payload > limit || metadata+payload > limit+maxMetadata {
		return rest.Errorf(http.StatusRequestEntityTooLarge,
			"The message is larger than limits.message_size, which is %d bytes", limit)
	}

	policy := s.broker.Catalog().Effective(name).MessageSize
	if policy != nil && *policy > 0 && metadata+payload > *policy {
		return rest.Errorf(http.StatusRequestEntityTooLarge,
			"The message is larger than the maximum of %s, which is %d bytes including metadata",
			name, *policy)
	}

	return nil
}
