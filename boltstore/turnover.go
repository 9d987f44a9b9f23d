package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

const (
	// turnTopics is the number of topics that one transaction carries over.
	turnTopics = 200

	// turnTopicBytes is what a topic is expected to take in a new main file.
	turnTopicBytes = 2 << 10
)

// turnOverIfDue turns the main file over when the next appends would make it larger
// than a volume is to be and it is full of data that lives.
func (a *allocator) turnOverIfDue(need int64) error {
	p := &a.space
	size := a.store.opts.VolumeBytes
	if p.high+need <= size || p.free >= size/4 && p.high+need <= size+size/4 || p.free >= size/2 {
		return nil
	}
	if a.store.table.shelf.bytes()-p.tail()+a.mainStart() > a.store.opts.FileLimit-a.store.opts.journalReserve() {
		return nil
	}
	if c := a.store.reclaimer.compaction; c != nil && c.move != nil && c.move.after > 0 {
		return nil // a ledger lies in one file
	}
	if a.store.table.partial() != nil {
		a.store.checkpointer.turning = true // first what belongs to its ledgers comes in
		return nil
	}
	if err := a.turnOver(); err != nil {
		return fmt.Errorf("turn main file over: %w", err)
	}
	return nil
}

// turnOver makes the main file a read-only volume. A new main file starts with all
// that is not entries; its rename is the moment at which it counts.
func (a *allocator) turnOver() error {
	old := a.store.main
	next := old.number + 1
	c := carrier{from: old, held: volume{number: old.number, name: old.name()}}
	err := a.makeMain(next, func(db *bbolt.DB) error { return a.carry(&c, db) })
	if err != nil {
		if isFull(err) {
			return nil // goes on in the old one as long as that has room
		}
		return err
	}
	high := a.space.high
	f := &file{number: next, path: a.store.path(next)}
	if err := a.mountMain(f); err != nil {
		return a.turnBack(f, err)
	}
	a.store.volumes[old.number] = &c.held
	a.store.reclaimer.sweeping, a.store.reclaimer.compaction = false, nil
	a.store.table.shelf.put(f, true)
	a.store.logger().Info("main file becomes a volume, a new one takes its place", "volume", fileName(old.number), "main", fileName(next))
	return errors.Join(a.retire(old, high), a.store.ids.write(a.store.ids.end, next), a.store.reclaimer.dropIfEmpty(a.store.volumes[old.number]))
}

// turnBack takes a new main file away that could not be opened. If that fails too, two
// files would both be the main one: nothing is changed any more until a restart.
func (a *allocator) turnBack(f *file, cause error) error {
	err := errors.Join(f.close(), os.Remove(f.path), syncDir(a.store.opts.Path))
	if err == nil {
		err = a.openGrower(a.store.main)
	}
	if err != nil {
		cause = errors.Join(cause, err)
		a.store.committer.setFailure(cause)
		a.store.committer.hopeless = true
	}
	return cause
}

// retire closes the writing handle of what is a volume now, and gives the space
// behind its last page back. The next reader opens it read-only.
func (a *allocator) retire(f *file, high int64) error {
	if err := f.close(); err != nil {
		return fmt.Errorf("close volume: %w", err)
	}
	if err := os.Truncate(f.path, high); err != nil {
		return fmt.Errorf("cut volume: %w", err)
	}
	f.size.Store(high)
	return nil
}

// carrier carries what is not entries from the main file into the one that follows.
type carrier struct {
	from *file
	held volume // what from will be
}

// carry fills a new main file.
func (a *allocator) carry(c *carrier, db *bbolt.DB) error {
	if err := c.values(db); err != nil {
		return err
	}
	keys, err := c.topicKeys()
	if err != nil {
		return err
	}
	for len(keys) > 0 {
		n := min(len(keys), turnTopics)
		if err := c.topics(db, keys[:n]); err != nil {
			return err
		}
		keys = keys[n:]
	}
	list := append(slices.Collect(maps.Values(a.store.volumes)), &c.held)
	return db.Update(func(tx *bbolt.Tx) error { return a.carryMeta(tx, list) })
}

