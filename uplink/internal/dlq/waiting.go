package dlq

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
	"wayside/edge/units"
	"wayside/uplink/internal/route"
)

// Routes and downlinks share the dead letter topics, and only its properties say where a dead letter is from. A tally
// therefore reads each one once, and remembers the positions of those from routes.

// Limits of one count. The next count continues where it has stopped.
const (
	maxTallyEntries = 5000
	maxTallyBytes   = 8 << 20
	maxTallyRanges  = 1024 // for each topic
	tallyTimeout    = 2 * time.Second
)

// tally counts the dead letters of routes on one topic.
type tally struct {
	incarnation string
	oldest      edge.Position // the first dead letter at the last count
	next        edge.Position // the entries before it have been read
	ranges      []edge.Range  // of those entries, the ones from routes
	extends     bool          // the last entry that was read ends the last range
	waiting     int64
}

// Health code uplink_dead_letters (Uplink, error): [Dead letters](docs/guides/forwarding.md#dead-letters) of routes
// are waiting. `wayside status acknowledge` does not clear this.
// Action: Fix the cause that `wayside uplink dlq list` shows, and run `wayside uplink dlq retry --all`. Or give them
// up with `wayside uplink dlq drop`.

// AddProblem adds the condition that dead letters of routes wait to be retried or dropped. It may read from the store.
func (q *Queue) AddProblem(ctx context.Context, problems *edge.Problems) {
	if n := q.countWaiting(ctx); n > 0 {
		*problems = append(*problems, edge.Problem{
			Code:     "uplink_dead_letters",
			Severity: edge.SeverityError,
			Waiting:  n,
			Message: units.Count(n, "message") + " dead-lettered instead of forwarded, " +
				"and not retried or dropped yet; see wayside uplink dlq list",
		})
	}
}

func (q *Queue) countWaiting(ctx context.Context) (waiting int64) {
	topics := q.Topics()

	q.tallyMu.Lock()
	defer q.tallyMu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, tallyTimeout)
	defer cancel()

	maps.DeleteFunc(q.tallies, func(name edge.TopicName, _ *tally) bool { return !slices.Contains(topics, name) })

	for _, name := range topics {
		t := q.broker.Loaded(name)
		if t == nil && q.tallies[name] == nil { // an unloaded topic keeps its count
			t, _ = q.broker.Open(ctx, name, broker.MustExist) // the broker reports a topic that it cannot load
		}

		if t != nil && (q.tallies[name] == nil || q.tallies[name].incarnation != t.IncarnationID()) {
			q.tallies[name] = &tally{incarnation: t.IncarnationID(), oldest: edge.Earliest, next: edge.Earliest}
		}

		if c := q.tallies[name]; c != nil {
			if t != nil {
				c.update(ctx, t.Subscriptions())
			}

			waiting += c.waiting
		}
	}

	return waiting
}

// update sets c.waiting. It keeps the former value if the topic is closed or has no subscription for dead letters.
func (c *tally) update(ctx context.Context, subs *topic.SubscriptionSet) {
	first, err := subs.Unacked(ctx, route.DeadLetterSubscription, edge.Earliest, 1)
	if err != nil && !errors.Is(err, edge.ErrSubscriptionNotFound) {
		return
	}

	if len(first) == 0 || first[0].Less(c.oldest) { // there are none, or the subscription was moved back
		*c = tally{incarnation: c.incarnation, next: edge.Earliest}
	}

	if len(first) == 0 {
		return
	}

	c.oldest = first[0]
	c.count(ctx, subs) // this makes room for new ranges
	c.read(ctx, subs)
	c.count(ctx, subs)
}

// read extends the ranges by the entries that have not been read yet, as far as the limits allow.
func (c *tally) read(ctx context.Context, subs *topic.SubscriptionSet) {
	entries := 0
	bytes := 0
	unread := edge.Range{First: c.next, Last: edge.Latest}

	// After an error, the next count tries again.
	_ = subs.EachUnacked(ctx, route.DeadLetterSubscription, unread, func(e *edge.Entry) bool {
		_, _, isFromRoute := Origin(e)
		switch {
		case !isFromRoute:
		case c.extends:
			c.ranges[len(c.ranges)-1].Last = e.Position
		case len(c.ranges) >= maxTallyRanges:
			return false
		default:
			c.ranges = append(c.ranges, edge.Range{First: e.Position, Last: e.Position})
		}

		c.extends = isFromRoute
		c.next = e.Position.Next()
		entries++
		bytes += len(e.Data)

		return entries < maxTallyEntries && bytes < maxTallyBytes
	})
}

// count sets c.waiting, and forgets the ranges in which nothing waits. The unread entries count too, if the last ones
// that were read are from routes.
func (c *tally) count(ctx context.Context, subs *topic.SubscriptionSet) {
	unread := edge.Range{First: c.next, Last: edge.Latest}
	counts, err := subs.CountUnacked(ctx, route.DeadLetterSubscription, append(slices.Clip(c.ranges), unread))
	if err != nil {
		return
	}

	c.waiting = 0
	kept := c.ranges[:0]
	last := len(c.ranges) - 1

	for i, r := range c.ranges {
		if counts[i] > 0 {
			c.waiting += counts[i]
			kept = append(kept, r)
		} else if i == last {
			c.extends = false
		}
	}

	c.ranges = kept
	if c.extends {
		c.waiting += counts[last+1]
	}
}
