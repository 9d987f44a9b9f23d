package downlink

import (
	"slices"
	"time"

	"wayside/edge"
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
	began   time.Time      // on the wall clock, which may have been wrong
	beganAt edge.Timestamp // when that clock was read; zero if unknown
	ended   time.Time      // monotonic, because the wall clock may not be set yet
}

// reached returns the present Reached and ReachedAt of a route.Cluster. They change only with a step or a boot.
func (w *Worker) reached() (int64, edge.Timestamp) {
	last := &w.lastOpened.Cluster
	wall := w.cfg.Clock().Truncate(reachedStep).UnixMilli()
	now := w.cfg.Broker.Clock().Now()
	if wall == last.Reached && now.Boot == last.ReachedAt.Boot {
		return wall, last.ReachedAt
	}

	return wall, now
}

// findOutage sets s.outage. last is the state from before s, whose replays must be planned.
func (s *subscription) findOutage(d *route.DownlinkRule, last route.Opened) {
	isSame := last.Subscription == d.Subscription && last.Cluster.Name == s.cluster.Name
	hasMoved := slices.ContainsFunc(s.consumers, func(c *consumer) bool {
		saved, isSaved := last.Positions[c.topic.String()]
		return isSaved && saved.Less(c.mark) && c.replay == nil // a restored store has old positions
	})

	if isSame && hasMoved && last.Cluster.Reached != 0 {
		s.outage = &outage{
			began: time.UnixMilli(last.Cluster.Reached), beganAt: last.Cluster.ReachedAt, ended: time.Now(),
		}
	}
}

// reportOutage counts and logs s.outage once, as soon as the wall clock shows that it has outlasted commandTTL.
func (w *Worker) reportOutage(s *subscription) {
	if s.outage == nil {
		return
	}

	deletedUpTo := w.cfg.Clock().Add(-time.Since(s.outage.ended) - commandTTL)
	monitor := w.cfg.Broker.Clock()
	monitor.Check() // a step that deletedUpTo includes must be in the correction too
	began := s.outage.began.Add(time.Duration(monitor.Correction(s.outage.beganAt)) * time.Millisecond)
	if deletedUpTo.Before(began) {
		return
	}

	w.count(func(status *api.DownlinkStatus) { status.LongOutages++ })
	w.cfg.Logger.Warn("the cloud may have deleted commands during an outage; send those again that are still needed",
		"from", w.rule.Source.String(), "sent_after", began.UTC(), "sent_before", deletedUpTo.UTC())
	s.outage = nil
}
