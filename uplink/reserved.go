package uplink

import (
	"strings"

	"wayside/edge"
	"wayside/uplink/internal/route"
)

// InitialSubscriptions names the subscriptions that are to be made together with a topic, so that
// nothing that is published before the uplink looks is missed.
func (u *Uplink) InitialSubscriptions(name edge.TopicName) []string {
	return u.routes.Load().InitialSubscriptions(name)
}

// SystemSubscription is ready for the broker's Options.Reserved: the broker's own rules keep away from
// what waits for the cloud, unless a route asks for its time to live, and from what is parked.
// Without an uplink, nil, that holds for what an earlier one has left.
func (u *Uplink) SystemSubscription(topic edge.TopicName, subscription string) edge.SystemSubscription {
	if subscription == route.DeadLetterSubscription {
		return edge.SystemSubscription{Protected: true, Active: u != nil && u.routes.Load().IsDeadLetterTopic(topic)}
	}
	name, ok := strings.CutPrefix(subscription, route.SubscriptionPrefix)
	if !ok {
		return edge.SystemSubscription{}
	}
	held := edge.SystemSubscription{Protected: true, TrackGaps: true}
	if u == nil {
		return held
	}
	name, _, _ = strings.Cut(name, "/") // of any strand
	if r := u.routes.Load().Lookup(name); r != nil {
		held.AllowExpiry, held.Active = r.ApplyTTL, true
	}
	return held
}

// InternalTopic implements edge.Options.InternalTopic. It reports whether a topic is a
// dead-letter topic, or would be forwarded to a gap topic in the cloud. u may be nil.
func (u *Uplink) InternalTopic(name edge.TopicName) bool {
	if base, _ := name.Partition(); name.IsPersistent() && base.Local == route.DeadLetterSubscription {
		return true
	}
	if u == nil || !name.IsPersistent() {
		return false
	}
	t := u.routes.Load()
	for _, r := range t.Match(name) {
		to, _, err := t.Resolve(r, name)
		if base, _ := to.Partition(); err == nil && base.Local == gapTopic {
			return true
		}
	}
	return t.IsDeadLetterTopic(name)
}
