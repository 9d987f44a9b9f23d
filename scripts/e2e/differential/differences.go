package main

import "slices"

// Patterns that several differences share.
const (
	anyMessages = `(MESSAGE [^;]*(; )?)*`
	anyStats    = `CONSUMER_STATS_RESPONSE .*`
)

// differences returns all known differences. The causes name classes of Apache Pulsar 4.0.7.
func differences() []difference {
	return slices.Concat(connectionDifferences(), lookupDifferences(), producerDifferences(), messageDifferences(),
		subscriptionDifferences(), seekDifferences(), adminDifferences(), featureDifferences(), restDifferences())
}

func connectionDifferences() []difference {
	return []difference{
		{name: "replication by position", kind: deliberate,
			pulsar: `CONNECTED .*supports_repl_dedup_by_lid_and_eid:true.*`, wayside: `CONNECTED .*`,
			cause: "ServerCnx announces deduplication of replicated messages by position; Wayside has no geo-replication"},
		{name: "stats of an unknown consumer", kind: deliberate, scenarios: "stats-unknown-consumer",
			pulsar: `closed`, wayside: ``,
			cause: "ServerCnx.handleConsumerStats throws a NullPointerException and closes the connection; Wayside responds with an error"},
		{
			name:      "stats of an unknown consumer, response",
			kind:      deliberate,
			scenarios: "stats-unknown-consumer",
			pulsar:    ``,
			wayside:   `CONSUMER_STATS_RESPONSE {request_id:1 error_code:ConsumerNotFound error_message:<text>}|PONG {}`,
			cause:     "Wayside's response in the previous case; the connection stays open",
		},
	}
}

func lookupDifferences() []difference {
	return []difference{
		{
			name:      "unknown listener",
			kind:      deliberate,
			scenarios: "lookup-listener",
			pulsar:    `LOOKUP_RESPONSE {response:Failed request_id:1 error:ServiceNotReady message:<text>}`,
			wayside:   `LOOKUP_RESPONSE {brokerServiceUrl:<text> response:Connect .*`,
			cause:     "TopicLookupBase rejects an unknown listener with a code that makes clients disconnect; Wayside ignores the name",
		},
		{name: "base of a partitioned topic", kind: deliberate, scenarios: "partitioned-base",
			pulsar: `PRODUCER_SUCCESS .*|SUCCESS .*`, wayside: ``,
			cause: "BrokerService creates a non-partitioned topic with the same name; Wayside rejects it, as Pulsar 4.1 does"},
		{name: "base of a partitioned topic, response", kind: deliberate, scenarios: "partitioned-base",
			pulsar: ``, wayside: `ERROR {request_id:\d error:NotAllowedError message:<text>}`,
			cause: "Wayside's response in the previous case"},
		{
			name:      "missing namespace",
			kind:      deliberate,
			scenarios: "namespace-missing",
			pulsar:    `ERROR {request_id:\d error:ServiceNotReady message:<text>}`,
			wayside:   `ERROR {request_id:\d error:TopicNotFound message:<text>}`,
			cause:     "BrokerService finds no owner for the bundle, so clients retry forever; Wayside reports that the topic does not exist",
		},
		{
			name:      "topics of a missing tenant",
			kind:      deliberate,
			scenarios: "topics-missing-namespace",
			pulsar:    `ERROR {request_id:2 error:MetadataError message:<text>}`,
			wayside:   `GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:2 filtered:false topics_hash:"00000000" changed:true}`,
			cause:     "NamespaceService fails to list non-persistent topics without namespace policies, but returns an empty list in mode PERSISTENT; Wayside always returns an empty list",
		},
		{name: "topics of an invalid namespace", kind: deliberate, scenarios: "topics-bad-namespace",
			pulsar: `closed`, wayside: ``,
			cause: "NamespaceName.get throws in ServerCnx.handleGetTopicsOfNamespace, which closes the connection; Wayside responds with an error"},
		{name: "topics of an invalid namespace, response", kind: deliberate, scenarios: "topics-bad-namespace",
			pulsar: ``, wayside: `ERROR {request_id:1 error:MetadataError message:<text>}`,
			cause: "Wayside's response in the previous case"},
		{
			name:      "invalid topic pattern",
			kind:      deliberate,
			scenarios: "topics-bad-pattern",
			pulsar:    `ERROR {request_id:2 error:MetadataError message:<text>}`,
			wayside:   `GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:2 filtered:false .*`,
			cause:     "TopicList uses the Java client's regular expression syntax; Wayside uses Go's, and leaves patterns that it cannot compile to the client",
		},
	}
}

