package binding

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/uplink/internal/route"
)

// Kind is the effect of an edit on a cursor.
type Kind int

// The kinds of a Change. One cursor can be taken over, retargeted and resumed by the same edit.
const (
	Created    Kind = iota // Route starts with the stored messages
	Continued              // Route starts after those that an earlier cursor has sent to its target or discarded
	TakenOver              // Route continues the cursor of the route Former
	Retargeted             // the backlog goes to another cloud topic
	Resumed                // the kept backlog is sent
	Suspended              // the backlog is kept
	Deleted                // the cursor is redundant
)

// Change is the same effect on one or more topics.
type Change struct {
	Kind          Kind
	Route, Former string
	Topics        int
	Messages      int64 // their backlog, if it was counted
	Unread        int64 // the part of Messages that a filter may not select

	// The first of the topics, and its old and new cloud topic.
	Topic    edge.TopicName
	From, To string
}

// The values of the parameter count of Preview.
const (
	WithoutCounts = false
	CountBacklogs = true
)

// Preview returns the effects of routes on the stored cursors, and changes nothing. It blocks on the
// store, and loads the topics whose cursors change. If count is set, it counts the backlogs that are
// retargeted, resumed or suspended. It omits the topics whose cursors it cannot read, and returns the
// first such error unless the topic is damaged or deleted.
func Preview(ctx context.Context, b *broker.Broker, routes *route.Table, count bool) (all []Change, first error) {
	type key struct {
		kind          Kind
		route, former string
		queue         edge.TopicName // each queue of an mqtt route has its own change
	}
	index := map[key]int{}
	for _, name := range Topics(b) {
		states, err := b.SystemCursors(ctx, name, route.SubscriptionPrefix)
		if err != nil {
			if first == nil && !errors.Is(err, edge.ErrCorrupt) && !errors.Is(err, edge.ErrClosed) {
				first = fmt.Errorf("read the cursors of %s: %w", name, err)
			}

			continue
		}

		add := func(k key, c *cursor, to string) {
			if name.IsRouteQueue() {
				k.queue = name
			}

			if _, ok := index[k]; !ok {
				index[k] = len(all)
				all = append(all, Change{
					Kind:   k.kind,
					Route:  k.route,
					Former: k.former,
					Topic:  name,
					From:   c.Target,
					To:     to,
				})
			}

			change := &all[index[k]]
			change.Topics++
			if !count || !slices.Contains([]Kind{Retargeted, Resumed, Suspended}, k.kind) {
				return
			}

			if t, err := b.Open(ctx, name, broker.MustExist); err == nil {
				unread, _ := Unread(b, routes, name)
				messages, _ := backlog(ctx, t, c)
				change.Messages += messages + unread
				change.Unread += unread
			}
		}
		m := match(routes, name, states, nil)
		if m.needsTopic(true) {
			if t, err := b.Open(ctx, name, broker.MustExist); err == nil {
				m = match(routes, name, states, deletedTargets(t))
			}
		}

		for _, w := range m.wants {
			if w.cursor == nil {
				kind := Created
				if m.start(w.target, nil) != edge.Earliest {
					kind = Continued
				}

				add(key{kind: kind, route: w.route.Name}, &cursor{}, w.target)

				continue
			}

			if w.cursor.Route != w.route.Name {
				add(key{kind: TakenOver, route: w.route.Name, former: w.cursor.Route}, w.cursor, w.target)
			}

			if w.retargets() {
				add(key{kind: Retargeted, route: w.route.Name}, w.cursor, w.target)
			}

			if !w.cursor.collects() && !w.backlogOnly {
				add(key{kind: Resumed, route: w.route.Name}, w.cursor, w.target)
			}
		}

		for _, c := range m.unserved {
			if c.redundant {
				add(key{kind: Deleted, route: c.Route}, c, "")
			} else if c.collects() {
				add(key{kind: Suspended, route: c.Route}, c, "")
			}
		}
	}

	return all, first
}
