package uplink

import (
	"context"
	"errors"
	"slices"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
	"wayside/uplink/internal/binding"
	"wayside/uplink/internal/copier"
	"wayside/uplink/internal/priority"
	"wayside/uplink/internal/route"
)

// drainOrder decides which of several backlogs of one source is sent first. It is safe for concurrent use.
type drainOrder struct {
	broker  *broker.Broker
	cursors *binding.Set
	copiers *copierSet
	routes  func() *route.Table
}

// limit returns the position in the source after which the messages of the topic name must wait on route r, or
// edge.Latest if none must. After a switch between From and MQTT, a cursor that only drains and another one have
// messages of one source for one target. They take turns in the order of the source. A high route waits only for high
// ones. It may block on the store.
func (d *drainOrder) limit(
	ctx context.Context, name edge.TopicName, r *route.Rule, target edge.TopicName,
) edge.Position {
	limit := d.acknowledgedLimit(ctx, name, target)
	source := name.Source()
	for _, c := range d.copiers.all() {
		if c.Plan.Source == source && c.Plan.Last().Target == target {
			limit = edge.Min(limit, d.copierLimit(ctx, c, name, r))
		}
	}

	for _, other := range append(d.broker.RouteQueues(), source) {
		bothAreQueues := other.IsRouteQueue() && name.IsRouteQueue()
		if other == name || other.Source() != source || bothAreQueues {
			continue
		}

		bindings, err := d.cursors.Bindings(ctx, other)
		if err != nil {
			return edge.Earliest
		}

		for _, b := range bindings {
			isAtLeastAsUrgent := b.Rule != nil && (b.Rule.High() || !r.High())
			if isAtLeastAsUrgent && d.routes().Target(b.Rule, other) == target {
				limit = edge.Min(limit, d.oldestUnsent(ctx, other, b.ID))
			}
		}
	}

	return limit
}

// acknowledgedLimit is the part of limit that route.ForwardAcknowledged causes for a queue which a route with From
// sends. The route's subscription is on the source, so the queue's cursor cannot follow it.
func (d *drainOrder) acknowledgedLimit(ctx context.Context, name, target edge.TopicName) edge.Position {
	if !name.IsRouteQueue() {
		return edge.Latest
	}

	routes := d.routes()
	matching := routes.Match(name.Source())
	i := slices.IndexFunc(matching, func(r *route.Rule) bool { return routes.Target(r, name.Source()) == target })
	if i < 0 || matching[i].Forward != route.ForwardAcknowledged {
		return edge.Latest
	}

	var next []edge.Position
	err := d.broker.WithTopic(ctx, name.Source(), broker.MustExist, func(source *topic.Topic) (err error) {
		next, err = source.Subscriptions().Unacked(ctx, matching[i].Subscription, edge.Earliest, 1)
		return err
	})

	switch {
	case err != nil && d.broker.Exists(name.Source()): // the route also waits for a missing subscription
		return edge.Earliest
	case len(next) == 0:
		return edge.Latest
	}

	return next[0].Before()
}

// copierLimit is the part of limit that a copier with the same source and target causes.
func (d *drainOrder) copierLimit(
	ctx context.Context, c *runningCopier, name edge.TopicName, r *route.Rule,
) edge.Position {
	p := &c.Plan
	switch {
	case name.IsRouteQueue(): // a backlog that was moved to this target precedes the messages after its end
		own := d.copiers.find(name)
		isOlder := own != nil && p.Last().UpTo.Less(own.Plan.Last().UpTo)
		if isOlder && d.hasUnsent(ctx, c, own.Plan.PriorityOf(name)) {
			return p.Last().UpTo
		}

	case !r.BacklogOnly:
		if !c.fills(ctx, p.Queue(priority.Normal)) {
			break
		}

		// The cursor's older backlog must not wait: the queue follows it, and the copier may wait for room there.
		if source := d.broker.Loaded(name); source != nil {
			return p.Untouched(copier.CurrentPass(p, source))
		}

		return edge.Earliest

	case !r.High(): // a pass that is older than the cursor's backlog may still wait for room
		source := d.broker.Loaded(name)
		if source != nil && p.Active() && copier.CurrentPass(p, source) != p.Last().Number {
			return copier.Acked(p, source)
		}
	}

	return edge.Latest
}

// hasUnsent reports whether one queue of a copier without routes has a backlog, or may still get one.
func (d *drainOrder) hasUnsent(ctx context.Context, c *runningCopier, prio priority.Priority) bool {
	return c.MayCopy(prio) || d.oldestUnsent(ctx, c.Plan.Queue(prio), route.QueueCursor) != edge.Latest
}

