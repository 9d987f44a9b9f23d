package boltstore

import (
	"bytes"
	"errors"
	"testing"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/engine"
	"wayside/boltstore/internal/format"
	"wayside/edge"
)

var largeKey = []byte("large")

// storeLargeValue returns a store with a value of several pages, which a rotation has copied.
func storeLargeValue(t *testing.T, o Options) (*Store, []byte) {
	s := mustOpen(t, o)
	value := randomData(1, 3*boltfile.PageSize)
	must(t, await(func(done func(error)) { s.PutValue(string(largeKey), value, done) }))
	must(t, onCommitter(s, s.jobs.Rotator.Rotate))

	return s, value
}

func updateMain(t *testing.T, s *Store, change func(*bbolt.Tx) error) {
	must(t, onCommitter(s, func() error {
		return s.db.Update(func(txn *engine.Txn) error {
			txn.MarkChanged()
			return change(txn.Tx)
		})
	}))
}

func TestLargeValueSurvivesOneDamagedPage(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct {
		bucket [][]byte // its first page is damaged
		damage func(page []byte)
	}{
		"byte of the value": {[][]byte{format.BucketCatalogLarge, largeKey}, func(page []byte) { page[2000] ^= 1 }},
		"page of the value": {[][]byte{format.BucketCatalogLarge, largeKey}, func(page []byte) { clear(page) }},
		"list of values":    {[][]byte{format.BucketCatalogLarge}, func(page []byte) { clear(page) }},
	} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t)
			s, value := storeLargeValue(t, o)
			mustOpenLog(t, s, "topic")

			var page int
			must(t, s.db.Table.ViewMain(func(tx *bbolt.Tx) error {
				page = int(format.LookupBucket(format.RootBucket(tx), c.bucket...).Root())
				return nil
			}))
			must(t, s.Close())
			edit(t, mainPath(t, o.Path), func(file []byte) []byte {
				c.damage(file[page*boltfile.PageSize:][:boltfile.PageSize])
				return file
			})

			if _, findings := checkDir(t, o.Path); len(findings) == 0 {
				t.Error("the check finds no damage")
			}

			for range 2 { // the first start restores the damaged copy, so the second needs no other
				s = mustOpen(t, o)
				got, err := edge.GetValue(s, string(largeKey))
				if lost := s.Stats().Damage.Values; err != nil || !bytes.Equal(got, value) || len(lost) > 0 {
					t.Fatalf("got %d bytes, %v and the lost values %q, want the whole value", len(got), err, lost)
				}

				updateMain(t, s, func(tx *bbolt.Tx) error { return tx.DeleteBucket(format.BucketCatalogLargeMirror) })
				must(t, onCommitter(s, s.jobs.Rotator.Rotate)) // of a file without that bucket
				must(t, s.Close())
			}
		})
	}
}

// A build that knows no second copy leaves it unchanged when it replaces the value.
func TestStaleCopyOfALargeValueIsNotRestored(t *testing.T) {
	t.Parallel()
	o := testOptions(t)
	s, _ := storeLargeValue(t, o)

	updateMain(t, s, func(tx *bbolt.Tx) error {
		return errors.Join(format.PutCatalogValue(tx, largeKey, format.AppendCRC([]byte{1})),
			corruptValue(tx.Bucket(format.BucketCatalogLarge).Bucket(largeKey), format.KeyValue))
	})

	s = reopen(t, s, o)
	got, err := edge.GetValue(s, string(largeKey))
	if lost := s.Stats().Damage.Values; err != nil || got != nil || len(lost) != 1 {
		t.Errorf("got %d bytes, %v and the lost values %q, want the value to be reported as lost", len(got), err, lost)
	}
}
