package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/bbolt"
)

// salvage makes a new main file of what can be read from one that was set aside. The
// entries stay where they are: the file serves as a volume under its new name. It
// reports false when nothing can be had from it.
func (rc *recovery) salvage(name string, next uint64) (bool, error) {
	f, err := os.Open(filepath.Join(rc.store.opts.Path, name))
	if err != nil {
		return false, err
	}
	defer f.Close()
	t, err := openCorrupt(rc.store.table.retrier.reader(f))
	if err != nil {
		return false, nil // not even its root can be read
	}
	t.limitReads()
	held, err := rc.volumeCandidates()
	if err != nil {
		return false, err
	}
	if format, err := readVersion(t); err == nil && checkVersion(format) != nil {
		return false, nil
	}
	meta, _ := readStoreMeta(t.rootBucket().Bucket(bucketMeta)) // whatever is readable
	rc.store.ids.leaseEnd, rc.store.uptimeBase, rc.store.checkpointer.lsn = max(rc.store.ids.leaseEnd, meta.lease), meta.uptime, meta.checkpoint
	var report salvageReport
	err = rc.store.allocator.buildMain(next, func(db *bbolt.DB) (err error) {
		if report, err = salvageFile(db, t); err == nil {
			err = db.Update(func(tx *bbolt.Tx) error { return rc.store.allocator.writeStoreMeta(tx, held) })
		}
		return errors.Join(err, rc.store.table.retrier.offline())
	})
	if report.lostCatalog {
		rc.store.addRecoveryNote("an unknown number of namespaces, policies, schemas or transactions is lost")
		rc.store.loss.addMetadata("values")
	}
	if report.lostTopics {
		rc.store.loss.addUncounted()
	}
	if err != nil {
		return false, err
	}
	if report.topics == 0 {
		return false, os.Remove(rc.store.path(next))
	}
	rc.metadataLost = true
	rc.store.addRecoveryNote(fmt.Sprintf("%d topics were salvaged from %s", report.topics, name))
	return true, nil
}

// volumeCandidates lists the files that may serve as volumes, the damaged one too.
func (rc *recovery) volumeCandidates() ([]*volumeMeta, error) {
	names, err := os.ReadDir(rc.store.opts.Path)
	held := map[uint64]*volumeMeta{}
	for _, e := range names {
		if n, _, ok := parseFileName(e.Name()); ok {
			held[n] = &volumeMeta{number: n, name: e.Name(), ledgers: unknownLedgers}
		}
	}
	return slices.Collect(maps.Values(held)), err
}

// salvageReport is the outcome of salvageFile.
type salvageReport struct {
	topics      int  // number of topics that were copied
	lostCatalog bool // an unknown number of catalog values is lost
	lostTopics  bool // topics may be lost without a trace
}

// salvageFile copies everything but blocks from a corrupt file into the new main file dst, as far as it
// is readable, and marks dst as needing new incarnation IDs. Errors are those of dst.
func salvageFile(dst *bbolt.DB, src *treeFile) (salvageReport, error) {
	r := salvager{t: src}
	err := r.run(dst)
	return r.report, err
}

// salvager is the state of salvageFile.
type salvager struct {
	t          *treeFile
	report     salvageReport
	incomplete bool // copy has skipped a page
}

// salvageBatch is the number of topics that one transaction copies.
const salvageBatch = 200

// maxBucketDepth bounds the nesting of buckets, which may form a cycle in a corrupt file.
const maxBucketDepth = 8

// run fills a new main file. Its errors are those of the new file.
func (r *salvager) run(db *bbolt.DB) error {
	var allRecords bool
	err := db.Update(func(tx *bbolt.Tx) error {
		allValues, err1 := r.copyRoot(tx, bucketCatalog, bucketCatalog)
		allMirror, err2 := true, error(nil)
		if !allValues {
			allMirror, err2 = r.copyRoot(tx, bucketCatalog, bucketCatalogMirror)
		}
		r.report.lostCatalog = !allMirror
		_, err3 := r.copyRoot(tx, bucketCatalogMirror, bucketCatalogMirror)
		_, err4 := r.copyRoot(tx, bucketCatalogLarge, bucketCatalogLarge)
		return errors.Join(err1, err2, err3, err4)
	})
	if err == nil {
		err = db.Update(func(tx *bbolt.Tx) (err error) {
			allRecords, err = r.copyRoot(tx, bucketTopicMeta, bucketTopicMeta)
			return err
		})
	}
	topics, unreachable := r.t.find(bucketTopics)
	c := topics.seek(nil)
	for err == nil && c.valid() {
		err = db.Update(func(tx *bbolt.Tx) error {
			for n := 0; c.valid() && n < salvageBatch; n++ {
				if err := r.topic(tx, c); err != nil {
					return err
				}
				c.next()
			}
			return nil
		})
	}
	if err != nil {
		return err
	}
	if !allRecords && (unreachable != nil || c.err() != nil) {
		r.report.lostTopics = true // a topic may have lost both its record and its bucket
	}
	return db.Update(func(tx *bbolt.Tx) error {
		r.report.topics = max(r.report.topics, tx.Bucket(bucketTopicMeta).Stats().KeyN)
		return putNumber(tx.Bucket(bucketMeta), keyRenewIncarnations, 1)
	})
}

