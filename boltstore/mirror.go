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

// putCatalogValue writes a sealed value and its copy, or deletes both if sealed is nil.
func putCatalogValue(tx *bbolt.Tx, key, sealed []byte) error {
	mirror, err := ensureBucket(rootBucket(tx), bucketCatalogMirror)
	if err != nil {
		return err
	}
	for _, b := range []*bbolt.Bucket{tx.Bucket(bucketCatalog), mirror} {
		if sealed == nil {
			err = deleteKey(b, key)
		} else {
			err = putKeyed(b, 0, key, sealed)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func catalogValueIntact(key, stored []byte) bool {
	_, err := checkCRC(unkeyCRC(0, key, stored))
	return err == nil
}

// repairCatalog restores corrupt values from the mirror, brings the mirror up to date, and
// notes the keys that have no intact copy.
func (rc *recovery) repairCatalog() error {
	var restorable []string
	err := rc.store.committer.update(func(g *commitBatch) error {
		values := g.tx.Bucket(bucketCatalog)
		mirror, err := ensureBucket(rootBucket(g.tx), bucketCatalogMirror)
		if err != nil {
			return err
		}
		fixes := catalogFixes(values, mirror)
		for key, stored := range fixes {
			if !bytes.Equal(values.Get([]byte(key)), stored) && stored != nil {
				restorable = append(restorable, key)
			}
			if stored != nil {
				stored = unkeyCRC(0, []byte(key), bytes.Clone(stored))
			}
			if err := putCatalogValue(g.tx, []byte(key), stored); err != nil {
				return err
			}
		}
		g.changed = len(fixes) > 0
		return nil
	})
	if len(restorable) > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("%d values were restored from their copies", len(restorable)))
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
		rc.store.loss.addMetadata("value " + key)
	}
	values := tx.Bucket(bucketCatalog)
	for _, key := range restorable {
		if values.Get([]byte(key)) == nil {
			note(key)
		}
	}
	return values.ForEach(func(k, v []byte) error {
		if _, err := readCatalogValue(rootBucket(tx), k, v); err != nil {
			note(string(k))
		}
		return nil
	})
}

// catalogFixes returns the stored form that both buckets should have for each key on which they
// differ, or nil for a key that should be deleted.
func catalogFixes(values, mirror *bbolt.Bucket) map[string][]byte {
	fixes := map[string][]byte{}
	corrupt := map[string]string{} // keys by stored form
	for k, v := range pairs(values) {
		switch other := mirror.Get(k); {
		case !catalogValueIntact(k, v) && catalogValueIntact(k, other):
			fixes[string(k)] = other
		case !catalogValueIntact(k, v):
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
		if !catalogValueIntact(k, v) || len(corrupt) == 0 {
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
