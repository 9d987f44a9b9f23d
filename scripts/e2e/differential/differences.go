package main

import "slices"

// Patterns that several differences share.
const (
	anyMessages = `(MESSAGE [^;]*(; )?)*`
	anyStats    = `CONSUMER_STATS_RESPONSE .*`
)

// differences returns all known differences. The causes name classes of Apache Pulsar 4.0.7.
func differences() []difference {
	return slices.Concat(ofSessions(), ofLookups(), ofProducers(), ofMessages(), ofSubscriptions(), ofSeeks(), ofOperations(), ofFeatures())
}

func ofSessions() []difference {
	return []difference{
		{name: "replication by position", kind: deliberate,
			pulsar: `CONNECTED .*supports_repl_dedup_by_lid_and_eid:true.*`, wayside: `CONNECTED .*`,
			cause: "ServerCnx announces deduplication of replicated messages by position; Wayside has no geo-replication"},
		{name: "stats of an unknown consumer", kind: deliberate, programs: "stats-unknown-consumer",
			pulsar: `closed`, wayside: ``,
			cause: "ServerCnx.handleConsumerStats throws a NullPointerException and closes the connection; Wayside responds with an error"},
		{name: "stats of an unknown consumer, response", kind: deliberate, programs: "stats-unknown-consumer",
			pulsar: ``, wayside: `CONSUMER_STATS_RESPONSE {request_id:1 error_code:ConsumerNotFound error_message:<text>}|PONG {}`,
			cause: "Wayside's response in the previous case; the connection stays open"},
	}
}

func ofLookups() []difference {
	return []difference{
		{name: "unknown listener", kind: deliberate, programs: "lookup-listener",
			pulsar: `LOOKUP_RESPONSE {response:Failed request_id:1 error:ServiceNotReady message:<text>}`, wayside: `LOOKUP_RESPONSE {brokerServiceUrl:<text> response:Connect .*`,
			cause: "TopicLookupBase rejects an unknown listener with a code that makes clients disconnect; Wayside ignores the name"},
		{name: "base of a partitioned topic", kind: deliberate, programs: "partitioned-base",
			pulsar: `PRODUCER_SUCCESS .*|SUCCESS .*`, wayside: ``,
			cause: "BrokerService creates a non-partitioned topic with the same name; Wayside rejects it, as Pulsar 4.1 does"},
		{name: "base of a partitioned topic, response", kind: deliberate, programs: "partitioned-base",
			pulsar: ``, wayside: `ERROR {request_id:\d error:NotAllowedError message:<text>}`,
			cause: "Wayside's response in the previous case"},
		{name: "missing namespace", kind: deliberate, programs: "namespace-missing",
			pulsar: `ERROR {request_id:\d error:ServiceNotReady message:<text>}`, wayside: `ERROR {request_id:\d error:TopicNotFound message:<text>}`,
			cause: "BrokerService finds no owner for the bundle, so clients retry forever; Wayside reports that the topic does not exist"},
		{name: "topics of a missing tenant", kind: deliberate, programs: "topics-missing-namespace",
			pulsar: `ERROR {request_id:2 error:MetadataError message:<text>}`, wayside: `GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:2 filtered:false topics_hash:"00000000" changed:true}`,
			cause: "NamespaceService fails to list non-persistent topics without namespace policies, but returns an empty list in mode PERSISTENT; Wayside always returns an empty list"},
		{name: "topics of an invalid namespace", kind: deliberate, programs: "topics-bad-namespace",
			pulsar: `closed`, wayside: ``,
			cause: "NamespaceName.get throws in ServerCnx.handleGetTopicsOfNamespace, which closes the connection; Wayside responds with an error"},
		{name: "topics of an invalid namespace, response", kind: deliberate, programs: "topics-bad-namespace",
			pulsar: ``, wayside: `ERROR {request_id:1 error:MetadataError message:<text>}`,
			cause: "Wayside's response in the previous case"},
		{name: "invalid topic pattern", kind: deliberate, programs: "topics-bad-pattern",
			pulsar: `ERROR {request_id:2 error:MetadataError message:<text>}`, wayside: `GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:2 filtered:false .*`,
			cause: "TopicList uses the Java client's regular expression syntax; Wayside uses Go's, and leaves patterns that it cannot compile to the client"},
	}
}

