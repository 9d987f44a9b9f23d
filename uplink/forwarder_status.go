package uplink

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
)

// reporter keeps the snapshot of a forwarder that other goroutines read for Status.
type reporter struct {
	*stream
	retry *retryTimer

	othersWrite        atomic.Bool // a read-back has met messages that are not from this device
	deadLetterLoggedAt time.Time
	mu                 sync.Mutex
	snapshot           snapshot // guarded by mu
}

// counters are the totals of a topic on a route since the process started. Its shards share them.
type counters struct {
	edge.Counters[api.TopicCounters]
	alteredBy [NumAlterations]atomic.Int64

	missing [edge.NumDropReasons]int64 // the losses at the last status, which Uplink.mu guards
}

// snapshot is the state that a forwarder publishes for Status.
type snapshot struct {
	state               api.State
	since               time.Time // wall clock
	until               time.Time // time of the next retry, or zero
	reason              string
	consumer            *localConsumer
	next                uint64    // copied from the plan
	reordered, repeated uint64    // copied from the plan
	oldest              int64     // publish time of the oldest message in the window in Unix milliseconds, or 0
	lingerUntil         time.Time // when the lingering messages are due; zero if there are none
	fenced              bool      // they wait for a fence instead
	inWindow            int64     // messages that have left the lingerGate and are not committed
	rate                float64
	last                int64 // SentBytes at lastAt
	lastAt              time.Time
}

func (re *reporter) state() api.State {
	re.mu.Lock()
	defer re.mu.Unlock()
	return re.snapshot.state
}

// consumer returns the consumer through which other goroutines reach the subscription, or nil.
func (re *reporter) consumer() *localConsumer {
	re.mu.Lock()
	defer re.mu.Unlock()
	return re.snapshot.consumer
}

func (re *reporter) setConsumer(lc *localConsumer) {
	re.mu.Lock()
	defer re.mu.Unlock()
	re.snapshot.consumer = lc
}

// setState records a state and its reason.
func (re *reporter) setState(state api.State, reason string) {
	re.mu.Lock()
	old := re.snapshot
	if state == api.Connecting && old.state != api.Idle {
		re.mu.Unlock()
		return // keep a failure's reason, and do not report a replaced producer
	}
	if old.state != state {
		re.snapshot.since = re.link.opts.Clock()
	}
	re.snapshot.state, re.snapshot.reason = state, reason
	re.snapshot.until = time.Time{}
	if state.Failing() {
		_, _, breakerUntil := re.link.pool.Breaker.State()
		re.snapshot.until = flow.Later(re.retry.at, breakerUntil)
	}
	retryIn := max(0, time.Until(re.snapshot.until)).Round(time.Second)
	re.mu.Unlock()
	re.link.stateChanged(state, old.state, re.label(), reason,
		"topic", re.label(), "route", re.route.Name, "target", re.target.String(), "retry_in", retryIn.String())
}

// clearFailure ends a failure state, if there is one. connected reports whether a producer is open.
func (re *reporter) clearFailure(connected bool) {
	switch {
	case !re.state().Failing():
	case connected:
		re.setState(api.Connected, "")
	default:
		re.setState(api.Idle, "")
	}
}

// setBreakerState sets the state of a topic that waits for the circuit breaker.
func (re *reporter) setBreakerState() {
	reason, state, until := re.link.pool.Breaker.State()
	re.setState(state, reason)
	if state.Failing() { // Otherwise another topic is making the first attempt.
		re.setRetryTime(until)
	}
}

func (re *reporter) setRetryTime(until time.Time) {
	re.mu.Lock()
	defer re.mu.Unlock()
	re.snapshot.until = until
}

// countDeadLetter counts a dead letter, and logs at most one per minute.
func (re *reporter) countDeadLetter(it *item, now time.Time) {
	var n int64
	re.counters.Update(func(total *api.TopicCounters) {
		total.DeadLetters++
		n = total.DeadLetters
	})
	if !re.deadLetterLoggedAt.IsZero() && now.Sub(re.deadLetterLoggedAt) < time.Minute {
		return
	}
	re.deadLetterLoggedAt = now
	re.link.opts.Logger.Warn("dead-lettered a message that cannot be forwarded", "topic", re.label(),
		"index", it.First, "reason", it.DeadLetter, "dead_letter_topic", re.deadLetterTopic.String(), "total", n)
}

