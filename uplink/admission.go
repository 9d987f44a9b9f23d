package uplink

import (
	"errors"
	"fmt"
	"sync/atomic"

	"wayside/edge"
	"wayside/uplink/internal/route"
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
func (a *admission) admits(key topicRouteKey) bool {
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

// retain creates the subscription of a deferred topic in the background, unless that was done
// before. After a failure the next call tries again.
func (a *admission) retain(r *route.Rule, key topicRouteKey) {
	a.u.mu.Lock()
	known := a.retained[key]
	a.retained[key] = true
	a.u.mu.Unlock()
	if known {
		return
	}
	select {
	case a.u.attaches <- struct{}{}:
	case <-a.u.run.Done():
		return
	}
	a.u.wg.Go(func() {
		defer func() { <-a.u.attaches }()
		t, err := a.u.broker.Open(a.u.run, key.topic, false)
		if err == nil {
			err = t.Subscriptions().Create(a.u.run, r.UplinkSubscription(), edge.Earliest)
		}
		if err == nil || errors.Is(err, edge.ErrExists) || a.u.stopping() {
			return
		}
		a.u.mu.Lock()
		delete(a.retained, key)
		a.u.mu.Unlock()
		if !errors.Is(err, edge.ErrUnloaded) && !errors.Is(err, edge.ErrTopicNotFound) {
			a.u.opts.Logger.Error("failed to create the uplink's subscription; retrying", "topic", key.topic.String(), "route", r.Name, "err", err)
		}
	})
}

// setDeferred records the number of deferred topics, and logs when it changes from or to zero.
func (a *admission) setDeferred(n int, first edge.TopicName) {
	switch before := a.deferred.Swap(int64(n)); {
	case n > 0 && before == 0:
		a.u.opts.Logger.Warn(deferredReason(n), "first_topic", first.String())
	case n == 0 && before > 0:
		a.u.opts.Logger.Info("all routed topics fit into limits.memory again")
		a.forgetRetained()
	}
}

func (a *admission) forgetRetained() {
	a.u.mu.Lock()
	defer a.u.mu.Unlock()
	a.retained = map[topicRouteKey]bool{}
}

// admission tracks the routed topics that wait for memory. Uplink.mu guards retained.
type admission struct {
	u *Uplink

	deferred atomic.Int64           // number of topics that wait for memory
	retained map[topicRouteKey]bool // deferred topics whose subscription exists or is being created
}
