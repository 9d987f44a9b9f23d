package uplink

import (
	"errors"
	"fmt"
	"strings"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
)

// Reload takes over other routes and another rate limit while running. All errors are
// told at once, and then nothing changes. A route that is the same is not touched, a
// limit takes effect at once. A route that is not is stopped in order on each of its
// topics: what is in flight is waited for, and its cursor keeps what may have left as it
// was planned; then it begins again with the new settings. One that is no more keeps its
// cursors until Forget.
func (u *Uplink) Reload(routes []Route, rateLimit int64) error {
	t, err := u.opts.routeTable(routes)
	if rateLimit < 0 {
		err = errors.Join(err, fmt.Errorf("rate limit: %d is below zero", rateLimit))
	}
	if err != nil {
		return fmt.Errorf("uplink: %w", err)
	}
	u.mu.Lock()
	before := u.routes.Swap(t)
	u.limitLocked(t)
	var ending []*forwarder
	for _, f := range u.streams {
		if !t.Unchanged(f.route, f.name) {
			ending = append(ending, f)
		}
	}
	u.mu.Unlock()
	for _, f := range ending {
		f.requestStop()
	}
	u.orphans.recordRoutes()
	u.SetRateLimit(rateLimit)
	u.requestRescan()
	if len(ending) == 0 { // who leaves a topic does not begin another try
		u.pool.Breaker.RetryNow()
	}
	u.retryRefused()
	if d := before.Diff(t); len(d.Added)+len(d.Changed)+len(d.Removed) > 0 {
		u.opts.Logger.Info("uplink routes reloaded", "added", d.Added, "changed", d.Changed, "removed", d.Removed, "topics_stopped", len(ending))
	}
	return nil
}

// retryRefused ends the pauses of topics that the cloud has refused: somebody may have seen to it.
// It reports whether there were any.
func (u *Uplink) retryRefused() (found bool) {
	for _, f := range u.forwarders() {
		f.reporter.mu.Lock()
		refused := f.reporter.snapshot.state == api.Refused
		f.reporter.mu.Unlock()
		if refused {
			f.retryNow.Store(true)
			f.wake()
			found = true
		}
	}
	return found
}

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

// retryAfterSuccess ends the backoff of all refused topics after noteSuccess, until
// the uplink stops. It does so at most once per BackoffMax, so that topics which
// stay refused are not retried for every other topic that recovers.
func (u *Uplink) retryAfterSuccess() {
	for {
		select {
		case <-u.succeeded:
			if u.retryRefused() && !sleep(u.run, u.opts.BackoffMax) {
				return
			}
		case <-u.run.Done():
			return
		}
	}
}
