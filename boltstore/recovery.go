package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"unique"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/gcplan"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/salvage"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// Every start runs these stages on the main file, after salvage if that was needed. Each stage
// detects its work from the files alone, so a crash during recovery is harmless.
//
//  1. loadTopics and repairTopics restore topic metadata and recreate missing buckets.
//  2. repairCatalog restores catalog values from their mirror, and repairVolumeKeys the list of
//     volumes.
//  3. openJournal rebuilds lost topics and replays the journal.
//  4. relinkLedgers restores lost ledger metadata.
//  5. rejoinLedgers moves ledgers that continue in the journal to the main file.
//  6. renewIdentity assigns new incarnation IDs if positions could otherwise be reused.
//  7. keepOrphans saves the blocks of flushes whose commit was lost.
//  8. auditRecent counts the loss if any stage found corruption.

// recovery loads and repairs the files. It is used only while the store opens.
type recovery struct {
	store *Store

	staleKeys [][]byte       // corrupt, misplaced or outdated keys in the topic-meta bucket
	restored  []*index.Topic // topics whose metadata was read from its copy
	// misplacedVolumes is format.StoreMeta.Misplaced.
	misplacedVolumes map[uint64]uint64
	// intactCursors holds, for each topic with lost or corrupt cursors, the names of the others.
	// The whole journal is then replayed, to restore as many as possible.
	intactCursors    map[*index.Topic]map[string]bool
	wantCursors      map[*index.Topic]int // number of cursors that such a topic had
	needsAudit       bool                 // a journal record or a ledger is incomplete
	formerMain       *format.VolumeMeta   // the main file that was set aside, or nil
	lostTopics       []uint64             // numbers of the buckets without metadata
	pendingRenewal   format.Renewal       // left by an earlier start, by salvage or by a backup
	metadataLost     bool                 // topics may be missing from the main file
	metadataRepaired bool                 // see noteRepair
}

// noteRepair records that metadata in the main file was restored. The damage may come from a device
// that loses writes, so entries may be missing elsewhere without a trace. A repair erases the
// evidence, so its transaction must also call format.RequestRenewal.
func (rc *recovery) noteRepair(note string) {
	rc.store.addRecoveryNote(note)
	rc.metadataRepaired = true
}

// loadTopics fills the table from the topic-meta bucket. Missing or corrupt metadata is read from
// the copy in the topic's bucket.
func (rc *recovery) loadTopics(tx *bbolt.Tx) error {
	used, recorded := rc.store.committer.savedLease, map[uint64]bool{}
	add := func(n uint64, name edge.TopicName, meta format.TopicMeta) *index.Topic {
		for _, part := range []*string{&name.Domain, &name.Tenant, &name.Namespace} {
			*part = unique.Make(*part).Value()
		}
		rc.store.table.Topics[name] = &index.Topic{Number: n, Name: name, Meta: meta}
		used, recorded[n] = max(used, meta.Open.Info.Ledger+1), true
		return rc.store.table.Topics[name]
	}
	err := tx.Bucket(format.BucketTopicMeta).ForEach(func(k, v []byte) error {
		n, ok := format.ParseNumberKey(k)
		name, meta, err := format.DecodeTopicMeta(v)
		intact := ok && err == nil
		if intact && !misplacedTopicMeta(tx, n, name, rc.store.table.Topics[name]) && !outdatedTopicMeta(tx, n, &meta) {
			add(n, name, meta)
			rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		} else {
			rc.staleKeys = append(rc.staleKeys, bytes.Clone(k))
		}
		return nil
	})
	c := tx.Bucket(format.BucketTopics).Cursor()
	for k, _ := c.First(); k != nil; k, _ = c.Next() {
		n, ok := format.ParseNumberKey(k)
		if !ok || recorded[n] || isDeleted(tx, n) {
			continue
		}
		rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		name, meta, err := format.ReadTopicMetaCopy(format.TopicBucket(tx, n), n)
		other := rc.store.table.Topics[name]
		if err != nil || other != nil && format.TopicBucket(tx, other.Number) != nil {
			if format.GetValue(format.TopicBucket(tx, n), format.KeyTopicLost) == nil {
				rc.lostTopics = append(rc.lostTopics, n)
			}
			continue
		}
		if other != nil { // the same metadata under a corrupt key
			rc.staleKeys = append(rc.staleKeys, format.NumberKey(other.Number))
		}
		rc.restored = append(rc.restored, add(n, name, meta))
	}
	rc.store.ids.SkipTo(used)
	if len(rc.restored) > 0 {
		rc.noteRepair(fmt.Sprintf("the metadata of %d topics was restored from copies", len(rc.restored)))
	}
	if lost := max(len(rc.lostTopics), len(rc.staleKeys)-len(rc.restored)); lost > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("%d topics are lost because their metadata is damaged", lost))
		rc.store.loss.addUncounted()
		rc.metadataLost = true
	}
	return err
}

