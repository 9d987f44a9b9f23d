package salvage

import (
	"bytes"
	"errors"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
)

// Report is the outcome of Copy.
type Report struct {
	Topics      int  // number of topics that were copied
	LostCatalog bool // an unknown number of catalog values is lost
	LostTopics  bool // topics may be lost without a trace
}

// Copy copies everything but blocks from a corrupt file into the new main file dst, as far as it
// is readable. Errors are those of dst.
func Copy(dst *bbolt.DB, src *boltfile.File) (Report, error) {
	s := salvager{src: src}
	err := s.run(dst)
	return s.report, err
}

// salvager is the state of Copy.
type salvager struct {
	src        *boltfile.File
	report     Report
	incomplete bool // copy has skipped a page
}

// salvageBatch is the number of topics that one transaction copies.
const salvageBatch = 200

// maxBucketDepth bounds the nesting of buckets, which may form a cycle in a corrupt file.
const maxBucketDepth = 8

// run fills the new main file db. It returns only errors from db.
func (s *salvager) run(db *bbolt.DB) error {
	var allTopicMeta bool
	err := db.Update(func(tx *bbolt.Tx) error {
		allValues, err1 := s.copyRoot(tx, format.BucketCatalog, format.BucketCatalog)
		allMirror := true
		err2 := error(nil)
		if !allValues {
			allMirror, err2 = s.copyRoot(tx, format.BucketCatalog, format.BucketCatalogMirror)
		}

		s.report.LostCatalog = !allMirror
		_, err3 := s.copyRoot(tx, format.BucketCatalogMirror, format.BucketCatalogMirror)
		_, err4 := s.copyRoot(tx, format.BucketCatalogLarge, format.BucketCatalogLarge)
		_, err5 := s.copyRoot(tx, format.BucketCatalogLargeMirror, format.BucketCatalogLargeMirror)

		return errors.Join(err1, err2, err3, err4, err5)
	})
	if err == nil {
		err = db.Update(func(tx *bbolt.Tx) (err error) {
			allTopicMeta, err = s.copyRoot(tx, format.BucketTopicMeta, format.BucketTopicMeta)
			return err
		})
	}

	topics, unreachable := s.src.Find(format.BucketTopics)
	c := topics.Seek(nil)
	for err == nil && c.Valid() {
		err = db.Update(func(tx *bbolt.Tx) error {
			for n := 0; c.Valid() && n < salvageBatch; n++ {
				if err := s.copyTopic(tx, c); err != nil {
					return err
				}

				c.Next()
			}

			return nil
		})
	}

	if err != nil {
		return err
	}

	if !allTopicMeta && (unreachable != nil || c.Err() != nil) {
		s.report.LostTopics = true // a topic may have lost both its metadata and its bucket
	}

	return db.View(func(tx *bbolt.Tx) error {
		s.report.Topics = max(s.report.Topics, tx.Bucket(format.BucketTopicMeta).Stats().KeyN)
		return nil
	})
}

// copyRoot adds the keys of a top-level bucket of the corrupt file to a bucket of the new file, and
// reports whether it could read them all.
func (s *salvager) copyRoot(tx *bbolt.Tx, to, from []byte) (complete bool, err error) {
	b, err := s.src.Find(from)
	if err != nil {
		return false, nil
	}

	s.incomplete = false
	err = s.copy(tx.Bucket(to), b, nil, 1)

	return !s.incomplete, err
}

// copyTopic copies the bucket that c points to, if it is that of a topic that was not deleted.
func (s *salvager) copyTopic(tx *bbolt.Tx, c *boltfile.Cursor) error {
	key := c.Key()
	n, ok := format.ParseNumberKey(key)
	from, err := c.Bucket()
	if !ok || err != nil || format.TopicBucket(tx, n) != nil {
		return nil
	}

	recorded := tx.Bucket(format.BucketTopicMeta).Get(format.NumberKey(n)) != nil
	if !recorded && s.isDeleted(key) {
		return nil
	}

	to, err := tx.Bucket(format.BucketTopics).CreateBucket(key)
	if err != nil {
		return err
	}

	if err := s.copy(to, from, format.BucketBlocks, 1); err != nil {
		return err
	}

	if _, _, err := format.ReadTopicMetaCopy(to, n); err != nil && !recorded {
		s.report.LostTopics = true
		return tx.Bucket(format.BucketTopics).DeleteBucket(key)
	}

	s.report.Topics++

	return nil
}

// isDeleted reports whether a topic was deleted and its bucket was waiting to be purged.
func (s *salvager) isDeleted(key []byte) bool {
	deleted := s.src.RootBucket().Bucket(format.BucketDeleted)
	return deleted.Seek(key).At(key) && format.ValidDeletion(key, deleted.Get(key))
}

// copy copies the readable contents of a bucket, except the key skip. It returns only errors from
// the new file.
func (s *salvager) copy(to *bbolt.Bucket, from *boltfile.Bucket, skip []byte, depth int) error {
	if depth > maxBucketDepth {
		return nil
	}

	c := from.Seek(nil)
	defer func() { s.incomplete = s.incomplete || c.Err() != nil }()

	for ; c.Valid(); c.Next() {
		k := c.Key()
		if len(k) > bbolt.MaxKeySize {
			continue
		}

		if bytes.Equal(k, skip) || to.Get(k) != nil || to.Bucket(k) != nil {
			continue
		}

		if err := s.copyElement(to, c, k, depth); err != nil {
			return err
		}
	}

	return nil
}

func (s *salvager) copyElement(to *bbolt.Bucket, c *boltfile.Cursor, k []byte, depth int) error {
	if !c.IsBucket() {
		v, err := c.Value(boltfile.MaxValueSize)
		if err != nil {
			s.incomplete = true
			return nil
		}

		return to.Put(k, v)
	}

	sub, err := c.Bucket()
	if err != nil {
		return nil
	}

	b, err := to.CreateBucket(k)
	if err != nil {
		return err
	}

	return s.copy(b, sub, nil, depth+1)
}
