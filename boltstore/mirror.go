package boltstore

import (
	"bytes"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/salvage"
	"wayside/boltstore/internal/vfs"
)

// repairCatalog restores corrupt values from the mirror, brings the mirror up to date, and
// notes the keys that have no intact copy.
func (rc *recovery) repairCatalog() error {
	var restorable []string
	err := rc.store.committer.update(func(g *commitBatch) error {
		values := g.tx.Bucket(format.BucketCatalog)
		mirror, err := format.EnsureBucket(format.RootBucket(g.tx), format.BucketCatalogMirror)
		if err != nil {
			return err
		}
		fixes := salvage.CatalogFixes(values, mirror)
		for key, stored := range fixes {
			if !bytes.Equal(values.Get([]byte(key)), stored) && stored != nil {
				restorable = append(restorable, key)
			}
			if stored != nil {
				stored = format.UnkeyCRC(0, []byte(key), bytes.Clone(stored))
			}
			if err := format.PutCatalogValue(g.tx, []byte(key), stored); err != nil {
				return err
			}
		}
		g.changed = len(fixes) > 0
		return nil
	})
	if len(restorable) > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("%d values were restored from their copies", len(restorable)))
	}
	if err == nil || vfs.IsFull(err) {
		err = rc.store.table.ViewMain(func(tx *bbolt.Tx) error { return rc.noteLostValues(tx, restorable) })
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
	values := tx.Bucket(format.BucketCatalog)
	for _, key := range restorable {
		if values.Get([]byte(key)) == nil {
			note(key)
		}
	}
	return values.ForEach(func(k, v []byte) error {
		if _, err := format.ReadCatalogValue(format.RootBucket(tx), k, v); err != nil {
			note(string(k))
		}
		return nil
	})
}