func ofProducers() []difference {
	return []difference{
		{name: "empty producer name", kind: deliberate, programs: "producer-empty-name",
			pulsar: `PRODUCER_SUCCESS {request_id:1 producer_name:"" .*`, wayside: `PRODUCER_SUCCESS {request_id:1 producer_name:<generated> .*`,
			cause: "ServerCnx accepts an empty name; Wayside generates one, because clients that send an empty name would collide"},
		{name: "fenced producer is notified", kind: deliberate, programs: "access-fencing*",
			pulsar: ``, wayside: `CLOSE_PRODUCER {producer_id:\d request_id:-1}`,
			cause: "AbstractTopic removes fenced producers silently, so their next SEND closes the connection; Wayside sends CLOSE_PRODUCER"},
		{name: "created before the cancellation", kind: deliberate, programs: "*-cancelled", rare: true,
			pulsar: `SUCCESS {request_id:2}`, wayside: `(PRODUCER_)?SUCCESS {request_id:1.*}; SUCCESS {request_id:2}`,
			cause: "ServerCnx loads a new topic asynchronously and keeps reading; Wayside may create the producer or consumer before it reads the close"},
		{name: "epoch of a closed waiting producer", kind: deliberate, programs: "access-wait-given-up",
			pulsar: `PRODUCER_SUCCESS .* topic_epoch:2 producer_ready:true}`, wayside: `PRODUCER_SUCCESS .* topic_epoch:1 producer_ready:true}`,
			cause: "ServerCnx.handleCloseProducer leaves a waiting producer in AbstractTopic's queue, where it later consumes an epoch; Wayside removes it"},
		{name: "retried while in flight", kind: deliberate, programs: "dedup-pipelined",
			pulsar: `SEND_ERROR of m0 {producer_id:1 sequence_id:0 error:PersistenceError message:<text>}; SEND_RECEIPT of m0x .*`, wayside: `SEND_RECEIPT of m0 .*; SEND_RECEIPT of m0x {producer_id:1 sequence_id:0 message_id:none}; SEND_RECEIPT of m1 .*`,
			cause: "MessageDeduplication cannot decide until the first write completes, and its error overtakes that receipt; Wayside responds in order"},
		{name: "retried while in flight, labels", kind: deliberate, programs: "dedup-pipelined",
			pulsar: `MESSAGE m0x altered .*`, wayside: `MESSAGE m0 .*`,
			cause: "the overtaking error in the previous case makes this test attribute the first receipt to the second SEND"},
		{name: "repeated chunk", kind: deliberate, programs: "dedup-chunks",
			pulsar: `SEND_RECEIPT of c0x {producer_id:1 sequence_id:3 message_id:c0x}`, wayside: `SEND_RECEIPT of c0x {producer_id:1 sequence_id:3 message_id:none}`,
			cause: "MessageDeduplication checks only last chunks and stores the others again; Wayside deduplicates every chunk"},
		{name: "repeated chunk, delivered", kind: deliberate, programs: "dedup-chunks",
			pulsar: `.*MESSAGE c0x .*`, wayside: `MESSAGE m0 [^;]*; MESSAGE c0 [^;]*; MESSAGE c1 [^;]*; MESSAGE m4 [^;]*`,
			cause: "the duplicate that Pulsar stored in the previous case"},
	}
}

func ofMessages() []difference {
	const refused = `SEND_ERROR of m0 {producer_id:1 sequence_id:0 error:MetadataError message:<text>}`
	return []difference{
		{name: "malformed metadata", kind: deliberate, programs: "send-*-metadata",
			pulsar: `SEND_RECEIPT of m0 {producer_id:1 sequence_id:0 message_id:m0}`, wayside: refused,
			cause: "PersistentTopic stores the entry without parsing it, and dispatchers skip it; Wayside rejects it"},
		{name: "empty entry", kind: deliberate, programs: "send-nothing",
			pulsar: `closed`, wayside: ``,
			cause: "Commands.parseMessageMetadata reads past the end in ServerCnx.handleSend, which closes the connection; Wayside responds with an error"},
		{name: "empty entry, later steps", kind: deliberate, programs: "send-nothing",
			pulsar: ``, wayside: refused + `|SEND_RECEIPT of m1 .*|MESSAGE m1 .*`,
			cause: "Wayside's connection stays open in the previous case"},
		{name: "highest sequence below the first", kind: deliberate, programs: "send-sequences",
			pulsar: `SEND_RECEIPT of m3 {producer_id:1 sequence_id:20 message_id:m3}`, wayside: `SEND_RECEIPT of m3 {producer_id:1 sequence_id:20 message_id:m3 highest_sequence_id:7}`,
			cause: "Producer.publishMessage ignores such a highest_sequence_id; Wayside echoes it in the receipt"},
		{name: "messages counted by the command", kind: deliberate, programs: "send-fields",
			pulsar: `200 subscriptions/s/msgBacklog=5 msgInCounter=11`, wayside: `200 subscriptions/s/msgBacklog=5 msgInCounter=5`,
			cause: "Producer counts the SEND's num_messages; Wayside counts by the metadata, which both brokers use for dispatch"},
		{name: "as many entries as permits", kind: deliberate, programs: "send-batches-few-permits",
			pulsar: `MESSAGE b0 .*; MESSAGE b1 .*; MESSAGE m0 .*|`, wayside: `MESSAGE (b0|b1|m0) [^;]*`,
			cause: "PersistentDispatcherSingleActiveConsumer sends one entry per permit, whatever its batch size; Wayside stops when the permits are used up"},
		{name: "permit overflow", kind: deliberate, programs: "permits-large",
			pulsar: ``, wayside: `MESSAGE m0 .*`,
			cause: "Consumer.messagePermits overflows to a negative number; Wayside saturates"},
		{name: "permit overflow, stats", kind: deliberate, programs: "permits-large",
			pulsar: `.*availablePermits:-2 .*`, wayside: `.*availablePermits:\d+ .*`,
			cause: "the permits in the previous case"},
		{name: "chunk without a first chunk", kind: deliberate, programs: "shared-chunk-without-first",
			pulsar: ``, wayside: `MESSAGE (c1|m0) .*`,
			cause: "SharedConsumerAssignor finds no owner and requeues it forever, which blocks later entries; Wayside assigns it to the next consumer"},
	}
}