// copyRoot adds the keys of a top-level bucket of the damaged file to one of the new file, and
// reports whether it could read them all.
func (r *salvager) copyRoot(tx *bbolt.Tx, to, from []byte) (complete bool, err error) {
	b, err := r.t.find(from)
	if err != nil {
		return false, nil
	}
	r.incomplete = false
	err = r.copy(tx.Bucket(to), b, nil, 1)
	return !r.incomplete, err
}

// topic copies the bucket that c points to, if it is that of a topic that was not deleted.
func (r *salvager) topic(tx *bbolt.Tx, c *treeCursor) error {
	key := c.key()
	n, ok := parseNumberKey(key)
	from, err := c.bucket()
	if !ok || err != nil || topicBucket(tx, n) != nil {
		return nil
	}
	recorded := tx.Bucket(bucketTopicMeta).Get(numberKey(n)) != nil
	if !recorded && r.isDeleted(key) {
		return nil
	}
	to, err := tx.Bucket(bucketTopics).CreateBucket(key)
	if err != nil {
		return err
	}
	if err := r.copy(to, from, bucketBlocks, 1); err != nil {
		return err
	}
	if _, _, err := readTopicMetaCopy(to, n); err != nil && !recorded {
		r.report.lostTopics = true
		return tx.Bucket(bucketTopics).DeleteBucket(key)
	}
	r.report.topics++
	return nil
}

// isDeleted reports whether a topic's bucket was waiting to be swept.
func (r *salvager) isDeleted(key []byte) bool {
	return r.t.rootBucket().Bucket(bucketDeleted).seek(key).at(key)
}

// copy copies what can be read of a bucket, but for the key skip. An
// error is one of the new file.
func (r *salvager) copy(to *bbolt.Bucket, from *treeBucket, skip []byte, depth int) error {
	if depth > maxBucketDepth {
		return nil
	}
	c := from.seek(nil)
	defer func() { r.incomplete = r.incomplete || c.err() != nil }()
	for ; c.valid(); c.next() {
		k := c.key()
		if len(k) > bbolt.MaxKeySize {
			continue
		}
		if bytes.Equal(k, skip) || to.Get(k) != nil || to.Bucket(k) != nil {
			continue
		}
		if err := r.copyElement(to, c, k, depth); err != nil {
			return err
		}
	}
	return nil
}

func (r *salvager) copyElement(to *bbolt.Bucket, c *treeCursor, k []byte, depth int) error {
	if !c.isBucket() {
		v, err := c.value(maxValueSize)
		if err != nil {
			r.incomplete = true
			return nil
		}
		return to.Put(k, v)
	}
	sub, err := c.bucket()
	if err != nil {
		return nil
	}
	b, err := to.CreateBucket(k)
	if err != nil {
		return err
	}
	return r.copy(b, sub, nil, depth+1)
}

// renewIncarnations gives every topic a new ledger and a new birth id, so that no id or index
// that a lost state had handed out is used again. What a crash interrupts is done
// again at the next start.
func (rc *recovery) renewIncarnations() error {
	all := slices.Collect(maps.Values(rc.store.table.topics))
	err := rc.store.committer.update(func(g *commitBatch) error {
		g.changed = true
		return putNumber(g.tx.Bucket(bucketMeta), keyRenewIncarnations, 1)
	})
	for batch := range slices.Chunk(all, topicsPerTx) {
		if err == nil {
			err = rc.renewBatch(batch)
		}
	}
	if err == nil {
		err = rc.store.committer.update(func(g *commitBatch) error {
			g.changed = true
			return g.tx.Bucket(bucketMeta).Delete(keyRenewIncarnations)
		})
	}
	if err != nil {
		return fmt.Errorf("give new birth ids: %w", err)
	}
	return nil
}

// renewBatch does so for some topics in one transaction. A topic that is damaged stays as
// it is, and takes no changes.
func (rc *recovery) renewBatch(batch []*topic) error {
	return rc.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **topic) error {
		for _, t := range batch {
			if t.quarantineErr != nil {
				continue
			}
			*at = t
			if err := g.renewIncarnation(t); err != nil {
				return err
			}
		}
		*at = nil
		return nil
	})
}

func (g *commitBatch) renewIncarnation(t *topic) error {
	w, err := g.loadDelta(t)
	if err != nil {
		return err
	}
	w.meta.incarnation = renewIncarnation(w.meta.incarnation)
	if w.meta.open.info.Entries() > 0 {
		return g.roll(w)
	}
	w.meta.open.info.Ledger, err = g.store.ids.next()
	return err
}

// lineageBits is the number of leading bits of a birth ID that rebirth keeps (see edge.SameLineage).
const lineageBits = 32

func sameLineage(a, b uint64) bool { return a>>lineageBits == b>>lineageBits }