func producerDifferences() []difference {
	return []difference{
		{
			name:      "empty producer name",
			kind:      deliberate,
			scenarios: "producer-empty-name",
			pulsar:    `PRODUCER_SUCCESS {request_id:1 producer_name:"" .*`,
			wayside:   `PRODUCER_SUCCESS {request_id:1 producer_name:<generated> .*`,
			cause:     "ServerCnx accepts an empty name; Wayside generates one, because clients that send an empty name would collide",
		},
		{name: "fenced producer is notified", kind: deliberate, scenarios: "access-fencing*",
			pulsar: ``, wayside: `CLOSE_PRODUCER {producer_id:\d request_id:-1}`,
			cause: "AbstractTopic removes fenced producers silently, so their next SEND closes the connection; Wayside sends CLOSE_PRODUCER"},
		{name: "created before the cancellation", kind: deliberate, scenarios: "*-canceled", rare: true,
			pulsar: `SUCCESS {request_id:2}`, wayside: `(PRODUCER_)?SUCCESS {request_id:1.*}; SUCCESS {request_id:2}`,
			cause: "ServerCnx loads a new topic asynchronously and keeps reading; Wayside may create the producer or consumer before it reads the close"},
		{
			name:      "epoch of a closed waiting producer",
			kind:      deliberate,
			scenarios: "access-wait-given-up",
			pulsar:    `PRODUCER_SUCCESS .* topic_epoch:2 producer_ready:true}`,
			wayside:   `PRODUCER_SUCCESS .* topic_epoch:1 producer_ready:true}`,
			cause:     "ServerCnx.handleCloseProducer leaves a waiting producer in AbstractTopic's queue, where it later consumes an epoch; Wayside removes it",
		},
		{
			name:      "retried while in flight",
			kind:      deliberate,
			scenarios: "dedup-pipelined",
			rare:      true,
			pulsar:    `(SEND_RECEIPT of m0 [^;]*; )?SEND_ERROR of m0x? {producer_id:1 sequence_id:0 error:PersistenceError message:<text>}; SEND_RECEIPT of (m0x|m1) .*`,
			wayside:   `SEND_RECEIPT of m0 .*; SEND_RECEIPT of m0x {producer_id:1 sequence_id:0 message_id:none}; SEND_RECEIPT of m1 .*`,
			cause:     "MessageDeduplication cannot decide until the first write completes, and its error may overtake that receipt; Wayside waits, and responds in order",
		},
		{name: "retried while in flight, labels", kind: deliberate, scenarios: "dedup-pipelined", rare: true,
			pulsar: `MESSAGE m0x altered .*`, wayside: `MESSAGE m0 .*`,
			cause: "the overtaking error in the previous case makes this test attribute the first receipt to the second SEND"},
		{
			name:      "repeated chunk",
			kind:      deliberate,
			scenarios: "dedup-chunks",
			pulsar:    `SEND_RECEIPT of c0x {producer_id:1 sequence_id:3 message_id:c0x}`,
			wayside:   `SEND_RECEIPT of c0x {producer_id:1 sequence_id:3 message_id:none}`,
			cause:     "MessageDeduplication checks only last chunks and stores the others again; Wayside deduplicates every chunk",
		},
		{
			name:      "repeated chunk, delivered",
			kind:      deliberate,
			scenarios: "dedup-chunks",
			pulsar:    `.*MESSAGE c0x .*`,
			wayside:   `MESSAGE m0 [^;]*; MESSAGE c0 [^;]*; MESSAGE c1 [^;]*; MESSAGE m4 [^;]*`,
			cause:     "the duplicate that Pulsar stored in the previous case",
		},
	}
}

