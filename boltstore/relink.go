package boltstore

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/salvage"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// A ledger's metadata includes the index of its first message, so lost metadata shows as a jump in
// the indexes between two neighbors. relinkLedgers fills such a gap with the ledgers whose blocks
// it finds in any file or in the journal. A placeholder ledger without blocks represents the rest:
// readers see it as lost, and the uplink reports it as a gap.

// relinkLedgers repairs every ledger list that has a gap.
func (rc *recovery) relinkLedgers() (err error) {
	var files []*volume.File
	defer func() {
		for _, f := range files {
			err = errors.Join(err, f.Close())
		}
	}()
	repaired := 0
	for _, t := range rc.store.table.Topics {
		if t.QuarantineErr != nil {
			continue
		}
		closed, err := rc.store.table.ClosedLedgers(t)
		if err != nil {
			return err
		}
		open, err := rc.openLedger(t, closed)
		if err != nil {
			return err
		}
		listed := append(closed, open)
		rc.needsAudit = rc.needsAudit || journalIncomplete(t, listed)
		if open == t.Meta.Open && salvage.Contiguous(t.Meta.TrimmedTotals, listed) {
			continue
		}
		if files == nil {
			if files, err = rc.dataFiles(); err != nil {
				return err
			}
		}
		found, err := rc.findLedgers(t, listed, files)
		if err == nil {
			err = rc.replaceLedgers(t, salvage.RebuildLedgerList(&t.Meta, listed, found), files)
		}
		if err != nil {
			return err
		}
		repaired++
	}
	if repaired > 0 {
		rc.noteRepair(fmt.Sprintf("the ledger lists of %d topics were rebuilt", repaired))
	}
	return nil
}

// openLedger returns the ledger that follows closed. This is a new one if the metadata of t is
// older than its ledger list, because the device has lost a write.
func (rc *recovery) openLedger(t *index.Topic, closed []format.LedgerMeta) (format.LedgerMeta, error) {
	if len(closed) == 0 || closed[len(closed)-1].Info.Ledger < t.Meta.Open.Info.Ledger {
		return t.Meta.Open, nil
	}
	last := &closed[len(closed)-1]
	rc.store.mayHaveLostCommits = true
	rc.store.loss.addUncounted()
	rc.store.ids.SkipTo(last.Info.Ledger + 1)
	id, err := rc.store.ids.Next()
	return last.Next(id, rc.store.opts.Clock().UnixMilli()), err
}

// journalIncomplete reports whether entries of t that belong in the journal are missing there.
func journalIncomplete(t *index.Topic, ledgers []format.LedgerMeta) bool {
	missing := int64(0)
	for _, lm := range ledgers {
		if first := edge.Max(lm.Info.Start().Next(), t.Meta.FlushedTo); first.Ledger == lm.Info.Ledger {
			missing += max(0, lm.Info.Last-first.Entry+1)
		}
	}
	for _, ref := range t.JournalRefs {
		missing -= int64(ref.Count)
	}
	return missing > 0
}

// dataFiles returns handles for plain reads of all bbolt files, including those that are not
// listed as volumes. The caller closes them.
func (rc *recovery) dataFiles() ([]*volume.File, error) {
	list, err := os.ReadDir(rc.store.opts.Path)
	if err != nil {
		return nil, err
	}
	var files []*volume.File
	for _, e := range list {
		n, _, ok := format.ParseFileName(e.Name())
		if listed := rc.store.table.Files.Get(n); !ok || listed != nil && listed.Name() != e.Name() {
			continue
		}
		f := &volume.File{Number: n, Path: filepath.Join(rc.store.opts.Path, e.Name())}
		if info, err := e.Info(); err == nil {
			f.Size.Store(info.Size())
		}
		files = append(files, f)
	}
	return files, nil
}

func wholeLedger(id int64) edge.Range {
	return edge.Range{First: edge.Position{Ledger: id}, Last: edge.Position{Ledger: id, Entry: math.MaxInt32}}
}

