package uplink

import (
	"maps"
	"slices"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/progress"
)

// The protocol does not say whether a cloud topic deduplicates. The only evidence is whether the cloud reports a
// sequence ID when a producer that has had a receipt is opened again.

// dedupFinding is the latest conclusion about the deduplication of a cloud topic.
type dedupFinding struct {
	namespace string
	off       bool
	at        time.Time // zero if there is no conclusion
}

// checkDeduplication reopens a producer that has had a receipt, if a resend depends on the answer. Until the cloud is
// known to deduplicate, it also does so at intervals, because a busy topic may otherwise never reconnect.
func (f *forwarder) checkDeduplication() {
	c := &f.conn
	if c.producer == nil || c.confirmedEnd == 0 {
		return
	}

	isDue := !f.progress.Deduplicates() && time.Since(c.producer.OpenedAt) >= f.link.opts.DedupCheckInterval
	if !isDue && f.progress.Unproven == 0 {
		return
	}

	next := &head{run: c.run, index: c.confirmedEnd}
	c.previous = c.producer.Close()
	c.previous.AwaitClose(f.ctx)
	if err := f.openProducer(); err != nil {
		f.closeProducer() // the next message opens one, which gives the same evidence or reports the failure
		return
	}

	f.resume(next)
}

// reportDeduplication publishes what the tracker has concluded from a new producer. before is its state until then.
func (f *forwarder) reportDeduplication(before *progress.State) {
	if f.progress.Deduplicates() || f.progress.KeepsForgetting() {
		target, _ := edge.ParseTopicName(f.progress.Target) // the producer is open on it
		finding := dedupFinding{namespace: target.NamespaceName(), off: f.progress.KeepsForgetting(), at: time.Now()}
		f.reporter.update(func(s *snapshot) { s.dedup = finding })
	}

	if f.progress.Unproven < before.Unproven {
		f.reporter.countRepeated(f.progress.Repeated-before.Repeated,
			"they were resent to a cloud topic that does not deduplicate")
		f.reporter.setProgress(&f.progress.State, false)
		f.source.save(nil)
	}
}

// addDeduplication adds a warning for each cloud namespace that does not deduplicate. The latest finding of any of its
// topics decides, so that a topic which sends nothing more cannot keep the warning up.
func (s *Status) addDeduplication(problems *edge.Problems) {
	latest := map[string]dedupFinding{}
	for i := range s.Topics {
		if finding := s.Topics[i].dedup; finding.at.After(latest[finding.namespace].at) {
			latest[finding.namespace] = finding
		}
	}

	maps.DeleteFunc(latest, func(_ string, finding dedupFinding) bool { return !finding.off })

	namespaces := slices.Sorted(maps.Keys(latest))
	for _, namespace := range namespaces[:min(len(namespaces), maxReasons)] {
		problems.Add("uplink_no_deduplication", edge.SeverityWarning,
			"the cloud namespace %s forgets what it has confirmed, so messages can arrive twice after an outage; "+
				"turn deduplication on with pulsar-admin namespaces set-deduplication %[1]s --enable", namespace)
	}
}
