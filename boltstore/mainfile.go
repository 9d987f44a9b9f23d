package boltstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
)

// createMain makes an empty main file.
func (a *allocator) createMain(number uint64) error {
	return a.buildMain(number, func(*bbolt.DB) error { return nil })
}

// buildMain makes a main file under a temporary name, lets fill bring in what it
// starts with, syncs it and gives it its name. A crash leaves nothing of it or all.
func (a *allocator) buildMain(number uint64, fill func(db *bbolt.DB) error) error {
	temp := a.store.path(number) + format.TempSuffix
	err := a.writeMain(temp, fill)
	if err == nil {
		err = os.Rename(temp, a.store.path(number))
	}
	if err != nil {
		return fmt.Errorf("create main file: %w", errors.Join(err, vfs.RemoveIfExists(temp)))
	}
	return vfs.SyncDir(a.store.opts.Path)
}

func (a *allocator) writeMain(temp string, fill func(db *bbolt.DB) error) error {
	db, err := boltfile.OpenWritable(temp, 0)
	if err != nil {
		return err
	}
	db.NoSync = true // one sync at the end makes all of it durable
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, name := range format.RootBuckets {
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		return format.PutNumber(tx.Bucket(format.BucketMeta), format.KeyFormat, format.Version)
	})
	if err == nil {
		err = fill(db)
	}
	if err = errors.Join(err, db.Close()); err != nil {
		return err
	}
	return a.finishMain(temp)
}

// minMainBytes is the least size of a main file in service. Below the size of its own
// steps bbolt would grow a file by itself.
const minMainBytes = boltfile.AllocSize

// maxMapped is what of a file can be mapped for certain on a machine of 32 bits.
const maxMapped = 1 << 30

// finishMain extends a new file up to the size that it starts with, and syncs all of it.
func (a *allocator) finishMain(temp string) error {
	f, err := os.OpenFile(temp, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	metas, err := boltfile.ReadMetas(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	high := int64(metas[0].HighWater) * boltfile.PageSize
	p := a.store.opts.space()
	err = a.extend(f, high, max(high, minMainBytes)+p.reserve+p.step)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// openMain opens a checked file as the main file and loads what it says of topics.
// With rebirth it cannot be proven that it holds all that was confirmed: every topic
// then gets a new ledger and a new birth id.
func (rc *recovery) openMain(number uint64, renew bool) error {
	f := &volume.File{Number: number, Path: rc.store.path(number)}
	if err := rc.store.allocator.openMain(f); err != nil {
		return err
	}
	rc.store.table.Files.Put(f, true)
	if err := f.View(rc.loadMain); err != nil {
		return err
	}
	rc.store.mayHaveLostCommits = renew || !rc.incarnationsValid
	if err := errors.Join(rc.repairTopics(), rc.repairCatalog()); err != nil {
		return err
	}
	if err := rc.openJournal(); err != nil {
		return err
	}
	if err := rc.openVolumes(!renew); err != nil {
		return err
	}
	if err := rc.recoverLedgers(); err != nil {
		return err
	}
	if err := rc.renewIdentity(); err != nil {
		return err
	}
	return rc.store.ids.SetMainFile(number)
}

// openMain opens a file for writing and measures it.
func (a *allocator) openMain(f *volume.File) error {
	if st, err := os.Stat(f.Path); is32bit && err == nil && st.Size() > maxMapped {
		return fmt.Errorf("%s is too large for a machine of 32 bits: %d bytes, at most %d; run wayside store compact on one of 64", filepath.Base(f.Path), st.Size(), maxMapped)
	}
	mapSize := a.store.opts.FileLimit
	if is32bit {
		mapSize = 2 * a.store.opts.VolumeBytes
	}
	db, err := boltfile.OpenWritable(f.Path, mapSize)
	if err != nil {
		return fmt.Errorf("open %s: %w", filepath.Base(f.Path), err)
	}
	if err := f.SetDB(db); err != nil {
		return err
	}
	if err := a.openHandle(f); err != nil {
		return err
	}
	a.store.main = f
	db.MaxSize = int(a.space.size) + boltfile.AllocSize
	if err := a.growTo(minMainBytes); err != nil && !vfs.IsFull(err) {
		return err
	}
	if a.store.committer.lastTxID, err = boltfile.NewestTxID(a.space.handle); err != nil {
		return err
	}
	return a.measure()
}

// openHandle opens the file a second time, for extending it.
func (a *allocator) openHandle(f *volume.File) error {
	g, err := os.OpenFile(f.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	st, err := g.Stat()
	if err != nil {
		return errors.Join(err, g.Close())
	}
	if a.space.handle != nil {
		if err := a.space.handle.Close(); err != nil {
			return errors.Join(err, g.Close())
		}
	}
	a.space = a.store.opts.space()
	a.space.handle, a.space.size = g, st.Size()/boltfile.PageSize*boltfile.PageSize
	f.Size.Store(st.Size())
	return nil
}

// loadMain reads the store's numbers, its volumes and the records of all topics.
func (rc *recovery) loadMain(tx *bbolt.Tx) error {
	meta, err := format.ReadStoreMeta(tx.Bucket(format.BucketMeta))
	if err != nil {
		return err
	}
	rc.store.uptimeBase, rc.store.committer.savedUptime = meta.Uptime, meta.Uptime
	rc.store.committer.savedLease, rc.store.checkpointer.lsn, rc.incarnationsValid, rc.store.volumes = meta.Lease, meta.Checkpoint, !meta.Renew, meta.Volumes
	if err := rc.loadDeleted(tx); err != nil {
		return err
	}
	return rc.loadTopics(tx)
}

// loadDeleted sees to it that what waits to be swept goes, and that no new topic gets the
// number of one whose bucket is still there.
func (rc *recovery) loadDeleted(tx *bbolt.Tx) error {
	return tx.Bucket(format.BucketDeleted).ForEach(func(path, _ []byte) error {
		rc.store.reclaimer.purging = true
		if n, ok := format.ParseNumberKey(path[:min(len(path), 8)]); ok {
			rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		}
		return nil
	})
}

// intern returns the one copy of a text that all topics use.
func intern(texts map[string]string, text string) string {
	if t, ok := texts[text]; ok {
		return t
	}
	texts[text] = text
	return text
}
