package uplink

import (
	"cmp"
	"slices"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
)

// Report returns s as the document that the admin API serves. If there are more than maxTopics
// topics, it lists only the failing ones and those with the largest backlogs. The caller sets
// EdgeID and Credentials.
func (s *Status) Report(maxTopics int) *api.Status {
	r := &api.Status{
		URL: s.URL, State: s.State, Reason: s.Reason, Since: api.NewTime(s.Since),
		Routes: len(s.Routes), Uncounted: s.Uncounted, Deferred: s.Deferred,
		Topics: []api.TopicStatus{}, Downlinks: append([]api.DownlinkStatus{}, s.Downlinks...),
		RateLimit: s.RateLimit, DataCap: s.DataCap, ByRoute: s.Routes, OrphanedRoutes: s.OrphanedRoutes, Missing: s.losses(),
		AlteredBy: map[string]int64{},
	}
	if !s.LastError.At.IsZero() {
		r.LastError, r.LastErrorAt = s.LastError.Topic+": "+s.LastError.Reason, api.NewTime(s.LastError.At)
	}
	for i := range s.Topics {
		t := s.Topics[i].TopicStatus
		t.Drain = drainSeconds(t.BacklogBytes, t.Rate)
		r.Topics = append(r.Topics, t)
		r.Backlog += t.Backlog
		r.BacklogBytes += t.BacklogBytes
		r.OldestAge = max(r.OldestAge, t.OldestAge)
		r.Rate += t.Rate
		r.Sent += t.Sent
		r.Duplicates += t.Duplicates
		r.DeadLetters += t.DeadLetters
		r.LocalOnly += t.LocalOnly
		r.Altered += t.Altered
		for kind, n := range s.Topics[i].AlteredBy {
			if n > 0 {
				r.AlteredBy[Alteration(kind).String()] += n
			}
		}
	}
	r.Drain = drainSeconds(r.BacklogBytes, r.Rate)
	if len(r.Topics) > maxTopics {
		urgency := func(s api.State) int { return slices.Index([]api.State{api.BackingOff, api.Refused}, s) }
		slices.SortStableFunc(r.Topics, func(a, b api.TopicStatus) int {
			return cmp.Or(cmp.Compare(urgency(b.State), urgency(a.State)), cmp.Compare(b.BacklogBytes, a.BacklogBytes))
		})
		r.Topics, r.Omitted = r.Topics[:maxTopics], len(r.Topics)-maxTopics
	}
	return r
}

// losses sums the lost messages of existing and deleted topics. It returns nil if there are none.
func (s *Status) losses() *api.Losses {
	l := &api.Losses{Messages: map[string]int64{}, Untold: s.GapError}
	add := func(missing [edge.NumDropReasons]int64) {
		for reason, n := range missing {
			if n > 0 {
				l.Messages[edge.DropReason(reason).String()] += n
			}
		}
	}
	for i := range s.Topics {
		l.Gaps += s.Topics[i].Gaps
		add(s.Topics[i].Missing)
	}
	for i := range s.Deleted {
		add(s.Deleted[i].Missing)
	}
	if len(l.Messages) == 0 {
		return nil
	}
	return l
}

// drainSeconds returns the time to send a backlog at a rate in bytes per second, or 0 if the rate is 0.
func drainSeconds(backlogBytes int64, rate float64) float64 {
	if rate <= 0 {
		return 0
	}
	return float64(backlogBytes) / rate
}

// secondsUntil returns the time until t, or 0 if t is zero or has passed.
func secondsUntil(t time.Time) float64 { return max(0, time.Until(t).Seconds()) }
