package main

import "slices"

// The connections of scenarios.
const (
	a conn = "a"
	b conn = "b"
	c conn = "c"
)

// Common fields of SUBSCRIBE, and the earliest and latest message IDs.
const (
	earliest  = "initialPosition:Earliest"
	reader    = "durable:false"
	fromStart = "durable:false start_message_id{ledgerId:18446744073709551615 entryId:18446744073709551615}"
	first     = "ledgerId:18446744073709551615 entryId:18446744073709551615"
	last      = "ledgerId:9223372036854775807 entryId:9223372036854775807"
)

// scenarios returns all hand-written scenarios.
func scenarios() []scenario {
	return slices.Concat(
		handshakeScenarios(), malformedScenarios(), lookupScenarios(), topicListScenarios(),
		producerScenarios(), sendScenarios(), invalidSendScenarios(), accessModeScenarios(),
		topicEpochScenarios(), dedupScenarios(),
		subscribeScenarios(), invalidSubscribeScenarios(), sharedScenarios(), sharedRedeliveryScenarios(),
		priorityScenarios(), unackedLimitScenarios(),
		failoverScenarios(), keySharedScenarios(), stickyScenarios(), ackScenarios(), batchAckScenarios(),
		redeliveryScenarios(), permitScenarios(),
		seekScenarios(), seekEdgeScenarios(), readerScenarios(), lastIDScenarios(), unsubscribeScenarios(),
		consumerStatsScenarios(), schemaScenarios(), adminScenarios(),
		txnScenarios(), compactionScenarios(), delayScenarios(), watchScenarios(), nonPersistentScenarios(),
		policyScenarios(), trimScenarios(), priorityLevelScenarios(),
		restScenarios(),
	)
}
