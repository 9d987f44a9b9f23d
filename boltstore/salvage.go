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
	t, err := openCorrupt(rc.store.table.medium.reader(f))
	if err != nil {
		return false, nil // not even its root can be read
	}
	t.limitReads()
	held, err := rc.volumeCandidates()
	if err != nil {
		return false, err
	}
	if format, err := readFormat(t); err == nil && knownFormat(format) != nil {
		return false, nil
	}
	meta, _ := readStoreMeta(t.rootBucket().Bucket(bucketMeta)) // whatever is readable
	rc.store.ids.end, rc.store.uptimeBase, rc.store.checkpointer.settled = max(rc.store.ids.end, meta.lease), meta.uptime, meta.settled
	var report rescueReport
	err = rc.store.allocator.makeMain(next, func(db *bbolt.DB) (err error) {
		if report, err = rescueFile(db, t); err == nil {
			err = db.Update(func(tx *bbolt.Tx) error { return rc.store.allocator.carryMeta(tx, held) })
		}
		return errors.Join(err, rc.store.table.medium.awayErr())
	})
	if report.lostValues {
		rc.store.remark("an unknown number of namespaces, policies, schemas or transactions is lost")
		rc.store.loss.noteMetadata("values")
	}
	if report.lostTopics {
		rc.store.loss.noteUncounted()
	}
	if err != nil {
		return false, err
	}
	if report.topics == 0 {
		return false, os.Remove(rc.store.path(next))
	}
	rc.bereft = true
	rc.store.remark(fmt.Sprintf("%d topics were salvaged from %s", report.topics, name))
	return true, nil
}

// volumeCandidates lists the files that may serve as volumes, the damaged one too.
func (rc *recovery) volumeCandidates() ([]*volume, error) {
	names, err := os.ReadDir(rc.store.opts.Path)
	held := map[uint64]*volume{}
	for _, e := range names {
		if n, _, ok := parseFileName(e.Name()); ok {
			held[n] = &volume{number: n, name: e.Name(), ledgers: unknownLedgers}
		}
	}
	return slices.Collect(maps.Values(held)), err
}

// rescueReport is the outcome of rescueFile.
type rescueReport struct {
	topics     int  // number of topics that were copied
	lostValues bool // an unknown number of catalog values is lost
	lostTopics bool // topics may be lost without a trace
}

// rescueFile copies everything but blocks from a corrupt file into the new main file dst, as far as it
// is readable, and marks dst as needing new incarnation IDs. Errors are those of dst.
func rescueFile(dst *bbolt.DB, src *treeFile) (rescueReport, error) {
	r := rescue{t: src}
	err := r.run(dst)
	return r.report, err
}

// rescue is the state of rescueFile.
type rescue struct {
	t      *treeFile
	report rescueReport
	torn   bool // copy has skipped a page
}

// rescueDepth bounds the nesting of buckets, which may form a cycle in a corrupt file.
const rescueDepth = 8

