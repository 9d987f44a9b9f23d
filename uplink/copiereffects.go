package uplink

import (
	"context"
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/uplink/internal/binding"
	"wayside/uplink/internal/copier"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
	"wayside/uplink/internal/route"
)

// copierEffects describes the filters of t that start with the stored messages. former are the plans before the edit.
func copierEffects(b *broker.Broker, former []plan.Plan, t *route.Table) (effects []string) {
	for i, p := range t.Copiers {
		isNew := i >= len(former) || p.Last().Number != former[i].Last().Number
		if !isNew || !b.Exists(p.Source) {
			continue
		}

		for _, r := range t.Readers(p.Source) {
			for _, f := range r.FiltersOn(p.Source) {
				known := i < len(former) && former[i].Active() && former[i].Last().Filters.Covers(f)
				if !known && t.Target(r, p.Source) == p.Last().Target {
					effects = append(effects,
						fmt.Sprintf("route %s starts with the messages that are still stored for %s, "+
							"except those already forwarded to its target", r.Name, f.Match))
				}
			}
		}
	}

	return effects
}

// unselectedEffects describes the routes with From in t that continue where an MQTT route ends, and first send the
// stored messages that it has not selected. former are the plans before the edit.
func unselectedEffects(former []plan.Plan, t *route.Table) (effects []string) {
	for i, p := range former {
		filters := p.Last().Filters
		isCompleted := t.SendsQueuesOf(&p) && t.Copiers[i].Last().Number != p.Last().Number
		if isCompleted && !filters.Covers(plan.Filter{Match: "#"}) {
			effects = append(effects,
				fmt.Sprintf("the route that replaces %s also sends the stored messages of other MQTT topics", filters))
		}
	}

	for _, p := range t.Copiers[min(len(former), len(t.Copiers)):] {
		if !p.Active() {
			effects = append(effects, fmt.Sprintf(
				"the route to %s also sends the stored messages that its former mqtt routes did not select",
				p.Last().Target))
		}
	}

	return effects
}

// priorityEffects describes the filters of t whose new messages can overtake their own backlog, because they go to
// another queue. former are the plans before the edit. It blocks on the store.
func priorityEffects(ctx context.Context, b *broker.Broker, former []plan.Plan, t *route.Table) (effects []string) {
	for i, p := range t.Copiers {
		if !p.Active() {
			continue
		}

		var before plan.Selection
		if i < len(former) && former[i].Active() {
			before = former[i].Last().Filters
		}

		now := p.Last().Filters

		var changed plan.Selection
		for _, f := range now.Of(priority.High) {
			if !before.Of(priority.High).Covers(f) &&
				backlogFilters(ctx, b, former, t, &p, priority.Normal).Overlaps(f) {
				changed = append(changed, f)
			}
		}

		for _, f := range before.Of(priority.High) {
			becomesNormal := !now.Of(priority.High).Covers(f) && now.Of(priority.Normal).Overlaps(f)
			if becomesNormal && backlogFilters(ctx, b, former, t, &p, priority.High).Overlaps(f) {
				changed = append(changed, f)
			}
		}

		if len(changed) > 0 {
			effects = append(effects, fmt.Sprintf("the priority of %s changes, but its backlog keeps the former one: "+
				"new messages can reach the cloud before older ones of the same MQTT topic", changed))
		}
	}

	return effects
}

// backlogFilters returns the filters of one priority that may have left a backlog for the source and target of p.
func backlogFilters(
	ctx context.Context, b *broker.Broker, former []plan.Plan, t *route.Table, p *plan.Plan, prio priority.Priority,
) (all plan.Selection) {
	target := p.Last().Target
	for i, old := range former {
		sameTarget := old.Source == p.Source && t.Copiers[i].Last().Target == target
		if sameTarget && (isCopying(ctx, b, &old) || queuedMessages(ctx, b, old.Queue(prio)) > 0) {
			all = append(all, old.FiltersSince(copier.OldestUnsent(ctx, &old, b)).Of(prio)...)
		}
	}

	source, err := b.Open(ctx, p.Source, broker.MustExist)
	if err == nil && binding.HasLeftover(ctx, t, source, target, prio) {
		all = append(all, plan.Filter{Match: "#"})
	}

	return all
}

// isCopying reports whether messages may be on their way into the queues of a plan.
func isCopying(ctx context.Context, b *broker.Broker, p *plan.Plan) bool {
	source := b.Loaded(p.Source)
	return source != nil && source.Subscriptions().BacklogMessages(ctx, p.Subscription()) > 0
}

// queuedMessages returns the backlog of a queue, or 0 if it cannot be opened. It blocks on the store.
func queuedMessages(ctx context.Context, b *broker.Broker, name edge.TopicName) int64 {
	queue, err := b.Open(ctx, name, broker.MustExist)
	if err != nil {
		return 0
	}

	return queue.Subscriptions().BacklogMessages(ctx, QueueSubscription)
}

// wasActive reports whether a queue belongs to one of the plans, and that has routes.
func wasActive(plans []plan.Plan, queue edge.TopicName) bool {
	return slices.ContainsFunc(plans, func(p plan.Plan) bool { return p.Active() && p.HasQueue(queue) })
}
