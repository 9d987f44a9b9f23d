package sender

import (
	"fmt"
	"math"

	"wayside/uplink/cloud"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// This file is the direction of a bridge from the cloud to the client. The client trusts its broker: it allocates what
// a frame or a partition count announces, and panics on an answer of the wrong type or without an optional field.

// These limit what a standalone client receives.
const (
	maxConsumedEntry = 16 << 20 // bytes
	maxPartitions    = 4096
)

// copyDown passes one command of the cloud to the client, if that expects it. An error ends the connection.
func (b *bridge) copyDown() error {
	cmd, err := b.conn.NextCommand()
	if err != nil {
		return err
	}

	if cmd.GetType() == pulsarpb.BaseCommand_MESSAGE {
		return b.copyMessage(cmd)
	}

	if cmd, err = b.check(cmd); cmd == nil || err != nil {
		return err
	}

	return b.toClient(cmd, nil)
}

func (b *bridge) copyMessage(cmd *pulsarpb.BaseCommand) error {
	b.mu.Lock()
	subscribed := b.subscribed
	b.mu.Unlock()

	switch size := b.conn.Reader.Left(); {
	case !subscribed || size == 0:
		return fmt.Errorf("a MESSAGE without a consumer or an entry: %w", wire.ErrMalformed)
	case size > maxConsumedEntry:
		return fmt.Errorf("an entry of %d bytes: %w", size, wire.ErrTooLarge)
	}

	entry := make([]byte, b.conn.Reader.Left())
	if err := b.conn.Reader.ReadBody(entry); err != nil {
		return err
	}

	return b.toClient(cmd, entry)
}

// check records what the client would not report, and returns the command for the client, or nil.
func (b *bridge) check(cmd *pulsarpb.BaseCommand) (*pulsarpb.BaseCommand, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	id, isAnswer := answeredRequest(cmd)
	if q, pending := b.requests[id]; isAnswer && pending {
		delete(b.requests, id)
		return b.checkAnswerLocked(q, cmd)
	}

	if cmd.GetType() == pulsarpb.BaseCommand_SEND_RECEIPT && b.sends > 0 {
		b.setSendsLocked(b.sends - 1)
	} else if err := b.conn.CountUnsolicited(); err != nil {
		return nil, err
	}

	return b.checkNoticeLocked(cmd)
}

// answeredRequest returns the ID of the request that cmd answers.
func answeredRequest(cmd *pulsarpb.BaseCommand) (id uint64, isAnswer bool) {
	switch cmd.GetType() {
	case pulsarpb.BaseCommand_SUCCESS:
		return cmd.Success.GetRequestId(), true
	case pulsarpb.BaseCommand_ERROR:
		return cmd.Error.GetRequestId(), true
	case pulsarpb.BaseCommand_LOOKUP_RESPONSE:
		return cmd.LookupTopicResponse.GetRequestId(), true
	case pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE:
		return cmd.PartitionMetadataResponse.GetRequestId(), true
	case pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA_RESPONSE:
		return cmd.GetOrCreateSchemaResponse.GetRequestId(), true
	case pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID_RESPONSE:
		return cmd.GetLastMessageIdResponse.GetRequestId(), true
	case pulsarpb.BaseCommand_PRODUCER_SUCCESS:
		// Only a producer that waits for exclusive access is ever not ready. The client would wait without a timeout.
		return cmd.ProducerSuccess.GetRequestId(), cmd.ProducerSuccess.GetProducerReady()
	}

	return 0, false
}

// checkAnswerLocked is check for the answer to q.
func (b *bridge) checkAnswerLocked(q request, cmd *pulsarpb.BaseCommand) (*pulsarpb.BaseCommand, error) {
	lookup := cmd.GetLookupTopicResponse()
	isLookup := q.answer == pulsarpb.BaseCommand_LOOKUP_RESPONSE ||
		q.answer == pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE

	switch kind := cmd.GetType(); {
	case kind == pulsarpb.BaseCommand_ERROR:
		answer := b.client.pool.RequestError(cmd.Error.GetError(), cmd.Error.GetMessage())
		cmd.Error.Message = new(answer.Message)
		b.failRequestLocked(q, answer)
	case kind == pulsarpb.BaseCommand_LOOKUP_RESPONSE && isLookup &&
		lookup.GetResponse() == pulsarpb.CommandLookupTopicResponse_Failed:
		// A Pulsar proxy also answers PARTITIONED_METADATA in this way.
		lookup.Message = b.failLookup(q.topic, lookup.GetError(), lookup.GetMessage())
	case kind != q.answer:
		return nil, fmt.Errorf("%v instead of %v: %w", kind, q.answer, wire.ErrMalformed)
	case kind == pulsarpb.BaseCommand_LOOKUP_RESPONSE:
		return b.redirectToRelay(lookup)
	case kind == pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE:
		return cmd, b.checkPartitions(q.topic, cmd.PartitionMetadataResponse)
	case kind == pulsarpb.BaseCommand_PRODUCER_SUCCESS:
		b.acceptProducerLocked(q, cmd.ProducerSuccess)
	case kind == pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA_RESPONSE:
		b.checkSchemaLocked(q, cmd.GetOrCreateSchemaResponse)
	}

	return cmd, nil
}

func (b *bridge) acceptProducerLocked(q request, r *pulsarpb.CommandProducerSuccess) {
	if q.schema == nil {
		r.SchemaVersion = nil
	}

	pr := b.producers[q.producerID]
	if pr == nil {
		return
	}

	if len(r.GetSchemaVersion()) > 0 {
		pr.setSchemaVersion(q.schema, r.GetSchemaVersion())
	}

	pr.accepted.Store(&acceptance{b.conn.Socket(), r.GetLastSequenceId()})
}

func (b *bridge) checkSchemaLocked(q request, r *pulsarpb.CommandGetOrCreateSchemaResponse) {
	if r.ErrorCode != nil {
		answer := b.client.pool.SchemaError(r.GetErrorMessage())
		r.ErrorMessage = new(answer.Message)
		b.failSchemaLocked(q, answer)

		return
	}

	for pr := range b.awaitingSchemaLocked(q) {
		pr.setSchemaVersion(q.schema, r.GetSchemaVersion())
	}
}

// failRequestLocked records an error that ends q.
func (b *bridge) failRequestLocked(q request, answer *cloud.Error) {
	switch q.answer {
	case pulsarpb.BaseCommand_LOOKUP_RESPONSE, pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE:
		b.client.calls.failLookup(q.topic, answer)
	case pulsarpb.BaseCommand_PRODUCER_SUCCESS:
		if pr := b.producers[q.producerID]; pr != nil {
			b.client.calls.failProducer(pr, answer)
		}

		delete(b.producers, q.producerID)
	case pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA_RESPONSE:
		answer.Message = answer.Error()
		answer.Stage = cloud.StageSchema
		b.failSchemaLocked(q, answer)
	}
}

func (b *bridge) failSchemaLocked(q request, answer *cloud.Error) {
	for _, out := range b.awaitingSchemaLocked(q) {
		out.schemaAnswer.Store(answer)
	}
}

// awaitingSchemaLocked returns the sends that may wait for the answer to a GET_OR_CREATE_SCHEMA, which names no
// producer.
func (b *bridge) awaitingSchemaLocked(q request) map[*Producer]*outgoing {
	sends := map[*Producer]*outgoing{}
	for _, pr := range b.producers {
		if pr == nil || pr.opts.Topic != q.topic {
			continue
		}

		if out := pr.outgoing.Load(); out != nil && isSchema(out.Schema, q.schema) {
			sends[pr] = out
		}
	}

	return sends
}

// failLookup records the answer in a failed response to either kind of lookup. It returns the message for the client.
func (b *bridge) failLookup(topic string, code pulsarpb.ServerError, message string) *string {
	answer := b.client.pool.RequestError(code, message)
	b.client.calls.failLookup(topic, lookupError{answer})

	// The client then closes its connection, so this is the cause of whatever else fails on it.
	if code == pulsarpb.ServerError_ServiceNotReady {
		b.client.pool.setHint(*answer)
	}

	return new(answer.Message)
}

// redirectToRelay returns a lookup response in which the broker is an alias behind the relay.
func (b *bridge) redirectToRelay(r *pulsarpb.CommandLookupTopicResponse) (*pulsarpb.BaseCommand, error) {
	address, err := b.client.pool.AdvertisedAddress(r, b.client.host)
	if err != nil {
		return nil, &cloud.Error{Cause: cloud.Unreachable, Message: err.Error()}
	}

	return wire.Wrap(&pulsarpb.CommandLookupTopicResponse{
		RequestId:              r.RequestId,
		Response:               r.GetResponse().Enum(),
		Authoritative:          r.Authoritative,
		BrokerServiceUrl:       new(b.relay.alias(address)),
		ProxyThroughServiceUrl: new(true),
	}), nil
}

// checkPartitions edits the response to a PARTITIONED_METADATA request. If the topic has partitions, it makes the call
// of a pool's client fail with their number, because the client would open a producer on each.
func (b *bridge) checkPartitions(topic string, r *pulsarpb.CommandPartitionedTopicMetadataResponse) error {
	n := r.GetPartitions()

	switch {
	case r.Error != nil || r.GetResponse() == pulsarpb.CommandPartitionedTopicMetadataResponse_Failed:
		r.Error = r.GetError().Enum()
		r.Message = b.failLookup(topic, r.GetError(), r.GetMessage())
	case n > math.MaxInt32 || (n > maxPartitions && b.client.isStandalone):
		return fmt.Errorf("a topic with %d partitions: %w", n, wire.ErrTooLarge)
	case n > 0 && !b.client.isStandalone:
		b.client.calls.failLookup(topic, partitionedError(n))
		r.Error = pulsarpb.ServerError_NotAllowedError.Enum()
	}

	return nil
}

// checkNoticeLocked is check for a command that answers no request. It removes the topic's next owner (PIP-307), so
// that the client looks that up.
func (b *bridge) checkNoticeLocked(cmd *pulsarpb.BaseCommand) (*pulsarpb.BaseCommand, error) {
	passes := false

	switch cmd.GetType() {
	case pulsarpb.BaseCommand_SEND_RECEIPT:
		pr, open := b.producers[cmd.SendReceipt.GetProducerId()]
		passes = open && (pr == nil || pr.ctx.Err() == nil) // see closeGrace
	case pulsarpb.BaseCommand_SEND_ERROR:
		var pr *Producer
		answer := b.client.pool.SendError(cmd.SendError)
		cmd.SendError.Message = new(answer.Message)
		if pr, passes = b.producers[cmd.SendError.GetProducerId()]; pr != nil {
			pr.onSendError(answer)
		}
	case pulsarpb.BaseCommand_CLOSE_PRODUCER:
		_, passes = b.producers[cmd.CloseProducer.GetProducerId()]
		cmd.CloseProducer.AssignedBrokerServiceUrl = nil
		cmd.CloseProducer.AssignedBrokerServiceUrlTls = nil
	case pulsarpb.BaseCommand_CLOSE_CONSUMER:
		passes = b.subscribed
		cmd.CloseConsumer.AssignedBrokerServiceUrl = nil
		cmd.CloseConsumer.AssignedBrokerServiceUrlTls = nil
	case pulsarpb.BaseCommand_TOPIC_MIGRATED:
		return b.onMigratedLocked(cmd.TopicMigrated)
	}

	if !passes {
		return nil, nil
	}

	return cmd, nil
}

// onMigratedLocked fails the producer of a topic that has moved to another cluster (PIP-188). The client must not
// learn of that, because it would dial the cluster itself. Pulsar sends the notice to an open producer, and instead of
// the answer to a PRODUCER.
func (b *bridge) onMigratedLocked(notice *pulsarpb.CommandTopicMigrated) (*pulsarpb.BaseCommand, error) {
	answer := b.client.pool.MigrationError(notice)
	if notice.GetResourceType() != pulsarpb.CommandTopicMigrated_Producer {
		return nil, answer
	}

	for id, q := range b.requests {
		if q.answer == pulsarpb.BaseCommand_PRODUCER_SUCCESS && q.producerID == notice.GetResourceId() {
			delete(b.requests, id)
			b.failRequestLocked(q, answer)

			return wire.Wrap(&pulsarpb.CommandError{
				RequestId: &id, Error: pulsarpb.ServerError_NotAllowedError.Enum(), Message: new(answer.Error()),
			}), nil
		}
	}

	if pr := b.producers[notice.GetResourceId()]; pr != nil {
		pr.fail(answer)
	}

	return nil, nil
}
