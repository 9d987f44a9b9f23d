package boltstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/bbolt"
)

// addLedger adds a ledger that lies in the volume.
func (v *volumeMeta) addLedger(p *ledgerMeta) {
	if p.file == v.number && p.info.Entries() > 0 {
		v.ledgers++
		v.bytes += p.info.Bytes
	}
}

// volumeBytes is what the volumes take on disk.
func (a *allocator) volumeBytes() int64 {
	return a.store.table.files.diskBytes() - a.store.main.size.Load()
}

// removeFromVolume takes a ledger that goes out of its volume's count. The volume's file
// goes with its last ledger, once the commit that says so is durable.
func (g *commitBatch) removeFromVolume(p *ledgerMeta) error {
	v := g.store.volumes[p.file]
	if v == nil || p.info.Entries() == 0 {
		return nil
	}
	if g.volumes == nil {
		g.volumes = map[uint64]*volumeMeta{}
	}
	after := g.volumes[p.file]
	if after == nil {
		after = &volumeMeta{number: v.number, name: v.name, ledgers: v.ledgers, bytes: v.bytes}
		g.volumes[p.file] = after
	}
	after.ledgers--
	after.bytes -= p.info.Bytes
	return nil
}

// writeVolumes writes the counts that the group changed.
func (g *commitBatch) writeVolumes() error {
	meta := g.tx.Bucket(bucketMeta)
	for number, v := range g.volumes {
		key := volumeKey(number)
		if v.ledgers <= 0 {
			if err := deleteKey(meta, key); err != nil {
				return err
			}
		} else if err := putValue(meta, key, v.encode()); err != nil {
			return err
		}
		g.onCommit = append(g.onCommit, func() {
			g.store.volumes[number] = v
			if err := g.store.reclaimer.dropIfEmpty(v); err != nil {
				g.store.logger().Warn("empty volume stays", "error", err)
			}
		})
	}
	return nil
}

// dropIfEmpty deletes the file of a volume that no topic has a ledger in. One that
// was set aside is only left alone.
func (r *reclaimer) dropIfEmpty(v *volumeMeta) error {
	if v.ledgers > 0 {
		return nil
	}
	delete(r.store.volumes, v.number)
	if r.store.table.files.get(v.number) == nil {
		return nil
	}
	if err := r.store.committer.commitEmpty(); err != nil {
		return err
	}
	f := r.store.table.files.remove(v.number)
	err := f.close()
	if strings.Contains(v.name, setAsideMark) {
		return err
	}
	return errors.Join(err, removeIfExists(f.path))
}

// openVolumes puts the listed volumes on the shelf. What is listed and not there is
// lost; what is there, older than the main file and not listed was left by a crash
// behind its last trim, and goes if the main file is known to be sound.
func (rc *recovery) openVolumes(sound bool) error {
	for number, v := range rc.store.volumes {
		path := filepath.Join(rc.store.opts.Path, v.name)
		st, err := os.Stat(path)
		if err != nil {
			if away := rc.store.table.retrier.checkOffline(err); away != nil {
				return away
			}
			rc.store.addRecoveryNote(fmt.Sprintf("volume %s is missing, its ledgers are lost: %v", v.name, err))
			continue // it stays listed until its last ledger is trimmed
		}
		f := newFile(number, path, st.Size())
		rc.store.table.files.put(f, false)
	}
	dir, err := rc.listFiles()
	if err != nil {
		return err
	}
	unlisted := slices.DeleteFunc(dir.files, func(n uint64) bool { return n >= rc.store.main.number || rc.store.volumes[n] != nil })
	return rc.resolveUnlisted(unlisted, sound)
}

// resolveUnlisted lists files again that topics have ledgers in: the list was damaged, or is
// that of an older main file. The others are deleted if the main file is sound.
func (rc *recovery) resolveUnlisted(numbers []uint64, sound bool) error {
	found := map[uint64]*volumeMeta{}
	for _, n := range numbers {
		found[n] = &volumeMeta{number: n, name: fileName(n)}
	}
	if len(found) > 0 {
		rc.countLedgers(found)
	}
	for n, v := range found {
		if v.ledgers == 0 && !sound {
			continue
		}
		if v.ledgers == 0 {
			if err := os.Remove(rc.store.path(n)); err != nil {
				return fmt.Errorf("remove empty volume: %w", err)
			}
			continue
		}
		rc.store.addRecoveryNote(fmt.Sprintf("%s is not in the list of volumes, though topics need it", v.name))
		rc.store.mayHaveLostCommits = true // the list may be as old as the rest of the main file
		st, err := os.Stat(rc.store.path(n))
		if err == nil {
			err = rc.store.committer.update(func(g *commitBatch) error {
				g.changed = true
				return putValue(g.tx.Bucket(bucketMeta), volumeKey(n), v.encode())
			})
		}
		if err != nil {
			return fmt.Errorf("list volume: %w", err)
		}
		f := newFile(n, rc.store.path(n), st.Size())
		rc.store.volumes[n] = v
		rc.store.table.files.put(f, false)
	}
	return nil
}

// countLedgers counts what topics have in files. Of a topic whose ledgers are not all
// known some may lie in any.
func (rc *recovery) countLedgers(files map[uint64]*volumeMeta) {
	for _, t := range rc.store.table.topics {
		var ledgers []ledgerMeta
		err := rc.store.main.view(func(tx *bbolt.Tx) (err error) {
			if b := topicBucket(tx, t.number); b != nil {
				ledgers, _, err = readLedgers(b, t.number)
			}
			return err
		})
		for _, v := range files {
			for _, p := range append(ledgers, t.meta.open) {
				v.addLedger(&p)
			}
			if err != nil || len(ledgers) < t.meta.closedLedgers {
				v.ledgers = unknownLedgers
			}
		}
	}
}
