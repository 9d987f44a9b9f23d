package broker

import (
	"context"
	"errors"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
)

// Topics and subscriptions without clients go after a while, where a policy says so
// (protocol 3.11). Time counts from when the housekeeper first sees them alone in this run
// of the broker: neither an unload nor a wrong clock shortens it, and a restart begins anew.
// What holds messages for the cloud stays.

// inactivity tells since when a topic has had no clients, and each of its subscriptions no
// consumers. Of a closed topic it is what was seen last.
type inactivity struct {
	topicSince time.Time
	subsSince  map[string]time.Time // nil until the topic was seen open
}

// deleteInactive deletes what has been alone for long enough.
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
	for _, r := range m.broker.Summaries() {
		rules := m.broker.catalog.Effective(r.Name)
		expires := rules.SubscriptionExpiry != nil && *rules.SubscriptionExpiry > 0 && r.Subscriptions > 0
		if !expires && !rules.InactiveTopics.Applies(&r) {
			continue
		}
		l, t := before[r.Name], open[r.Name]
		if l == nil {
			l = &inactivity{topicSince: now}
		}
		m.inactive[r.Name] = l
		if t != nil {
			l.observe(t, now)
		}
		if p := rules.InactiveTopics; p.Applies(&r) && now.Sub(l.topicSince) >= time.Duration(p.Seconds)*time.Second && !rules.Retention.Covers(now.Sub(l.topicSince)) {
			m.logDeletion(m.broker.Delete(m.broker.ctx, r.Name, false), "topic", r.Name, "")
			continue
		}
		if !expires {
			continue
		}
		due := l.expiredSubscriptions(now.Add(-time.Duration(*rules.SubscriptionExpiry) * time.Minute))
		switch {
		case t != nil:
			for _, name := range due {
				m.logDeletion(t.Subscriptions().Delete(m.broker.ctx, name, false), "subscription", r.Name, name)
			}
		case (l.subsSince == nil || len(due) > 0) && opened < maxLoadsPerRound: // the next round sees to it
			opened++
			_, _ = m.broker.Open(m.broker.ctx, r.Name, false) // what cannot be opened now is tried again
		}
	}
}

// observe notes who is alone on an open topic.
func (l *inactivity) observe(t *topic.Topic, now time.Time) {
	if used, idle := t.IdleSince(); !idle {
		l.topicSince = now
	} else if used.After(l.topicSince) {
		l.topicSince = used
	}
	before := l.subsSince
	l.subsSince = map[string]time.Time{}
	for _, s := range t.Subscriptions().Expirable() {
		since, ok := before[s.Name]
		switch {
		case s.Connected || !ok:
			since = now
		case s.LastLeft.After(since):
			since = s.LastLeft
		}
		l.subsSince[s.Name] = since
	}
}

// expiredSubscriptions are the subscriptions that have been alone since a time or longer.
func (l *inactivity) expiredSubscriptions(since time.Time) (names []string) {
	for name, at := range l.subsSince {
		if !at.After(since) {
			names = append(names, name)
		}
	}
	return names
}

// logDeletion logs a deletion. What is in use again, or holds what has to leave the device, stays.
func (m *monitor) logDeletion(err error, what string, topic edge.TopicName, subscription string) {
	log := m.broker.opts.Logger.With("topic", topic.String(), "subscription", subscription)
	switch {
	case err == nil:
		log.Info("an inactive " + what + " was deleted, as its policy says")
	case errors.Is(err, edge.ErrTopicInUse), errors.Is(err, edge.ErrUnforwardedBacklog), errors.Is(err, context.Canceled), errors.Is(err, edge.ErrClosing):
	default:
		log.Warn("an inactive "+what+" cannot be deleted", "error", err)
	}
}
