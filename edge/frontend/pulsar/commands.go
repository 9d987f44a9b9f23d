package pulsar

import "wayside/wire/pulsarpb"

// commandSpec describes how commands of one type are handled. Handlers run on the reader goroutine,
// and an error from one closes the connection.
type commandSpec struct {
	// handle receives the decoded command.
	handle func(c *pulsarpb.BaseCommand) error
	// scan is used instead of handle for high-volume commands, which have hand-written parsers.
	// cmd is valid until scan returns.
	scan        func(h *consumerHandler, cmd []byte) error
	hasPayload  bool   // followed by an entry; handled by handleSend
	hasResponse bool   // takes a reply slot, which the response releases
	preAuth     bool   // allowed before authentication
	refusal     string // if not empty, why this command closes the connection
}

// Reasons for rejecting a command type.
const (
	refusalBrokerOnly = "is sent only by brokers"
	refusalUnknown    = "is not a known command"
)

// commandFor returns how to handle commands of type t. It must match the table in doc.go.
func (s *session) commandFor(t pulsarpb.BaseCommand_Type) commandSpec {
	switch t {
	case pulsarpb.BaseCommand_CONNECT:
		return commandSpec{handle: s.handleConnect, hasResponse: true, preAuth: true}
	case pulsarpb.BaseCommand_AUTH_RESPONSE:
		return commandSpec{handle: s.handleAuthResponse, hasResponse: true, preAuth: true}
	case pulsarpb.BaseCommand_PING:
		return commandSpec{handle: s.handlePing, hasResponse: true, preAuth: true}
	case pulsarpb.BaseCommand_PONG:
		return commandSpec{handle: func(*pulsarpb.BaseCommand) error { return nil }, preAuth: true}

	case pulsarpb.BaseCommand_LOOKUP:
		return commandSpec{handle: s.handleLookup, hasResponse: true}
	case pulsarpb.BaseCommand_PARTITIONED_METADATA:
		return commandSpec{handle: s.handlePartitionedMetadata, hasResponse: true}
	case pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE:
		return commandSpec{handle: s.topicListCmds.handleGetTopics, hasResponse: true}
	case pulsarpb.BaseCommand_WATCH_TOPIC_LIST:
		return commandSpec{handle: s.topicListCmds.handleWatch, hasResponse: true}
	case pulsarpb.BaseCommand_WATCH_TOPIC_LIST_CLOSE:
		return commandSpec{handle: s.topicListCmds.handleCloseWatch, hasResponse: true}
	case pulsarpb.BaseCommand_GET_SCHEMA:
		return commandSpec{handle: s.handleGetSchema, hasResponse: true}
	case pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA:
		return commandSpec{handle: s.handleGetOrCreateSchema, hasResponse: true}

	case pulsarpb.BaseCommand_PRODUCER:
		return commandSpec{handle: s.producerCmds.handleProducer, hasResponse: true}
	case pulsarpb.BaseCommand_SEND:
		return commandSpec{hasPayload: true}
	case pulsarpb.BaseCommand_CLOSE_PRODUCER:
		return commandSpec{handle: s.producerCmds.handleCloseProducer, hasResponse: true}

	case pulsarpb.BaseCommand_SUBSCRIBE:
		return commandSpec{handle: s.consumerCmds.handleSubscribe, hasResponse: true}
	case pulsarpb.BaseCommand_FLOW:
		return commandSpec{scan: (*consumerHandler).handleFlow}
	case pulsarpb.BaseCommand_ACK:
		return commandSpec{scan: (*consumerHandler).handleAck}
	case pulsarpb.BaseCommand_REDELIVER_UNACKNOWLEDGED_MESSAGES:
		return commandSpec{scan: (*consumerHandler).handleRedeliver}
	case pulsarpb.BaseCommand_UNSUBSCRIBE:
		return commandSpec{handle: s.consumerCmds.handleUnsubscribe, hasResponse: true}
	case pulsarpb.BaseCommand_CLOSE_CONSUMER:
		return commandSpec{handle: s.consumerCmds.handleCloseConsumer, hasResponse: true}
	case pulsarpb.BaseCommand_SEEK:
		return commandSpec{handle: s.consumerCmds.handleSeek, hasResponse: true}
	case pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID:
		return commandSpec{handle: s.consumerCmds.handleLastMessageID, hasResponse: true}
	case pulsarpb.BaseCommand_CONSUMER_STATS:
		return commandSpec{handle: s.consumerCmds.handleConsumerStats, hasResponse: true}
	case pulsarpb.BaseCommand_TC_CLIENT_CONNECT_REQUEST:
		return s.txnCmds.spec(s.txnCmds.handleConnectCoordinator)
	case pulsarpb.BaseCommand_NEW_TXN:
		return s.txnCmds.spec(s.txnCmds.handleNewTxn)
	case pulsarpb.BaseCommand_ADD_PARTITION_TO_TXN:
		return s.txnCmds.spec(s.txnCmds.handleAddPartitions)
	case pulsarpb.BaseCommand_ADD_SUBSCRIPTION_TO_TXN:
		return s.txnCmds.spec(s.txnCmds.handleAddSubscriptions)
	case pulsarpb.BaseCommand_END_TXN:
		return s.txnCmds.spec(s.txnCmds.handleEndTxn)
	case pulsarpb.BaseCommand_END_TXN_ON_PARTITION, pulsarpb.BaseCommand_END_TXN_ON_SUBSCRIPTION:
		return s.txnCmds.spec(s.txnCmds.refuse)

	}

	if _, known := pulsarpb.BaseCommand_Type_name[int32(t)]; known {
		return commandSpec{refusal: refusalBrokerOnly}
	}

	return commandSpec{refusal: refusalUnknown}
}
