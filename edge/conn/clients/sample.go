package clients

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/units"
)

// StuckAfter is how long a consumer or a subscription must have messages waiting, and make no
// progress, to count as stuck.
const StuckAfter = 30 * time.Second

const sampleInterval = 5 * time.Second

// sample holds a client's counters at one time.
type sample struct {
	at      time.Duration // the time since the registry was created
	in, out int64
}

type consumerKey struct {
	id    uint64
	topic edge.TopicName
}

// wait is the state of a consumer for which the broker is waiting.
type wait struct {
	progress int64         // Consumer.Acks, plus Consumer.Deliveries if nothing is unacknowledged
	since    time.Duration // when progress last changed
	seen     time.Duration // when the consumer was last sampled
}

// Run samples all clients periodically until ctx ends. It must not be called concurrently.
func (r *Registry) Run(ctx context.Context) {
	ticker := time.NewTicker(sampleInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
			r.sample()
		case <-ctx.Done():
			return
		}
	}
}

func (r *Registry) sample() {
	r.mu.Lock()
	all := slices.AppendSeq(make([]*Entry, 0, len(r.entries)), maps.Values(r.entries))
	r.mu.Unlock()
	check := &stuckCheck{now: time.Since(r.started)}
	visit := check.visit // One method value serves all clients, which saves an allocation for each.
	for _, e := range all {
		*check = stuckCheck{now: check.now, entry: e}
		e.conn.Consumers(visit)
		maps.DeleteFunc(e.waits, func(_ consumerKey, w wait) bool { return w.seen != check.now })
		if len(e.waits) == 0 {
			e.waits = nil
		}

		problem := check.explain()
		r.mu.Lock()
		if r.entries[e.id] != nil {
			e.previous = e.current
			e.current = sample{at: check.now, in: e.in.Load(), out: e.out.Load()}
			if e.current.in > e.previous.in {
				e.lastMessageAt = check.now
			}

			e.unacked = check.unacked
			e.pause = check.pause
			r.setProblemLocked(e, problem)
		}

		r.mu.Unlock()
	}
}

// stuckCheck examines the consumers of one client.
type stuckCheck struct {
	now     time.Duration
	entry   *Entry
	unacked int64

	stuck   int // number of stuck consumers
	worst   Consumer
	longest time.Duration // how long worst has made no progress

	pause string // describes a consumer that a limit has paused and that makes no progress, or is ""
}

func (s *stuckCheck) visit(c Consumer) {
	s.unacked += c.Unacked
	progress := c.Acks
	if c.Unacked == 0 {
		if !c.Starved && c.PausedBy == "" {
			return
		}

		progress += c.Deliveries
	}

	key := consumerKey{c.ID, c.Topic}
	w, ok := s.entry.waits[key]
	if !ok || w.progress != progress {
		w = wait{progress: progress, since: s.now}
	}

	w.seen = s.now
	if s.entry.waits == nil {
		s.entry.waits = map[consumerKey]wait{}
	}

	s.entry.waits[key] = w

	waited := s.now - w.since
	if waited < StuckAfter {
		return
	}

	if c.PausedBy != "" {
		s.pause = max(s.pause, s.describePause(&c))
	}

	if c.Unacked > 0 || c.Starved { // otherwise the cause is not with this consumer
		s.stuck++
		if waited > s.longest {
			s.worst = c
			s.longest = waited
		}
	}
}

func (s *stuckCheck) describePause(c *Consumer) string {
	if c.Subscription == "" {
		return fmt.Sprintf("subscriber %q at %s: %s", s.entry.peer.Name, s.entry.peer.host(), c.PausedBy)
	}

	return fmt.Sprintf("subscription %q of %s: %s",
		Clean(c.Subscription, maxName), Clean(c.Topic.String(), maxTopic), c.PausedBy)
}

// Health code delivery_paused (Clients and rules, warning): A client has acknowledged nothing for 30 seconds, and a
// limit holds back its next messages. For MQTT, that is the number of messages in flight. Otherwise it is a
// [limit](docs/operations/sizing.md#limits-that-pause-delivery) other than `transaction` or `dispatch_rate`.
// Action: Check that the named subscriber or consumer acknowledges every message.

// Problems returns a warning while a limit pauses delivery to a consumer that has made no progress for StuckAfter.
// It does not call the connections.
func (r *Registry) Problems() (problems edge.Problems) {
	r.mu.Lock()
	defer r.mu.Unlock()

	var paused int
	var example string
	for _, e := range r.entries {
		if e.pause != "" {
			paused++
			example = max(example, e.pause) // so that the choice does not vary between calls
		}
	}

	if paused > 0 {
		problems.Add("delivery_paused", edge.SeverityWarning,
			"delivery is paused for %s, including %s", units.Count(paused, "client"), example).
			Advise("check that the application acknowledges every message")
	}

	return problems
}

// explain returns the text for Client.Problem.
func (s *stuckCheck) explain() string {
	if s.stuck == 0 {
		return ""
	}

	c := &s.worst
	waited := s.longest.Round(time.Second)
	subject := "The subscriber"
	if c.Subscription != "" {
		subject = fmt.Sprintf("The consumer of subscription %q on %s",
			Clean(c.Subscription, maxName), Clean(c.Topic.String(), maxTopic))
	}

	text := fmt.Sprintf(
		"%s has accepted no messages for %v, although some are waiting. Check that the application still receives.",
		subject, waited)
	if c.Unacked > 0 {
		text = fmt.Sprintf(
			"%s has acknowledged nothing for %v (%d unacknowledged). Check that the application processes "+
				"and acknowledges its messages.", subject, waited, c.Unacked)
	}

	if s.stuck > 1 {
		text += fmt.Sprintf(" In total, %d consumers of this client are stuck.", s.stuck)
	}

	return text
}
