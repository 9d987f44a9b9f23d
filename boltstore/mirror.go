package boltstore

import (
	"bytes"
	"fmt"
	"iter"

	"go.etcd.io/bbolt"
)

// The mirror bucket holds a second copy of the values bucket. A single page of values can
// hold all namespaces, partition counts, policies and open transactions, and the loss of
// these would make intact messages unreachable or delete them.

// putValue writes a sealed value and its copy, or deletes both if sealed is nil.
func putValue(tx *bbolt.Tx, key, sealed []byte) error {
	mirror, err := ensureBucket(rootBucket(tx), bucketMirror)
	if err != nil {
		return err
	}
	for _, b := range []*bbolt.Bucket{tx.Bucket(bucketValues), mirror} {
		if sealed == nil {
			err = b.Delete(key)
		} else {
			err = putBound(b, 0, key, sealed)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func intactValue(key, stored []byte) bool {
	_, err := unseal(unbind(0, key, stored))
	return err == nil
}

// repairValues restores corrupt values from the mirror, brings the mirror up to date, and
// notes the keys that have no intact copy.
func (rc *recovery) repairValues() error {
	var restorable []string
	err := rc.store.committer.change(func(g *group) error {
		values := g.tx.Bucket(bucketValues)
		mirror, err := ensureBucket(rootBucket(g.tx), bucketMirror)
		if err != nil {
			return err
		}
		fixes := valueFixes(values, mirror)
		for key, stored := range fixes {
			if !bytes.Equal(values.Get([]byte(key)), stored) && stored != nil {
				restorable = append(restorable, key)
			}
			if stored != nil {
				stored = unbind(0, []byte(key), bytes.Clone(stored))
			}
			if err := putValue(g.tx, []byte(key), stored); err != nil {
				return err
			}
		}
		g.changed = len(fixes) > 0
		return nil
	})
	if len(restorable) > 0 {
		rc.store.remark(fmt.Sprintf("%d values were restored from their copies", len(restorable)))
	}
	if err == nil || isFull(err) {
		err = rc.store.table.viewMain(func(tx *bbolt.Tx) error { return rc.noteLostValues(tx, restorable) })
	}
	if err != nil {
		return fmt.Errorf("repair values: %w", err)
	}
	return nil
}

// noteLostValues notes the keys that ScanValues skips: those without an intact copy, and those
// of restorable that are still missing because their repair was not committed.
func (rc *recovery) noteLostValues(tx *bbolt.Tx, restorable []string) error {
	note := func(key string) {
		rc.store.loss.values = append(rc.store.loss.values, key)
		rc.store.loss.noteMetadata("value " + key)
	}
	values := tx.Bucket(bucketValues)
	for _, key := range restorable {
		if values.Get([]byte(key)) == nil {
			note(key)
		}
	}
	return values.ForEach(func(k, v []byte) error {
		if _, err := readValue(rootBucket(tx), k, v); err != nil {
			note(string(k))
		}
		return nil
	})
}

// valueFixes returns the stored form that both buckets should have for each key on which they
// differ, or nil for a key that should be deleted.
func valueFixes(values, mirror *bbolt.Bucket) map[string][]byte {
	fixes := map[string][]byte{}
	corrupt := map[string]string{} // keys by stored form
	for k, v := range pairs(values) {
		switch other := mirror.Get(k); {
		case !intactValue(k, v) && intactValue(k, other):
			fixes[string(k)] = other
		case !intactValue(k, v):
			corrupt[string(v)] = string(k)
		case !bytes.Equal(v, other):
			fixes[string(k)] = v
		}
	}
	for k, v := range pairs(mirror) {
		// Without signs of damage the values bucket is right.
		if values.Get(k) == nil {
			fixes[string(k)] = nil
		}
		if !intactValue(k, v) || len(corrupt) == 0 {
			continue
		}
		if values.Get(k) == nil {
			fixes[string(k)] = v
		}
		if wrongKey, ok := corrupt[string(v)]; ok { // only the key was hit
			fixes[wrongKey] = nil
		}
	}
	return fixes
}

// pairs iterates over the keys and values of b, without its nested buckets.
func pairs(b *bbolt.Bucket) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		c := b.Cursor()
		for k, v := c.First(); k != nil; k, v = c.Next() {
			if v != nil && !yield(k, v) {
				return
			}
		}
	}
}
