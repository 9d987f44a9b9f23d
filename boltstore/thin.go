package boltstore

import (
	"errors"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/gcplan"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/volume"
)

// deleteDeadStep deletes dead chunks of a topic's closed ledgers in the main file, up to a
// bound. It reports false when a pass over all topics has ended.
func (r *reclaimer) deleteDeadStep(c *gcPass) (more bool, err error) {
	for range surveyTopics {
		t := r.nextTopic(c)
		if t == nil {
			return false, nil
		}
		if t.Meta.ClosedLedgers == 0 || t.Meta.Cursors == 0 {
			continue
		}
		found, err := r.deleteDeadBlocks(t)
		if c.freed = c.freed || found; found || err != nil {
			return true, err
		}
	}
	return true, nil
}

// deleteDeadBlocks deletes dead chunks of a topic in one transaction; when the bound is met the
// topic comes up again in the next pass.
func (r *reclaimer) deleteDeadBlocks(t *index.Topic) (found bool, err error) {
	ledgers, states, err := r.ledgersAndCursors(t)
	if err != nil {
		return false, err
	}
	live := gcplan.NewLiveSet(states)
	for _, p := range ledgers {
		if p.File != r.store.main.Number || len(live.States) == 0 {
			continue
		}
		keys, dead, err := r.deadBlocks(t, p.Info.Ledger, live)
		if err != nil || len(keys) == 0 {
			continue
		}
		return true, r.store.committer.update(func(g *commitBatch) error {
			b, err := g.bucket(t)
			if err != nil {
				return err
			}
			log := format.LookupBucket(b, format.BucketBlocks, format.LedgerKey(p.Info.Ledger))
			if log == nil {
				return nil
			}
			g.changed = true
			return errors.Join(deleteBuckets(log, keys), format.AddReclaimed(b, t.Number, p.Info.Ledger, dead))
		})
	}
	return false, nil
}

// deadBlocks lists at most purgeBlocks dead chunks of a ledger.
func (r *reclaimer) deadBlocks(t *index.Topic, id int64, live *gcplan.LiveSet) (keys [][]byte, dead format.Amount, err error) {
	err = r.store.table.ViewLedger(t, r.store.main.Number, id, func(src volume.BlockIter) error {
		for src.SeekEntry(0); len(keys) < purgeBlocks; src.Next() {
			first, value, ok := src.Current()
			if !ok {
				return nil
			}
			if c, err := format.OpenBlock(id, first, value); err == nil && live.IsDead(&c) {
				keys = append(keys, format.NumberKey(uint64(first)))
				dead = dead.Plus(c.Totals())
			}
		}
		return nil
	})
	return keys, dead, err
}

func deleteBuckets(b *bbolt.Bucket, keys [][]byte) error {
	for _, k := range keys {
		if err := format.DeleteKey(b, k); err != nil {
			return err
		}
	}
	return nil
}
