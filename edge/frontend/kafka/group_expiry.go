package kafka

// The coordinator's background work: it indexes the groups' subscriptions, and deletes the offsets
// that have been idle for Options.GroupExpiry.
//
// Idle time is the server's uptime during which an offset has had no commit, and no member of its group
// has subscribed to its topic. A device that was switched off for a month loses no offset. The time is
// saved with the subscription in coarse steps, so a restart only delays the expiry.

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/kafka/internal/group"
	"wayside/edge/topic"
)

const (
	// idleProperty is the subscription property that holds the idle time, as a Go duration.
	idleProperty = "kafka.idle"
	// maxIdleStep is the most idle time that a restart forgets.
	maxIdleStep = time.Hour
	// The maintenance interval and the step are 1/expirySteps of a short expiry.
	expirySteps                        = 20
	minGroupInterval, maxGroupInterval = 10 * time.Millisecond, 5 * time.Second
)

// run indexes the stored groups, and then maintains them until ctx ends.
func (co *coordinator) run(ctx context.Context) {
	co.load(ctx)
	if ctx.Err() != nil {
		return
	}

	close(co.loaded)
	tick := time.NewTicker(min(co.idleStep(), maxGroupInterval))
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			co.maintain(ctx)
		}
	}
}

func (co *coordinator) idleStep() time.Duration {
	if co.srv.opts.GroupExpiry == 0 {
		return maxIdleStep
	}

	return min(max(co.srv.opts.GroupExpiry/expirySteps, minGroupInterval), maxIdleStep)
}

// load indexes the groups of all stored topics.
func (co *coordinator) load(ctx context.Context) {
	for _, summary := range co.srv.broker.Summaries() {
		if summary.Subscriptions == 0 || ctx.Err() != nil {
			continue
		}

		err := co.withSubscriptions(ctx, summary.Name, func(subs *topic.SubscriptionSet) error {
			return co.indexTopic(ctx, summary.Name, subs)
		})
		if err != nil && !isGone(err) && ctx.Err() == nil {
			co.srv.log.Warn("failed to read the offsets of Kafka groups; they are listed once the topic is loaded",
				"topic", summary.Name.String(), "err", err)
		}
	}
}

// indexTopic indexes those subscriptions of a topic that belong to groups.
func (co *coordinator) indexTopic(ctx context.Context, name edge.TopicName, subs *topic.SubscriptionSet) (err error) {
	for _, subscription := range subs.Names() {
		if id, ok := strings.CutPrefix(subscription, api.SubscriptionPrefix); ok && validGroupName(id) {
			co.mu.Lock()
			g := co.acquireLocked(id)
			co.mu.Unlock()
			err = errors.Join(err, co.index(ctx, g, name, subs))
			co.release(g)
		}
	}

	return err
}

// index updates what the coordinator knows about a group's subscription on one topic. subs is nil if
// the topic is not loaded.
func (co *coordinator) index(
	ctx context.Context, g *consumerGroup, name edge.TopicName, subs *topic.SubscriptionSet,
) (err error) {
	g.storeMu.Lock()
	defer g.storeMu.Unlock()

	var bookmark topic.Bookmark
	var properties map[string]string
	switch {
	case !co.srv.broker.Exists(name):
		err = edge.ErrTopicNotFound
	case subs == nil:
		return nil
	default:
		if properties, err = subs.Properties(ctx, g.subscription()); err == nil {
			bookmark, err = subs.Bookmark(ctx, g.subscription())
		}
	}

	if isGone(err) {
		co.update(g, func(time.Time) { delete(g.offsets, name) })
		return nil
	}

	if err != nil {
		return err
	}

	idle, _ := time.ParseDuration(properties[idleProperty]) // 0 if it is missing
	co.update(g, func(now time.Time) {
		if g.offsets[name] == nil {
			g.offsets[name] = &groupOffset{idleSince: now.Add(-max(idle, 0))}
		}

		g.offsets[name].offset = bookmark.Index
		g.offsets[name].savedIdle = idle
	})

	return nil
}

// maintain notices the subscriptions that others have created, moved or deleted, which loads their
// topics, removes revoked members, and applies the timeouts of members and groups. The next round retries
// what fails.
func (co *coordinator) maintain(ctx context.Context) {
	open := map[edge.TopicName]*topic.SubscriptionSet{}
	for _, t := range co.srv.broker.OpenTopics() {
		if t.Name().IsPersistent() {
			open[t.Name()] = t.Subscriptions()
			_ = co.indexTopic(ctx, t.Name(), t.Subscriptions())
		}
	}

	co.each(func(g *consumerGroup) {
		co.dropRevoked(g)
		subscribed := co.markSubscribed(g)
		for _, name := range co.topics(g) {
			if subs := open[name]; subs == nil || !subs.Has(g.subscription()) {
				_ = co.index(ctx, g, name, subs)
			} else if subscribed(name) {
				subs.KeepAlive(g.subscription()) // some clients do not commit while there are no records
			}

			if err := co.age(ctx, g, name); err != nil && ctx.Err() == nil {
				co.srv.logLimiter.WarnObject("", "failed to apply kafka.group_expiry; retrying", g.name,
					"group", g.name, "err", err)
			}
		}
	})
}

