package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

const (
	// topicsPerTx is the number of topics that one transaction carries over.
	topicsPerTx = 200

	// bytesPerTopic is what a topic is expected to take in a new main file.
	bytesPerTopic = 2 << 10
)

// rotateIfDue turns the main file over when the next appends would make it larger
// than a volume is to be and it is full of data that lives.
func (a *allocator) rotateIfDue(need int64) error {
	p := &a.space
	size := a.store.opts.VolumeBytes
	if p.used+need <= size || p.free >= size/4 && p.used+need <= size+size/4 || p.free >= size/2 {
		return nil
	}
	if a.store.table.Files.DiskBytes()-p.tail()+a.newMainBytes() > a.store.opts.FileLimit-a.store.opts.journalReserve() {
		return nil
	}
	if c := a.store.reclaimer.pass; c != nil && c.relocation != nil && c.relocation.nextEntry > 0 {
		return nil // a ledger lies in one file
	}
	if a.store.table.PartlyFlushed() != nil {
		a.store.checkpointer.rotationPending = true // first what belongs to its ledgers comes in
		return nil
	}
	if err := a.rotate(); err != nil {
		return fmt.Errorf("turn main file over: %w", err)
	}
	return nil
}

// rotate makes the main file a read-only volume. A new main file starts with all
// that is not entries; its rename is the moment at which it counts.
func (a *allocator) rotate() error {
	old := a.store.main
	next := old.Number + 1
	c := metadataCopier{from: old, volume: format.VolumeMeta{Number: old.Number, Name: old.Name()}}
	err := a.buildMain(next, func(db *bbolt.DB) error { return a.copyMetadata(&c, db) })
	if err != nil {
		if vfs.IsFull(err) {
			return nil // goes on in the old one as long as that has room
		}
		return err
	}
	high := a.space.used
	f := &volume.File{Number: next, Path: a.store.path(next)}
	if err := a.openMain(f); err != nil {
		return a.abortRotation(f, err)
	}
	a.store.volumes[old.Number] = &c.volume
	a.store.reclaimer.purging, a.store.reclaimer.pass = false, nil
	a.store.table.Files.Put(f, true)
	a.store.logger().Info("main file becomes a volume, a new one takes its place", "volume", format.FileName(old.Number), "main", format.FileName(next))
	return errors.Join(a.closeAsVolume(old, high), a.store.ids.Write(a.store.ids.LeaseEnd, next), a.store.reclaimer.dropIfEmpty(a.store.volumes[old.Number]))
}

// abortRotation takes a new main file away that could not be opened. If that fails too, two
// files would both be the main one: nothing is changed any more until a restart.
func (a *allocator) abortRotation(f *volume.File, cause error) error {
	err := errors.Join(f.Close(), os.Remove(f.Path), vfs.SyncDir(a.store.opts.Path))
	if err == nil {
		err = a.openHandle(a.store.main)
	}
	if err != nil {
		cause = errors.Join(cause, err)
		a.store.committer.setFailure(cause)
		a.store.committer.fatal = true
	}
	return cause
}

// closeAsVolume closes the writing handle of what is a volume now, and gives the space
// behind its last page back. The next reader opens it read-only.
func (a *allocator) closeAsVolume(f *volume.File, high int64) error {
	if err := f.Close(); err != nil {
		return fmt.Errorf("close volume: %w", err)
	}
	if err := os.Truncate(f.Path, high); err != nil {
		return fmt.Errorf("cut volume: %w", err)
	}
	f.Size.Store(high)
	return nil
}

// metadataCopier carries what is not entries from the main file into the one that follows.
type metadataCopier struct {
	from   *volume.File
	volume format.VolumeMeta // what from will be
}

// copyMetadata fills a new main file.
func (a *allocator) copyMetadata(c *metadataCopier, db *bbolt.DB) error {
	if err := c.copyCatalog(db); err != nil {
		return err
	}
	keys, err := c.topicKeys()
	if err != nil {
		return err
	}
	for len(keys) > 0 {
		n := min(len(keys), topicsPerTx)
		if err := c.copyTopics(db, keys[:n]); err != nil {
			return err
		}
		keys = keys[n:]
	}
	list := append(slices.Collect(maps.Values(a.store.volumes)), &c.volume)
	return db.Update(func(tx *bbolt.Tx) error { return a.writeStoreMeta(tx, list) })
}