func messageDifferences() []difference {
	const refused = `SEND_ERROR of m0 {producer_id:1 sequence_id:0 error:MetadataError message:<text>}`

	return []difference{
		{name: "malformed metadata", kind: deliberate, scenarios: "send-*-metadata",
			pulsar: `SEND_RECEIPT of m0 {producer_id:1 sequence_id:0 message_id:m0}`, wayside: refused,
			cause: "PersistentTopic stores the entry without parsing it, and dispatchers skip it; Wayside rejects it"},
		{name: "empty entry", kind: deliberate, scenarios: "send-nothing",
			pulsar: `closed`, wayside: ``,
			cause: "Commands.parseMessageMetadata reads past the end in ServerCnx.handleSend, which closes the connection; Wayside responds with an error"},
		{name: "empty entry, later steps", kind: deliberate, scenarios: "send-nothing",
			pulsar: ``, wayside: refused + `|SEND_RECEIPT of m1 .*|MESSAGE m1 .*`,
			cause: "Wayside's connection stays open in the previous case"},
		{
			name:      "highest sequence below the first",
			kind:      deliberate,
			scenarios: "send-sequences",
			pulsar:    `SEND_RECEIPT of m3 {producer_id:1 sequence_id:20 message_id:m3}`,
			wayside:   `SEND_RECEIPT of m3 {producer_id:1 sequence_id:20 message_id:m3 highest_sequence_id:7}`,
			cause:     "Producer.publishMessage ignores such a highest_sequence_id; Wayside echoes it in the receipt",
		},
		{
			name:      "messages counted by the command",
			kind:      deliberate,
			scenarios: "send-fields",
			pulsar:    `200 subscriptions/s/msgBacklog=5 msgInCounter=11`,
			wayside:   `200 subscriptions/s/msgBacklog=5 msgInCounter=5`,
			cause:     "Producer counts the SEND's num_messages; Wayside counts by the metadata, which both brokers use for dispatch",
		},
		{name: "as many entries as permits", kind: deliberate, scenarios: "send-batches-few-permits",
			pulsar: `MESSAGE b0 .*; MESSAGE b1 .*; MESSAGE m0 .*|`, wayside: `MESSAGE (b0|b1|m0) [^;]*`,
			cause: "PersistentDispatcherSingleActiveConsumer sends one entry per permit, whatever its batch size; Wayside stops when the permits are used up"},
		{name: "permit overflow", kind: deliberate, scenarios: "permits-large",
			pulsar: ``, wayside: `MESSAGE m0 .*`,
			cause: "Consumer.messagePermits overflows to a negative number; Wayside saturates"},
		{name: "permit overflow, stats", kind: deliberate, scenarios: "permits-large",
			pulsar: `.*availablePermits:-2 .*`, wayside: `.*availablePermits:\d+ .*`,
			cause: "the permits in the previous case"},
		{name: "chunk without a first chunk", kind: deliberate, scenarios: "shared-chunk-without-first",
			pulsar: ``, wayside: `MESSAGE (c1|m0) .*`,
			cause: "SharedConsumerAssignor finds no owner and requeues it forever, which blocks later entries; Wayside assigns it to the next consumer"},
	}
}

