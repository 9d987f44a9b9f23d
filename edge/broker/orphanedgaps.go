package broker

import (
	"context"
	"encoding/json"
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/topic"
)

// OrphanedGaps holds the unreported gaps of a system subscription whose topic was deleted. They
// stay in the store until DeleteOrphanedGaps is called.
type OrphanedGaps struct {
	Topic         string
	IncarnationID string `json:"Birth"`
	Subscription  string
	Gaps          []edge.Gap
}

// Orphaned gaps are stored under keyGaps by incarnation ID and subscription, in at most
// maxOrphanedGaps records.
const (
	keyGaps         = "gaps/"
	maxOrphanedGaps = 1_000
)

func (o *OrphanedGaps) key() string { return keyGaps + o.IncarnationID + "/" + o.Subscription }

// saveOrphanedGaps saves the gaps of a closed topic that is about to be deleted. A failure does not
// prevent the deletion, whose purpose may be to free space.
func (b *Broker) saveOrphanedGaps(ctx context.Context, t *topic.Topic) {
	for subscription, gaps := range t.Subscriptions().PendingGaps() {
		record := OrphanedGaps{t.Name().String(), t.IncarnationID(), subscription, gaps}
		value, _ := json.Marshal(record) // cannot fail
		others, err := b.OrphanedGaps()
		if len(others) >= maxOrphanedGaps {
			err = edge.ErrLimit
		}

		if err == nil {
			err = async.Wait(ctx, func(done func(error)) { b.store.PutValue(record.key(), value, done) })
		}

		if err != nil {
			b.opts.Logger.Error("failed to save the gaps of a deleted topic; they will not be reported to the cloud",
				"topic", record.Topic,
				"subscription", subscription, "err", err)
		}
	}
}

// OrphanedGaps returns the unreported gaps of all deleted topics.
func (b *Broker) OrphanedGaps() (all []OrphanedGaps, err error) {
	err = b.store.ScanValues(keyGaps, func(_ string, value []byte) bool {
		var o OrphanedGaps
		if json.Unmarshal(value, &o) == nil {
			all = append(all, o)
		}

		return true
	})

	return all, err
}

// DeleteOrphanedGaps deletes a record that OrphanedGaps has returned. It does not wait for the
// commit.
func (b *Broker) DeleteOrphanedGaps(o *OrphanedGaps) { b.store.PutValue(o.key(), nil, func(error) {}) }

// deleteStaleGaps deletes, at startup, the records of topics whose deletion did not complete. Their
// cursors still have the gaps.
func (b *Broker) deleteStaleGaps() error {
	all, err := b.OrphanedGaps()
	for i := range all {
		if slices.ContainsFunc(b.store.Summaries(), func(summary edge.TopicSummary) bool {
			return summary.IncarnationID == all[i].IncarnationID
		}) {
			b.DeleteOrphanedGaps(&all[i])
		}
	}

	return err
}
