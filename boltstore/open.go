package boltstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
)

// Open takes a directory, makes it if need be, and starts the committer. ErrLocked
// says that somebody else has it, ErrFormat that another version wrote it. A damaged
// file is no error: what happened to it is told by Stats().Remarks.
func Open(o Options) (*Store, error) {
	s, err := prepare(o)
	if err != nil {
		return nil, err
	}
	go s.committer.run()
	return s, nil
}

// prepare is Open without the committer: whoever called it is the committer.
func prepare(o Options) (*Store, error) {
	o, err := o.withLimits()
	if err != nil {
		return nil, err
	}
	if err := makeDir(o.Path); err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	lock, err := vfs.LockDir(o.Path)
	if err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	s := newStore(o, lock)
	if err = s.recovery.openFiles(); err == nil {
		err = s.table.Retrier.Offline()
	}
	s.recovery.logNotes()
	if err != nil {
		return nil, fmt.Errorf("store: %w", errors.Join(err, s.closeFiles()))
	}
	s.serving = true
	s.recovery = recovery{store: s} // frees its lists
	s.table.Retrier.SetBlocking(false)
	return s, nil
}

func makeDir(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	return vfs.SyncDir(filepath.Dir(dir))
}

// closeFiles closes whatever has been opened.
func (s *Store) closeFiles() error {
	err := s.table.Files.CloseAll()
	if s.table.Journal != nil {
		err = errors.Join(err, s.table.Journal.Close())
	}
	if s.allocator.space.handle != nil {
		err = errors.Join(err, s.allocator.space.handle.Close())
	}
	if s.ids != nil {
		err = errors.Join(err, s.ids.Close())
	}
	return errors.Join(err, s.lock.Close())
}

// directory is what lies in the store's directory.
type directory struct {
	files []uint64 // numbers of the files in service, ascending
	next  uint64   // number that no file has had
}

// openFiles brings a main file into service: the newest that can be served. Files
// that cannot are set aside, and topics salvaged from them.
func (rc *recovery) openFiles() (err error) {
	// The ID file comes first: it has the format number, and nothing has been changed yet.
	if rc.store.ids, err = identity.Open(rc.store.opts.Path, rc.store.opts.DeviceID, rc.store.table.Retrier); err != nil {
		return err
	}
	dir, err := rc.listFiles()
	if err != nil {
		return err
	}
	dir.next = max(dir.next, rc.store.ids.MainFile+1)
	for _, number := range slices.Backward(dir.files) {
		served, err := rc.tryMain(number, &dir)
		if err != nil || served {
			return err
		}
	}
	if rc.store.ids.MainFile > 0 {
		rc.store.addRecoveryNote("no data file can be served, the store starts empty")
		rc.store.loss.addUncounted()
	}
	rc.metadataLost = true
	if err := rc.store.allocator.createMain(dir.next); err != nil {
		return err
	}
	return rc.openMain(dir.next, len(dir.files) > 0 || rc.store.ids.MainFile > 0)
}

// tryMain takes a file as the main file if it can be served, or else what can be
// salvaged from it.
func (rc *recovery) tryMain(number uint64, dir *directory) (served bool, err error) {
	older, err := rc.checkFile(number)
	switch {
	case err == nil:
		renew := older
		if older {
			rc.store.addRecoveryNote(fmt.Sprintf("%s: one of its two last states is damaged, the other is served", format.FileName(number)))
			rc.metadataLost = true // the lost commit may have created a topic
		}
		if number < rc.store.ids.MainFile {
			rc.store.addRecoveryNote(fmt.Sprintf("%s is missing, the older %s is served", format.FileName(rc.store.ids.MainFile), format.FileName(number)))
			renew, rc.metadataLost = true, true
			rc.store.loss.addUncounted()
		}
		return true, rc.openMain(number, renew)
	case errors.Is(err, format.ErrFormat) || errors.Is(err, fs.ErrPermission):
		return false, err
	case rc.store.table.Retrier.CheckOffline(err) != nil:
		return false, rc.store.table.Retrier.Offline()
	}
	rc.store.addRecoveryNote(fmt.Sprintf("%s cannot be served: %v", format.FileName(number), err))
	name, err := rc.setAside(number)
	if err != nil {
		return false, err
	}
	rc.store.ids.MainFile = max(rc.store.ids.MainFile, number) // noted or not: an older file is not the whole truth
	next := dir.next
	dir.next++
	if ok, err := rc.salvage(name, next); err != nil || !ok {
		if rc.store.table.Retrier.Offline() != nil { // the next start tries anew
			err = errors.Join(rc.store.table.Retrier.Offline(), os.Rename(filepath.Join(rc.store.opts.Path, name), rc.store.path(number)))
		}
		return false, err
	}
	rc.formerMain = number
	return true, rc.openMain(next, true)
}

// addRecoveryNote notes what happened to the files, for stats and the log.
func (s *Store) addRecoveryNote(text string) { s.recoveryNotes = append(s.recoveryNotes, text) }

