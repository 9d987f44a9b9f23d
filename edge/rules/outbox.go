package rules

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// stream is one of the two kinds of output of a rule.
type stream int

const (
	results stream = iota
	rejections
	numStreams
)

// streamFields are the fields of a rule that name the topics of its streams.
var streamFields = [numStreams]string{"to", "errors"}

const (
	// TruncatedProperty is set on a rejected message that was too large to copy in full. Its value
	// is the size of the original payload in bytes.
	TruncatedProperty = "wayside.truncated"

	batchBytes    = 64 << 10 // size at which a batch is complete
	maxOutputSize = 1 << 20  // bytes of one output, unless the broker's limit is lower
)

// peer identifies the rules in the statistics of topics.
var peer = inproc.Peer{Addr: "rules", Role: edge.SystemPrincipal, ClientVersion: "wayside rules"}

// outbox batches and publishes one stream of one worker. Its exported fields are checkpointed.
type outbox struct {
	Topic    edge.TopicName
	Producer string
	Entries  []outEntry `json:",omitempty"` // complete batches that are not known to be stored

	broker    *broker.Broker
	source    edge.TopicName // the worker's input
	wake      chan struct{}  // signaled when the broker closes the producer
	stored    int64          // the last sequence in Topic when the worker started
	open      batch
	producer  *producer // nil until the first publish
	urgent    bool      // the next publish is edge.Message.Urgent
	overQuota *string   // the key of the latest entry that has added to a full backlog, or nil
}

// outEntry is a complete batch in Pulsar's format.
type outEntry struct {
	Data         []byte
	PayloadBytes int64
	key          string // empty after a restart, and for several keys
}

// batch collects consecutive outputs with the same header. Key_Shared subscriptions dispatch a batch
// by its first key, so only the results of engine.FormatTimed mix keys.
type batch struct {
	header
	first, last  int64 // sequences
	count        int32
	data         []byte
	payloadBytes int64
}

// producer is a producer of the core, and its edge.ProducerListener.
type producer struct {
	*topic.Producer
	wake   chan struct{}
	closed atomic.Bool
}

func (p *producer) Ready(int64) {}

func (p *producer) Closed(error) {
	p.closed.Store(true)
	async.Signal(p.wake)
}

// add copies an output into the open batch.
func (o *outbox) add(out *output, limit int) {
	if out.sequence <= o.stored {
		return
	}

	b := &o.open
	shared := out.batchHeader(o.Producer)
	if b.header != shared || len(b.data)+out.size() > min(limit, batchBytes) {
		o.seal()
	}

	if b.count == 0 {
		b.header = shared
		b.first = out.sequence
	}

	single := wire.SingleMessage{
		Payload: out.payload, NullValue: out.null, Properties: out.properties,
		SequenceID: out.sequence, EventTime: out.eventTime, Origin: out.origin,
		Key: []byte(out.key), HasKey: out.key != "", KeyB64: out.binaryKey,
		OrderingKey: []byte(out.orderingKey), HasOrderingKey: out.orderingKey != "",
	}
	b.data = single.AppendTo(b.data)
	b.last = out.sequence
	b.count = b.count + 1
	b.payloadBytes = b.payloadBytes + int64(len(out.payload))
}

// seal completes the open batch.
func (o *outbox) seal() {
	b := &o.open
	if b.count == 0 {
		return
	}

	meta := pulsarpb.MessageMetadata{
		ProducerName:       &o.Producer,
		SequenceId:         new(uint64(b.first)),
		HighestSequenceId:  new(uint64(b.last)),
		PublishTime:        new(uint64(o.broker.Clock().Now().Wall)),
		NumMessagesInBatch: &b.count,
		UncompressedSize:   new(uint32(len(b.data))),
	}
	meta.PartitionKey, meta.PartitionKeyB64Encoded, meta.OrderingKey = b.keys()
	meta.ReplicateTo = parseClass(b.class).Clusters
	if b.deliverAt != 0 {
		meta.DeliverAtTime = &b.deliverAt
	}

	data, _ := wire.Build(&meta, b.data) // cannot fail: the required fields are set
	o.Entries = append(o.Entries, outEntry{data, b.payloadBytes, b.key})
	*b = batch{data: b.data[:0]}
}

// size returns the bytes of the outputs that are not stored yet.
func (o *outbox) size() int {
	size := len(o.open.data)
	for i := range o.Entries {
		size += len(o.Entries[i].Data)
	}

	return size
}

