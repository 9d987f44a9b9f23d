package kafka

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/kafka/internal/record"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

const (
	// recentBatches is the most requests that an idempotent client has in flight.
	recentBatches = 5
	// plainProducer is the producer name in the entries of clients that are not idempotent.
	plainProducer = "wayside.kafka"
)

// producerKey identifies a producer. Clients without idempotence share one per role and host.
type producerKey struct {
	topic     string // the name that the client uses
	partition int32
	role      string
	id        int64  // -1 without idempotence
	host      string // set only without idempotence
}

// producer publishes the batches of one client on one partition. It outlives connections, and
// replaces its producer in the core whenever that is closed.
//
// The sequence numbers of an idempotent client (KIP-98) become the sequence IDs of the name
// kafka-<id>-<epoch> of its role, so the core stores the latest one with each entry. They are widened to
// 64 bits, because Kafka's wrap at 2³¹. The core allows gaps, and would take the retry of a batch that was
// overtaken for a duplicate. So the producer publishes only the batch that is next:
//
//   - A later one gets OUT_OF_ORDER_SEQUENCE_NUMBER, unless it may have been in flight behind a batch
//     that the client will retry. Then it gets that batch's error: librdkafka can take the first code
//     for a fatal error if it has also lost a connection.
//   - A repetition of one of the last five gets the answer of the original.
//   - An older one, or one from before a restart, gets DUPLICATE_SEQUENCE_NUMBER, which clients take
//     as success.
//   - Of a batch whose first entries were stored before a failure, the retry stores the rest. It gets
//     that code too.
//   - If the topic does not know the name, the first batch that is seen is next, even if it is refused.
type producer struct {
	srv *Server
	key producerKey

	// Guarded by producerTable.mu.
	users    int
	lastUsed time.Time
	position *list.Element // its element of producerTable.byUse
	charge   memory.Charge

	// mu is held from producerTable.acquire to release, also while waiting for the store. The store's
	// callbacks never take it.
	mu     sync.Mutex
	seen   bool // observe has been called
	epoch  int16
	name   string
	link   *producerLink  // nil until connected
	next   int64          // the sequence of the next batch, if link is usable
	recent []*batchAppend // oldest first

	retryErr error // the latest refusal that the client will retry
	behind   int   // how many more batches may have been in flight behind the refused one

	// The sequences from storedFrom up to but excluding storedTo are known to be durable. Callbacks
	// write them while appends are pending, and the holder of mu otherwise.
	storedFrom, storedTo atomic.Int64
}

// producerLink is one producer in the core. It implements edge.ProducerListener.
type producerLink struct {
	core   *topic.Producer
	broken atomic.Bool // the producer was closed, or one of its appends failed
}

func (*producerLink) Ready(int64) {}

func (l *producerLink) Closed(error) { l.broken.Store(true) }

// batchAppend is the append of one batch.
type batchAppend struct {
	sequence, end int64           // end is the sequence of the next batch
	core          *topic.Producer // nil for a duplicate that is known to be durable

	done   chan struct{} // closed once the following are set
	offset int64         // the first record's offset; -1 for a duplicate whose offset is unknown
	err    error
}

func (a *batchAppend) finished() bool { return async.IsClosed(a.done) }

// wait blocks until the batch is durable or has failed. If ctx ends first, it may still be stored.
func (a *batchAppend) wait(ctx context.Context) error {
	select {
	case <-a.done:
	case <-ctx.Done():
		if !a.finished() {
			return ctx.Err()
		}
	}

	return a.err
}

func (p *producer) idempotent() bool { return p.key.id >= 0 }

