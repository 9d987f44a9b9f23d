package boltstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
)

// volumeBytes is what the volumes take on disk.
func (a *allocator) volumeBytes() int64 {
	return a.store.table.Files.DiskBytes() - a.store.main.Size.Load()
}

// removeFromVolume takes a ledger that goes out of its volume's count. The volume's file
// goes with its last ledger, once the commit that says so is durable.
func (g *commitBatch) removeFromVolume(p *format.LedgerMeta) error {
	v := g.store.volumes[p.File]
	if v == nil || p.Info.Entries() == 0 {
		return nil
	}
	if g.volumes == nil {
		g.volumes = map[uint64]*format.VolumeMeta{}
	}
	after := g.volumes[p.File]
	if after == nil {
		after = &format.VolumeMeta{Number: v.Number, Name: v.Name, Ledgers: v.Ledgers, Bytes: v.Bytes}
		g.volumes[p.File] = after
	}
	after.Ledgers--
	after.Bytes -= p.Info.Bytes
	return nil
}

// writeVolumes writes the counts that the group changed.
func (g *commitBatch) writeVolumes() error {
	meta := g.tx.Bucket(format.BucketMeta)
	for number, v := range g.volumes {
		key := format.VolumeKey(number)
		if v.Ledgers <= 0 {
			if err := format.DeleteKey(meta, key); err != nil {
				return err
			}
		} else if err := format.PutValue(meta, key, v.Encode()); err != nil {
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
func (r *reclaimer) dropIfEmpty(v *format.VolumeMeta) error {
	if v.Ledgers > 0 {
		return nil
	}
	delete(r.store.volumes, v.Number)
	if r.store.table.Files.Get(v.Number) == nil {
		return nil
	}
	if err := r.store.committer.commitEmpty(); err != nil {
		return err
	}
	f := r.store.table.Files.Remove(v.Number)
	err := f.Close()
	if strings.Contains(v.Name, format.SetAsideMark) {
		return err
	}
	return errors.Join(err, vfs.RemoveIfExists(f.Path))
}

// openVolumes puts the listed volumes on the shelf. What is listed and not there is
// lost; what is there, older than the main file and not listed was left by a crash
// behind its last trim, and goes if the main file is known to be sound.
func (rc *recovery) openVolumes(sound bool) error {
	for number, v := range rc.store.volumes {
		path := filepath.Join(rc.store.opts.Path, v.Name)
		st, err := os.Stat(path)
		if err != nil {
			if away := rc.store.table.Retrier.CheckOffline(err); away != nil {
				return away
			}
			rc.store.addRecoveryNote(fmt.Sprintf("volume %s is missing, its ledgers are lost: %v", v.Name, err))
			continue // it stays listed until its last ledger is trimmed
		}
		f := volume.NewFile(number, path, st.Size())
		rc.store.table.Files.Put(f, false)
	}
	dir, err := rc.listFiles()
	if err != nil {
		return err
	}
	unlisted := slices.DeleteFunc(dir.files, func(n uint64) bool { return n >= rc.store.main.Number || rc.store.volumes[n] != nil })
	return rc.resolveUnlisted(unlisted, sound)
}

// resolveUnlisted lists files again that topics have ledgers in: the list was damaged, or is
// that of an older main file. The others are deleted if the main file is sound.
func (rc *recovery) resolveUnlisted(numbers []uint64, sound bool) error {
	found := map[uint64]*format.VolumeMeta{}
	for _, n := range numbers {
		found[n] = &format.VolumeMeta{Number: n, Name: format.FileName(n)}
	}
	if len(found) > 0 {
		rc.countLedgers(found)
	}
	for n, v := range found {
		if v.Ledgers == 0 && !sound {
			continue
		}
		if v.Ledgers == 0 {
			if err := os.Remove(rc.store.path(n)); err != nil {
				return fmt.Errorf("remove empty volume: %w", err)
			}
			continue
		}
		rc.store.addRecoveryNote(fmt.Sprintf("%s is not in the list of volumes, though topics need it", v.Name))
		rc.store.mayHaveLostCommits = true // the list may be as old as the rest of the main file
		st, err := os.Stat(rc.store.path(n))
		if err == nil {
			err = rc.store.committer.update(func(g *commitBatch) error {
				g.changed = true
				return format.PutValue(g.tx.Bucket(format.BucketMeta), format.VolumeKey(n), v.Encode())
			})
		}
		if err != nil {
			return fmt.Errorf("list volume: %w", err)
		}
		f := volume.NewFile(n, rc.store.path(n), st.Size())
		rc.store.volumes[n] = v
		rc.store.table.Files.Put(f, false)
	}
	return nil
}

// countLedgers counts what topics have in files. Of a topic whose ledgers are not all
// known some may lie in any.
func (rc *recovery) countLedgers(files map[uint64]*format.VolumeMeta) {
	for _, t := range rc.store.table.Topics {
		var ledgers []format.LedgerMeta
		err := rc.store.main.View(func(tx *bbolt.Tx) (err error) {
			if b := format.TopicBucket(tx, t.Number); b != nil {
				ledgers, _, err = format.ReadLedgers(b, t.Number)
			}
			return err
		})
		for _, v := range files {
			for _, p := range append(ledgers, t.Meta.Open) {
				v.AddLedger(&p)
			}
			if err != nil || len(ledgers) < t.Meta.ClosedLedgers {
				v.Ledgers = format.UnknownLedgers
			}
		}
	}
}
