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
func programs() []program {
	return slices.Concat(
		handshakes(), malformed(), lookups(), lists(),
		producing(), sending(), refusedSends(), accessModes(), epochs(), deduplicated(),
		subscribing(), refusedSubscribes(), sharing(), sharedReturns(), priorities(), limits(),
		failovers(), keyShared(), sticky(), acknowledging(), batchAcks(), redelivering(), permits(),
		seeking(), seekingOdd(), readers(), lastIDs(), unsubscribing(), consumerStats(), schemas(), operated(),
		transacting(), compacted(), delayed(), watching(), nonPersistent(), limited(), trimmed(), levels(),
	)
}
