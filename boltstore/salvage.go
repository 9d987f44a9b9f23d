package boltstore

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/salvage"
	"wayside/boltstore/internal/volume"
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
	t, err := volume.OpenCorrupt(rc.store.table.Retrier.Reader(f))
	if err != nil {
		return false, nil // not even its root can be read
	}
	t.LimitReads()
	held, err := rc.volumeCandidates()
	if err != nil {
		return false, err
	}
	if f, err := volume.ReadVersion(t); err == nil && format.CheckVersion(f) != nil {
		return false, nil
	}
	meta, _ := format.ReadStoreMeta(t.RootBucket().Bucket(format.BucketMeta)) // whatever is readable
	rc.store.ids.LeaseEnd, rc.store.uptimeBase, rc.store.checkpointer.lsn = max(rc.store.ids.LeaseEnd, meta.Lease), meta.Uptime, meta.Checkpoint
	var report salvage.Report
	err = rc.store.allocator.buildMain(next, func(db *bbolt.DB) (err error) {
		if report, err = salvage.Copy(db, t); err == nil {
			err = db.Update(func(tx *bbolt.Tx) error { return rc.store.allocator.writeStoreMeta(tx, held) })
		}
		return errors.Join(err, rc.store.table.Retrier.Offline())
	})
	if report.LostCatalog {
		rc.store.addRecoveryNote("an unknown number of namespaces, policies, schemas or transactions is lost")
		rc.store.loss.addMetadata("values")
	}
	if report.LostTopics {
		rc.store.loss.addUncounted()
	}
	if err != nil {
		return false, err
	}
	if report.Topics == 0 {
		return false, os.Remove(rc.store.path(next))
	}
	rc.metadataLost = true
	rc.store.addRecoveryNote(fmt.Sprintf("%d topics were salvaged from %s", report.Topics, name))
	return true, nil
}

// volumeCandidates lists the files that may serve as volumes, the damaged one too.
func (rc *recovery) volumeCandidates() ([]*format.VolumeMeta, error) {
	names, err := os.ReadDir(rc.store.opts.Path)
	held := map[uint64]*format.VolumeMeta{}
	for _, e := range names {
		if n, _, ok := format.ParseFileName(e.Name()); ok {
			held[n] = &format.VolumeMeta{Number: n, Name: e.Name(), Ledgers: format.UnknownLedgers}
		}
	}
	return slices.Collect(maps.Values(held)), err
}

// renewIncarnations gives every topic a new ledger and a new birth id, so that no id or index
// that a lost state had handed out is used again. What a crash interrupts is done
// again at the next start.
func (rc *recovery) renewIncarnations() error {
	all := slices.Collect(maps.Values(rc.store.table.Topics))
	err := rc.store.committer.update(func(g *commitBatch) error {
		g.changed = true
		return format.PutNumber(g.tx.Bucket(format.BucketMeta), format.KeyRenewIncarnations, 1)
	})
	for batch := range slices.Chunk(all, topicsPerTx) {
		if err == nil {
			err = rc.renewBatch(batch)
		}
	}
	if err == nil {
		err = rc.store.committer.update(func(g *commitBatch) error {
			g.changed = true
			return g.tx.Bucket(format.BucketMeta).Delete(format.KeyRenewIncarnations)
		})
	}
	if err != nil {
		return fmt.Errorf("give new birth ids: %w", err)
	}
	return nil
}

// renewBatch does so for some topics in one transaction. A topic that is damaged stays as
// it is, and takes no changes.
func (rc *recovery) renewBatch(batch []*index.Topic) error {
	return rc.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **index.Topic) error {
		for _, t := range batch {
			if t.QuarantineErr != nil {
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

func (g *commitBatch) renewIncarnation(t *index.Topic) error {
	w, err := g.loadDelta(t)
	if err != nil {
		return err
	}
	w.meta.Incarnation = identity.RenewIncarnation(w.meta.Incarnation)
	if w.meta.Open.Info.Entries() > 0 {
		return g.roll(w)
	}
	w.meta.Open.Info.Ledger, err = g.store.ids.Next()
	return err
}
