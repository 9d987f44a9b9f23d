package uplink

import (
	"errors"
	"fmt"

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
func (u *Uplink) admits(key line) bool {
	u.mu.Lock()
	running, sp := u.lines[key] != nil, u.spreads[key]
	u.mu.Unlock()
	if running {
		return true
	}
	strands := 1
	if sp != nil {
		strands = len(sp.Shards())
	}
	return u.broker.Memory().FitsForwarding(int64(strands) * forwarderBytes)
}

// retain creates the subscription of a deferred topic in the background, unless that was done
// before. After a failure the next call tries again.
func (u *Uplink) retain(r *route.Rule, key line) {
	u.mu.Lock()
	known := u.retained[key]
	u.retained[key] = true
	u.mu.Unlock()
	if known {
		return
	}
	select {
	case u.attaches <- struct{}{}:
	case <-u.run.Done():
		return
	}
	u.wg.Go(func() {
		defer func() { <-u.attaches }()
		t, err := u.broker.Open(u.run, key.topic, false)
		if err == nil {
			err = t.CreateSubscription(u.run, r.UplinkSubscription(), edge.Earliest)
		}
		if err == nil || errors.Is(err, edge.ErrExists) || u.ending() {
			return
		}
		u.mu.Lock()
		delete(u.retained, key)
		u.mu.Unlock()
		if !errors.Is(err, edge.ErrUnloaded) && !errors.Is(err, edge.ErrTopicNotFound) {
			u.o.Logger.Error("failed to create the uplink's subscription; retrying", "topic", key.topic.String(), "route", r.Name, "err", err)
		}
	})
}

// setDeferred records the number of deferred topics, and logs when there begin or cease to be any.
func (u *Uplink) setDeferred(n int, first edge.TopicName) {
	switch before := u.deferred.Swap(int64(n)); {
	case n > 0 && before == 0:
		u.o.Logger.Warn(deferredReason(n), "first_topic", first.String())
	case n == 0 && before > 0:
		u.o.Logger.Info("all routed topics fit into limits.memory again")
		u.forgetRetained()
	}
}

func (u *Uplink) forgetRetained() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.retained = map[line]bool{}
}
