package backend

import (
	"wayside/edge"
	"wayside/edge/topic"
)

// Unacked returns the number of messages that a subscription of t has delivered and that are not
// acknowledged. backlog is in messages. Unlike sub.Unacked, the result covers durable Exclusive and
// Failover subscriptions, which keep no pending set.
func Unacked(t *topic.Topic, sub *edge.SubscriptionStats, backlog int64) int64 {
	if sub.Type.IsShared() || !sub.Durable || len(sub.Consumers) == 0 {
		return sub.Unacked
	}

	return max(backlog-t.Ledgers().MessagesAfter(sub.Read.Before(), -1), 0)
}