// publish refreshes the snapshot.
func (re *reporter) publish(p *planner, wait *lingerWait, suspended bool, now time.Time) {
	re.mu.Lock()
	defer re.mu.Unlock()
	snap := &re.snapshot
	snap.next, snap.reordered, snap.repeated = p.Plan.Next, p.Plan.Reordered, p.Plan.Repeated
	snap.lingerUntil, snap.fenced, snap.inWindow = wait.until, wait.fenced != nil, int64(len(p.Window.All()))
	if !suspended {
		snap.oldest = 0
	}
	if w := &p.Window; !w.Empty() {
		snap.oldest = w.Oldest().Msg.entry.publishTime
	}
	if passed := now.Sub(snap.lastAt); passed >= time.Second {
		sent := re.counters.Load().SentBytes
		if !snap.lastAt.IsZero() {
			snap.rate = float64(sent-snap.last) / passed.Seconds()
		}
		snap.last, snap.lastAt = sent, now
	}
}

// backlog returns this shard's part of the subscription's backlog. It converts entries, which may
// be batches, to messages. next is the first uncommitted index.
func (re *reporter) backlog(t *topic.Topic, sub *edge.SubscriptionStats, next uint64) (messages, bytes int64) {
	ledgers := t.Ledgers()
	// Individually acknowledged entries, and entries added since sub was taken, count as one
	// message each.
	all := ledgers.MessagesAfter(sub.MarkDelete, int64(max(next, sub.GapsEnd))) - (ledgers.EntriesBetween(sub.MarkDelete, ledgers.End()) - sub.Backlog)
	if sub.Backlog == 0 || all <= 0 {
		return 0, 0
	}
	if re.assignment.Unsharded() {
		return all, sub.BacklogBytes
	}
	messages = min(all, int64(re.assignment.Remaining(re.shard, nextIndex(t))))
	return messages, int64(float64(sub.BacklogBytes) / float64(all) * float64(messages))
}

func (re *reporter) status() TopicStatus {
	re.mu.Lock()
	snap := re.snapshot
	re.mu.Unlock()
	var sub edge.SubscriptionStats
	var backlog, backlogBytes int64 // read before the counters, so that no message is missing from both
	if snap.consumer != nil {
		topic := snap.consumer.consumer.Topic()
		sub = topic.SubscriptionStats(re.subscription())
		backlog, backlogBytes = re.backlog(topic, &sub, snap.next)
	} else {
		sub.Missing = re.savedMissing()
	}
	c := re.counters
	t := TopicStatus{
		TopicStatus: api.TopicStatus{
			Route: re.route.Name, Topic: re.label(), Target: re.target.String(),
			State: snap.state, Since: api.NewTime(snap.since), RetrySeconds: secondsUntil(snap.until), Reason: snap.reason,
			Backlog: backlog, BacklogBytes: backlogBytes,
			TopicCounters: c.Load(),
		},
		name: re.name, rule: re.route,
		Shards: 1, Missing: sub.Missing, Gaps: sub.Gaps, counted: snap.consumer != nil, othersWrite: re.othersWrite.Load(),
	}
	if snap.fenced {
		t.Reason = cmp.Or(t.Reason, "waits for the backlog from before an edit of the routes")
	} else if !snap.lingerUntil.IsZero() && backlog > snap.inWindow {
		t.Lingering, t.SendSeconds = backlog-snap.inWindow, secondsUntil(snap.lingerUntil)
	}
	t.Repeated, t.Reordered = int64(snap.repeated), int64(snap.reordered) // The plan keeps these across restarts.
	for a := range t.AlteredBy {
		t.AlteredBy[a] = c.alteredBy[a].Load()
	}
	if snap.oldest > 0 {
		t.OldestAge = max(0, re.link.opts.Clock().Sub(time.UnixMilli(snap.oldest)).Seconds())
	}
	if time.Since(snap.lastAt) < 5*time.Second {
		t.Rate = snap.rate
	}
	return t
}

// savedMissing returns the losses of a forwarder that is not attached to its topic.
func (re *reporter) savedMissing() (missing [edge.NumDropReasons]int64) {
	for _, sub := range re.link.broker.Totals(re.name).Subscriptions {
		if sub.Name == re.subscription() {
			return sub.Missing
		}
	}
	return missing
}
