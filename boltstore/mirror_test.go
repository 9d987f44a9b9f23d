package boltstore

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"testing"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"wayside/boltstore/internal/format"
)

// TestCorruptValuesOnAFullDisk opens a store that has no space to commit their repair.
func TestCorruptValuesOnAFullDisk(t *testing.T) {
	o := testOptions(t)
	s := mustOpen(t, o)
	for _, key := range []string{"both copies", "key", "one copy"} {
		must(t, await(func(done func(error)) { s.PutValue(key, []byte("value"), done) }))
	}
	must(t, onCommitter(s, func() error {
		return s.committer.update(func(g *commitBatch) error {
			g.changed = true
			values := g.tx.Bucket(format.BucketCatalog)
			return errors.Join(
				corruptValue(values, []byte("one copy")),
				corruptValue(values, []byte("both copies")), corruptValue(g.tx.Bucket(format.BucketCatalogMirror), []byte("both copies")),
				values.Put([]byte("kez"), bytes.Clone(values.Get([]byte("key")))), values.Delete([]byte("key")))
		})
	}))
	must(t, s.Close())

	o.hooks.commit = func(tx *bbolt.Tx) error {
		if tx.Bucket(format.BucketCatalog).Get([]byte("key")) != nil { // the repair
			return berrors.ErrMaxSizeReached
		}
		return tx.Commit()
	}
	s = mustOpen(t, o)
	got := map[string]string{}
	must(t, s.ScanValues("", func(key string, value []byte) bool { got[key] = string(value); return true }))
	if want := map[string]string{"one copy": "value"}; !maps.Equal(got, want) {
		t.Errorf("values are %q, want %q", got, want)
	}
	if got, want := slices.Sorted(slices.Values(s.Stats().Damage.Values)), []string{"both copies", "key", "kez"}; !slices.Equal(got, want) {
		t.Errorf("corrupt values are %q, want %q", got, want)
	}
}