// publish blocks until all outputs are durable, and returns the messages and payload bytes that it
// has stored. After an error the others remain, and the target's deduplication makes a retry safe.
func (o *outbox) publish(ctx context.Context) (messages, bytes int64, err error) {
	o.seal()
	o.open.data = nil // an idle worker keeps no buffer
	if len(o.Entries) == 0 {
		return 0, 0, nil
	}

	if err := o.connect(ctx); err != nil {
		return 0, 0, err
	}

	type result struct {
		messages int32 // 0 for a duplicate
		err      error
	}
	done := make(chan result, len(o.Entries)) // the callbacks run in order
	for i, e := range o.Entries {
		m, err := inproc.NewMessage(o.Producer, e.Data, o.broker.Clock().Now())
		if err != nil {
			return 0, 0, err
		}

		if o.producer.ExceedsQuota(e.key, int64(len(e.Data))) {
			o.overQuota = new(e.key)
		}

		m.Urgent = o.urgent && i == len(o.Entries)-1 // its commit includes the others
		m.Lease = o.broker.Memory().ForceAcquire(memory.PoolPublish, int64(len(e.Data)))
		count := m.Meta.Messages
		o.producer.Publish(m, func(receipt edge.Receipt, err error) {
			if receipt.Duplicate {
				count = 0
			}

			done <- result{count, err}
		})
	}

	for len(o.Entries) > 0 {
		var r result
		select {
		case r = <-done:
		case <-ctx.Done():
			r.err = ctx.Err()
		}

		if r.err != nil {
			o.disconnect()
			return messages, bytes, r.err
		}

		if r.messages > 0 {
			messages = messages + int64(r.messages)
			bytes = bytes + o.Entries[0].PayloadBytes
		}

		o.Entries[0] = outEntry{}
		o.Entries = o.Entries[1:]
	}

	o.Entries = nil

	return messages, bytes, nil
}

// connect adds the producer unless it is connected. It creates the topic if necessary.
func (o *outbox) connect(ctx context.Context) error {
	if !o.wasClosed() && o.producer != nil {
		return nil
	}

	if partitions, _, _ := o.broker.Describe(o.Topic); partitions > 0 {
		return errors.New("the topic is partitioned; a rule can write only to a topic without partitions")
	}

	if o.broker.Authorizer().IsInternalTopic(o.Topic) {
		return errors.New("the topic holds the broker's own records; choose another one")
	}

	// clients that fill the memory must not stop the rule
	t, err := o.broker.Open(catalog.WithSystemTopic(ctx), o.Topic, broker.CreateIfMissing)
	if errors.Is(err, edge.ErrNamespaceNotFound) {
		return fmt.Errorf("%w; list it under namespaces in the configuration", err)
	} else if err != nil {
		return err
	}

	p := &producer{wake: o.wake}
	options := edge.ProducerOptions{
		Name:         o.Producer,
		UserProvided: true,
		System:       true,
		Deduplicate:  true,
		InputTopic:   o.source,
	}
	if p.Producer, err = t.AddProducer(ctx, options, p, peer); err == nil {
		o.producer = p
	}

	return err
}

// wasClosed reports whether the broker has closed the producer since the last call.
func (o *outbox) wasClosed() bool {
	if o.producer == nil || !o.producer.closed.Load() {
		return false
	}

	o.producer = nil

	return true
}

func (o *outbox) disconnect() {
	if o.producer != nil {
		o.producer.Close(nil)
		o.producer = nil
	}
}

// readStored sets o.stored. It does not create the topic.
func (o *outbox) readStored(ctx context.Context) error {
	o.stored = -1
	if !o.broker.Exists(o.Topic) {
		return nil
	}

	t, err := o.broker.Open(ctx, o.Topic, broker.MustExist)
	if err != nil {
		return fmt.Errorf("open %s: %w", o.Topic, err)
	}

	o.stored = t.StoredSequence(o.Producer)

	return nil
}

// forget frees the deduplication state of the producer in a topic. No stored checkpoint may refer to
// that topic any longer. A failure only leaves one name behind.
func (o *outbox) forget(ctx context.Context, name edge.TopicName) {
	o.disconnect()
	if t, err := o.broker.Open(ctx, name, broker.MustExist); err == nil {
		t.ForgetProducer(o.Producer)
	}
}
