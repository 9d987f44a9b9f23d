package edge

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
)

// Severity ranks a Problem.
type Severity string

// The severities, from least to most severe.
const (
	SeverityInfo     Severity = "info"     // intended or harmless; the broker stays healthy
	SeverityWarning  Severity = "warning"  // needs a person, or will if it lasts
	SeverityError    Severity = "error"    // messages were lost or not delivered
	SeverityCritical Severity = "critical" // publishes are refused; the broker is not ready
)

// Problem is one item of the broker's health. It is either a condition, which ends when its
// cause does, or an incident (Count > 0), which is reported until an operator acknowledges it.
type Problem struct {
	// Code identifies the kind of problem for scripts and alerts. Codes are stable,
	// snake_case, and listed in docs/health.md.
	Code     string   `json:"code"`
	Severity Severity `json:"severity"`
	// Message is one sentence that says what is wrong and what to do.
	Message string `json:"message"`
	// Count is the number of occurrences of an incident, and 0 for a condition.
	Count int64 `json:"count,omitempty"`
	// Unit is the singular noun that Count counts. If it is set, Message continues the counted
	// noun and must fit both singular and plural: "3 messages" + " dead-lettered; ...".
	Unit string `json:"-"`
	// Durable marks an incident whose counter survives a restart by itself.
	Durable bool `json:"-"`
}

// Problems is a list of problems with at most one incident per code.
type Problems []Problem

// Add appends a condition.
func (l *Problems) Add(code string, severity Severity, format string, args ...any) {
	*l = append(*l, Problem{Code: code, Severity: severity, Message: fmt.Sprintf(format, args...)})
}

// AddIncident appends an incident that has occurred count times since the process started.
// It does nothing if count is 0. See Problem for unit and message.
func (l *Problems) AddIncident(code string, severity Severity, count int64, unit, message string) {
	if count > 0 {
		*l = append(*l, Problem{Code: code, Severity: severity, Message: message, Count: count, Unit: unit})
	}
}

// Health returns the problems of the broker and its store. It does not block on the disk.
// Every counter of lost messages, and every limit that stops delivery, belongs here.
func (b *Broker) Health() Problems {
	var l Problems
	st := b.store.Stats()
	if st.Failed != nil {
		l.Add("storage_failed", SeverityCritical, "publishing is refused: %v; check the storage device with wayside doctor", st.Failed)
	}
	if st.Quota > 0 && st.BacklogBytes >= st.Quota {
		severity := SeverityCritical
		if b.opts.WhenFull == FullDropOldest { // publishes are still accepted
			severity = SeverityWarning
		}
		l.Add("quota_exceeded", severity, "the store is full: the backlog is %d bytes of a quota of %d; restore the consumer or the uplink, or raise storage.quota",
			st.BacklogBytes, st.Quota)
	} else if st.Quota > 0 && st.BacklogBytes > st.Quota/10*8 {
		l.Add("quota_nearly_full", SeverityInfo, "the backlog uses %d%% of storage.quota", st.BacklogBytes*100/st.Quota)
	}
	if count, first := b.quotaBlockedTopics(); count > 0 {
		l.Add("backlog_quota_exceeded", SeverityWarning, "a backlog quota refuses producers on %d topic(s), including %s; restore the consumer or the uplink, or raise the quota", count, first)
	}
	if b.shortage.lasts() {
		l.Add("disk_full", SeverityCritical, "publishing is refused: no room on the disk or within storage.file_limit; free disk space or raise the limit")
	}
	if problem := b.memoryProblem(); problem != "" {
		l.Add("memory_full", SeverityWarning, "%s", problem)
	}
	paused := b.pausedSubscriptions()
	for reason := PausedConsumerUnacked; reason <= PausedReplayLimit; reason++ {
		if paused[reason] > 0 {
			l.Add("delivery_paused", SeverityWarning, "delivery is paused on %d subscription(s): %v", paused[reason], reason)
		}
	}
	if clock := b.Clock(); clock.Lost {
		l.Add("clock_wrong", SeverityWarning, "the system clock is wrong: %s", clock.Reason)
	} else if !clock.Trusted {
		l.Add("clock_untrusted", SeverityInfo, "the system clock is not trusted yet: %s", clock.Reason)
	}
	if len(st.RecoveryNotes) > 0 {
		l.AddIncident("storage_damaged", SeverityError, 1, "", "the store was damaged at startup: "+strings.Join(st.RecoveryNotes, "; "))
	}
	st.Damage.addProblems(&l)
	l.AddIncident("entries_unreadable", SeverityError, b.counts.lost.Load(), "range",
		"of entries skipped as damaged or missing; check the storage device with wayside doctor")
	l.AddIncident("backlog_dropped", SeverityError, b.counts.dropped.Load(), "entry",
		"dropped by a backlog quota or by storage.when_full: drop-oldest; restore the consumer or the uplink, or raise the quota that the log names")
	return l
}

// StorageFailure returns an error that wraps ErrStorage while the store refuses all writes, and
// nil otherwise. A full disk is not a failure: storage.when_full decides what producers see then.
func (b *Broker) StorageFailure() error {
	err := b.store.Stats().Failed
	if err == nil || errors.Is(err, ErrStoreFull) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrStorage, err)
}
