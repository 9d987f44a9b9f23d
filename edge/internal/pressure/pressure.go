// Package pressure tells the broker when to unload idle topics to free memory. It also creates the errors
// for requests that exceed a memory limit or a quota, and records them for the health status.
package pressure

import (
	"fmt"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/memory"
)

// Monitor watches the accounts of a memory.Limiter. It is safe for concurrent use and never blocks.
type Monitor struct {
	limiter       *memory.Limiter
	reclaim       chan struct{} // capacity one
	refusals      atomic.Int64
	lastRefusal   atomic.Pointer[refusalRecord]
	lastOverQuota atomic.Pointer[refusalRecord]
}

// NewMonitor returns a monitor for l.
func NewMonitor(l *memory.Limiter) *Monitor {
	return &Monitor{limiter: l, reclaim: make(chan struct{}, 1)}
}

// Limiter returns the limiter that m watches.
func (m *Monitor) Limiter() *memory.Limiter { return m.limiter }

// RequestReclaim signals ReclaimRequests if the pressure is high. Call it after charging memory.
func (m *Monitor) RequestReclaim() {
	if m.High(0) {
		async.Signal(m.reclaim)
	}
}

// ReclaimRequests returns the channel on which the broker is asked to unload idle topics.
func (m *Monitor) ReclaimRequests() <-chan struct{} { return m.reclaim }

// Refusals returns the number of errors that Refuse has returned.
func (m *Monitor) Refusals() int64 { return m.refusals.Load() }

// Refuse records that an object does not fit into an account, and returns an error that wraps
// edge.ErrLimit. full is that account. If it is nil, the object fits and Refuse returns nil.
func (m *Monitor) Refuse(full *memory.Account, object string) error {
	if full == nil {
		return nil
	}

	m.refusals.Add(1)
	m.RequestReclaim()
	reason := fmt.Sprintf("%s: %s may use %d KiB of limits.memory%s",
		object, full.Purpose(), full.Limit()>>10, prefixed(", of which ", full.LargestUse()))
	m.lastRefusal.Store(&refusalRecord{at: time.Now(), reason: reason, remedy: memoryRemedy, full: full})

	return edge.WithHint(edge.ErrLimit, "Not enough memory for %s; %s", reason, memoryRemedy)
}

// CheckQuota returns nil if o may have n more of the objects that q counts. Otherwise it records the
// refusal for AddProblems, and returns an error that wraps edge.ErrLimit. objects is a plural noun phrase.
func (m *Monitor) CheckQuota(q *memory.Quota, o *memory.Owner, n int64, objects, remedy string) error {
	if q.Fits(o, n) {
		return nil
	}

	used, limit := q.Usage()
	rest := ""
	if used < limit {
		rest = ", and the rest is reserved for other roles and hosts"
	}

	reason := fmt.Sprintf("there are %d of at most %d %s%s", used, limit, objects, rest)
	m.lastOverQuota.Store(&refusalRecord{at: time.Now(), reason: reason, remedy: remedy, full: q})

	return edge.WithHint(edge.ErrLimit, "%s; %s", reason, remedy)
}

// LimitReached records a refusal because of a fixed limit for AddProblems, and returns an error that wraps
// edge.ErrLimit. The text should name the object, the limit and the remedy. m may be nil.
func (m *Monitor) LimitReached(format string, args ...any) error {
	reason := fmt.Sprintf(format, args...)
	if m != nil {
		m.lastOverQuota.Store(&refusalRecord{at: time.Now(), reason: reason})
	}

	return edge.WithHint(edge.ErrLimit, "%s", reason)
}

// prefixed returns prefix and text, or "" if text is empty.
func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}

	return prefix + text
}

// refusalRecord describes a refusal for lack of memory or because of a quota.
type refusalRecord struct {
	at     time.Time
	reason string
	remedy string                              // "" for a fixed limit, whose reason includes it
	full   interface{ LargestOwners() string } // nil for a fixed limit
}