func ofSubscriptions() []difference {
	return []difference{
		{name: "standby notified before SUCCESS", kind: deliberate, programs: "*",
			pulsar: `ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:false}; SUCCESS {request_id:\d}`, wayside: `SUCCESS {request_id:\d}; ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:false}`,
			cause: "AbstractDispatcherSingleActiveConsumer.addConsumer notifies before ServerCnx responds; Wayside responds first, because older clients ignore notifications for unknown consumers"},
		{name: "redelivery count of a partly acknowledged batch", kind: deliberate, programs: "parts-count",
			pulsar: `MESSAGE b0 {consumer_id:1 message_id:self/partition -1 redelivery_count:1 ack_set:\[988\]}`, wayside: `MESSAGE b0 {consumer_id:1 message_id:self/partition -1 redelivery_count:3 ack_set:\[988\]}`,
			cause: "PersistentSubscription.acknowledgeMessage resets the count on any ack of the entry; Wayside keeps it until the whole batch is acknowledged"},
	}
}

func ofSeeks() []difference {
	return []difference{
		{name: "standby after a seek", kind: deliberate, programs: "failover-seek-standby",
			pulsar: `SUCCESS {request_id:2}`, wayside: `SUCCESS {request_id:2}; ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:true}`,
			cause: "AbstractDispatcherSingleActiveConsumer picks no active consumer until one subscribes, so the subscription can stall; Wayside picks one after the failover delay"},
		{name: "resubscribed before CLOSE_CONSUMER", kind: deliberate, programs: "seek-then-subscribe", rare: true,
			pulsar: `CLOSE_CONSUMER .*; SUCCESS {request_id:3}; SUCCESS {request_id:2}`, wayside: `(SUCCESS {request_id:3}; )?CLOSE_CONSUMER .*; SUCCESS {request_id:2}(; SUCCESS {request_id:3})?`,
			cause: "ServerCnx closes consumers while it handles SEEK; Wayside closes them asynchronously, and SUBSCRIBE for an existing ID succeeds at once. Real clients wait for CLOSE_CONSUMER"},
		{name: "backlog after a seek, estimated", kind: deliberate, programs: "seek-shared",
			pulsar: anyStats + `msgBacklog:4 .*`, wayside: anyStats + `msgBacklog:5 .*`,
			cause: "ManagedCursorImpl's estimate after a reset omits individually acknowledged entries; Wayside counts exactly"},
		{name: "batch ack set survives a seek", kind: deliberate, programs: "seek-parts-*",
			pulsar: `.*MESSAGE b0 [^;]*ack_set:\[28\].*`, wayside: anyMessages,
			cause: "ManagedCursorImpl.internalResetCursor clears ack sets only before the new position, so some messages are not redelivered; Wayside clears all"},
		{name: "batch ack set survives a seek, stats", kind: deliberate, programs: "seek-parts-*",
			pulsar: anyStats, wayside: anyStats,
			cause: "the permits and messages in the previous case"},
	}
}

func ofOperations() []difference {
	return []difference{
		{name: "end of a topic", kind: deliberate, programs: "terminate",
			pulsar: `REACHED_END_OF_TOPIC {consumer_id:1}`, wayside: ``,
			cause: "PersistentSubscription notifies all clients; Wayside notifies only Java clients, because the Go and C++ clients disconnect on this command"},
		{name: "unload closes the ledger", kind: deliberate, programs: "last-id-unloaded",
			pulsar: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none.*|`, wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:m1.*|MESSAGE m0 .*; MESSAGE m1 .*`,
			cause: "ManagedLedgerImpl opens a new ledger on each load and deletes the acknowledged one; Wayside keeps acknowledged data for readers and seeks while there is space"},
		{name: "position in a deleted ledger", kind: deliberate, programs: "last-id-trimmed",
			pulsar: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none.*mark_delete_position:m1}`, wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none.*mark_delete_position:before the first}`,
			cause: "ManagedCursorImpl leaves a deleted ledger on its next update; Wayside's cursor moves to the next ledger immediately"},
		{name: "redelivery counts survive an unload", kind: deliberate, programs: "unload",
			pulsar: `MESSAGE m0 {consumer_id:1 message_id:self/partition -1}; .*`, wayside: `MESSAGE m0 {consumer_id:1 message_id:self/partition -1 redelivery_count:1}; .*`,
			cause: "RedeliveryTracker is in memory; Wayside persists the counts"},
	}
}