// markSubscribed ends the idle time of the offsets on the topics to which a member of g subscribes, and returns
// a function that recognizes these topics. A member that is not a consumer names none, and may read any.
func (co *coordinator) markSubscribed(g *consumerGroup) (subscribed func(edge.TopicName) bool) {
	var members []group.Member
	co.update(g, func(time.Time) {
		for _, sub := range g.members {
			members = append(members, sub.Members()...)
		}
	})
	all := slices.ContainsFunc(members, func(m group.Member) bool { return m.ProtocolType != consumerProtocol })
	topics := map[edge.TopicName]bool{}
	for _, m := range members { // the lock is not held, because the metadata can be large
		for _, name := range co.srv.subscribedTopics(m.Protocols) {
			topics[name] = true
		}
	}

	subscribed = func(name edge.TopicName) bool {
		base, _ := name.Partition()
		return all || topics[base]
	}
	co.update(g, func(now time.Time) {
		for name, o := range g.offsets {
			if subscribed(name) {
				o.idleSince = now
			}
		}
	})

	return subscribed
}

// idleTime returns for how long a group's offset on a topic has been idle, and the saved value of that. Both
// are 0 if there is no offset.
func (co *coordinator) idleTime(g *consumerGroup, name edge.TopicName) (idle, saved time.Duration) {
	co.mu.Lock()
	defer co.mu.Unlock()

	if o := g.offsets[name]; o != nil {
		return time.Since(o.idleSince), o.savedIdle
	}

	return 0, 0
}

// hasLagIdleFor reports whether a group without members has unread records at an offset that has been idle for at
// least d. It does not wait for the disk.
func (co *coordinator) hasLagIdleFor(d time.Duration) (found bool) {
	topics := co.srv.broker.Summaries()
	co.each(func(g *consumerGroup) {
		co.update(g, func(now time.Time) {
			isIdleWithLag := func(t edge.TopicSummary) bool {
				o := g.offsets[t.Name]
				return o != nil && now.Sub(o.idleSince) >= d && max(0, o.offset) < int64(t.NextIndex)
			}
			found = found || (g.members.Vacant() && slices.ContainsFunc(topics, isIdleWithLag))
		})
	})

	return found
}

// age deletes an offset that has expired, or saves its idle time if that has changed by a step.
func (co *coordinator) age(ctx context.Context, g *consumerGroup, name edge.TopicName) error {
	idle, saved := co.idleTime(g, name)
	expiry := co.srv.opts.GroupExpiry
	if expiry > 0 && idle >= expiry {
		return co.expire(ctx, g, name)
	}

	idle = idle.Truncate(co.idleStep())
	if idle == saved || (idle > saved && expiry == 0) {
		return nil
	}

	err := co.withSubscriptions(ctx, name, func(subs *topic.SubscriptionSet) error {
		old, err := subs.Properties(ctx, g.subscription())
		if err != nil {
			return err
		}

		properties := map[string]string{}
		maps.Copy(properties, old)
		properties[idleProperty] = idle.String()
		if err := subs.SetProperties(ctx, g.subscription(), properties); err != nil {
			return err
		}

		return co.index(ctx, g, name, subs)
	})
	if isGone(err) {
		return nil
	}

	return err
}

// expire deletes an offset unless it is in use again, and reports the messages that this releases.
func (co *coordinator) expire(ctx context.Context, g *consumerGroup, name edge.TopicName) error {
	g.storeMu.Lock()
	defer g.storeMu.Unlock()

	g.joinMu.Lock()
	defer g.joinMu.Unlock()

	expiry := co.srv.opts.GroupExpiry
	subscribed := co.markSubscribed(g)
	if idle, _ := co.idleTime(g, name); idle < expiry || subscribed(name) {
		return nil
	}

	released, err := co.deleteOffset(ctx, g, name)
	if errors.Is(err, edge.ErrTopicInUse) { // a Pulsar consumer reads the subscription
		co.update(g, func(now time.Time) { g.offsets[name].idleSince = now })
		return nil
	}

	if err != nil {
		return err
	}

	co.update(g, func(time.Time) {
		if g.members.Vacant() && len(g.offsets) == 0 {
			g.idleSince = time.Time{} // release removes it
		}
	})
	co.srv.log.Warn(
		"deleted the offset of a Kafka group that no longer reads a topic; its unread messages are no longer kept for it",
		"topic", name.String(), "group", g.name, "unread_messages", released, "kafka.group_expiry", expiry.String())
	co.srv.stats.Update(func(total *api.Status) { total.ExpiredMessages += released })

	return nil
}
