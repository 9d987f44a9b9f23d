package uplink

import (
	"cmp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
)

// counters are a topic's counters since the start of the program.
type counters struct {
	localOnly, altered atomic.Int64
	alteredBy          [NumAlterations]atomic.Int64

	sent, sentBytes, duplicates, deadLetters atomic.Int64
	handed, reconnects, conflicts            atomic.Int64
	returned, refusals, rivals               atomic.Int64
	repeated, reordered                      atomic.Int64
}

// snapshot is what a forwarder says about itself.
type snapshot struct {
	state               api.State
	since               time.Time // wall clock
	until               time.Time // when it is tried again, monotonic; zero if not by time
	reason              string
	consumer            *localConsumer
	next                uint64 // of the plan
	reordered, repeated uint64 // of the plan
	oldest              int64  // publish time of the head of the line, ms since 1970, 0 for none
	rate                float64
	last                int64 // sent bytes at the last look
	lastAt              time.Time
}

// Status is a snapshot of the uplink.
type Status struct {
	// Deleted are the losses of topics that have been deleted since the process started.
	Deleted []DeletedLosses

	// Uncounted are topics of routes whose backlog is not known, as just after a start or a reload.
	Uncounted int
	// Deferred counts the topics, once for each route, that are not forwarded because limits.memory has
	// no room for them. Their messages are retained. They are in Uncounted and not in Topics.
	Deferred int

	URL     string
	Cluster string
	// State is the worst that any topic has to say, from connected and idle over backing
	// off to refused, with its reason.
	State  api.State
	Reason string
	Since  time.Time // that it is so, zero where no topic says it
	// LastError is the last thing that went wrong, also when all is well since.
	LastError LastError
	Topics    []TopicStatus // by route, then by topic
	// Downlinks are in the order of Options.
	Downlinks      []api.DownlinkStatus
	Routes         []api.RouteStatus   // in the order of the configuration
	OrphanedRoutes []api.OrphanedRoute // that hold something still
	GapError       string              // why the cloud cannot be told which messages are missing, "" if it can
	// RateLimit in force, in bytes per second over all topics, 0 for none.
	RateLimit   int64
	Credentials CredentialInfo // that was shown last
	DataCap     api.DataCapStatus

	restricted string // why the tariff keeps the link unused, "" if it does not
}

// LastError is what kept a topic from the cloud.
type LastError struct {
	At     time.Time // zero for none since the start of the program
	Topic  string
	Reason string // in plain words
}

// TopicStatus is a snapshot of one topic on one route. It adds the details for metrics and health
// checks to the fields that the admin API serves. Drain is set only by [Status.Report].
type TopicStatus struct {
	api.TopicStatus

	// AlteredBy breaks Altered down by kind.
	AlteredBy [NumAlterations]int64
	// Missing counts the messages that will never reach the cloud, by reason.
	Missing [edge.NumDropReasons]int64
	// Gaps is the number of gap records that are not sent yet.
	Gaps int
	// Shards is the number of parallel shards: one for each partition, and more for a
	// live-first route after an outage.
	Shards int
	// Queued reports that the topic waits for its turn to open a producer; see Options.MaxProducers.
	Queued bool

	newRepeated, newReordered int64 // since the process started

	counted    bool // the backlog is known
	overBudget bool // the state is Waiting because of the data cap
}

// setState notes a change of state.
func (re *reporter) setState(state api.State, reason string) {
	re.mu.Lock()
	old := re.snapshot
	if state == api.Connecting && old.state != api.Idle {
		re.mu.Unlock()
		return // of trouble more is known, and another producer of a connected topic is no news
	}
	if old.state != state {
		re.snapshot.since = re.f.up.opts.Clock()
	}
	re.snapshot.state, re.snapshot.reason = state, reason
	re.snapshot.until = time.Time{}
	if state.Failing() {
		_, _, gated := re.f.up.pool.Breaker.State()
		re.snapshot.until = flow.Later(re.f.retryAt, gated)
	}
	again := max(0, time.Until(re.snapshot.until)).Round(time.Second)
	re.mu.Unlock()
	re.f.up.stateChanged(state, old.state, re.f.name, reason,
		"topic", re.f.name.String(), "route", re.f.route.Name, "target", re.f.target.String(), "retry_in", again.String())
}

// setBreakerState tells why a topic waits for the link.
func (re *reporter) setBreakerState() {
	reason, refused, until := re.f.up.pool.Breaker.State()
	if reason == "" { // another topic is the first to try
		re.setState(api.Connecting, "")
		return
	}
	state := api.BackingOff
	if refused {
		state = api.Refused
	}
	re.setState(state, reason)
	re.mu.Lock()
	re.snapshot.until = until
	re.mu.Unlock()
}

