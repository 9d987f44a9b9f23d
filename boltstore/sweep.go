package boltstore

import (
	"bytes"
	"errors"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// What a trim or a deletion crosses off is noted in the bucket of the dead, under
// the path of the bucket to delete: a topic's key, or a topic's and a ledger's. The
// committer gives the pages back between commits, in steps of sweepChunks, so that
// no transaction becomes long. What a crash interrupts goes on after the restart.

// sweepChunks is the number of chunks that one step gives back: a few milliseconds.
const sweepChunks = 1000

// bury notes a path for the sweeper.
func (g *group) bury(path []byte) error {
	g.changed = true
	g.after = append(g.after, func() { g.store.reclaimer.sweeping = true })
	return g.tx.Bucket(bucketDead).Put(path, []byte{})
}

// sweep gives back one step of pages in a transaction of its own. The store stops
// sweeping when nothing is left.
func (r *reclaimer) sweep() error {
	tx, err := r.store.main.db.Begin(true)
	if err != nil {
		return err
	}
	more := false
	err = protectIn(tx, func() (err error) {
		more, err = sweepStep(tx, sweepChunks)
		return err
	})
	if err != nil || !more {
		r.sweeping = false
		err = joinRollback(r.store.table.medium.weigh(err), tx)
		if errors.Is(err, edge.ErrCorrupt) {
			return errors.Join(err, r.forgetDead())
		}
		return err
	}
	return r.store.committer.commit(tx)
}

// forgetDead gives up the first dead bucket, which cannot be walked: its pages stay
// taken, and those behind it in line come up.
func (r *reclaimer) forgetDead() error {
	return r.store.committer.change(func(g *group) error {
		dead := g.tx.Bucket(bucketDead)
		path, _ := dead.Cursor().First()
		if path == nil {
			return nil
		}
		g.changed = true
		g.after = append(g.after, func() { r.sweeping = true })
		return dead.Delete(bytes.Clone(path))
	})
}

// sweepStep deletes at most budget chunks of the first dead bucket, and the bucket
// itself with the last. It reports whether there was one.
func sweepStep(tx *bbolt.Tx, budget int) (bool, error) {
	dead := tx.Bucket(bucketDead)
	path, _ := dead.Cursor().First()
	if path == nil {
		return false, nil
	}
	path = bytes.Clone(path)
	const keyLen = 8
	topic := lookupBucket(tx.Bucket(bucketTopics), path[:min(keyLen, len(path))])
	if topic == nil || len(path) != keyLen && len(path) != 2*keyLen {
		return true, dead.Delete(path)
	}
	var done bool
	var err error
	if len(path) == keyLen {
		done, err = sweepTopic(tx, topic.Bucket(bucketBlocks), path, budget)
	} else {
		_, done, err = sweepLedger(topic.Bucket(bucketBlocks), path[keyLen:], budget)
	}
	if err != nil || !done {
		return true, err
	}
	return true, dead.Delete(path)
}

// sweepTopic deletes the ledgers in blocks, which may be nil, one by one, and then the topic.
func sweepTopic(tx *bbolt.Tx, blocks *bbolt.Bucket, key []byte, budget int) (bool, error) {
	for blocks != nil {
		k, _ := blocks.Cursor().First()
		if k == nil {
			break
		}
		left, done, err := sweepLedger(blocks, bytes.Clone(k), budget)
		if err != nil || !done {
			return false, err
		}
		budget = left
	}
	return true, tx.Bucket(bucketTopics).DeleteBucket(key)
}

// sweepLedger deletes chunks of a ledger, and the ledger when none are left. It
// returns the rest of the budget. Keys are collected before anything is deleted: a
// cursor skips when its bucket changes.
func sweepLedger(blocks *bbolt.Bucket, key []byte, budget int) (int, bool, error) {
	led := lookupBucket(blocks, key)
	if led == nil {
		return budget, true, deleteKey(blocks, key)
	}
	var keys [][]byte
	c := led.Cursor()
	k, _ := c.First()
	for ; k != nil && len(keys) < budget; k, _ = c.Next() {
		keys = append(keys, bytes.Clone(k))
	}
	if k == nil {
		return budget - len(keys), true, blocks.DeleteBucket(key)
	}
	return 0, false, deleteBuckets(led, keys)
}