func subscriptionDifferences() []difference {
	return []difference{
		{
			name:      "standby notified before SUCCESS",
			kind:      deliberate,
			scenarios: "*",
			pulsar:    `ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:false}; SUCCESS {request_id:\d}`,
			wayside:   `SUCCESS {request_id:\d}; ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:false}`,
			cause:     "AbstractDispatcherSingleActiveConsumer.addConsumer notifies before ServerCnx responds; Wayside responds first, because older clients ignore notifications for unknown consumers",
		},
		{
			name:      "redelivery count of a partly acknowledged batch",
			kind:      deliberate,
			scenarios: "parts-count",
			pulsar:    `MESSAGE b0 {consumer_id:1 message_id:self/partition -1 redelivery_count:1 ack_set:\[988\]}`,
			wayside:   `MESSAGE b0 {consumer_id:1 message_id:self/partition -1 redelivery_count:3 ack_set:\[988\]}`,
			cause:     "PersistentSubscription.acknowledgeMessage resets the count on any ack of the entry; Wayside keeps it until the whole batch is acknowledged",
		},
	}
}

func seekDifferences() []difference {
	return []difference{
		{
			name:      "standby after a seek",
			kind:      deliberate,
			scenarios: "failover-seek-standby",
			pulsar:    `SUCCESS {request_id:2}`,
			wayside:   `SUCCESS {request_id:2}; ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:true}`,
			cause:     "AbstractDispatcherSingleActiveConsumer picks no active consumer until one subscribes, so the subscription can stall; Wayside picks one after the failover delay",
		},
		{
			name:      "resubscribed before CLOSE_CONSUMER",
			kind:      deliberate,
			scenarios: "seek-then-subscribe",
			rare:      true,
			pulsar:    `CLOSE_CONSUMER .*; SUCCESS {request_id:3}; SUCCESS {request_id:2}`,
			wayside:   `(SUCCESS {request_id:3}; )?CLOSE_CONSUMER .*; SUCCESS {request_id:2}(; SUCCESS {request_id:3})?`,
			cause:     "ServerCnx closes consumers while it handles SEEK; Wayside closes them asynchronously, and SUBSCRIBE for an existing ID succeeds at once. Real clients wait for CLOSE_CONSUMER",
		},
		{name: "backlog after a seek, estimated", kind: deliberate, scenarios: "seek-shared",
			pulsar: anyStats + `msgBacklog:4 .*`, wayside: anyStats + `msgBacklog:5 .*`,
			cause: "ManagedCursorImpl's estimate after a reset omits individually acknowledged entries; Wayside counts exactly"},
		{name: "batch ack set survives a seek", kind: deliberate, scenarios: "seek-parts-*",
			pulsar: `.*MESSAGE b0 [^;]*ack_set:\[28\].*`, wayside: anyMessages,
			cause: "ManagedCursorImpl.internalResetCursor clears ack sets only before the new position, so some messages are not redelivered; Wayside clears all"},
		{name: "batch ack set survives a seek, stats", kind: deliberate, scenarios: "seek-parts-*",
			pulsar: anyStats, wayside: anyStats,
			cause: "the permits and messages in the previous case"},
	}
}

