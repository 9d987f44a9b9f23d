package main

import "slices"

// featureDifferences concern optional features.
func ofFeatures() []difference {
	return slices.Concat(ofTransactions(), ofPendingAcks(), ofCompaction(), ofWatchers(), ofNonPersistent(), ofRules(), ofTrimmed(), ofLevels())
}

func ofTransactions() []difference {
	return []difference{
		{name: "end without an action", kind: deliberate, programs: "txn-without-action",
			pulsar: `closed`, wayside: ``,
			cause: "CommandEndTxn.getTxnAction throws in ServerCnx.handleEndTxn, which closes the connection; Wayside responds with an error"},
		{name: "end without an action, response", kind: deliberate, programs: "txn-without-action",
			pulsar: ``, wayside: `END_TXN_RESPONSE {request_id:3 txnid_least_bits:txnA txnid_most_bits:0 error:MetadataError message:<text>}`,
			cause: "Wayside's response in the previous case"},
		{name: "unknown coordinator", kind: deliberate, programs: "txn-connect",
			pulsar: `TC_CLIENT_CONNECT_RESPONSE {request_id:3}`, wayside: `TC_CLIENT_CONNECT_RESPONSE {request_id:3 error:ServiceNotReady message:<text>}`,
			cause: "TransactionMetadataStoreService.handleTcClientConnect checks only who owns partition 99, and a standalone broker owns all; Wayside has only coordinator 0"},
		{name: "unknown coordinator, new transaction", kind: deliberate, programs: "txn-connect",
			pulsar: `NEW_TXN_RESPONSE {request_id:5 txnid_least_bits:other txnid_most_bits:99}`, wayside: `NEW_TXN_RESPONSE {request_id:5 txnid_most_bits:99 error:TransactionCoordinatorNotFound message:<text>}`,
			cause: "the coordinator in the previous case"},
		{name: "publish to an unregistered topic", kind: deliberate, programs: "txn-not-joined",
			pulsar: `SEND_RECEIPT of x0 .*`, wayside: `SEND_ERROR of x0 {producer_id:1 sequence_id:0 error:NotAllowedError message:<text>}`,
			cause: "TopicTransactionBuffer.appendBufferToTxn does not ask the coordinator, so the entry can block the topic indefinitely; Wayside rejects it"},
		{name: "publish to an unregistered topic, blocked message", kind: deliberate, programs: "txn-not-joined",
			pulsar: ``, wayside: `MESSAGE m0 .*`,
			cause: "the message that Pulsar blocks in the previous case"},
		{name: "publish to an unregistered topic, committed", kind: deliberate, programs: "txn-not-joined",
			pulsar: `MESSAGE x0 [^;]*; MESSAGE m0 [^;]*`, wayside: ``,
			cause: "the topic is registered later, and Pulsar's commit includes the earlier entry"},
		{name: "publish in an ended transaction", kind: deliberate, programs: "txn-timeout",
			pulsar: `SEND_RECEIPT of x1 .*`, wayside: `SEND_ERROR of x1 {producer_id:1 sequence_id:2 error:NotAllowedError message:<text>}`,
			cause: "TopicTransactionBuffer.appendBufferToTxn does not ask the coordinator; Wayside rejects the entry"},
	}
}

func ofPendingAcks() []difference {
	const message = `MESSAGE (m1|m2|b0) [^;]*`
	return []difference{
		{name: "ack on an unregistered subscription", kind: deliberate, programs: "txn-ack-[nu]*",
			pulsar: `ACK_RESPONSE {consumer_id:1 request_id:2}`, wayside: `ACK_RESPONSE {consumer_id:1 error:NotAllowedError message:<text> request_id:2}`,
			cause: "PendingAckHandleImpl.individualAcknowledgeMessage does not ask the coordinator, so the entry stays pending until the subscription is reloaded; Wayside rejects the ack"},
		{name: "ack on an unregistered subscription, redelivered", kind: deliberate, programs: "txn-ack-[nu]*",
			pulsar: `(` + message + `(; )?){3}`, wayside: `MESSAGE m0 [^;]*; (` + message + `(; )?){3}`,
			cause: "the entry in the previous case"},
		{name: "rejected ack is not redelivered", kind: deliberate, programs: "txn-ack-conflict",
			pulsar: `MESSAGE m2 [^;]*; MESSAGE b0 [^;]*`, wayside: `MESSAGE m1 [^;]*; MESSAGE m2 [^;]*; MESSAGE b0 [^;]*`,
			cause: "Consumer.individualAckWithTransaction removes entries from pendingAcks even if PendingAckHandleImpl rejects them; Wayside changes nothing when it rejects an ack"},
		{name: "redelivery count of a batch partly acknowledged in a transaction", kind: deliberate, programs: "txn-ack-parts",
			pulsar: `(MESSAGE m\d [^;]*; )+MESSAGE b0 {[^;]*redelivery_count:1 ack_set:\[28\]}`, wayside: `(MESSAGE m\d [^;]*; )+MESSAGE b0 {[^;]*redelivery_count:2 ack_set:\[28\]}`,
			cause: "PendingAckHandleImpl commits through PersistentSubscription.acknowledgeMessage, which resets the count on any ack of the entry; Wayside keeps it until the whole batch is acknowledged"},
	}
}

