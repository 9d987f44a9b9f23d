package uplink

import (
	"fmt"
	"sync/atomic"

	"wayside/edge"
)

// A forwarder keeps its topic loaded, and a route can match more stored topics than fit into
// limits.memory. Those beyond the limit are deferred: they get their subscription, which retains
// their messages on disk, but no forwarder until memory is free.

// deferredReason describes n deferred topics.
func deferredReason(n int) string {
	return fmt.Sprintf("%d routed topic(s) do not fit into limits.memory and are not forwarded; their messages are kept on disk; "+
		"raise limits.memory, narrow the routes, or delete topics or subscriptions", n)
}

// admits reports whether a topic has forwarders on a route already, or there is memory for them.
func (a *admission) admits(key topicCursorKey) bool {
	a.u.mu.Lock()
	running, assignment := a.u.forwardersByKey[key] != nil, a.u.assignments.byKey[key]
	a.u.mu.Unlock()
	if running {
		return true
	}
	shards := 1
	if assignment != nil {
		shards = len(assignment.Shards())
	}
	return a.u.broker.Memory().FitsForwarding(int64(shards) * forwarderBytes)
}

// setDeferred records the number of deferred topics, and logs when it changes from or to zero.
func (a *admission) setDeferred(n int, first edge.TopicName) {
	switch before := a.deferred.Swap(int64(n)); {
	case n > 0 && before == 0:
		a.u.opts.Logger.Warn(deferredReason(n), "first_topic", first.String())
	case n == 0 && before > 0:
		a.u.opts.Logger.Info("all routed topics fit into limits.memory again")
	}
}

// admission tracks the routed topics that wait for memory.
type admission struct {
	u *Uplink

	deferred atomic.Int64 // number of topics that wait for memory
}
