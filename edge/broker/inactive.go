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

// lonely tells since when a topic has had no clients, and each of its subscriptions no
// consumers. Of a closed topic it is what was seen last.
type lonely struct {
	topic time.Time
	subs  map[string]time.Time // nil until the topic was seen open
}

// dropInactive deletes what has been alone for long enough.
func (b *Broker) dropInactive(now time.Time) {
	before := b.alone
	b.alone = nil
	if !b.catalog.HasPolicies() {
		return
	}
	b.alone = map[edge.TopicName]*lonely{}
	open := map[edge.TopicName]*topic.Topic{}
	for _, t := range b.openTopics() {
		open[t.Name()] = t
	}
	opened := 0
	for _, r := range b.Summaries() {
		rules := b.catalog.Effective(r.Name)
		expires := rules.SubscriptionExpiry != nil && *rules.SubscriptionExpiry > 0 && r.Subscriptions > 0
		if !expires && !rules.InactiveTopics.Applies(&r) {
			continue
		}
		l, t := before[r.Name], open[r.Name]
		if l == nil {
			l = &lonely{topic: now}
		}
		b.alone[r.Name] = l
		if t != nil {
			l.look(t, now)
		}
		if p := rules.InactiveTopics; p.Applies(&r) && now.Sub(l.topic) >= time.Duration(p.Seconds)*time.Second && !rules.Retention.Covers(now.Sub(l.topic)) {
			b.gone(b.Delete(b.run, r.Name, false), "topic", r.Name, "")
			continue
		}
		if !expires {
			continue
		}
		due := l.due(now.Add(-time.Duration(*rules.SubscriptionExpiry) * time.Minute))
		switch {
		case t != nil:
			for _, name := range due {
				b.gone(t.DeleteSubscription(b.run, name, false), "subscription", r.Name, name)
			}
		case (l.subs == nil || len(due) > 0) && opened < quietAtOnce: // the next round sees to it
			opened++
			_, _ = b.Open(b.run, r.Name, false) // what cannot be opened now is tried again
		}
	}
}

// look notes who is alone on an open topic.
func (l *lonely) look(t *topic.Topic, now time.Time) {
	if used, idle := t.IdleSince(); !idle {
		l.topic = now
	} else if used.After(l.topic) {
		l.topic = used
	}
	before := l.subs
	l.subs = map[string]time.Time{}
	for _, s := range t.ExpirableSubscriptions() {
		since, ok := before[s.Name]
		switch {
		case s.Connected || !ok:
			since = now
		case s.LastLeft.After(since):
			since = s.LastLeft
		}
		l.subs[s.Name] = since
	}
}

// due are the subscriptions that have been alone since a time or longer.
func (l *lonely) due(since time.Time) (names []string) {
	for name, at := range l.subs {
		if !at.After(since) {
			names = append(names, name)
		}
	}
	return names
}

// gone logs a deletion. What is in use again, or holds what has to leave the device, stays.
func (b *Broker) gone(err error, what string, topic edge.TopicName, subscription string) {
	log := b.opts.Logger.With("topic", topic.String(), "subscription", subscription)
	switch {
	case err == nil:
		log.Info("an inactive " + what + " was deleted, as its policy says")
	case errors.Is(err, edge.ErrTopicInUse), errors.Is(err, edge.ErrUnforwardedBacklog), errors.Is(err, context.Canceled), errors.Is(err, edge.ErrClosing):
	default:
		log.Warn("an inactive "+what+" cannot be deleted", "error", err)
	}
}