func adminDifferences() []difference {
	return []difference{
		{name: "end of a topic", kind: deliberate, scenarios: "terminate",
			pulsar: `REACHED_END_OF_TOPIC {consumer_id:1}`, wayside: ``,
			cause: "PersistentSubscription notifies all clients; Wayside notifies only Java clients, because the Go and C++ clients disconnect on this command"},
		{
			name:      "unload closes the ledger",
			kind:      deliberate,
			scenarios: "last-id-unloaded",
			pulsar:    `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none.*|`,
			wayside:   `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:m1.*|MESSAGE m0 .*; MESSAGE m1 .*`,
			cause:     "ManagedLedgerImpl opens a new ledger on each load and deletes the acknowledged one; Wayside keeps acknowledged data for readers and seeks while there is space",
		},
		{
			name:      "position in a deleted ledger",
			kind:      deliberate,
			scenarios: "last-id-trimmed",
			pulsar:    `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none.*mark_delete_position:m1}`,
			wayside:   `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none.*mark_delete_position:before the first}`,
			cause:     "ManagedCursorImpl leaves a deleted ledger on its next update; Wayside's cursor moves to the next ledger immediately",
		},
		{name: "counters survive an unload", kind: deliberate, scenarios: "txn-*unloaded",
			pulsar: `200 .* msgInCounter=0`, wayside: `200 .* msgInCounter=4`,
			cause: "a reloaded PersistentTopic counts from 0; Wayside unloads idle topics by itself, so it keeps their counters"},
		{name: "counters survive an unload after a trim", kind: deliberate, scenarios: "trim-stats",
			pulsar: `200 .* msgInCounter=0`, wayside: `200 .* msgInCounter=7`,
			cause: "the previous case, on a trimmed topic"},
		{
			name:      "redelivery counts survive an unload",
			kind:      deliberate,
			scenarios: "unload",
			pulsar:    `MESSAGE m0 {consumer_id:1 message_id:self/partition -1}; .*`,
			wayside:   `MESSAGE m0 {consumer_id:1 message_id:self/partition -1 redelivery_count:1}; .*`,
			cause:     "RedeliveryTracker is in memory; Wayside persists the counts",
		},
	}
}

// featureDifferences concern optional features.
func featureDifferences() []difference {
	return slices.Concat(txnDifferences(), txnAckDifferences(), compactionDifferences(), watchDifferences(),
		nonPersistentDifferences(), policyDifferences(), trimDifferences(), priorityDifferences())
}

func txnDifferences() []difference {
	return []difference{
		{name: "end without an action", kind: deliberate, scenarios: "txn-without-action",
			pulsar: `closed`, wayside: ``,
			cause: "CommandEndTxn.getTxnAction throws in ServerCnx.handleEndTxn, which closes the connection; Wayside responds with an error"},
		{
			name:      "end without an action, response",
			kind:      deliberate,
			scenarios: "txn-without-action",
			pulsar:    ``,
			wayside:   `END_TXN_RESPONSE {request_id:3 txnid_least_bits:txnA txnid_most_bits:0 error:MetadataError message:<text>}`,
			cause:     "Wayside's response in the previous case",
		},
		{
			name:      "unknown coordinator",
			kind:      deliberate,
			scenarios: "txn-connect",
			pulsar:    `TC_CLIENT_CONNECT_RESPONSE {request_id:3}`,
			wayside:   `TC_CLIENT_CONNECT_RESPONSE {request_id:3 error:ServiceNotReady message:<text>}`,
			cause:     "TransactionMetadataStoreService.handleTcClientConnect checks only who owns partition 99, and a standalone broker owns all; Wayside has only coordinator 0",
		},
		{
			name:      "unknown coordinator, new transaction",
			kind:      deliberate,
			scenarios: "txn-connect",
			pulsar:    `NEW_TXN_RESPONSE {request_id:5 txnid_least_bits:other txnid_most_bits:99}`,
			wayside:   `NEW_TXN_RESPONSE {request_id:5 txnid_most_bits:99 error:TransactionCoordinatorNotFound message:<text>}`,
			cause:     "the coordinator in the previous case",
		},
		{
			name:      "publish to an unregistered topic",
			kind:      deliberate,
			scenarios: "txn-not-joined",
			pulsar:    `SEND_RECEIPT of x0 .*`,
			wayside:   `SEND_ERROR of x0 {producer_id:1 sequence_id:0 error:NotAllowedError message:<text>}`,
			cause:     "TopicTransactionBuffer.appendBufferToTxn does not ask the coordinator, so the entry can block the topic indefinitely; Wayside rejects it",
		},
		{name: "publish to an unregistered topic, blocked message", kind: deliberate, scenarios: "txn-not-joined",
			pulsar: ``, wayside: `MESSAGE m0 .*`,
			cause: "the message that Pulsar blocks in the previous case"},
		{name: "publish to an unregistered topic, committed", kind: deliberate, scenarios: "txn-not-joined",
			pulsar: `MESSAGE x0 [^;]*; MESSAGE m0 [^;]*`, wayside: ``,
			cause: "the topic is registered later, and Pulsar's commit includes the earlier entry"},
		{
			name:      "publish in an ended transaction",
			kind:      deliberate,
			scenarios: "txn-timeout",
			pulsar:    `SEND_RECEIPT of x1 .*`,
			wayside:   `SEND_ERROR of x1 {producer_id:1 sequence_id:2 error:NotAllowedError message:<text>}`,
			cause:     "TopicTransactionBuffer.appendBufferToTxn does not ask the coordinator; Wayside rejects the entry",
		},
	}
}