// markLostTopics keeps later starts from reporting the same topics as lost. Their blocks stay in the file.
func (rc *recovery) markLostTopics() error {
	err := rc.store.committer.update(func(cb *commitBatch) error {
		for _, n := range rc.lostTopics {
			cb.changed = true
			b, err := format.EnsureBucket(cb.tx.Bucket(format.BucketTopics), format.NumberKey(n))
			if err == nil && cb.tx.Bucket(format.BucketTopicMeta).Get(format.NumberKey(n)) == nil { // otherwise it was rebuilt
				err = format.PutNumber(b, format.KeyTopicLost, 1)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	return unlessFull("record lost topics", err)
}

// unlessFull adds the name of a repair to its error. It returns nil for a full disk, because the next start tries again.
func unlessFull(repair string, err error) error {
	if err == nil || vfs.IsFull(err) {
		return nil
	}
	return fmt.Errorf("%s: %w", repair, err)
}

// misplacedTopicMeta reports whether intact metadata is stored under a corrupt key: the key belongs
// to another topic, or it has no bucket and the name is already known.
func misplacedTopicMeta(tx *bbolt.Tx, n uint64, name edge.TopicName, known *index.Topic) bool {
	b := format.TopicBucket(tx, n)
	owner, _, err := format.ReadTopicMetaCopy(b, n)
	return err == nil && owner != name || b == nil && known != nil
}

// outdatedTopicMeta reports whether the device has lost a write of meta: the topic has been deleted
// since, or the copy in its bucket is newer.
func outdatedTopicMeta(tx *bbolt.Tx, n uint64, meta *format.TopicMeta) bool {
	_, other, err := format.ReadTopicMetaCopy(format.TopicBucket(tx, n), n)
	return err == nil && meta.Open.Info.End().Less(other.Open.Info.End()) || isDeleted(tx, n)
}

// isDeleted reports whether topic n was deleted and its bucket is waiting to be purged.
func isDeleted(tx *bbolt.Tx, n uint64) bool {
	key := format.NumberKey(n)
	k, v := tx.Bucket(format.BucketDeleted).Cursor().Seek(key)
	return bytes.Equal(k, key) && format.ValidDeletion(k, v)
}

// repairTopics gives every topic a complete bucket and both copies of its metadata.
func (rc *recovery) repairTopics() error {
	rc.intactCursors, rc.wantCursors = map[*index.Topic]map[string]bool{}, map[*index.Topic]int{}
	todo := slices.Clone(rc.restored)
	incomplete := 0
	err := rc.store.main.View(func(tx *bbolt.Tx) error {
		for _, t := range rc.store.table.Topics {
			b := format.TopicBucket(tx, t.Number)
			rc.checkCursors(t, b)
			missing := b == nil || b.Bucket(format.BucketLedgers) == nil || b.Bucket(format.BucketCursors) == nil || b.Bucket(format.BucketProperties) == nil ||
				b.Bucket(format.BucketProducers) == nil && t.Meta.Producers > 0
			if missing {
				incomplete++
			}
			if _, _, err := format.ReadTopicMetaCopy(b, t.Number); missing || err != nil {
				todo = append(todo, t)
			}
		}
		return nil
	})
	if incomplete > 0 {
		rc.noteRepair(fmt.Sprintf("%d topics have damaged metadata", incomplete))
	}
	if err == nil && (len(rc.staleKeys) > 0 || rc.metadataRepaired) {
		err = rc.store.committer.write(func(tx *bbolt.Tx) (err error) {
			if rc.metadataRepaired {
				err = format.RequestRenewal(tx, format.RenewIfPossible)
			}
			for _, k := range rc.staleKeys {
				err = errors.Join(err, format.DeleteKey(tx.Bucket(format.BucketTopicMeta), k))
			}
			return err
		})
	}
	if err == nil {
		err = updateInChunks(rc.store, todo, func(cb *commitBatch, t *index.Topic) error { return rc.completeTopic(cb.tx, t) })
	}
	return unlessFull("repair topics", err)
}

// updateInChunks calls apply for each topic, in as few transactions as topicsPerTx allows.
func updateInChunks[T any](s *Store, topics []T, apply func(cb *commitBatch, t T) error) error {
	for batch := range slices.Chunk(topics, topicsPerTx) {
		s.allocator.tryReserve(int64(len(batch)) * cursorBytes)
		err := s.committer.update(func(cb *commitBatch) (err error) {
			cb.changed = true
			for _, t := range batch {
				err = errors.Join(err, apply(cb, t))
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkCursors records whether cursors of t are lost or corrupt. b may be nil.
func (rc *recovery) checkCursors(t *index.Topic, b *bbolt.Bucket) {
	intact, corrupt := map[string]bool{}, false
	if b != nil {
		corrupt = format.EachCursor(b, t.Number, func(name string, _ edge.CursorState, err error) { intact[name] = !errors.Is(err, edge.ErrCorrupt) }) != nil
	}
	if corrupt || slices.Contains(slices.Collect(maps.Values(intact)), false) || len(intact) < t.Meta.Cursors {
		rc.intactCursors[t], rc.wantCursors[t] = intact, t.Meta.Cursors
	}
}

// completeTopic creates a topic's missing buckets and writes its metadata.
func (rc *recovery) completeTopic(tx *bbolt.Tx, t *index.Topic) error {
	b, err := format.EnsureBucket(format.RootBucket(tx), format.BucketTopics, format.NumberKey(t.Number))
	if err != nil {
		return err
	}
	if b.Bucket(format.BucketProducers) == nil && t.Meta.Producers > 0 {
		rc.store.reportLostMetadata(t, "producer sequences")
		t.Meta.Producers = 0
	}
	propertiesLost := b.Bucket(format.BucketProperties) == nil
	if _, err := format.MakeTopicBucket(tx, t.Number); err != nil {
		return err
	}
	if propertiesLost {
		// An invalid value makes Properties fail, so that the broker rebuilds the list of
		// aborted transactions instead of assuming that it is empty.
		if err := format.PutValue(b.Bucket(format.BucketProperties), format.KeyValue, []byte(format.LostProperties)); err != nil {
			return err
		}
	}
	return format.PutTopicMeta(tx, t.Number, t.Meta.Encode(t.Name))
}

// reportLostMetadata logs and counts the loss of a part of a topic's state.
func (s *Store) reportLostMetadata(t *index.Topic, what string) {
	s.loss.addMetadata(t.Name.String() + " " + what)
	s.logger().Error("topic metadata is damaged and lost", "topic", t.Name.String(), "metadata", what)
}

// recoverLedgers runs the stages that follow the replay of the journal.
func (rc *recovery) recoverLedgers() error {
	for t, want := range rc.wantCursors {
		if rc.store.table.Topics[t.Name] == t && t.Meta.Cursors < want {
			rc.store.reportLostMetadata(t, fmt.Sprintf("%d subscriptions", want-t.Meta.Cursors))
		}
	}
	if err := rc.relinkLedgers(); err != nil {
		return fmt.Errorf("restore ledger metadata: %w", err)
	}
	if err := unlessFull("count the ledgers of volumes", rc.recountVolumes()); err != nil {
		return err
	}
	if err := rc.rejoinLedgers(); err != nil {
		return fmt.Errorf("move salvaged ledgers: %w", err)
	}
	return nil
}

// keepOrphans rotates the main file if its free pages hold entries that the journal has lost. Reads find
// such blocks only in a volume.
func (rc *recovery) keepOrphans() error {
	if len(rc.store.table.Unflushed) > 0 {
		return nil // a ledger must not span two files
	}
	f, err := os.Open(rc.store.main.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	a := &rc.store.allocator
	found, err := volume.HasOrphans(f, a.space.size, rc.store.table.Retrier)
	if found {
		a.space.used = a.space.size // the volume keeps the file's tail, where a flush may have written
		err = errors.Join(a.rotate(), a.measure())
	}
	if err != nil {
		return err
	}
	return rc.markVolumesFlushed()
}

// markVolumesFlushed makes reads look in a ledger's volume for the entries that the journal has lost. It
// skips ledgers in the main file, because the next start would take their orphans for corruption.
func (rc *recovery) markVolumesFlushed() error {
	for _, t := range rc.store.table.Topics {
		if t.QuarantineErr != nil {
			continue
		}
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		v := l.CurrentView()
		i, ok := v.Index(v.FlushedTo.Ledger)
		if !ok || v.File(i) == format.NoFile || v.File(i) == rc.store.main.Number || v.Ledgers.At(i).End().Less(v.FlushedTo) {
			continue
		}
		err = rc.store.committer.updateTopics([]*index.Topic{t}, func(_ *commitBatch, td *topicDelta) error {
			td.meta.FlushedTo = v.Ledgers.At(i).End().Next()
			return nil
		}, nil)
		if err != nil {
			return err
		}
	}
	return nil
}

// rejoinLedgers restores the invariant that a ledger with blocks in the journal is assigned to the
// main file or to no file. Salvage breaks it by turning the main file into a volume.
func (rc *recovery) rejoinLedgers() error {
	for t := range rc.store.table.Unflushed {
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		id, v := t.JournalRefs[0].Ledger, l.CurrentView()
		i, ok := v.Index(id)
		if !ok || v.File(i) == format.NoFile || v.File(i) == rc.store.main.Number {
			continue
		}
		if id == t.Meta.Open.Info.Ledger {
			if err := rc.store.reclaimer.forceRoll(t); err != nil {
				return err
			}
		}
		rel := &relocation{volume: v.File(i), target: rc.store.main.Number, topic: t, live: &gcplan.LiveSet{}}
		rel.ledger, rel.lastEntry = id, v.Ledgers.At(i).Last
		for rel.ledger != 0 {
			if err := rc.store.reclaimer.relocateBlocks(rel); err != nil {
				return err
			}
		}
	}
	return nil
}

// auditRecent counts the loss in the journal, in missing volumes and in the files from firstMain on, which
// have been the main file during this start. Other volumes are audited by their readers, which bounds the
// startup time.
func (rc *recovery) auditRecent(firstMain uint64) error {
	for _, t := range rc.store.table.Topics {
		if t.QuarantineErr != nil {
			continue
		}
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		v := l.CurrentView()
		for i := range v.Ledgers.Len() {
			n := v.File(i)
			wasMain := rc.formerMain != nil && n == rc.formerMain.Number
			if n >= firstMain || wasMain || rc.store.table.Files.Get(n) == nil {
				if err := l.audit(v.Ledgers.At(i).Ledger); err != nil {
					return fmt.Errorf("count lost messages of %s: %w", t.Name, err)
				}
			}
		}
	}
	return nil
}

// repairCatalog restores corrupt values from the mirror, updates the mirror, and records the keys
// that have no intact copy.
func (rc *recovery) repairCatalog() error {
	var restorable []string
	err := rc.store.committer.update(func(cb *commitBatch) error {
		values := cb.tx.Bucket(format.BucketCatalog)
		mirror, err := format.EnsureBucket(format.RootBucket(cb.tx), format.BucketCatalogMirror)
		if err != nil {
			return err
		}
		fixes := salvage.CatalogFixes(values, mirror)
		for key, stored := range fixes {
			if !bytes.Equal(values.Get([]byte(key)), stored) && stored != nil {
				restorable = append(restorable, key)
			}
			if stored != nil {
				stored = format.UnkeyCRC(0, []byte(key), bytes.Clone(stored))
			}
			if err := format.PutCatalogValue(cb.tx, []byte(key), stored); err != nil {
				return err
			}
		}
		cb.changed = len(fixes) > 0
		if len(restorable) > 0 {
			return format.RequestRenewal(cb.tx, format.RenewIfPossible)
		}
		return nil
	})
	if len(restorable) > 0 {
		rc.noteRepair(fmt.Sprintf("%d values were restored from their copies", len(restorable)))
	}
	if err == nil || vfs.IsFull(err) {
		err = rc.store.table.ViewMain(func(tx *bbolt.Tx) error { return rc.noteLostValues(tx, restorable) })
	}
	if err != nil {
		return fmt.Errorf("repair catalog: %w", err)
	}
	return nil
}

// repairVolumeKeys moves the metadata of volumes from corrupt keys to the right ones.
func (rc *recovery) repairVolumeKeys() error {
	if len(rc.misplacedVolumes) == 0 {
		return nil
	}
	rc.noteRepair(fmt.Sprintf("the keys of %d volumes were restored", len(rc.misplacedVolumes)))
	err := rc.store.committer.write(func(tx *bbolt.Tx) error {
		meta := tx.Bucket(format.BucketMeta)
		err := format.RequestRenewal(tx, format.RenewIfPossible)
		for wrong := range rc.misplacedVolumes {
			err = errors.Join(err, format.DeleteKey(meta, format.VolumeKey(wrong)))
		}
		for _, n := range rc.misplacedVolumes {
			err = errors.Join(err, format.PutValue(meta, format.VolumeKey(n), rc.store.volumes[n].Encode()))
		}
		return err
	})
	return unlessFull("repair the list of volumes", err)
}

// noteLostValues records the keys that ScanValues skips: those without an intact copy, and those in
// restorable that are still missing because their repair was not committed.
func (rc *recovery) noteLostValues(tx *bbolt.Tx, restorable []string) error {
	note := func(key string) {
		rc.store.loss.values = append(rc.store.loss.values, key)
		rc.store.loss.addMetadata("value " + key)
	}
	values := tx.Bucket(format.BucketCatalog)
	for _, key := range restorable {
		if values.Get([]byte(key)) == nil {
			note(key)
		}
	}
	return values.ForEach(func(k, v []byte) error {
		if _, err := format.ReadCatalogValue(format.RootBucket(tx), k, v); err != nil {
			note(string(k))
		}
		return nil
	})
}

// salvage copies the readable metadata of a file that was set aside to a new main file. The entries
// stay in the old file, which becomes a volume. It reports false if no topic could be salvaged.
func (rc *recovery) salvage(name string, next uint64) (bool, error) {
	f, err := os.Open(filepath.Join(rc.store.opts.Path, name))
	if err != nil {
		return false, err
	}
	defer f.Close()
	bf, err := volume.OpenCorrupt(f, rc.store.table.Retrier)
	if err != nil {
		return false, nil // the root page is unreadable
	}
	bf.LimitReads()
	volumes, err := rc.volumeCandidates()
	if err != nil {
		return false, err
	}
	if f, err := volume.ReadVersion(bf); err == nil && format.CheckVersion(f) != nil {
		return false, nil
	}
	meta, _ := format.ReadStoreMeta(bf.RootBucket().Bucket(format.BucketMeta)) // best effort
	rc.store.ids.LeaseEnd, rc.store.uptimeBase, rc.store.checkpointer.lsn = max(rc.store.ids.LeaseEnd, meta.Lease), meta.Uptime, meta.Checkpoint
	var report salvage.Report
	err = rc.store.allocator.buildMain(next, func(db *bbolt.DB) (err error) {
		if report, err = salvage.Copy(db, bf); err == nil {
			err = db.Update(func(tx *bbolt.Tx) error { return rc.store.allocator.writeStoreMeta(tx, volumes) })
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

// volumeCandidates lists the files that may serve as volumes, including those set aside.
func (rc *recovery) volumeCandidates() ([]*format.VolumeMeta, error) {
	names, err := os.ReadDir(rc.store.opts.Path)
	volumes := map[uint64]*format.VolumeMeta{}
	for _, e := range names {
		if n, _, ok := format.ParseFileName(e.Name()); ok {
			volumes[n] = &format.VolumeMeta{Number: n, Name: e.Name(), Ledgers: format.UnknownLedgers}
		}
	}
	return slices.Collect(maps.Values(volumes)), err
}

// renewIncarnations gives every topic a new ledger and incarnation ID, so that no position or index
// from a lost commit is reused. If it is interrupted, the next start repeats it.
func (rc *recovery) renewIncarnations(need format.Renewal) error {
	all := slices.Collect(maps.Values(rc.store.table.Topics))
	err := rc.store.committer.write(func(tx *bbolt.Tx) error { return format.RequestRenewal(tx, need) })
	for batch := range slices.Chunk(all, topicsPerTx) {
		if err == nil {
			err = rc.store.committer.updateTopics(batch, (*commitBatch).renewIncarnation, nil)
		}
	}
	if err == nil {
		err = rc.store.committer.write(func(tx *bbolt.Tx) error { return tx.Bucket(format.BucketMeta).Delete(format.KeyRenewIncarnations) })
	}
	if err != nil {
		return fmt.Errorf("renew incarnation IDs: %w", err)
	}
	return nil
}

func (cb *commitBatch) renewIncarnation(td *topicDelta) (err error) {
	td.meta.Incarnation = identity.RenewIncarnation(td.meta.Incarnation)
	if td.meta.Open.Info.Entries() > 0 {
		return cb.roll(td)
	}
	td.meta.Open.Info.Ledger, err = cb.store.ids.Next()
	return err
}

// renewIdentity renews the incarnation IDs if confirmed commits may be missing, or if the directory
// is a copy whose original may still be in use. On a full disk, only known losses make that an
// error. A copy or a repair of metadata is renewed at the next start with enough space.
func (rc *recovery) renewIdentity() error {
	damaged, need := rc.store.mayHaveLostCommits, format.RenewIfPossible
	if damaged {
		need = format.RenewRequired
	}
	var commit func()
	if !rc.store.opts.hooks.ignoreCopy {
		commit, rc.store.copied = rc.store.ids.DetachCopy()
	}
	rc.store.mayHaveLostCommits = damaged || rc.metadataRepaired || rc.pendingRenewal != format.RenewNone || rc.store.copied
	var err error
	if rc.store.mayHaveLostCommits {
		if err = rc.store.checkpointer.flushAll(); err == nil {
			err = rc.renewIncarnations(need)
		}
	}
	switch {
	case !rc.store.copied && !damaged && vfs.IsFull(err):
		rc.store.logger().Warn("disk is too full to renew all incarnation IDs; the next start will retry", "path", rc.store.opts.Path)
	case !rc.store.copied:
		return err
	case err == nil:
		commit()
		rc.store.logger().Warn("data directory is a copy; its topics have new incarnation IDs to distinguish them from the original",
			"path", rc.store.opts.Path)
	case damaged || !vfs.IsFull(err):
		return err
	default:
		rc.store.copied = false
		rc.store.logger().Warn("data directory is a copy, but keeps the original's incarnation IDs because the disk is too full to renew them",
			"path", rc.store.opts.Path)
	}
	return nil
}
