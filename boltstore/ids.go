package boltstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// idFileName is the side file that notes the lease of ledger ids and the number of the
// main file beside the main file itself, so that its loss brings no id back.
const idFileName = "wayside.ids"

// leaseSize is the number of ledger ids taken in advance.
const leaseSize = 1000

// slotSize is the distance of the two copies in the side file, which are written in
// turn: a torn write leaves the other.
const slotSize = pageSize

const idMagic = 0x73646977 // "wids"

// idAllocator hands out ledger ids, each once in the life of a directory.
type idAllocator struct {
	file        *os.File
	writes      int64 // number of the next write, names the slot
	mainFile    uint64
	nextID      int64          // next id
	leaseEnd    int64          // ids below it are leased
	fingerprint dirFingerprint // where the directory is, and is noted to be
	recorded    dirFingerprint // where it was when this was noted last
}

// openIDs opens or makes the side file. What it cannot read counts as not noted.
func openIDs(dir, mediumID string, m *readRetrier) (*idAllocator, error) {
	f, err := os.OpenFile(filepath.Join(dir, idFileName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open id file: %w", err)
	}
	i := &idAllocator{file: f, fingerprint: fingerprintOf(f, mediumID)}
	if err := i.read(m); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	i.fingerprint = i.fingerprint.or(i.recorded)
	if st, err := f.Stat(); err == nil && st.Size() == 0 { // both have their place before the disk is full
		for slot := range int64(2) { // what is written at once, newer kernels cache and dirty as one
			if _, err := f.WriteAt(make([]byte, slotSize), slot*slotSize); err != nil {
				return nil, errors.Join(fmt.Errorf("make id file: %w", err), f.Close())
			}
		}
	}
	return i, nil
}

// read takes the newer of the two notes. It returns ErrFormat if one has another format.
func (i *idAllocator) read(m *readRetrier) error {
	for slot := range int64(2) {
		var b [fingerprintOffset + fingerprintSize]byte
		if _, err := m.readAt(i.file, b[:], slot*slotSize); err != nil {
			continue
		}
		v, err := checkCRC(b[:36])
		if err != nil || binary.LittleEndian.Uint32(v) != idMagic {
			continue
		}
		if err := checkVersion(int64(binary.LittleEndian.Uint32(v[4:]))); err != nil {
			return err
		}
		if turn := int64(binary.LittleEndian.Uint64(v[8:])); turn > i.writes {
			i.writes = turn
			i.leaseEnd = int64(binary.LittleEndian.Uint64(v[16:]))
			i.mainFile = binary.LittleEndian.Uint64(v[24:])
			i.recorded = decodeFingerprint(b[fingerprintOffset : fingerprintOffset+fingerprintSize])
		}
	}
	return nil
}

// write notes lease and main file durably.
func (i *idAllocator) write(end int64, main uint64) error {
	b := binary.LittleEndian.AppendUint64(nil, version<<32|idMagic)
	b = binary.LittleEndian.AppendUint64(b, uint64(i.writes+1))
	b = binary.LittleEndian.AppendUint64(b, uint64(end))
	b = appendCRC(binary.LittleEndian.AppendUint64(b, main))
	page := make([]byte, slotSize)
	copy(page, b)
	copy(page[fingerprintOffset:], i.fingerprint.encode())
	if _, err := i.file.WriteAt(page, (i.writes+1)%2*slotSize); err != nil {
		return fmt.Errorf("note ids: %w", err)
	}
	if err := syscall.Fdatasync(int(i.file.Fd())); err != nil {
		return fmt.Errorf("note ids: %w", err)
	}
	i.writes++
	i.leaseEnd, i.mainFile, i.recorded = end, main, i.fingerprint
	return nil
}

// skipTo continues behind every id that may have been handed out.
func (i *idAllocator) skipTo(used int64) {
	i.nextID = max(i.leaseEnd, used, 1)
	i.leaseEnd = i.nextID
}

// next hands out an id and takes a new lease when the old one is used up. The lease
// is noted in the side file at once, in the main file with the commit under way.
func (i *idAllocator) next() (int64, error) {
	if i.nextID >= i.leaseEnd {
		if err := i.write(i.nextID+leaseSize, i.mainFile); err != nil {
			return 0, err
		}
	}
	i.nextID++
	return i.nextID - 1, nil
}

// close closes the file.
func (i *idAllocator) close() error { return i.file.Close() }

// readIDs reads the ID file of a directory without changing it. intact reports whether it has a
// readable note. The error is os.ErrNotExist if there is no such file.
func readIDs(dir string) (lease int64, main uint64, intact bool, err error) {
	f, err := os.Open(filepath.Join(dir, idFileName))
	if err != nil {
		return 0, 0, false, err
	}
	defer f.Close()
	i := idAllocator{file: f}
	err = i.read(nil)
	return i.leaseEnd, i.mainFile, i.writes > 0, err
}

// initCopy writes the ID file of a backup, so that its first start recognizes it as a copy.
func initCopy(dir string, lease int64, main uint64) error {
	i, err := openIDs(dir, "", nil)
	if err != nil {
		return err
	}
	i.fingerprint.created = 1 // no file was created at that time
	return errors.Join(i.write(lease, main), i.close())
}

// setMainFile records the number of the main file and the directory's fingerprint, if either has changed.
func (i *idAllocator) setMainFile(main uint64) error {
	if i.mainFile == main && i.recorded == i.fingerprint {
		return nil
	}
	return i.write(i.leaseEnd, main)
}

// detachCopy reports whether the directory is a copy of the one in which the file was last
// written. If so, it skips the IDs that the original may hand out. The directory remains a copy
// for later starts until commit is called.
func (i *idAllocator) detachCopy() (commit func(), copied bool) {
	here := i.fingerprint
	if !i.recorded.differs(here) {
		return nil, false
	}
	i.nextID += randomIDGap()
	i.leaseEnd, i.fingerprint = i.nextID, i.recorded
	return func() { i.fingerprint = here }, true
}

// renewIncarnation returns a new incarnation ID of the same lineage. It is odd: see edge.Restored.
func renewIncarnation(id uint64) uint64 {
	return id>>lineageBits<<lineageBits | newIncarnation()>>lineageBits | 1
}