func txnAckDifferences() []difference {
	const message = `MESSAGE (m1|m2|b0) [^;]*`

	return []difference{
		{
			name:      "ack on an unregistered subscription",
			kind:      deliberate,
			scenarios: "txn-ack-[nu]*",
			pulsar:    `ACK_RESPONSE {consumer_id:1 request_id:2}`,
			wayside:   `ACK_RESPONSE {consumer_id:1 error:NotAllowedError message:<text> request_id:2}`,
			cause:     "PendingAckHandleImpl.individualAcknowledgeMessage does not ask the coordinator, so the entry stays pending until the subscription is reloaded; Wayside rejects the ack",
		},
		{name: "ack on an unregistered subscription, redelivered", kind: deliberate, scenarios: "txn-ack-[nu]*",
			pulsar: `(` + message + `(; )?){3}`, wayside: `MESSAGE m0 [^;]*; (` + message + `(; )?){3}`,
			cause: "the entry in the previous case"},
		{name: "one redelivery request, two deliveries", kind: deliberate, scenarios: "txn-redelivered", rare: true,
			pulsar: `MESSAGE m0 [^;]*; MESSAGE m0 [^;]*`, wayside: `MESSAGE m0 [^;]*`,
			cause: "on a busy machine, Pulsar can deliver an entry twice after it rewinds the cursor; Wayside delivers it once"},
		{
			name:      "rejected ack is not redelivered",
			kind:      deliberate,
			scenarios: "txn-ack-conflict",
			pulsar:    `MESSAGE m2 [^;]*; MESSAGE b0 [^;]*`,
			wayside:   `MESSAGE m1 [^;]*; MESSAGE m2 [^;]*; MESSAGE b0 [^;]*`,
			cause:     "Consumer.individualAckWithTransaction removes entries from pendingAcks even if PendingAckHandleImpl rejects them; Wayside changes nothing when it rejects an ack",
		},
		{
			name:      "redelivery count of a batch partly acknowledged in a transaction",
			kind:      deliberate,
			scenarios: "txn-ack-parts",
			pulsar:    `(MESSAGE m\d [^;]*; )+MESSAGE b0 {[^;]*redelivery_count:1 ack_set:\[28\]}`,
			wayside:   `(MESSAGE m\d [^;]*; )+MESSAGE b0 {[^;]*redelivery_count:2 ack_set:\[28\]}`,
			cause:     "PendingAckHandleImpl commits through PersistentSubscription.acknowledgeMessage, which resets the count on any ack of the entry; Wayside keeps it until the whole batch is acknowledged",
		},
	}
}