// logNotes logs what happened to the files, in one line: it is one event to whoever
// looks after the device.
func (rc *recovery) logNotes() {
	if len(rc.store.recoveryNotes) > 0 {
		rc.store.logger().Error("store damaged", "remark", strings.ReplaceAll(strings.Join(rc.store.recoveryNotes, "; "), "\n", ", "))
	}
}

// listFiles returns the store's files in order, and removes what an interrupted
// creation left.
func (rc *recovery) listFiles() (dir directory, err error) {
	names, err := os.ReadDir(rc.store.opts.Path)
	if err != nil {
		return dir, err
	}
	for _, e := range names {
		if strings.HasPrefix(e.Name(), format.FilePrefix) && strings.HasSuffix(e.Name(), format.TempSuffix) {
			if err := os.Remove(filepath.Join(rc.store.opts.Path, e.Name())); err != nil {
				return dir, fmt.Errorf("remove unfinished file: %w", err)
			}
			continue
		}
		n, aside, ok := format.ParseFileName(e.Name())
		if ok {
			dir.next = max(dir.next, n)
		}
		if ok && !aside {
			dir.files = append(dir.files, n)
		}
	}
	dir.next++
	slices.Sort(dir.files)
	return dir, nil
}

func (s *Store) path(number uint64) string {
	return filepath.Join(s.opts.Path, format.FileName(number))
}

// checkFile checks a main file before bbolt maps it. When only the older of its two
// states is sound the newer one is crossed out and older is true.
func (rc *recovery) checkFile(number uint64) (older bool, err error) {
	f, err := os.OpenFile(rc.store.path(number), os.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	defer f.Close()
	metas, i, err := volume.NewestIntactState(f, rc.store.table.Retrier)
	if err != nil {
		return false, err
	}
	if i > 0 {
		err = boltfile.InvalidateMeta(f, metas[0].Slot)
	}
	return volume.MayHaveLostState(metas, i), err
}

// setAside renames a file that cannot be served. It is never deleted.
func (rc *recovery) setAside(number uint64) (name string, err error) {
	stem := strings.TrimSuffix(format.FileName(number), format.FileSuffix)
	name = stem + format.SetAsideMark + rc.store.opts.Clock().UTC().Format("20060102T150405") + format.FileSuffix
	if err := os.Rename(rc.store.path(number), filepath.Join(rc.store.opts.Path, name)); err != nil {
		return "", fmt.Errorf("set %s aside: %w", format.FileName(number), err)
	}
	rc.store.addRecoveryNote(fmt.Sprintf("%s is set aside as %s", format.FileName(number), name))
	return name, vfs.SyncDir(rc.store.opts.Path)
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

// openJournal replays what the main file does not know, and saves it.
func (rc *recovery) openJournal() error {
	o := journal.DefaultOptions()
	o.Dir, o.Logger, o.SegmentBytes = rc.store.opts.Path, rc.store.opts.Logger, rc.store.opts.JournalSegment
	o.Sync = rc.store.opts.hooks.sync
	var err error
	o.Read = rc.store.table.Retrier.ReadAt
	if rc.store.table.Journal, err = journal.Open(o); err != nil {
		return err
	}
	for _, what := range rc.store.table.Journal.Damage() {
		rc.store.addRecoveryNote("journal: " + what)
		rc.store.mayHaveLostCommits = true
	}
	if rc.store.table.Journal.EndLost() {
		rc.store.loss.addUncounted()
	}
	if rc.metadataLost {
		if err := rc.rebuild(); err != nil {
			return err
		}
	}
	if err := rc.replay(); err != nil {
		return err
	}
	if rc.store.table.Journal.Torn() {
		rc.store.loss.tornCommit = true
		rc.store.logger().Info("discarded an incomplete last commit of the journal, which is normal after a power cut", "commit", rc.store.table.Journal.NextLSN())
	}
	if err := rc.store.checkpointer.startJournal(); vfs.IsFull(err) {
		rc.store.logger().Warn("disk is full: all is served, nothing is taken until there is space", "error", err)
	} else if err != nil {
		return err
	}
	if err := rc.store.checkpointer.checkpointReplayed(); !vfs.IsFull(err) {
		return err
	}
	return nil // it is in memory, and saved when there is space
}

// replay brings the journal into the table, and notes what is missing from it.
func (rc *recovery) replay() error {
	result, err := rc.store.table.Replay(index.ReplayOptions{Checkpoint: rc.store.checkpointer.lsn, Uptime: rc.store.uptimeBase, IntactCursors: rc.intactCursors, Logger: rc.store.logger()})
	if err != nil {
		return err
	}
	for _, gap := range result.Gaps {
		rc.store.addRecoveryNote(fmt.Sprintf("the journal has lost %s: what they brought is missing", gap))
		rc.store.mayHaveLostCommits = true
		rc.store.loss.addUncounted()
	}
	rc.needsAudit = rc.needsAudit || result.Corrupt
	if result.NextLedger > 0 {
		rc.store.ids.SkipTo(result.NextLedger)
	}
	rc.store.activeTopics = 0
	for _, t := range rc.store.table.Topics {
		rc.store.activeTopics += boolToInt(t.Meta.Open.Info.Entries() > 0)
	}
	return nil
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
