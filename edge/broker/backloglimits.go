package broker

import (
	"wayside/edge"
)

// BacklogLimit is a quota that applies to the backlog of a topic.
type BacklogLimit struct {
	// Used and Max are in bytes. Used includes the messages that wait for a sync.
	Used, Max int64
	// Drops means that the oldest messages are dropped once Used reaches Max. Otherwise producers are held or refused.
	Drops bool
	// OutOfSpace means that the disk or the file limit is reached, whatever Used is.
	OutOfSpace bool
}

// BacklogLimits returns the backlog of a loaded topic in bytes, and the limits of the store and of the topic, where
// they have one. It is for producers with edge.ProducerOptions.Admitted, and does not block on the disk.
func (b *Broker) BacklogLimits(name edge.TopicName) (backlog int64, limits []BacklogLimit) {
	if t := b.topics.loaded(name); t != nil {
		var own BacklogLimit
		own.Used, own.Max, own.Drops = t.Retention().SizeQuota()
		backlog = own.Used
		if own.Max >= 0 {
			limits = append(limits, own)
		}
	}

	unstored := b.env.UnstoredBytes() // first, so that a message that is stored meanwhile is not missed
	budget := b.quota.budget()
	if budget.Capacity == 0 {
		return backlog, limits
	}

	// Leaving out what was acknowledged a moment ago visits all topics, and changes nothing in a store with much room.
	if halfFull := budget.BacklogBytes > budget.Capacity/2; halfFull {
		_, current := b.quota.backlogs()
		budget.BacklogBytes = min(budget.BacklogBytes, current)
	}

	return backlog, append(limits, BacklogLimit{
		Used:       budget.BacklogBytes + unstored,
		Max:        budget.Capacity,
		Drops:      budget.DropsOldest,
		OutOfSpace: budget.OutOfSpace(),
	})
}
