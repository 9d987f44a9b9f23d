package boltstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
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
	lock, err := lockDir(o.Path)
	if err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	s := newStore(o, lock)
	if err = s.recovery.openFiles(); err == nil {
		err = s.table.retrier.offline()
	}
	s.recovery.logNotes()
	if err != nil {
		return nil, fmt.Errorf("store: %w", errors.Join(err, s.closeFiles()))
	}
	s.serving = true
	s.recovery = recovery{store: s} // frees its lists
	s.table.retrier.setBlocking(false)
	return s, nil
}

func makeDir(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	return syncDir(filepath.Dir(dir))
}

// closeFiles closes whatever has been opened.
func (s *Store) closeFiles() error {
	err := s.table.files.closeAll()
	if s.table.journal != nil {
		err = errors.Join(err, s.table.journal.Close())
	}
	if s.allocator.space.handle != nil {
		err = errors.Join(err, s.allocator.space.handle.Close())
	}
	if s.ids != nil {
		err = errors.Join(err, s.ids.close())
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
	if rc.store.ids, err = openIDs(rc.store.opts.Path, rc.store.opts.DeviceID, rc.store.table.retrier); err != nil {
		return err
	}
	dir, err := rc.listFiles()
	if err != nil {
		return err
	}
	dir.next = max(dir.next, rc.store.ids.mainFile+1)
	for _, number := range slices.Backward(dir.files) {
		served, err := rc.tryMain(number, &dir)
		if err != nil || served {
			return err
		}
	}
	if rc.store.ids.mainFile > 0 {
		rc.store.addRecoveryNote("no data file can be served, the store starts empty")
		rc.store.loss.addUncounted()
	}
	rc.metadataLost = true
	if err := rc.store.allocator.createMain(dir.next); err != nil {
		return err
	}
	return rc.openMain(dir.next, len(dir.files) > 0 || rc.store.ids.mainFile > 0)
}

// tryMain takes a file as the main file if it can be served, or else what can be
// salvaged from it.
func (rc *recovery) tryMain(number uint64, dir *directory) (served bool, err error) {
	older, err := rc.checkFile(number)
	switch {
	case err == nil:
		renew := older
		if older {
			rc.store.addRecoveryNote(fmt.Sprintf("%s: one of its two last states is damaged, the other is served", fileName(number)))
			rc.metadataLost = true // the lost commit may have created a topic
		}
		if number < rc.store.ids.mainFile {
			rc.store.addRecoveryNote(fmt.Sprintf("%s is missing, the older %s is served", fileName(rc.store.ids.mainFile), fileName(number)))
			renew, rc.metadataLost = true, true
			rc.store.loss.addUncounted()
		}
		return true, rc.openMain(number, renew)
	case errors.Is(err, errFormat) || errors.Is(err, fs.ErrPermission):
		return false, err
	case rc.store.table.retrier.checkOffline(err) != nil:
		return false, rc.store.table.retrier.offline()
	}
	rc.store.addRecoveryNote(fmt.Sprintf("%s cannot be served: %v", fileName(number), err))
	name, err := rc.setAside(number)
	if err != nil {
		return false, err
	}
	rc.store.ids.mainFile = max(rc.store.ids.mainFile, number) // noted or not: an older file is not the whole truth
	next := dir.next
	dir.next++
	if ok, err := rc.salvage(name, next); err != nil || !ok {
		if rc.store.table.retrier.offline() != nil { // the next start tries anew
			err = errors.Join(rc.store.table.retrier.offline(), os.Rename(filepath.Join(rc.store.opts.Path, name), rc.store.path(number)))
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
		if strings.HasPrefix(e.Name(), filePrefix) && strings.HasSuffix(e.Name(), tempSuffix) {
			if err := os.Remove(filepath.Join(rc.store.opts.Path, e.Name())); err != nil {
				return dir, fmt.Errorf("remove unfinished file: %w", err)
			}
			continue
		}
		n, aside, ok := parseFileName(e.Name())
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

func (s *Store) path(number uint64) string { return filepath.Join(s.opts.Path, fileName(number)) }

// checkFile checks a main file before bbolt maps it. When only the older of its two
// states is sound the newer one is crossed out and older is true.
func (rc *recovery) checkFile(number uint64) (older bool, err error) {
	f, err := os.OpenFile(rc.store.path(number), os.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	defer f.Close()
	metas, i, err := newestIntactState(f, rc.store.table.retrier)
	if err != nil {
		return false, err
	}
	if i > 0 {
		err = invalidateMeta(f, metas[0].slot)
	}
	return mayHaveLostState(metas, i), err
}

// newestIntactState finds the newest state of a file that can be served, among those whose
// meta pages can be read.
func newestIntactState(file *os.File, m *readRetrier) (metas []metaPage, i int, err error) {
	f := m.reader(file)
	st, err := file.Stat()
	if err != nil {
		return nil, 0, err
	}
	if metas, err = readMetas(f); errors.Is(err, errUnsupportedVersion) {
		return nil, 0, fmt.Errorf("%w: %w", errFormat, err)
	} else if err != nil {
		return nil, 0, err
	}
	for i, m := range metas {
		if err = checkState(f, st.Size(), m); err == nil {
			err = checkContents(f, m)
		}
		if err == nil || errors.Is(err, errFormat) {
			return metas, i, err
		}
	}
	return metas, 0, err
}

// mayHaveLostState reports whether a newer state than the one served was lost: a meta page that
// cannot be read may have named one.
func mayHaveLostState(metas []metaPage, i int) bool { return i > 0 || len(metas) == 1 }

// readMetas returns the meta pages that can be read, the newer first.
func readMetas(f io.ReaderAt) (metas []metaPage, err error) {
	var errs []error
	for slot := range int64(2) {
		m, err := readMeta(f, slot)
		if errors.Is(err, errUnsupportedVersion) {
			return nil, err
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		metas = append(metas, m)
	}
	if len(metas) == 0 {
		return nil, errors.Join(errs...)
	}
	slices.SortFunc(metas, func(a, b metaPage) int { return cmp.Compare(b.txID, a.txID) })
	return metas, nil
}

// newestTxID is the number of the transaction that a file's newest state is of.
func newestTxID(f *os.File) (uint64, error) {
	metas, err := readMetas(f)
	if err != nil {
		return 0, err
	}
	return metas[0].txID, nil
}

// invalidateMeta makes a meta page invalid, so that the other one counts.
func invalidateMeta(f *os.File, slot int64) error {
	if _, err := f.WriteAt(make([]byte, pageHeader+metaSize), slot*pageSize); err != nil {
		return fmt.Errorf("cross out meta page %d: %w", slot, err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("cross out meta page %d: %w", slot, err)
	}
	return nil
}

// setAside renames a file that cannot be served. It is never deleted.
func (rc *recovery) setAside(number uint64) (name string, err error) {
	stem := strings.TrimSuffix(fileName(number), fileSuffix)
	name = stem + setAsideMark + rc.store.opts.Clock().UTC().Format("20060102T150405") + fileSuffix
	if err := os.Rename(rc.store.path(number), filepath.Join(rc.store.opts.Path, name)); err != nil {
		return "", fmt.Errorf("set %s aside: %w", fileName(number), err)
	}
	rc.store.addRecoveryNote(fmt.Sprintf("%s is set aside as %s", fileName(number), name))
	return name, syncDir(rc.store.opts.Path)
}