// compactionDifferences has one entry per expected last message, so that both brokers must report
// the same one.
func ofCompaction() []difference {
	all := []difference{
		{name: "null value without a size", kind: deliberate, programs: "compact-null-*",
			pulsar: `(MESSAGE m\d [^;]*; )*MESSAGE m5 [^;]*(; MESSAGE m[67] [^;]*)+`, wayside: `(MESSAGE m\d [^;]*; )*MESSAGE m5 [^;]*`,
			cause: "AbstractTwoPhaseCompactor.extractKeyAndSize ignores null_value, and counts the metadata if uncompressed_size is unset, as with C++ clients; Wayside honors null_value"},
		{name: "null value without a size, last ID", kind: deliberate, programs: "compact-null-*",
			pulsar: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:m[67]/.*`, wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:m5/.*`,
			cause: "the message that Pulsar kept in the previous case"},
		{name: "seek of a reader from the start", kind: deliberate, programs: "compact-seek",
			pulsar: `MESSAGE m2 [^;]*; MESSAGE m3 [^;]*; MESSAGE m5 [^;]*`, wayside: `MESSAGE m3 [^;]*; MESSAGE m5 [^;]*`,
			cause: "CompactedTopicImpl.asyncReadEntriesOrWait uses the reader's start ID even after a seek; Wayside uses the cursor"},
	}
	for _, last := range []string{"m3", "m5", "m6", "m7", "b0"} {
		all = append(all, difference{name: "position of a compacted reader, before " + last, kind: deliberate, programs: "compact-*",
			pulsar:  `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last + `/.* consumer_mark_delete_position:before the first}`,
			wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last + `/.* consumer_mark_delete_position:m\d}`,
			cause:   "CompactedTopicImpl skips compacted entries without moving the cursor; Wayside acknowledges them, so that they are not backlog"})
	}
	return all
}

func ofWatchers() []difference {
	return []difference{
		{name: "invalid watch pattern", kind: deliberate, programs: "watch-bad-pattern",
			pulsar: `ERROR {request_id:1 error:InvalidTopicName message:<text>}`, wayside: `ERROR {request_id:1 error:NotAllowedError message:<text>}`,
			cause: "ServerCnx.handleCommandWatchTopicList reports InvalidTopicName; Wayside cannot distinguish an invalid pattern from one that Go does not support, and rejects both so that clients poll"},
		{name: "watcher of an invalid namespace", kind: deliberate, programs: "watch-bad-namespace",
			pulsar: `closed`, wayside: ``,
			cause: "NamespaceName.get throws in ServerCnx.handleCommandWatchTopicList, which closes the connection; Wayside responds with an error"},
		{name: "watcher of an invalid namespace, response", kind: deliberate, programs: "watch-bad-namespace",
			pulsar: ``, wayside: `ERROR {request_id:1 error:MetadataError message:<text>}|PONG {}`,
			cause: "Wayside's response in the previous case; the connection stays open"},
		{name: "reused watcher ID", kind: deliberate, programs: "watch-same-id",
			pulsar: `WATCH_TOPIC_UPDATE {watcher_id:1 new_topics:\["persistent://public/default/{p}-t"\] .*`, wayside: ``,
			cause: "TopicListService.handleWatchTopicList keeps the existing watcher and ignores the new pattern; Wayside replaces it. Real clients do not reuse an ID on a connection"},
		{name: "reused watcher ID, new pattern", kind: deliberate, programs: "watch-same-id",
			pulsar: ``, wayside: `WATCH_TOPIC_UPDATE {watcher_id:1 new_topics:\["persistent://public/default/{p}-u"\] .*`,
			cause: "the update for the new pattern in the previous case"},
	}
}

func ofNonPersistent() []difference {
	return []difference{
		{name: "last id of a non-persistent topic", kind: deliberate, programs: "np-*",
			pulsar: `ERROR {request_id:\d error:UnknownError message:<text>}`, wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:none/.*`,
			cause: "ServerCnx.handleGetLastMessageId fails because NonPersistentTopic has no transaction buffer, which breaks readers; Wayside reports an empty topic"},
		{name: "active consumer of a non-persistent topic", kind: deliberate, programs: "np-failover",
			pulsar: `SUCCESS {request_id:1}|`, wayside: `(SUCCESS {request_id:1}; )?ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:true}`,
			cause: "NonPersistentDispatcherSingleActiveConsumer.scheduleReadOnActiveConsumer is empty, so a standby is never notified that it became active; Wayside notifies it"},
		{name: "skipped on a non-persistent topic", kind: deliberate, programs: "np-operated",
			pulsar: `POST .*/skip_all: 500`, wayside: `POST .*/skip_all: 204`,
			cause: "PersistentTopicsBase.internalSkipAllMessages casts the topic to PersistentTopic; Wayside has nothing to skip and succeeds"},
		{name: "transaction on a non-persistent topic", kind: deliberate, programs: "np-txn",
			pulsar: `closed`, wayside: ``,
			cause: "NonPersistentTopic.publishTxnMessage throws, which closes the connection; Wayside responds with an error"},
		{name: "transaction on a non-persistent topic, response", kind: deliberate, programs: "np-txn",
			pulsar: ``, wayside: `SEND_ERROR of x0 {producer_id:1 sequence_id:0 error:NotAllowedError message:<text>}`,
			cause: "Wayside's response in the previous case"},
	}
}

func ofRules() []difference {
	return []difference{
		{name: "expired while unacknowledged", kind: deliberate, programs: "policy-expire-held",
			pulsar: anyStats + ` unackedMessages:2 .*`, wayside: anyStats + ` unackedMessages:0 .*`,
			cause: "PersistentMessageExpiryMonitor moves the cursor but leaves Consumer.pendingAcks until the next ack or redelivery, so the consumer can stay blocked; Wayside clears both"},
		{name: "lowered limit, one more", kind: deliberate, programs: "policy-unacked-lowered",
			pulsar: `MESSAGE m5 .*`, wayside: ``,
			cause: "Consumer.blockedConsumerOnUnackedMsgs is set only after a dispatch, so one more message is sent after the limit is lowered; Wayside checks first"},
		{name: "lowered limit, stats", kind: deliberate, programs: "policy-unacked-lowered",
			pulsar: anyStats + `availablePermits:94 .*`, wayside: anyStats + `availablePermits:95 .*`,
			cause: "the extra message in the previous case"},
		{name: "lowered limit, later", kind: deliberate, programs: "policy-unacked-lowered",
			pulsar: `MESSAGE m6 .*`, wayside: `MESSAGE m5 [^;]*; MESSAGE m6 [^;]*`,
			cause: "the extra message in the previous case"},
	}
}

func ofTrimmed() []difference {
	var all []difference
	for _, last := range []string{"none", "m2", "b1"} {
		all = append(all, difference{name: "position in a deleted ledger, last " + last, kind: deliberate, programs: "trim-*",
			pulsar:  `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last + `/.* consumer_mark_delete_position:b0}`,
			wayside: `GET_LAST_MESSAGE_ID_RESPONSE {last_message_id:` + last + `/.* consumer_mark_delete_position:before the first}`,
			cause:   "ManagedCursorImpl stays in the deleted ledger until its next update; Wayside's cursor moves to the next ledger. Clients compare both with the last ID alike"})
	}
	return all
}

func ofLevels() []difference {
	return []difference{
		{name: "negative priority, on Pulsar", kind: deliberate, programs: "level-negative",
			pulsar: `MESSAGE m[12] .*`, wayside: ``,
			cause: "AbstractDispatcherMultipleConsumers.getNextConsumer treats 0 as the highest priority; Wayside compares the numbers. Real clients reject a negative priority"},
		{name: "negative priority, on Wayside", kind: deliberate, programs: "level-negative",
			pulsar: ``, wayside: `MESSAGE m[12] .*`,
			cause: "the messages in the previous case"},
	}
}
