package websocket

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/twmb/murmur3"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/topic"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// publisher publishes to all partitions of a topic. Only the event loop uses it.
type publisher struct {
	conn  *conn
	topic edge.TopicName

	name            string // "" lets the broker choose
	initialSequence *int64 // precedes the first sequence ID; nil continues where the name stopped
	murmur          bool   // hash keys with Murmur3 instead of Java's String.hashCode
	roundRobin      bool   // spread messages without a key instead of using one partition

	targets []*target
	unkeyed int // selects the partition of the next message without a key
}

// target is the producer on one partition.
type target struct {
	topic    edge.TopicName
	opts     edge.ProducerOptions
	core     *topic.Producer // replaced after the broker has closed it
	sequence int64           // the sequence ID of the last message
}

func (t *target) bytes() int { return partitionBytes + len(t.topic.Local) }

// open attaches to all partitions. After an error, the caller must call close.
func (pb *publisher) open() error {
	b := pb.conn.srv.broker
	if err := b.Authorizer().AllowProduce(pb.conn.role, "Produce", pb.topic); err != nil {
		return err
	}

	n, err := b.PartitionMetadata(pb.conn.ctx, pb.topic, broker.CreateIfMissing)
	switch {
	case err != nil:
		return err
	case n == 0:
		return pb.add(pb.topic)
	}

	pb.unkeyed = rand.N(n)

	return pb.addPartitions(n)
}

// addPartitions attaches to the new partitions below n.
func (pb *publisher) addPartitions(n int) (err error) {
	for len(pb.targets) < n && err == nil {
		err = pb.add(pb.topic.WithPartition(len(pb.targets)))
	}

	return err
}

func (pb *publisher) add(name edge.TopicName) error {
	t := &target{topic: name, opts: edge.ProducerOptions{Name: pb.name, UserProvided: pb.name != ""}}
	size := t.bytes()
	if err := pb.conn.reserve(size, "a producer"); err != nil {
		return err
	}

	if err := pb.attach(t); err != nil {
		pb.conn.unreserve(size)
		return err
	}

	t.sequence = t.core.LastSequence()
	if pb.initialSequence != nil {
		t.sequence = *pb.initialSequence
	}

	pb.targets = append(pb.targets, t)

	return nil
}

// attach gives t a new producer. That keeps the name of the previous one, for deduplication.
func (pb *publisher) attach(t *target) error {
	if err := pb.conn.srv.broker.StorageFailure(); err != nil {
		return err
	}

	if t.core != nil {
		t.core.Close(nil)
	}

	return pb.conn.attach(t.topic, func(topic *topic.Topic) error {
		core, err := topic.AddProducer(pb.conn.ctx, t.opts, pb, pb.conn)
		if err == nil {
			t.core = core
			t.opts.Name = core.Name()
			t.opts.Epoch++
		}

		return err
	})
}

// Ready implements edge.ProducerListener. Shared producers are always ready.
func (pb *publisher) Ready(int64) {}

// Closed implements edge.ProducerListener. Any other reason than a revoked permission is handled
// when the next message fails.
func (pb *publisher) Closed(reason error) {
	if errors.Is(reason, edge.ErrUnauthorized) {
		pb.conn.cancel(reason)
	}
}

// route chooses the partition for a key, which may be nil, as the Java client does.
func (pb *publisher) route(key *string) *target {
	if n, _ := pb.conn.srv.broker.Catalog().Partitions(pb.topic); pb.targets[0].topic != pb.topic {
		_ = pb.addPartitions(n) // the next message tries again
	}

	n := len(pb.targets)
	switch {
	case n == 1:
		return pb.targets[0]
	case key != nil && pb.murmur:
		return pb.targets[int(murmur3.StringSum32(*key)&math.MaxInt32)%n]
	case key != nil:
		return pb.targets[wire.JavaStringHash(*key)%n]
	case pb.roundRobin:
		pb.unkeyed = (pb.unkeyed + 1) % n
	}

	return pb.targets[pb.unkeyed]
}

// prepare routes a message, gives it a sequence ID and encodes it. The result has no lease.
func (pb *publisher) prepare(meta *pulsarpb.MessageMetadata, payload []byte) (*target, edge.Message, error) {
	t := pb.route(meta.PartitionKey)
	meta.ProducerName = &t.opts.Name
	meta.SequenceId = new(uint64(t.sequence + 1))
	meta.UncompressedSize = new(uint32(len(payload)))
	data, err := wire.Build(meta, payload)
	if err != nil {
		return nil, edge.Message{}, err
	}

	srv := pb.conn.srv
	if limit := srv.opts.MaxMessageSize; proto.Size(meta)+len(payload) > limit {
		return nil, edge.Message{}, edge.WithHint(edge.ErrNotAllowed,
			"The message is larger than %d bytes, which is limits.message_size", limit)
	}

	m, err := inproc.NewMessage(t.opts.Name, data, srv.broker.Clock().Now())
	if err != nil {
		return nil, edge.Message{}, err
	}

	t.sequence++

	return t, m, nil
}

// mayRead reports whether no publish rate limit pauses reading.
func (pb *publisher) mayRead() bool {
	return !slices.ContainsFunc(pb.targets, func(t *target) bool { return !t.core.MayRead() })
}

// close removes the producers. Messages that a rate limit has delayed fail with edge.ErrClosed.
func (pb *publisher) close() {
	for _, t := range pb.targets {
		t.core.Close(nil)
		pb.conn.unreserve(t.bytes())
	}

	pb.targets = nil
}