// observe takes note of the epoch of a batch, and of its sequence if it is the first. A client
// raises its epoch to restart at sequence 0 (KIP-360).
func (p *producer) observe(b *record.Batch) error {
	first := int64(b.BaseSequence)
	switch {
	case !p.idempotent():
		p.name = plainProducer
		return nil
	case !p.seen:
	case b.ProducerEpoch == p.epoch:
		return nil
	case b.ProducerEpoch < p.epoch:
		return batchErrorf(errInvalidProducerEpoch, "producer %d sent epoch %d after epoch %d",
			p.key.id, b.ProducerEpoch, p.epoch)
	default:
		if err := p.disconnect(); err != nil {
			return err
		}

		first = 0
	}

	p.seen = true
	p.epoch = b.ProducerEpoch
	p.recent = nil
	p.behind = 0
	p.name = fmt.Sprintf("kafka-%d-%d", p.key.id, p.epoch)
	if name, err := p.srv.parseTopic(p.key.topic); err == nil {
		if usual, _ := p.srv.kafkaName(name); usual != p.key.topic {
			p.name += "-qualified" // a client counts separately for each of a topic's two names
		}
	}

	p.storedFrom.Store(first)
	p.storedTo.Store(first)

	return nil
}

// publish queues a batch of size bytes for the topic name, or finds that it is a duplicate.
// It may block on the store.
func (p *producer) publish(name edge.TopicName, from *client, b *record.Batch, size int) (*batchAppend, error) {
	var refusal error
	if p.link == nil || p.link.broken.Load() {
		if err := p.disconnect(); err != nil {
			return nil, err
		}

		refusal = p.connect(name, from)
	}

	sequence := p.next
	if p.idempotent() {
		sequence = widenSequence(b.BaseSequence, p.next)
		// A stored batch is confirmed even if the topic accepts no more.
		if original, err := p.findOriginal(sequence, sequence+int64(b.Count)); original != nil || err != nil {
			p.srv.stats.Update(func(total *api.Status) { total.Duplicates++ })
			return original, err
		}
	}

	switch {
	case refusal != nil:
		p.noteRefusal(refusal)
		return nil, refusal
	case sequence > p.next && p.behind > 0:
		p.behind--
		return nil, fmt.Errorf("an earlier batch was refused: %w", p.retryErr)
	case sequence != p.next && !p.isPartlyStored(sequence):
		return nil, batchErrorf(errOutOfOrderSequenceNumber, "producer %d sent sequence %d, but %d is next",
			p.key.id, b.BaseSequence, p.next%sequenceModulus)
	}

	messages, kept, err := p.srv.producers.converter.convert(name, b, record.Origin{
		Producer: p.name,
		Sequence: sequence,
		Stored:   p.next - sequence,
	})
	if err != nil {
		return nil, err
	}

	// The producer in the core outlives connections, and several can share it.
	sender := &edge.Client{Address: from.address, Role: from.role, Name: from.clientID}
	for i := range messages {
		messages[i].Client = sender
	}

	link := p.link
	a := &batchAppend{sequence: sequence, end: sequence + int64(b.Count), core: link.core, done: make(chan struct{})}
	first := p.next
	left := len(messages)
	p.next = a.end
	p.behind = 0
	if len(p.recent) == recentBatches {
		p.recent = slices.Delete(p.recent, 0, 1)
	}

	p.recent = append(p.recent, a)
	last := a.end - int64(messages[left-1].Meta.Messages) // the sequence of the last entry
	link.core.PublishAll(messages, func(receipt edge.Receipt, err error) {
		a.err = cmp.Or(a.err, err)
		if err != nil {
			link.broken.Store(true)
		}

		left--
		if left > 0 {
			return
		}

		p.srv.producers.converter.overdraft.Repay(kept)
		if a.err == nil {
			receipt.Index -= uint64(last - first)
			p.onStored(a, first, receipt, size)
		}

		close(a.done)
	})

	return a, nil
}

// isPartlyStored reports whether the stored records end within the batch that starts at sequence, which
// findOriginal does not know. They do not if they end with another batch.
func (p *producer) isPartlyStored(sequence int64) bool {
	afterBatch := len(p.recent) > 0 && p.recent[len(p.recent)-1].end == p.next
	return !afterBatch && p.storedFrom.Load() <= sequence && sequence < p.next
}

// noteRefusal remembers err if the client will retry the batch. The number of batches that repeat it
// is limited, because a client that gives up on a batch must eventually learn of the gap.
func (p *producer) noteRefusal(err error) {
	switch produceCode(err) {
	case errKafkaStorageError, errNotLeaderOrFollower, errRequestTimedOut:
		p.retryErr = err
		p.behind = recentBatches - 1
	}
}

