package broker

import (
	"context"
	"encoding/json"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/topic"
)

// OrphanedGaps are the gaps of a reserved subscription whose topic was deleted. They stay among the
// store's values until somebody has told of them.
type OrphanedGaps struct {
	Topic, Birth string // name and birth id
	Subscription string
	Gaps         []edge.Gap
}

// keyGaps is where they are, by birth id and subscription. maxOrphanedGaps bounds how many.
const (
	keyGaps         = "gaps/"
	maxOrphanedGaps = 1_000
)

func (l *OrphanedGaps) key() string { return keyGaps + l.Birth + "/" + l.Subscription }

// saveOrphanedGaps keeps the gaps of a topic that is closed and about to be deleted. What cannot be
// kept does not keep the topic: it may be deleted to make room.
func (b *Broker) saveOrphanedGaps(ctx context.Context, t *topic.Topic) {
	for subscription, gaps := range t.Subscriptions().PendingGaps() {
		left := OrphanedGaps{t.Name().String(), t.IncarnationID(), subscription, gaps}
		value, err := json.Marshal(left)
		if err == nil {
			var others []OrphanedGaps
			if others, err = b.OrphanedGaps(); len(others) >= maxOrphanedGaps {
				err = edge.ErrLimit
			}
		}
		if err == nil {
			err = async.Wait(ctx, func(done func(error)) { b.store.PutValue(left.key(), value, done) })
		}
		if err != nil {
			b.opts.Logger.Error("the cloud will not be told what is missing of a deleted topic", "topic", left.Topic,
				"subscription", subscription, "error", err)
		}
	}
}

// OrphanedGaps lists what deleted topics have left.
func (b *Broker) OrphanedGaps() (all []OrphanedGaps, err error) {
	err = b.store.ScanValues(keyGaps, func(_ string, value []byte) bool {
		var l OrphanedGaps
		if json.Unmarshal(value, &l) == nil {
			all = append(all, l)
		}
		return true
	})
	return all, err
}

// DeleteOrphanedGaps drops what OrphanedGaps has returned.
func (b *Broker) DeleteOrphanedGaps(l *OrphanedGaps) { b.store.PutValue(l.key(), nil, func(error) {}) }

// deleteStaleGaps drops, at the start, what was left of topics that were not deleted in the end:
// they have it in their cursors.
func (b *Broker) deleteStaleGaps() error {
	all, err := b.OrphanedGaps()
	for i := range all {
		if slices.ContainsFunc(b.store.Summaries(), func(r edge.TopicSummary) bool { return r.IncarnationID == all[i].Birth }) {
			b.DeleteOrphanedGaps(&all[i])
		}
	}
	return err
}