// writeStoreMeta writes the store's numbers and the volumes that hold something.
func (a *allocator) writeStoreMeta(tx *bbolt.Tx, volumes []*format.VolumeMeta) error {
	meta := tx.Bucket(format.BucketMeta)
	for _, v := range volumes {
		if v.Ledgers <= 0 {
			continue
		}
		if err := format.PutValue(meta, format.VolumeKey(v.Number), v.Encode()); err != nil {
			return err
		}
	}
	if err := format.PutNumber(meta, format.KeyUptime, a.store.uptime()); err != nil {
		return err
	}
	if a.store.checkpointer.lsn > 0 {
		if err := format.PutNumber(meta, format.KeyCheckpoint, int64(a.store.checkpointer.lsn)); err != nil {
			return err
		}
	}
	return errors.Join(format.PutNumber(meta, format.KeyLease, a.store.ids.LeaseEnd), format.UnshareTopics(tx))
}

// copyCatalog copies the broker's small values.
func (c *metadataCopier) copyCatalog(db *bbolt.DB) error {
	return db.Update(func(tx *bbolt.Tx) error {
		return c.from.View(func(old *bbolt.Tx) error {
			if err := copyBucket(tx.Bucket(format.BucketCatalogLarge), old.Bucket(format.BucketCatalogLarge)); err != nil {
				return err
			}
			return errors.Join(copyBucket(tx.Bucket(format.BucketCatalog), old.Bucket(format.BucketCatalog)),
				copyBucket(tx.Bucket(format.BucketCatalogMirror), old.Bucket(format.BucketCatalog)))
		})
	})
}

func (c *metadataCopier) topicKeys() (keys [][]byte, err error) {
	err = c.from.View(func(old *bbolt.Tx) error {
		return old.Bucket(format.BucketTopicMeta).ForEach(func(k, _ []byte) error {
			keys = append(keys, bytes.Clone(k))
			return nil
		})
	})
	return keys, err
}

// copyTopics copies some topics in one transaction.
func (c *metadataCopier) copyTopics(db *bbolt.DB, keys [][]byte) error {
	return db.Update(func(tx *bbolt.Tx) error {
		return c.from.View(func(old *bbolt.Tx) error {
			for _, k := range keys {
				if err := c.copyTopic(tx, old, k); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// copyTopic copies one topic's record, and its bucket without the entries. A record that
// is damaged has been reported when it was loaded, and ends here.
func (c *metadataCopier) copyTopic(tx, old *bbolt.Tx, key []byte) error {
	v := old.Bucket(format.BucketTopicMeta).Get(key)
	_, meta, err := format.DecodeTopicMeta(v)
	n, ok := format.ParseNumberKey(key)
	if err != nil || !ok {
		return nil
	}
	from := format.TopicBucket(old, n)
	if from == nil {
		return fmt.Errorf("topic without a bucket: %w", edge.ErrCorrupt)
	}
	to, err := tx.Bucket(format.BucketTopics).CreateBucket(key)
	if err != nil {
		return err
	}
	if err := copyTopic(to, from); err != nil {
		return err
	}
	ledgers, _, err := format.ReadLedgers(from, n)
	if err != nil {
		return err
	}
	for _, p := range append(ledgers, meta.Open) {
		c.volume.AddLedger(&p)
	}
	return format.PutTopicMeta(tx, n, bytes.Clone(v))
}

// copyTopic copies a topic's bucket but for its ledgers.
func copyTopic(to, from *bbolt.Bucket) error {
	return from.ForEach(func(k, v []byte) error {
		if bytes.Equal(k, format.BucketBlocks) {
			return nil
		}
		return copyKey(to, from, k, v)
	})
}

// copyBucket copies all of a bucket, nested ones too.
func copyBucket(to, from *bbolt.Bucket) error {
	return from.ForEach(func(k, v []byte) error { return copyKey(to, from, k, v) })
}

func copyKey(to, from *bbolt.Bucket, k, v []byte) error {
	if v != nil {
		return to.Put(k, bytes.Clone(v))
	}
	sub, err := to.CreateBucket(k)
	if err != nil {
		return err
	}
	return copyBucket(sub, from.Bucket(k))
}

// newMainBytes is what a new main file takes before anything is stored in it.
func (a *allocator) newMainBytes() int64 {
	return int64(len(a.store.table.Topics))*bytesPerTopic + a.space.reserve + a.space.step + minMainBytes
}