// carryMeta writes the store's numbers and the volumes that hold something.
func (a *allocator) carryMeta(tx *bbolt.Tx, volumes []*volume) error {
	meta := tx.Bucket(bucketMeta)
	for _, v := range volumes {
		if v.ledgers <= 0 {
			continue
		}
		if err := meta.Put(volumeKey(v.number), v.encode()); err != nil {
			return err
		}
	}
	if err := putNumber(meta, metaUptime, a.store.uptime()); err != nil {
		return err
	}
	if a.store.checkpointer.settled > 0 {
		if err := putNumber(meta, metaSettled, int64(a.store.checkpointer.settled)); err != nil {
			return err
		}
	}
	return errors.Join(putNumber(meta, metaLease, a.store.ids.end), unshareTopics(tx))
}

// values copies the broker's small values.
func (c *carrier) values(db *bbolt.DB) error {
	return db.Update(func(tx *bbolt.Tx) error {
		return c.from.view(func(old *bbolt.Tx) error {
			if err := copyBucket(tx.Bucket(bucketLarge), old.Bucket(bucketLarge)); err != nil {
				return err
			}
			return errors.Join(copyBucket(tx.Bucket(bucketValues), old.Bucket(bucketValues)),
				copyBucket(tx.Bucket(bucketMirror), old.Bucket(bucketValues)))
		})
	})
}

func (c *carrier) topicKeys() (keys [][]byte, err error) {
	err = c.from.view(func(old *bbolt.Tx) error {
		return old.Bucket(bucketRecords).ForEach(func(k, _ []byte) error {
			keys = append(keys, bytes.Clone(k))
			return nil
		})
	})
	return keys, err
}

// topics copies some topics in one transaction.
func (c *carrier) topics(db *bbolt.DB, keys [][]byte) error {
	return db.Update(func(tx *bbolt.Tx) error {
		return c.from.view(func(old *bbolt.Tx) error {
			for _, k := range keys {
				if err := c.topic(tx, old, k); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// topic copies one topic's record, and its bucket without the entries. A record that
// is damaged has been reported when it was loaded, and ends here.
func (c *carrier) topic(tx, old *bbolt.Tx, key []byte) error {
	v := old.Bucket(bucketRecords).Get(key)
	_, rec, err := decodeRecord(v)
	n, ok := keyNumber(key)
	if err != nil || !ok {
		return nil
	}
	from := topicBucket(old, n)
	if from == nil {
		return fmt.Errorf("topic without a bucket: %w", edge.ErrCorrupt)
	}
	to, err := tx.Bucket(bucketTopics).CreateBucket(key)
	if err != nil {
		return err
	}
	if err := copyTopic(to, from); err != nil {
		return err
	}
	places, _, err := readPlaces(from, n)
	if err != nil {
		return err
	}
	for _, p := range append(places, rec.open) {
		c.held.count(&p)
	}
	return putRecord(tx, n, bytes.Clone(v))
}

// putRecord writes the record of topic n and its copy. The topic's bucket must exist.
func putRecord(tx *bbolt.Tx, n uint64, value []byte) error {
	topic := topicBucket(tx, n)
	if topic == nil {
		return fmt.Errorf("topic %d has no bucket: %w", n, edge.ErrCorrupt)
	}
	if err := putBound(topic, n, keyRecord, value); err != nil {
		return err
	}
	b := tx.Bucket(bucketRecords)
	b.FillPercent = recordFill
	return b.Put(number(n), value)
}

// copyTopic copies a topic's bucket but for its ledgers.
func copyTopic(to, from *bbolt.Bucket) error {
	return from.ForEach(func(k, v []byte) error {
		if bytes.Equal(k, bucketBlocks) {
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

// mainStart is what a new main file takes before anything is stored in it.
func (a *allocator) mainStart() int64 {
	return int64(len(a.store.table.topics))*turnTopicBytes + a.space.reserve + a.space.step + startBytes
}
