package kafka

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/kafka/internal/record"
	"wayside/edge/memory"
)

// explanationBytes estimates the memory of the error message for a partition. The connection covers
// the rest of the response.
const explanationBytes = 256

// produce handles Produce, versions 3 to 9. Earlier versions are advertised because librdkafka does
// not compress without them, and get UNSUPPORTED_VERSION. It returns once the batches are queued for
// the store; wait returns once they are synced.
//
// The batch of each partition is stored as one entry or not at all. See producer for the sequence
// numbers of idempotent producers. Above a topic's publish rate, batches wait in memory. When that
// memory is full, produce blocks, so that the connection is no longer read.
//
// Deviations:
//   - acks=1 waits for the sync, like acks=all. The request's timeout is ignored.
//   - A refused batch with acks=0 is counted and logged. Kafka closes the connection, which loses the
//     following requests as well.
//   - The size limit also applies to the uncompressed batch.
//   - The response has no log start offset.
func (c *conn) produce(ctx context.Context, req *kmsg.ProduceRequest, lease memory.Lease) (wait func(context.Context) kmsg.Response) {
	resp := kmsg.NewPtrProduceResponse()
	resp.Version, resp.Topics = req.Version, make([]kmsg.ProduceResponseTopic, len(req.Topics))
	var pending []pendingBatch
	var count int64 // of partitions
	for i, t := range req.Topics {
		partitions := make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		resp.Topics[i].Topic, resp.Topics[i].Partitions = t.Topic, partitions
		count += int64(len(partitions))
		for j, p := range t.Partitions {
			answer := &partitions[j]
			answer.Default()
			answer.Partition, answer.BaseOffset = p.Partition, -1
			if a, err := c.produceBatch(req, t.Topic, p.Partition, p.Records); err != nil {
				c.refuseBatch(resp, t.Topic, answer, err)
			} else {
				pending = append(pending, pendingBatch{t.Topic, answer, a})
			}
		}
	}
	silent, explanations := req.Acks == 0, lease.Split(count*explanationBytes)
	lease.Release()
	for _, b := range pending {
		if core := b.append.core; core != nil && !core.MayRead() {
			_ = core.WaitMayRead(ctx) // it fails only if the connection is closing
		}
	}
	return func(ctx context.Context) kmsg.Response {
		defer explanations.Release()
		if silent {
			ctx = c.srv.ctx // a failure must be counted even if the client has left
		}
		for _, b := range pending {
			switch err := b.append.wait(ctx); {
			case err != nil && errors.Is(err, ctx.Err()): // the connection has ended, and the batch may still be stored
				b.answer.ErrorCode = errRequestTimedOut
			case err != nil:
				c.refuseBatch(resp, b.topic, b.answer, err)
			case b.append.offset < 0:
				b.answer.ErrorCode = errDuplicateSequenceNumber
			default:
				b.answer.BaseOffset = b.append.offset
			}
		}
		if silent {
			c.srv.stats.droppedBatches.Add(countRefused(resp))
			return nil
		}
		return resp
	}
}

// countRefused returns the number of batches that resp refuses.
func countRefused(resp *kmsg.ProduceResponse) (n int64) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != errNone && p.ErrorCode != errDuplicateSequenceNumber {
				n++
			}
		}
	}
	return n
}

// pendingBatch is a batch whose answer depends on an append.
type pendingBatch struct {
	topic  string
	answer *kmsg.ProduceResponseTopicPartition
	append *batchAppend
}