// compactionDifferences has one entry per expected last message, so that both brokers must report
// the same one.
func compactionDifferences() []difference {
	all := []difference{
		{
			name:      "null value without a size",
			kind:      deliberate,
			scenarios: "compact-null-*",
			pulsar:    `(MESSAGE m\d [^;]*; )*MESSAGE m5 [^;]*(; MESSAGE m[67] [^;]*)+`,
			wayside:   `(MESSAGE m\d [^;]*; )*MESSAGE m5 [^;]*`,
			cause:     "AbstractTwoPhaseCompactor.extractKeyAndSize ignores null_value, and counts the metadata if uncompressed_size is unset, as with C++ clients; Wayside honors null_value",
		},
		{
			name:      "null value without a size, last ID",
			kind:      deliberate,
			scenarios: "compact-null-*",
			pulsar:    `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:m[67]/.*`,
			wayside:   `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:m5/.*`,
			cause:     "the message that Pulsar kept in the previous case",
		},
		{
			name:      "seek of a reader from the start",
			kind:      deliberate,
			scenarios: "compact-seek",
			pulsar:    `MESSAGE m2 [^;]*; MESSAGE m3 [^;]*; MESSAGE m5 [^;]*`,
			wayside:   `MESSAGE m3 [^;]*; MESSAGE m5 [^;]*`,
			cause:     "CompactedTopicImpl.asyncReadEntriesOrWait uses the reader's start ID even after a seek; Wayside uses the cursor",
		},
	}
	for _, last := range []string{"m3", "m5", "m6", "m7", "b0"} {
		all = append(all, difference{
			name:      "position of a compacted reader, before " + last,
			kind:      deliberate,
			scenarios: "compact-*",
			pulsar: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last +
				`/.* consumer_mark_delete_position:before the first}`,
			wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last + `/.* consumer_mark_delete_position:m\d}`,
			cause:   "CompactedTopicImpl skips compacted entries without moving the cursor; Wayside acknowledges them, so that they are not backlog",
		})
	}

	return all
}

func watchDifferences() []difference {
	return []difference{
		{
			name:      "invalid watch pattern",
			kind:      deliberate,
			scenarios: "watch-bad-pattern",
			pulsar:    `ERROR {request_id:1 error:InvalidTopicName message:<text>}`,
			wayside:   `ERROR {request_id:1 error:NotAllowedError message:<text>}`,
			cause:     "ServerCnx.handleCommandWatchTopicList reports InvalidTopicName; Wayside cannot distinguish an invalid pattern from one that Go does not support, and rejects both so that clients poll",
		},
		{name: "watcher of an invalid namespace", kind: deliberate, scenarios: "watch-bad-namespace",
			pulsar: `closed`, wayside: ``,
			cause: "NamespaceName.get throws in ServerCnx.handleCommandWatchTopicList, which closes the connection; Wayside responds with an error"},
		{name: "watcher of an invalid namespace, response", kind: deliberate, scenarios: "watch-bad-namespace",
			pulsar: ``, wayside: `ERROR {request_id:1 error:MetadataError message:<text>}|PONG {}`,
			cause: "Wayside's response in the previous case; the connection stays open"},
		{
			name:      "reused watcher ID",
			kind:      deliberate,
			scenarios: "watch-same-id",
			pulsar:    `WATCH_TOPIC_UPDATE {watcher_id:1 new_topics:\["persistent://public/default/{p}-t"\] .*`,
			wayside:   ``,
			cause:     "TopicListService.handleWatchTopicList keeps the existing watcher and ignores the new pattern; Wayside replaces it. Real clients do not reuse an ID on a connection",
		},
		{
			name:      "reused watcher ID, new pattern",
			kind:      deliberate,
			scenarios: "watch-same-id",
			pulsar:    ``,
			wayside:   `WATCH_TOPIC_UPDATE {watcher_id:1 new_topics:\["persistent://public/default/{p}-u"\] .*`,
			cause:     "the update for the new pattern in the previous case",
		},
	}
}

