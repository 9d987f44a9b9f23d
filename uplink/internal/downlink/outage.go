package downlink

import (
	"slices"
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/route"
)

// Pulsar does not tell a consumer that it has deleted messages of its subscription. It only moves the subscription,
// which it also does when it closes a ledger. A move is therefore reported only after an outage in which a command can
// have reached the end of its life.

const (
	// commandTTL is how long the cloud of a fleet keeps a command.
	commandTTL = 7 * 24 * time.Hour
	// reachedStep is the precision of route.Cluster.Reached. Each step costs a write.
	reachedStep = time.Hour
)

// outage is the time between two subscriptions.
type outage struct {
	began time.Time // on the wall clock
	ended time.Time // monotonic, because the wall clock may not be set yet
}

// findOutage sets s.outage. last is the state from before s, whose replays must be planned.
func (s *subscription) findOutage(d *route.DownlinkRule, last route.Opened) {
	isSame := last.Subscription == d.Subscription && last.Cluster.Name == s.cluster.Name
	hasMoved := slices.ContainsFunc(s.consumers, func(c *consumer) bool {
		saved, isSaved := last.Positions[c.topic.String()]
		return isSaved && saved.Less(c.mark) && c.replay == nil // a restored store has old positions
	})

	if isSame && hasMoved && last.Cluster.Reached != 0 {
		s.outage = &outage{began: time.UnixMilli(last.Cluster.Reached), ended: time.Now()}
	}
}

// reportOutage counts and logs s.outage once, as soon as the wall clock shows that it has outlasted commandTTL.
func (w *Worker) reportOutage(s *subscription) {
	if s.outage == nil {
		return
	}

	deletedUpTo := w.cfg.Clock().Add(-time.Since(s.outage.ended) - commandTTL)
	if deletedUpTo.Before(s.outage.began) {
		return
	}

	w.count(func(status *api.DownlinkStatus) { status.LongOutages++ })
	w.cfg.Logger.Warn("the cloud may have deleted commands during an outage; send those again that are still needed",
		"from", w.rule.Source.String(), "sent_after", s.outage.began.UTC(), "sent_before", deletedUpTo.UTC())
	s.outage = nil
}