// produceBatch queues the batch of one partition. It uses the server's context, because a client
// that wants no response may disconnect as soon as it has sent the request.
func (c *conn) produceBatch(req *kmsg.ProduceRequest, topic string, partition int32, data []byte) (*batchAppend, error) {
	switch {
	case req.Version < 3:
		return nil, batchErrorf(errUnsupportedVersion, "Produce version %d is not supported; configure the client for Kafka 0.11 or later", req.Version)
	case req.Acks < -1 || req.Acks > 1:
		return nil, batchErrorf(errInvalidRequiredAcks, "acks is %d, but must be 0, 1 or -1", req.Acks)
	case req.TransactionID != nil && *req.TransactionID != "":
		return nil, record.ErrTransactional
	}
	name, missing := c.findPartition(topic, partition, catalog.Produce)
	if missing != nil && codeOf(missing) != errUnknownTopicOrPartition {
		return nil, missing
	}
	batch, err := record.Parse(data)
	if errors.Is(err, record.ErrCorrupt) {
		c.observeCorrupt(topic, partition, data)
	}
	if missing != nil && (err != nil || batch.ProducerID < 0) {
		return nil, missing
	}
	if err != nil {
		return nil, err
	}

	// From here on, the producer must learn of an idempotent batch even if it is refused. Otherwise the
	// next batch in flight could be taken for the first, and overtake the retry of this one.
	key := producerKey{topic: topic, partition: partition, role: c.role, id: batch.ProducerID}
	if batch.ProducerID < 0 {
		key.id, key.host = -1, c.host
	}
	p, err := c.srv.producers.acquire(c.holder, key)
	if err != nil {
		if key.id >= 0 {
			c.stopReading(err) // the client resends in order on its next connection
		}
		return nil, err
	}
	defer c.srv.producers.release(p)
	if err := p.observe(&batch); err != nil {
		return nil, err
	}
	if missing != nil {
		return nil, missing
	}
	c.noteTopic(name)
	c.listed.CountIn(int(batch.Count))
	return p.publish(name, c, &batch, len(data))
}

// observeCorrupt keeps a corrupt first batch of an idempotent client from being overtaken before its
// retry. The header is unverified, so it changes nothing about a known producer.
func (c *conn) observeCorrupt(topic string, partition int32, data []byte) {
	batch, ok := record.PeekSequence(data)
	if !ok {
		return
	}
	p, err := c.srv.producers.acquire(c.holder, producerKey{topic: topic, partition: partition, role: c.role, id: batch.ProducerID})
	if err != nil {
		c.stopReading(err)
		return
	}
	defer c.srv.producers.release(p)
	if !p.seen {
		_ = p.observe(&batch) // the first observation cannot fail
	}
}

// refuseBatch records an error and sets it in the answer for a partition.
func (c *conn) refuseBatch(resp *kmsg.ProduceResponse, topic string, answer *kmsg.ProduceResponseTopicPartition, err error) {
	c.refuse("produce", topic, err)
	answer.ErrorCode, answer.ErrorMessage = produceCode(err), new(c.explain(err))
	switch {
	case answer.ErrorCode == errCorruptMessage || answer.ErrorCode == errInvalidRecord:
		c.srv.stats.malformed.Add(1)
	case answer.ErrorCode == errKafkaStorageError && resp.Version < 4: // the client does not know the code
		answer.ErrorCode = errNotLeaderOrFollower
	}
}

// batchError is a refusal that has no counterpart in the core.
type batchError struct {
	code   errorCode
	detail string
}

func batchErrorf(code errorCode, format string, args ...any) error {
	return &batchError{code, fmt.Sprintf(format, args...)}
}

func (e *batchError) Error() string { return e.detail }

// produceCode returns the code for a refused batch.
func produceCode(err error) errorCode {
	if e, ok := errors.AsType[*batchError](err); ok {
		return e.code
	}
	switch {
	case errors.Is(err, record.ErrCorrupt):
		return errCorruptMessage
	case errors.Is(err, record.ErrInvalid):
		return errInvalidRecord
	case errors.Is(err, record.ErrTooLarge):
		return errMessageTooLarge
	case errors.Is(err, record.ErrTransactional):
		return errTransactionalIDAuthorizationFailed
	case errors.Is(err, edge.ErrLimit): // memory is short, so the client should retry
		return errKafkaStorageError
	case errors.Is(err, edge.ErrBadRequest), errors.Is(err, edge.ErrBadMessage): // the topic requires encryption
		return errPolicyViolation
	}
	return codeOf(err)
}

// initProducerID handles InitProducerId, versions 0 to 4. The ID is random, so nothing is stored for
// it, and any client may ask for one. A client that presents its current ID gets a new one, as from
// Kafka.
//
// Deviation: a transactional ID gets TRANSACTIONAL_ID_AUTHORIZATION_FAILED, which clients do not retry.
func (c *conn) initProducerID(_ context.Context, req *kmsg.InitProducerIDRequest) kmsg.Response {
	resp := kmsg.NewPtrInitProducerIDResponse()
	if req.TransactionalID != nil && *req.TransactionalID != "" {
		c.refuse("InitProducerId", "", record.ErrTransactional)
		resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = errTransactionalIDAuthorizationFailed, -1, -1
		return resp
	}
	resp.ProducerID, resp.ProducerEpoch = rand.Int64(), 0
	return resp
}