// run fills a new main file. Its errors are those of the new file.
func (r *rescue) run(db *bbolt.DB) error {
	var allRecords bool
	err := db.Update(func(tx *bbolt.Tx) error {
		allValues, err1 := r.copyRoot(tx, bucketValues, bucketValues)
		allMirror, err2 := true, error(nil)
		if !allValues {
			allMirror, err2 = r.copyRoot(tx, bucketValues, bucketMirror)
		}
		r.report.lostValues = !allMirror
		_, err3 := r.copyRoot(tx, bucketMirror, bucketMirror)
		_, err4 := r.copyRoot(tx, bucketLarge, bucketLarge)
		return errors.Join(err1, err2, err3, err4)
	})
	if err == nil {
		err = db.Update(func(tx *bbolt.Tx) (err error) {
			allRecords, err = r.copyRoot(tx, bucketRecords, bucketRecords)
			return err
		})
	}
	topics, unreachable := r.t.find(bucketTopics)
	c := topics.seek(nil)
	for err == nil && c.valid() {
		err = db.Update(func(tx *bbolt.Tx) error {
			for n := 0; c.valid() && n < turnTopics; n++ {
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
		r.report.topics = max(r.report.topics, tx.Bucket(bucketRecords).Stats().KeyN)
		return putNumber(tx.Bucket(bucketMeta), metaRebirth, 1)
	})
}

// copyRoot adds the keys of a top-level bucket of the damaged file to one of the new file, and
// reports whether it could read them all.
func (r *rescue) copyRoot(tx *bbolt.Tx, to, from []byte) (complete bool, err error) {
	b, err := r.t.find(from)
	if err != nil {
		return false, nil
	}
	r.torn = false
	err = r.copy(tx.Bucket(to), b, nil, 1)
	return !r.torn, err
}

// topic copies the bucket that c points to, if it is that of a topic that was not deleted.
func (r *rescue) topic(tx *bbolt.Tx, c *treeCursor) error {
	key := c.key()
	n, ok := keyNumber(key)
	from, err := c.bucket()
	if !ok || err != nil || topicBucket(tx, n) != nil {
		return nil
	}
	recorded := tx.Bucket(bucketRecords).Get(number(n)) != nil
	if !recorded && r.dead(key) {
		return nil
	}
	to, err := tx.Bucket(bucketTopics).CreateBucket(key)
	if err != nil {
		return err
	}
	if err := r.copy(to, from, bucketBlocks, 1); err != nil {
		return err
	}
	if _, _, err := recordCopy(to, n); err != nil && !recorded {
		r.report.lostTopics = true
		return tx.Bucket(bucketTopics).DeleteBucket(key)
	}
	r.report.topics++
	return nil
}

// dead reports whether a topic's bucket was waiting to be swept.
func (r *rescue) dead(key []byte) bool {
	return r.t.rootBucket().Bucket(bucketDead).seek(key).at(key)
}

// copy copies what can be read of a bucket, but for the key skip. An
// error is one of the new file.
func (r *rescue) copy(to *bbolt.Bucket, from *treeBucket, skip []byte, depth int) error {
	if depth > rescueDepth {
		return nil
	}
	c := from.seek(nil)
	defer func() { r.torn = r.torn || c.err() != nil }()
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

func (r *rescue) copyElement(to *bbolt.Bucket, c *treeCursor, k []byte, depth int) error {
	if !c.isBucket() {
		v, err := c.value(maxRescued)
		if err != nil {
			r.torn = true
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

// rebirth gives every topic a new ledger and a new birth id, so that no id or index
// that a lost state had handed out is used again. What a crash interrupts is done
// again at the next start.
func (rc *recovery) rebirth() error {
	all := slices.Collect(maps.Values(rc.store.table.topics))
	err := rc.store.committer.change(func(g *group) error {
		g.changed = true
		return putNumber(g.tx.Bucket(bucketMeta), metaRebirth, 1)
	})
	for batch := range slices.Chunk(all, turnTopics) {
		if err == nil {
			err = rc.rebear(batch)
		}
	}
	if err == nil {
		err = rc.store.committer.change(func(g *group) error {
			g.changed = true
			return g.tx.Bucket(bucketMeta).Delete(metaRebirth)
		})
	}
	if err != nil {
		return fmt.Errorf("give new birth ids: %w", err)
	}
	return nil
}

// rebear does so for some topics in one transaction. A topic that is damaged stays as
// it is, and takes no changes.
func (rc *recovery) rebear(batch []*topic) error {
	return rc.store.committer.sparing(func(g *group, at **topic) error {
		for _, t := range batch {
			if t.bad != nil {
				continue
			}
			*at = t
			if err := g.rebear(t); err != nil {
				return err
			}
		}
		*at = nil
		return nil
	})
}

func (g *group) rebear(t *topic) error {
	w, err := g.touchAny(t)
	if err != nil {
		return err
	}
	w.rec.birth = renewBirth(w.rec.birth)
	if w.rec.open.span.Entries() > 0 {
		return g.roll(w)
	}
	w.rec.open.span.Ledger, err = g.store.ids.next()
	return err
}

// familyBits is the number of leading bits of a birth ID that rebirth keeps (see edge.SameLineage).
const familyBits = 32

func sameFamily(a, b uint64) bool { return a>>familyBits == b>>familyBits }