// findLedgers searches files and the journal for ledgers of t that are neither listed nor trimmed.
func (rc *recovery) findLedgers(t *index.Topic, listed []format.LedgerMeta, files []*volume.File) (map[int64]*salvage.FoundLedger, error) {
	found := map[int64]*salvage.FoundLedger{}
	unlisted := func(id int64) bool {
		return id > t.Meta.LastTrimmed.Ledger && !slices.ContainsFunc(listed, func(lm format.LedgerMeta) bool { return lm.Info.Ledger == id })
	}
	for _, f := range files {
		err := f.Pread(rc.store.table.Retrier, func(tree *boltfile.File, tr *vfs.TolerantReader) error {
			b, err := tree.Find(format.BucketTopics, format.NumberKey(t.Number), format.BucketBlocks)
			if err != nil || belongsToOther(tree, t) {
				return err
			}
			for c := b.Seek(nil); c.Valid(); c.Next() {
				n, ok := format.ParseNumberKey(c.Key())
				_, err := c.Bucket()
				id, l := int64(n), &salvage.FoundLedger{File: f.Number}
				if !ok || err != nil || !unlisted(id) {
					continue
				}
				err = f.ViewVolume(tree, tr, t.Number, id, func(src volume.BlockIter) error {
					return volume.EachBlock(src, wholeLedger(id), func(blk *format.Block, r edge.Range) error {
						if !blk.BelongsTo(t.Number) { // a stale page can lead to the blocks of another topic
							return nil
						}
						return l.Add(blk, r)
					})
				})
				if err != nil && !errors.Is(err, edge.ErrCorrupt) {
					return err
				}
				// After an interrupted relocation, two files have blocks of the same ledger.
				if other := found[id]; l.Entries > 0 && (other == nil || other.Entries <= l.Entries) {
					found[id] = l
				}
			}
			return nil
		})
		if errors.Is(err, vfs.ErrTransientRead) {
			return nil, err
		}
		// The handle caches the file's root, which the next commit may replace.
		if err := f.Close(); err != nil {
			return nil, err
		}
	}
	for i, ref := range t.JournalRefs {
		if !unlisted(ref.Ledger) {
			continue
		}
		if found[ref.Ledger] == nil {
			found[ref.Ledger] = &salvage.FoundLedger{File: format.NoFile}
		}
		err := rc.store.table.ViewJournal(t.JournalRefs[i:i+1], ref.Ledger, func(src volume.BlockIter) error {
			return volume.EachBlock(src, wholeLedger(ref.Ledger), found[ref.Ledger].Add)
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// belongsToOther reports whether a file used t's number for a topic that was deleted since.
func belongsToOther(tree *boltfile.File, t *index.Topic) bool {
	_, meta, err := format.DecodeTopicMeta(format.GetValue(tree.RootBucket().Bucket(format.BucketTopicMeta), format.NumberKey(t.Number)))
	return err == nil && !identity.SameLineage(meta.Incarnation, t.Meta.Incarnation)
}

// replaceLedgers replaces the ledger list of t. The last element is the open ledger.
func (rc *recovery) replaceLedgers(t *index.Topic, list []format.LedgerMeta, files []*volume.File) error {
	rc.store.allocator.tryReserve(int64(len(list)) * boltfile.PageSize)
	return rc.store.committer.update(func(cb *commitBatch) error {
		td, err := cb.loadDelta(t)
		if err != nil {
			return err
		}
		b, err := cb.bucket(t)
		if err != nil {
			return err
		}
		td.meta.Open = list[len(list)-1]
		td.setClosed(list[:len(list)-1])
		for _, lm := range td.closed {
			if err := format.PutLedger(b, t.Number, &lm); err != nil {
				return err
			}
		}
		cb.volumes = map[uint64]*format.VolumeMeta{}
		for _, f := range files {
			if f.Number != rc.store.main.Number && slices.ContainsFunc(list, func(lm format.LedgerMeta) bool { return lm.File == f.Number }) {
				cb.volumes[f.Number] = &format.VolumeMeta{Number: f.Number, Name: f.Name(), Ledgers: format.UnknownLedgers}
				if rc.store.table.Files.Get(f.Number) == nil {
					rc.store.table.Files.Put(volume.NewFile(f.Number, f.Path, f.Size.Load()), false)
				}
			}
		}
		return format.RequestRenewal(cb.tx, format.RenewIfPossible)
	})
}

// recountVolumes recomputes the ledger counts of all volumes after damage. A count that is
// too high would keep a volume forever.
func (rc *recovery) recountVolumes() error {
	counted, needed := map[uint64]*format.VolumeMeta{}, len(rc.store.recoveryNotes) > 0
	for n, v := range rc.store.volumes {
		counted[n] = &format.VolumeMeta{Number: n, Name: v.Name}
		needed = needed || v.Ledgers > format.UnknownLedgers/2
	}
	if !needed || len(counted) == 0 {
		return nil
	}
	rc.countLedgers(counted)
	for n, v := range counted {
		if v.Ledgers == 0 && rc.store.loss.uncounted && v.Name == format.FileName(n) && rc.store.table.Files.Get(n) != nil {
			// The file may hold entries of a topic whose metadata is lost.
			if _, err := rc.setAside(n); err != nil {
				return err
			}
		}
	}
	return rc.store.committer.update(func(cb *commitBatch) error {
		cb.changed, cb.volumes = true, counted
		return nil
	})
}