// advise adds the remedy to p. Unlike the client's error, it names the largest roles and hosts.
func (r *refusalRecord) advise(p *edge.Problem) {
	if r.full != nil {
		p.Advise("%s%s", r.remedy, prefixed("; ", r.full.LargestOwners()))
	}
}

const memoryRemedy = "close or delete some, or raise limits.memory"

// Health code limit_reached (Broker, warning): Within the last minute, a limit on the number or size of objects
// refused a client. The message names the limit.
// Action: Delete objects that you no longer need, or raise that limit; see [fair
// shares](docs/operations/sizing.md#fair-shares).

// AddProblems adds the health problems memory_full and limit_reached.
func (m *Monitor) AddProblems(problems *edge.Problems) {
	m.addMemoryFull(problems)

	if r := m.lastOverQuota.Load(); r != nil && time.Since(r.at) < refusalWindow {
		r.advise(problems.Add("limit_reached", edge.SeverityWarning,
			"a client was refused within the last minute: %s", r.reason))
	}
}

// refusalWindow is how long a refusal degrades health. The official clients retry at least once a minute.
const refusalWindow = time.Minute

// stallAfter is how long a message may wait for a buffer before that degrades health.
const stallAfter = 3 * time.Second

// Health code memory_full (Broker, warning): `limits.memory` is used up, or within the last minute a client was
// refused, closed or delayed for lack of it. The message names the largest holders.
// Action: Close or fix the named clients, delete topics, or raise the limit; see
// [sizing](docs/operations/sizing.md#memory).

// addMemoryFull reports recent refusals as well as high usage, because usage can be low after a refusal: the
// object may have been large, or the topic that was loaded for it may be unloaded again.
func (m *Monitor) addMemoryFull(problems *edge.Problems) {
	add := func(format string, args ...any) *edge.Problem {
		return problems.Add("memory_full", edge.SeverityWarning, format, args...)
	}

	for _, a := range []*memory.Account{
		m.limiter.Objects(), m.limiter.Pinned(), m.limiter.Metadata(), m.limiter.Forwarding(),
	} {
		if used, limit := a.Usage(); used > limit-limit/32 {
			add("%s have used up their %d KiB of limits.memory%s, so new ones are refused",
				a.Purpose(), limit>>10, prefixed(", of which ", a.LargestUse())).
				Advise("%s%s", memoryRemedy, prefixed("; ", a.LargestOwners()))

			return
		}
	}

	if r := m.lastRefusal.Load(); r != nil && time.Since(r.at) < refusalWindow {
		r.advise(add("within the last minute there was not enough memory for %s", r.reason))
		return
	}

	if e := m.limiter.Evictions(); e.Count > 0 && time.Since(e.Last) < refusalWindow {
		add("within the last minute a connection was %v", e.Cause)
		return
	}

	for _, p := range []struct {
		pool memory.Pool
		verb string
	}{{memory.PoolPublish, "published"}, {memory.PoolRead, "delivered"}} {
		w := m.limiter.LongestWait(p.pool)
		if w.Duration < stallAfter {
			continue
		}

		cause := "the broker is still storing or forwarding earlier messages"
		suspect := "the disk and the uplink"
		if w.Holder != "" {
			cause = fmt.Sprintf("slow transfers of %s hold %d KiB", w.Holder, w.HolderBytes>>10)
			suspect = "that client and its network"
		}

		add("a message has waited %s for %d KiB of buffer memory to be %s, because %s",
			w.Duration.Round(time.Second), w.Bytes>>10, p.verb, cause).
			Advise("check %s, or raise limits.memory", suspect)

		return
	}
}

// High reports whether idle topics must be unloaded before n more bytes are charged.
// Idle topics may not use the last eighth of the limit, which is reserved for callers that cannot
// wait for an unload. Metadata counts twice, because maintenance and listings copy it.
func (m *Monitor) High(n int64) bool {
	used, limit := m.limiter.Objects().Usage()
	return used+n+m.limiter.Metadata().Used() > limit-m.limiter.Budget().LowWater
}
