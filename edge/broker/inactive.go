package broker

import (
	"context"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
)

// inactivity records since when a topic has had no clients, and each of its subscriptions no
// consumers. For an unloaded topic it holds the last observation.
type inactivity struct {
	topicSince time.Time
	subsSince  map[string]time.Time // nil until the topic was observed while loaded
}

// deleteInactive deletes the topics and subscriptions that have been without clients for longer
// than their policies allow, unless they hold messages for the cloud. Inactivity is measured from
// the monitor's first observation, so neither an unload nor a wrong clock shortens it, and a
// restart resets it.
func (m *monitor) deleteInactive(now time.Time) {
	before := m.inactive
	m.inactive = nil
	if !m.broker.catalog.HasPolicies() {
		return
	}

	m.inactive = map[edge.TopicName]*inactivity{}
	open := map[edge.TopicName]*topic.Topic{}
	for _, t := range m.broker.topics.snapshot() {
		open[t.Name()] = t
	}

	opened := 0
	for _, summary := range m.broker.Summaries() {
		policies := m.broker.catalog.Effective(summary.Name)
		expires := policies.SubscriptionExpiry != nil && *policies.SubscriptionExpiry > 0 && summary.Subscriptions > 0
		if !expires && !policies.InactiveTopics.Applies(&summary) {
			continue
		}

		in := before[summary.Name]
		t := open[summary.Name]
		if in == nil {
			in = &inactivity{topicSince: now}
		}

		m.inactive[summary.Name] = in
		if t != nil {
			in.observe(t, now)
		}

		p := policies.InactiveTopics
		idle := now.Sub(in.topicSince)
		if p.Applies(&summary) && idle >= time.Duration(p.Seconds)*time.Second && !policies.Retention.Covers(idle) {
			m.logDeletion(m.broker.Delete(m.broker.ctx, summary.Name, false), "topic", summary.Name, "")
			continue
		}

		if !expires {
			continue
		}

		due := in.expiredSubscriptions(now.Add(-time.Duration(*policies.SubscriptionExpiry) * time.Minute))
		switch {
		case t != nil:
			for _, name := range due {
				m.logDeletion(t.Subscriptions().Delete(m.broker.ctx, name, false), "subscription", summary.Name, name)
			}

		case (in.subsSince == nil || len(due) > 0) && opened < maxLoadsPerRound: // the next round observes it
			opened++
			_, _ = m.broker.Open(m.broker.ctx, summary.Name, MustExist) // a later round retries after a failure
		}
	}
}

// observe updates the record from a loaded topic.
func (in *inactivity) observe(t *topic.Topic, now time.Time) {
	if used, idle := t.IdleSince(); !idle {
		in.topicSince = now
	} else if used.After(in.topicSince) {
		in.topicSince = used
	}

	before := in.subsSince
	in.subsSince = map[string]time.Time{}
	for _, s := range t.Subscriptions().Expirable() {
		since, ok := before[s.Name]
		switch {
		case s.Connected || !ok:
			since = now
		case s.LastLeft.After(since):
			since = s.LastLeft
		}

		in.subsSince[s.Name] = since
	}
}

// expiredSubscriptions returns the subscriptions that have had no consumers since the given time.
func (in *inactivity) expiredSubscriptions(since time.Time) (names []string) {
	for name, at := range in.subsSince {
		if !at.After(since) {
			names = append(names, name)
		}
	}

	return names
}

// logDeletion logs the outcome of a deletion. It is not a failure if the object is in use again or
// has a backlog for the uplink.
func (m *monitor) logDeletion(err error, what string, topic edge.TopicName, subscription string) {
	log := m.broker.opts.Logger.With("topic", topic.String(), "subscription", subscription)
	switch {
	case err == nil:
		log.Info("deleted an inactive " + what)
	case edge.IsAny(err, edge.ErrTopicInUse, edge.ErrUnforwardedBacklog, context.Canceled, edge.ErrClosing):
	default:
		log.Warn("failed to delete an inactive "+what, "err", err)
	}
}
