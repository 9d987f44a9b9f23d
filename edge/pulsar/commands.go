package pulsar

import "wayside/wire/pulsarpb"

// commandSpec describes how commands of one type are handled. Handlers run on the reader goroutine,
// and an error from one closes the connection.
type commandSpec struct {
	// handle receives the decoded command.
	handle func(s *session, c *pulsarpb.BaseCommand) error
	// scan is used instead of handle for high-volume commands, which are parsed without allocating.
	// cmd is valid until scan returns.
	scan        func(s *session, cmd []byte) error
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
func commandFor(t pulsarpb.BaseCommand_Type) commandSpec {
	switch t {
	case pulsarpb.BaseCommand_CONNECT:
		return commandSpec{handle: (*session).handleConnect, hasResponse: true, preAuth: true}
	case pulsarpb.BaseCommand_AUTH_RESPONSE:
		return commandSpec{handle: (*session).handleAuthResponse, hasResponse: true, preAuth: true}
	case pulsarpb.BaseCommand_PING:
		return commandSpec{handle: (*session).handlePing, hasResponse: true, preAuth: true}
	case pulsarpb.BaseCommand_PONG:
		return commandSpec{handle: (*session).handlePong, preAuth: true}

	case pulsarpb.BaseCommand_LOOKUP:
		return commandSpec{handle: (*session).handleLookup, hasResponse: true}
	case pulsarpb.BaseCommand_PARTITIONED_METADATA:
		return commandSpec{handle: (*session).handlePartitionedMetadata, hasResponse: true}
	case pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE:
		return commandSpec{handle: (*session).handleGetTopics, hasResponse: true}
	case pulsarpb.BaseCommand_WATCH_TOPIC_LIST:
		return commandSpec{handle: (*session).handleWatch, hasResponse: true}
	case pulsarpb.BaseCommand_WATCH_TOPIC_LIST_CLOSE:
		return commandSpec{handle: (*session).handleCloseWatch, hasResponse: true}
	case pulsarpb.BaseCommand_GET_SCHEMA:
		return commandSpec{handle: (*session).handleGetSchema, hasResponse: true}
	case pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA:
		return commandSpec{handle: (*session).handleGetOrCreateSchema, hasResponse: true}

	case pulsarpb.BaseCommand_PRODUCER:
		return commandSpec{handle: (*session).handleProducer, hasResponse: true}
	case pulsarpb.BaseCommand_SEND:
		return commandSpec{hasPayload: true}
	case pulsarpb.BaseCommand_CLOSE_PRODUCER:
		return commandSpec{handle: (*session).handleCloseProducer, hasResponse: true}

	case pulsarpb.BaseCommand_SUBSCRIBE:
		return commandSpec{handle: (*session).handleSubscribe, hasResponse: true}
	case pulsarpb.BaseCommand_FLOW:
		return commandSpec{scan: (*session).handleFlow}
	case pulsarpb.BaseCommand_ACK:
		return commandSpec{scan: (*session).handleAck}
	case pulsarpb.BaseCommand_REDELIVER_UNACKNOWLEDGED_MESSAGES:
		return commandSpec{scan: (*session).handleRedeliver}
	case pulsarpb.BaseCommand_UNSUBSCRIBE:
		return commandSpec{handle: (*session).handleUnsubscribe, hasResponse: true}
	case pulsarpb.BaseCommand_CLOSE_CONSUMER:
		return commandSpec{handle: (*session).handleCloseConsumer, hasResponse: true}
	case pulsarpb.BaseCommand_SEEK:
		return commandSpec{handle: (*session).handleSeek, hasResponse: true}
	case pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID:
		return commandSpec{handle: (*session).handleLastMessageID, hasResponse: true}
	case pulsarpb.BaseCommand_CONSUMER_STATS:
		return commandSpec{handle: (*session).handleConsumerStats, hasResponse: true}
	}
	return transaction(t)
}

func transaction(t pulsarpb.BaseCommand_Type) commandSpec {
	switch t {
	case pulsarpb.BaseCommand_TC_CLIENT_CONNECT_REQUEST:
		return commandSpec{handle: (*session).handleConnectCoordinator, hasResponse: true}
	case pulsarpb.BaseCommand_NEW_TXN:
		return commandSpec{handle: (*session).handleNewTxn, hasResponse: true}
	case pulsarpb.BaseCommand_ADD_PARTITION_TO_TXN:
		return commandSpec{handle: (*session).handleAddPartitions, hasResponse: true}
	case pulsarpb.BaseCommand_ADD_SUBSCRIPTION_TO_TXN:
		return commandSpec{handle: (*session).handleAddSubscriptions, hasResponse: true}
	case pulsarpb.BaseCommand_END_TXN:
		return commandSpec{handle: (*session).handleEndTxn, hasResponse: true}
	}
	return refused(t)
}

func refused(t pulsarpb.BaseCommand_Type) commandSpec {
	switch t {
	case pulsarpb.BaseCommand_END_TXN_ON_PARTITION, pulsarpb.BaseCommand_END_TXN_ON_SUBSCRIPTION:
		return commandSpec{handle: (*session).refuseBrokerCommand, hasResponse: true}

	case pulsarpb.BaseCommand_CONNECTED, pulsarpb.BaseCommand_SEND_RECEIPT, pulsarpb.BaseCommand_SEND_ERROR,
		pulsarpb.BaseCommand_MESSAGE, pulsarpb.BaseCommand_SUCCESS, pulsarpb.BaseCommand_ERROR,
		pulsarpb.BaseCommand_PRODUCER_SUCCESS, pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE,
		pulsarpb.BaseCommand_LOOKUP_RESPONSE, pulsarpb.BaseCommand_CONSUMER_STATS_RESPONSE,
		pulsarpb.BaseCommand_REACHED_END_OF_TOPIC, pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID_RESPONSE,
		pulsarpb.BaseCommand_ACTIVE_CONSUMER_CHANGE, pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE_RESPONSE,
		pulsarpb.BaseCommand_GET_SCHEMA_RESPONSE, pulsarpb.BaseCommand_AUTH_CHALLENGE,
		pulsarpb.BaseCommand_ACK_RESPONSE, pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA_RESPONSE,
		pulsarpb.BaseCommand_NEW_TXN_RESPONSE, pulsarpb.BaseCommand_ADD_PARTITION_TO_TXN_RESPONSE,
		pulsarpb.BaseCommand_ADD_SUBSCRIPTION_TO_TXN_RESPONSE, pulsarpb.BaseCommand_END_TXN_RESPONSE,
		pulsarpb.BaseCommand_END_TXN_ON_PARTITION_RESPONSE, pulsarpb.BaseCommand_END_TXN_ON_SUBSCRIPTION_RESPONSE,
		pulsarpb.BaseCommand_TC_CLIENT_CONNECT_RESPONSE, pulsarpb.BaseCommand_WATCH_TOPIC_LIST_SUCCESS,
		pulsarpb.BaseCommand_WATCH_TOPIC_UPDATE, pulsarpb.BaseCommand_TOPIC_MIGRATED:
		return commandSpec{refusal: refusalBrokerOnly}
	}
	return commandSpec{refusal: refusalUnknown}
}
