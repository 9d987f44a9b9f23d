package boltstore

import (
	"bytes"
	"errors"
	"strings"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// What a trim or a deletion crosses off is noted in the bucket of the dead, under
// the path of the bucket to delete: a topic's key, or a topic's and a ledger's. The
// committer gives the pages back between commits, in steps of purgeBlocks, so that
// no transaction becomes long. What a crash interrupts goes on after the restart.

// purgeBlocks is the number of chunks that one step gives back: a few milliseconds.
const purgeBlocks = 1000

// markDeleted notes a path for the sweeper.
func (g *commitBatch) markDeleted(path []byte) error {
	g.changed = true
	g.onCommit = append(g.onCommit, func() { g.store.reclaimer.purging = true })
	return format.PutValue(g.tx.Bucket(format.BucketDeleted), path, []byte{})
}

// purge gives back one step of pages in a transaction of its own. The store stops
// sweeping when nothing is left.
func (r *reclaimer) purge() error {
	tx, err := r.store.main.DB.Begin(true)
	if err != nil {
		return err
	}
	more := false
	err = boltfile.CatchTxFaults(tx, func() (err error) {
		more, err = purgeStep(tx, purgeBlocks)
		return err
	})
	if err != nil || !more {
		r.purging = false
		err = joinRollback(r.store.table.Retrier.Classify(err), tx)
		if errors.Is(err, edge.ErrCorrupt) {
			return errors.Join(err, r.skipDeleted())
		}
		return err
	}
	return r.store.committer.commit(tx)
}

// skipDeleted gives up the first dead bucket, which cannot be walked: its pages stay
// taken, and those behind it in line come up.
func (r *reclaimer) skipDeleted() error {
	return r.store.committer.update(func(g *commitBatch) error {
		dead := g.tx.Bucket(format.BucketDeleted)
		path, _ := dead.Cursor().First()
		if path == nil {
			return nil
		}
		g.changed = true
		g.onCommit = append(g.onCommit, func() { r.purging = true })
		return format.DeleteKey(dead, bytes.Clone(path))
	})
}

// purgeStep deletes at most budget chunks of the first dead bucket, and the bucket
// itself with the last. It reports whether there was one.
func purgeStep(tx *bbolt.Tx, budget int) (bool, error) {
	dead := tx.Bucket(format.BucketDeleted)
	path, _ := dead.Cursor().First()
	if path == nil {
		return false, nil
	}
	path = bytes.Clone(path)
	const keyLen = 8
	topic := format.LookupBucket(tx.Bucket(format.BucketTopics), path[:min(keyLen, len(path))])
	if topic == nil || len(path) != keyLen && len(path) != 2*keyLen {
		return true, format.DeleteKey(dead, path)
	}
	var done bool
	var err error
	if len(path) == keyLen {
		done, err = purgeTopic(tx, topic.Bucket(format.BucketBlocks), path, budget)
	} else {
		_, done, err = purgeLedger(topic.Bucket(format.BucketBlocks), path[keyLen:], budget)
	}
	if err != nil || !done {
		return true, err
	}
	return true, format.DeleteKey(dead, path)
}

// purgeTopic deletes the ledgers in blocks, which may be nil, one by one, and then the topic.
func purgeTopic(tx *bbolt.Tx, blocks *bbolt.Bucket, key []byte, budget int) (bool, error) {
	for blocks != nil {
		k, _ := blocks.Cursor().First()
		if k == nil {
			break
		}
		left, done, err := purgeLedger(blocks, bytes.Clone(k), budget)
		if err != nil || !done {
			return false, err
		}
		budget = left
	}
	return true, tx.Bucket(format.BucketTopics).DeleteBucket(key)
}

// purgeLedger deletes chunks of a ledger, and the ledger when none are left. It
// returns the rest of the budget. Keys are collected before anything is deleted: a
// cursor skips when its bucket changes.
func purgeLedger(blocks *bbolt.Bucket, key []byte, budget int) (int, bool, error) {
	log := format.LookupBucket(blocks, key)
	if log == nil {
		return budget, true, format.DeleteKey(blocks, key)
	}
	var keys [][]byte
	c := log.Cursor()
	k, _ := c.First()
	for ; k != nil && len(keys) < budget; k, _ = c.Next() {
		keys = append(keys, bytes.Clone(k))
	}
	if k == nil {
		return budget - len(keys), true, blocks.DeleteBucket(key)
	}
	return 0, false, deleteBuckets(log, keys)
}

// dropIfEmpty deletes the file of a volume that no topic has a ledger in. One that
// was set aside is only left alone.
func (r *reclaimer) dropIfEmpty(v *format.VolumeMeta) error {
	if v.Ledgers > 0 {
		return nil
	}
	delete(r.store.volumes, v.Number)
	if r.store.table.Files.Get(v.Number) == nil {
		return nil
	}
	if err := r.store.committer.commitEmpty(); err != nil {
		return err
	}
	f := r.store.table.Files.Remove(v.Number)
	err := f.Close()
	if strings.Contains(v.Name, format.SetAsideMark) {
		return err
	}
	return errors.Join(err, vfs.RemoveIfExists(f.Path))
}