func nonPersistentDifferences() []difference {
	return []difference{
		{
			name:      "last id of a non-persistent topic",
			kind:      deliberate,
			scenarios: "np-*",
			pulsar:    `ERROR {request_id:\d error:UnknownError message:<text>}`,
			wayside:   `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none/.*`,
			cause:     "ServerCnx.handleGetLastMessageId fails because NonPersistentTopic has no transaction buffer, which breaks readers; Wayside reports an empty topic",
		},
		{
			name:      "active consumer of a non-persistent topic",
			kind:      deliberate,
			scenarios: "np-failover",
			pulsar:    `SUCCESS {request_id:1}|`,
			wayside:   `(SUCCESS {request_id:1}; )?ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:true}`,
			cause:     "NonPersistentDispatcherSingleActiveConsumer.scheduleReadOnActiveConsumer is empty, so a standby is never notified that it became active; Wayside notifies it",
		},
		{name: "skipped on a non-persistent topic", kind: deliberate, scenarios: "np-operated",
			pulsar: `POST .*/skip_all: 500`, wayside: `POST .*/skip_all: 204`,
			cause: "PersistentTopicsBase.internalSkipAllMessages casts the topic to PersistentTopic; Wayside has nothing to skip and succeeds"},
		{name: "transaction on a non-persistent topic", kind: deliberate, scenarios: "np-txn",
			pulsar: `closed`, wayside: ``,
			cause: "NonPersistentTopic.publishTxnMessage throws, which closes the connection; Wayside responds with an error"},
		{name: "transaction on a non-persistent topic, response", kind: deliberate, scenarios: "np-txn",
			pulsar: ``, wayside: `SEND_ERROR of x0 {producer_id:1 sequence_id:0 error:NotAllowedError message:<text>}`,
			cause: "Wayside's response in the previous case"},
	}
}

func policyDifferences() []difference {
	return []difference{
		{name: "expired while unacknowledged", kind: deliberate, scenarios: "policy-expire-held",
			pulsar: anyStats + ` unackedMessages:2 .*`, wayside: anyStats + ` unackedMessages:0 .*`,
			cause: "PersistentMessageExpiryMonitor moves the cursor but leaves Consumer.pendingAcks until the next ack or redelivery, so the consumer can stay blocked; Wayside clears both"},
		{name: "lowered limit, one more", kind: deliberate, scenarios: "policy-unacked-lowered",
			pulsar: `MESSAGE m5 .*`, wayside: ``,
			cause: "Consumer.blockedConsumerOnUnackedMsgs is set only after a dispatch, so one more message is sent after the limit is lowered; Wayside checks first"},
		{name: "lowered limit, stats", kind: deliberate, scenarios: "policy-unacked-lowered",
			pulsar: anyStats + `availablePermits:94 .*`, wayside: anyStats + `availablePermits:95 .*`,
			cause: "the extra message in the previous case"},
		{name: "lowered limit, later", kind: deliberate, scenarios: "policy-unacked-lowered",
			pulsar: `MESSAGE m6 .*`, wayside: `MESSAGE m5 [^;]*; MESSAGE m6 [^;]*`,
			cause: "the extra message in the previous case"},
	}
}

func trimDifferences() []difference {
	var all []difference
	for _, last := range []string{"none", "m2", "b1"} {
		all = append(all, difference{
			name:      "position in a deleted ledger, last " + last,
			kind:      deliberate,
			scenarios: "trim-*",
			pulsar: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last +
				`/.* consumer_mark_delete_position:b0}`,
			wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last +
				`/.* consumer_mark_delete_position:before the first}`,
			cause: "ManagedCursorImpl stays in the deleted ledger until its next update; Wayside's cursor moves to the next ledger. Clients compare both with the last ID alike",
		})
	}

	return all
}

func priorityDifferences() []difference {
	return []difference{
		{name: "negative priority, on Pulsar", kind: deliberate, scenarios: "level-negative",
			pulsar: `MESSAGE m[12] .*`, wayside: ``,
			cause: "AbstractDispatcherMultipleConsumers.getNextConsumer treats 0 as the highest priority; Wayside compares the numbers. Real clients reject a negative priority"},
		{name: "negative priority, on Wayside", kind: deliberate, scenarios: "level-negative",
			pulsar: ``, wayside: `MESSAGE m[12] .*`,
			cause: "the messages in the previous case"},
	}
}