// oldestUnsent returns the position in the source of a cursor's first unacknowledged entry, or edge.Latest if it has
// none. It returns edge.Earliest after a failure.
func (d *drainOrder) oldestUnsent(ctx context.Context, name edge.TopicName, cursor string) edge.Position {
	t, err := d.broker.Open(ctx, name, broker.MustExist)
	if errors.Is(err, edge.ErrTopicNotFound) {
		return edge.Latest
	} else if err != nil {
		return edge.Earliest
	}

	// a deleted one has none
	next, _ := t.Subscriptions().Unacked(ctx, route.SubscriptionPrefix+cursor, edge.Earliest, 1)
	if len(next) == 0 {
		return edge.Latest
	}

	first := next[0]
	if !name.IsRouteQueue() {
		return first
	}

	e, err := t.Entry(ctx, first)
	if err != nil {
		return edge.Earliest
	}

	return copier.Original(&e.Meta)
}

// awaitsRemapped reports whether the copies that a pass has made for a queue must wait for the queue of another source,
// which may have older messages of the same names; see plan.Layout. It may block on the store.
func (d *drainOrder) awaitsRemapped(ctx context.Context, queue edge.TopicName, pass uint64) bool {
	own := d.copiers.find(queue)
	if own == nil {
		return false
	}

	generation := own.Plan.Generation(pass)
	prio := own.Plan.PriorityOf(queue)

	return slices.ContainsFunc(d.copiers.all(), func(c *runningCopier) bool {
		p := &c.Plan
		last := p.LastBefore(generation)
		if last < 0 || !p.MayShareNames(&own.Plan) || len(d.routes().Match(p.Queue(prio))) == 0 {
			return false
		}

		// A copier that fails holds up these messages, as it would if they were still in its own source.
		if c.MayCopyUpTo(last, prio) {
			return true
		}

		oldest, ok := d.oldestPass(ctx, p.Queue(prio))

		return ok && oldest <= p.Passes[last].Number
	})
}

// oldestPass returns the number of the pass that has copied the first unsent entry of a queue. ok is false if there is
// none, or if the queue cannot be opened, which must not stop other queues.
func (d *drainOrder) oldestPass(ctx context.Context, queue edge.TopicName) (number uint64, ok bool) {
	t, err := d.broker.Open(ctx, queue, broker.MustExist)
	if err != nil {
		return 0, false
	}

	next, _ := t.Subscriptions().Unacked(ctx, QueueSubscription, edge.Earliest, 1) // a deleted cursor has none
	if len(next) == 0 {
		return 0, false
	}

	e, _ := t.Entry(ctx, next[0]) // an unreadable one counts as old until its forwarder has skipped it

	return copier.PassOf(&e.Meta), true
}

// fence holds the entries of a forwarder that must follow the backlog of another cursor; see drainOrder.limit.
type fence struct {
	limit   edge.Position     // the last result of drainOrder.limit
	routes  *route.Table      // the routes at that time
	copiers *[]*runningCopier // and the copiers, which an edit replaces after the routes
	// cleared is the last pass of a queue for which drainOrder.awaitsRemapped was false, or 0.
	cleared uint64
}

// The reasons for which a fence holds an entry.
const (
	waitsForBacklog         = "waits for the backlog from before an edit of the routes"
	waitsForAcknowledgement = "waits for the local subscription to acknowledge messages"
)

// holds returns a reason if the entry e of f must wait for older messages on another topic, or for an acknowledgement.
// It may block on the store. A batch of a copier takes its turn at the position of its last message, here and in
// oldestUnsent.
func (d *drainOrder) holds(ctx context.Context, f *runningForwarder, e *edge.Entry) (reason string) {
	g := &f.fence
	at := e.Position
	if f.Topic.IsRouteQueue() {
		at = copier.Original(&e.Meta)

		if pass := copier.PassOf(&e.Meta); pass > g.cleared {
			if d.awaitsRemapped(ctx, f.Topic, pass) {
				return waitsForBacklog
			}

			g.cleared = pass
		}
	}

	routes := d.routes()
	copiers := d.copiers.running.Load()
	if routes != g.routes || copiers != g.copiers || !at.Less(g.limit) {
		g.routes = routes
		g.copiers = copiers
		g.limit = d.limit(ctx, f.Topic, f.Route, f.Target)
	}

	switch {
	case !g.limit.Less(at):
		return ""
	case d.acknowledgedLimit(ctx, f.Topic, f.Target).Less(at):
		return waitsForAcknowledgement
	}

	return waitsForBacklog
}