// publish refreshes what others may read.
func (re *reporter) publish(now time.Time) {
	re.mu.Lock()
	defer re.mu.Unlock()
	r := &re.snapshot
	r.next, r.reordered, r.repeated = re.f.planner.Plan.Next, re.f.planner.Plan.Reordered, re.f.planner.Plan.Repeated
	if !re.f.slot.suspended.Load() {
		r.oldest = 0
	}
	if w := &re.f.planner.Window; !w.Empty() {
		r.oldest = w.Oldest().Msg.entry.publishTime
	}
	if passed := now.Sub(r.lastAt); passed >= time.Second {
		sent := re.f.counters.sentBytes.Load()
		if !r.lastAt.IsZero() {
			r.rate = float64(sent-r.last) / passed.Seconds()
		}
		r.last, r.lastAt = sent, now
	}
}

// Status tells how everything stands. It asks the core about each topic.
func (u *Uplink) Status() Status {
	st := Status{URL: u.opts.URL, Cluster: u.opts.Cluster, State: api.Idle, RateLimit: u.RateLimit(), Routes: u.routeStatus(), OrphanedRoutes: u.OrphanedRoutes(), Credentials: u.pool.CredentialInfo()}
	st.Deleted = u.deleted.list()
	barred := u.dataCap.Blocked()
	if barred != nil {
		st.State, st.Reason, st.Since = api.Waiting, barred.Reason, barred.Since
		st.restricted = barred.Reason
	}
	if since := u.pausedSince(""); since != nil {
		st.State, st.Reason, st.Since = api.Paused, pausedReason, *since
	}
	if last := u.lastError.Load(); last != nil {
		st.LastError = *last
	}
	u.mu.Lock()
	st.GapError = u.gapError
	u.mu.Unlock()
	st.Topics = u.topicStatus()
	for i := range st.Topics {
		t := &st.Topics[i]
		if since := u.pausedSince(t.Route); since != nil {
			t.State, t.Since, t.RetrySeconds, t.Reason = api.Paused, api.NewTime(*since), 0, pausedReason
		} else if barred != nil {
			t.State, t.Since, t.RetrySeconds, t.Reason = api.Waiting, api.NewTime(barred.Since), 0, barred.Reason
		}
		for i := range st.Routes {
			addToRoute(&st.Routes[i], t)
		}
		if severity(t.State) > severity(st.State) {
			st.State, st.Reason, st.Since = t.State, t.Reason, t.Since.Time
		}
	}
	for _, r := range u.downlinks {
		d := r.Status()
		st.Downlinks = append(st.Downlinks, d)
		if severity(d.State) > severity(st.State) {
			st.State, st.Reason, st.Since = d.State, d.Reason, d.Since.Time
		}
	}
	if st.Deferred = int(u.admission.deferred.Load()); st.Deferred > 0 && severity(st.State) < severity(api.Paused) {
		st.State, st.Reason, st.Since = api.Waiting, deferredReason(st.Deferred), time.Time{}
	}
	slices.SortFunc(st.Topics, func(a, b TopicStatus) int {
		return cmp.Or(strings.Compare(a.Route, b.Route), strings.Compare(a.Topic, b.Topic))
	})
	st.DataCap, st.Uncounted = u.dataCapStatus(st.Topics), u.uncounted(st.Topics)
	return st
}

func (u *Uplink) uncounted(told []TopicStatus) (n int) {
	if u.broker == nil { // before the start
		return 0
	}
	routes := u.routes.Load()
	for _, name := range u.broker.Names("") {
		n += len(routes.Match(name))
	}
	for i := range told {
		if told[i].counted {
			n--
		}
	}
	return max(n, 0)
}

const pausedReason = "paused by hand: wayside uplink resume ends it"

func (u *Uplink) pausedSince(route string) *time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.pauses.of(route)
}

func (u *Uplink) routeStatus() []api.RouteStatus {
	all := []api.RouteStatus{}
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, r := range u.routes.Load().Routes {
		s := api.RouteStatus{Name: r.Name, State: api.Idle, RateLimit: r.RateLimit}
		if since := u.pauses.of(r.Name); since != nil {
			s.State, s.Reason, s.PausedSince = api.Paused, pausedReason, api.NewTime(*since)
		}
		all = append(all, s)
	}
	return all
}

// addToRoute adds t to the totals of r if it is on that route.
func addToRoute(r *api.RouteStatus, t *TopicStatus) {
	if t.Route != r.Name {
		return
	}
	r.Topics++
	r.Backlog += t.Backlog
	r.BacklogBytes += t.BacklogBytes
	r.Rate += t.Rate
	if severity(t.State) > severity(r.State) {
		r.State, r.Reason = t.State, t.Reason
	}
}

func severity(s api.State) int {
	return slices.Index([]api.State{api.Idle, api.Connected, api.Connecting, api.Paused, api.Waiting, api.BackingOff, api.Refused}, s)
}

// topicStatus tells of each topic, all its strands in one.
func (u *Uplink) topicStatus() []TopicStatus {
	forwarders := u.forwarders()
	all := slices.Grow([]TopicStatus(nil), len(forwarders))
	at := make(map[streamKey]int, len(forwarders))
	for _, f := range forwarders {
		t := f.reporter.status()
		i, known := at[f.key()]
		if !known {
			at[f.key()] = len(all)
			all = append(all, t)
			continue
		}
		all[i].join(&t)
	}
	return all
}