// onStored runs on the store's goroutine when a batch of size bytes is durable. Its new records begin at
// the sequence first and at receipt.Index.
func (p *producer) onStored(a *batchAppend, first int64, receipt edge.Receipt, size int) {
	if first != p.storedTo.Load() { // a policy that changed at that moment has refused the one before
		p.storedFrom.Store(a.sequence)
	}

	p.storedTo.Store(a.end)
	a.offset = -1
	if receipt.Duplicate {
		return
	}

	if first == a.sequence {
		a.offset = int64(receipt.Index)
	}

	p.srv.stats.Update(func(total *api.Status) {
		total.RecordsIn += a.end - first
		total.BytesIn += int64(size)
	})
}

// findOriginal returns the append of an earlier batch with these sequences, or nil if there is none.
func (p *producer) findOriginal(sequence, end int64) (*batchAppend, error) {
	for _, a := range p.recent {
		if a.sequence == sequence && a.end == end {
			return a, nil
		}
	}

	storedTo := p.storedTo.Load() // before storedFrom, which onStored writes first
	switch {
	case sequence < p.storedFrom.Load() || end > p.next:
		return nil, nil
	case end > storedTo:
		return nil, batchErrorf(errRequestTimedOut, "producer %d repeated a batch that is still being written",
			p.key.id)
	}

	a := &batchAppend{done: make(chan struct{}), offset: -1}
	close(a.done)

	return a, nil
}

// sequenceModulus is where Kafka's sequence numbers wrap to 0.
const sequenceModulus = 1 << 31

// widenSequence returns the number closest to near that wraps to sequence.
func widenSequence(sequence int32, near int64) int64 {
	ahead := (int64(sequence) - near) & (sequenceModulus - 1)
	if ahead >= sequenceModulus/2 {
		ahead -= sequenceModulus
	}

	return near + ahead
}

// disconnect closes the link and waits for its appends, so that none is overtaken by the next link.
func (p *producer) disconnect() error {
	p.closeLink()

	for _, a := range p.recent {
		if err := a.wait(p.srv.ctx); !a.finished() {
			return err
		}

		if a.err != nil {
			p.noteRefusal(a.err)
		}
	}

	p.recent = slices.DeleteFunc(p.recent, func(a *batchAppend) bool { return a.err != nil })

	return nil
}

// closeLink removes the producer from the core. Batches that wait for a publish rate fail.
func (p *producer) closeLink() {
	if p.link != nil {
		p.link.core.Close(nil)
		p.link = nil
	}
}

// connect adds a producer to the topic. It sets p.next even if it fails. No append may be pending.
func (p *producer) connect(name edge.TopicName, from *client) error {
	b := p.srv.broker
	ctx := memory.WithOwner(p.srv.ctx, from.holder.Owner())
	opts := edge.ProducerOptions{Unsequenced: true}
	if p.idempotent() {
		opts = edge.ProducerOptions{Name: p.name, Deduplicate: true}
	}

	p.next = p.storedTo.Load()

	return b.WithTopic(ctx, name, broker.MustExist, func(t *topic.Topic) (err error) {
		if last := t.StoredSequence(edge.ProducerKey(p.key.role, opts.Name)); last >= 0 {
			if p.storedFrom.Load() == p.next { // it is only the first sequence seen
				p.storedFrom.Store(0)
			}

			p.next = last + 1
			p.storedTo.Store(p.next)
		}

		if err := b.StorageFailure(); err != nil {
			return err
		}

		link := &producerLink{}
		link.core, err = t.AddProducer(ctx, opts, link, inproc.Peer{
			Addr:          from.address,
			Role:          p.key.role,
			ClientVersion: "Kafka",
		})
		if err == nil {
			p.link = link
		}

		return err
	})
}

// busy reports whether an append is pending. Appends finish in order.
func (p *producer) busy() bool { return len(p.recent) > 0 && !p.recent[len(p.recent)-1].finished() }