// join adds another strand of the topic. Counters are the same for all.
func (t *TopicStatus) join(other *TopicStatus) {
	t.Backlog += other.Backlog
	t.BacklogBytes += other.BacklogBytes
	t.OldestAge = max(t.OldestAge, other.OldestAge)
	t.Rate = max(t.Rate, other.Rate)
	t.Shards += other.Shards
	t.Gaps += other.Gaps
	t.Queued = t.Queued || other.Queued
	t.overBudget = t.overBudget || other.overBudget
	t.Repeated += other.Repeated
	t.Reordered += other.Reordered
	t.counted = t.counted && other.counted
	for why, n := range other.Missing { // each cursor passes the same messages
		t.Missing[why] = max(t.Missing[why], n)
	}
	if severity(other.State) > severity(t.State) {
		t.State, t.Reason, t.Since, t.RetrySeconds = other.State, other.Reason, other.Since, other.RetrySeconds
	}
}

// backlog is what of a cursor's backlog is the strand's. The cursor counts entries, of which each may be a batch;
// next is the first index that is not settled.
func (re *reporter) backlog(t *topic.Topic, sub *edge.SubscriptionStats, next uint64) (messages, bytes int64) {
	spans := t.Ledgers()
	// Entries that are acknowledged out of turn, and those that have come since, are taken for one message each.
	all := spans.MessagesBehind(sub.MarkDelete, int64(max(next, sub.BehindGaps))) - (spans.EntriesBetween(sub.MarkDelete, spans.End()) - sub.Backlog)
	if sub.Backlog == 0 || all <= 0 {
		return 0, 0
	}
	if re.f.sharder.assignment.Unsharded() {
		return all, sub.BacklogBytes
	}
	messages = min(all, int64(re.f.sharder.assignment.Remaining(re.f.sharder.id, nextIndex(t))))
	return messages, int64(float64(sub.BacklogBytes) / float64(all) * float64(messages))
}

func (re *reporter) status() TopicStatus {
	re.mu.Lock()
	r := re.snapshot
	re.mu.Unlock()
	var sub edge.SubscriptionStats
	var backlog, backlogBytes int64 // before the counters, so that what has left the backlog is counted
	if r.consumer != nil {
		topic := r.consumer.consumer.Topic()
		sub = topic.Stats().Subscriptions[re.f.subscription()]
		backlog, backlogBytes = re.backlog(topic, &sub, r.next)
	} else {
		sub.Missing = re.savedMissing()
	}
	c := re.f.counters
	t := TopicStatus{
		TopicStatus: api.TopicStatus{
			Route: re.f.route.Name, Topic: re.f.name.String(), Target: re.f.target.String(),
			State: r.state, Since: api.NewTime(r.since), RetrySeconds: secondsUntil(r.until), Reason: r.reason,
			Backlog: backlog, BacklogBytes: backlogBytes,
			Sent: c.sent.Load(), SentBytes: c.sentBytes.Load(), Handed: c.handed.Load(), Duplicates: c.duplicates.Load(),
			DeadLetters: c.deadLetters.Load(), Returned: c.returned.Load(), Reconnects: c.reconnects.Load(), Conflicts: c.conflicts.Load(), Rivals: c.rivals.Load(),
			Refusals: c.refusals.Load(), Repeated: int64(r.repeated), Reordered: int64(r.reordered),
		},
		Shards: 1, Missing: sub.Missing, Gaps: sub.Gaps, counted: r.consumer != nil,
		newRepeated: c.repeated.Load(), newReordered: c.reordered.Load(),
	}
	t.LocalOnly, t.Altered = c.localOnly.Load(), c.altered.Load()
	for a := range t.AlteredBy {
		t.AlteredBy[a] = c.alteredBy[a].Load()
	}
	re.f.slot.describeQueued(&t)
	if shortfall(re.f.shortfall.Load()) == shortfallMonth {
		t.State, t.RetrySeconds, t.Reason = api.Waiting, 0, "the next message does not fit into what is left of the month's budget"
		t.overBudget = true
	}
	if r.oldest > 0 {
		t.OldestAge = max(0, re.f.up.opts.Clock().Sub(time.UnixMilli(r.oldest)).Seconds())
	}
	if time.Since(r.lastAt) < 5*time.Second {
		t.Rate = r.rate
	}
	return t
}

// stateChanged records the last error, and calls Options.OnStateChange if a topic or downlink has
// entered or left a failure state.
func (u *Uplink) stateChanged(state, old api.State, name edge.TopicName, reason string, attrs ...any) {
	if state.Failing() && reason != "" {
		u.lastError.Store(&LastError{u.opts.Clock(), name.String(), reason})
	}
	if state == old || !state.Failing() && !old.Failing() {
		return
	}
	u.opts.Logger.Debug("uplink state changed", append(attrs, "reason", reason, "state", string(state))...)
	if u.opts.OnStateChange != nil {
		u.opts.OnStateChange()
	}
}
