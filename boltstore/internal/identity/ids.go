package identity

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
)

// FileName is the side file that notes the lease of ledger ids and the number of the
// main file beside the main file itself, so that its loss brings no id back.
const FileName = "wayside.ids"

// LeaseSize is the number of ledger ids taken in advance.
const LeaseSize = 1000

// slotSize is the distance of the two copies in the side file, which are written in
// turn: a torn write leaves the other.
const slotSize = boltfile.PageSize

const idMagic = 0x73646977 // "wids"

// Allocator hands out ledger ids, each once in the life of a directory.
type Allocator struct {
	file        *os.File
	writes      int64 // number of the next write, names the slot
	MainFile    uint64
	nextID      int64          // next id
	LeaseEnd    int64          // ids below it are leased
	fingerprint dirFingerprint // where the directory is, and is noted to be
	recorded    dirFingerprint // where it was when this was noted last
}

// Open opens or makes the side file. What it cannot read counts as not noted.
func Open(dir, mediumID string, m *vfs.ReadRetrier) (*Allocator, error) {
	f, err := os.OpenFile(filepath.Join(dir, FileName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open id file: %w", err)
	}
	i := &Allocator{file: f, fingerprint: fingerprintOf(f, mediumID)}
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
func (i *Allocator) read(m *vfs.ReadRetrier) error {
	for slot := range int64(2) {
		var b [fingerprintOffset + fingerprintSize]byte
		if _, err := m.ReadAt(i.file, b[:], slot*slotSize); err != nil {
			continue
		}
		v, err := format.CheckCRC(b[:36])
		if err != nil || binary.LittleEndian.Uint32(v) != idMagic {
			continue
		}
		if err := format.CheckVersion(int64(binary.LittleEndian.Uint32(v[4:]))); err != nil {
			return err
		}
		if turn := int64(binary.LittleEndian.Uint64(v[8:])); turn > i.writes {
			i.writes = turn
			i.LeaseEnd = int64(binary.LittleEndian.Uint64(v[16:]))
			i.MainFile = binary.LittleEndian.Uint64(v[24:])
			i.recorded = decodeFingerprint(b[fingerprintOffset : fingerprintOffset+fingerprintSize])
		}
	}
	return nil
}

// Write notes lease and main file durably.
func (i *Allocator) Write(end int64, main uint64) error {
	b := binary.LittleEndian.AppendUint64(nil, format.Version<<32|idMagic)
	b = binary.LittleEndian.AppendUint64(b, uint64(i.writes+1))
	b = binary.LittleEndian.AppendUint64(b, uint64(end))
	b = format.AppendCRC(binary.LittleEndian.AppendUint64(b, main))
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
	i.LeaseEnd, i.MainFile, i.recorded = end, main, i.fingerprint
	return nil
}

// SkipTo continues behind every id that may have been handed out.
func (i *Allocator) SkipTo(used int64) {
	i.nextID = max(i.LeaseEnd, used, 1)
	i.LeaseEnd = i.nextID
}

// Next hands out an id and takes a new lease when the old one is used up. The lease
// is noted in the side file at once, in the main file with the commit under way.
func (i *Allocator) Next() (int64, error) {
	if i.nextID >= i.LeaseEnd {
		if err := i.Write(i.nextID+LeaseSize, i.MainFile); err != nil {
			return 0, err
		}
	}
	i.nextID++
	return i.nextID - 1, nil
}

// Close closes the file.
func (i *Allocator) Close() error { return i.file.Close() }

// Read reads the ID file of a directory without changing it. intact reports whether it has a
// readable note. The error is os.ErrNotExist if there is no such file.
func Read(dir string) (lease int64, main uint64, intact bool, err error) {
	f, err := os.Open(filepath.Join(dir, FileName))
	if err != nil {
		return 0, 0, false, err
	}
	defer f.Close()
	i := Allocator{file: f}
	err = i.read(nil)
	return i.LeaseEnd, i.MainFile, i.writes > 0, err
}

// InitCopy writes the ID file of a backup, so that its first start recognizes it as a copy.
func InitCopy(dir string, lease int64, main uint64) error {
	i, err := Open(dir, "", nil)
	if err != nil {
		return err
	}
	i.fingerprint.created = 1 // no file was created at that time
	return errors.Join(i.Write(lease, main), i.Close())
}

// SetMainFile records the number of the main file and the directory's fingerprint, if either has changed.
func (i *Allocator) SetMainFile(main uint64) error {
	if i.MainFile == main && i.recorded == i.fingerprint {
		return nil
	}
	return i.Write(i.LeaseEnd, main)
}

// DetachCopy reports whether the directory is a copy of the one in which the file was last
// written. If so, it skips the IDs that the original may hand out. The directory remains a copy
// for later starts until commit is called.
func (i *Allocator) DetachCopy() (commit func(), copied bool) {
	here := i.fingerprint
	if !i.recorded.differs(here) {
		return nil, false
	}
	i.nextID += RandomIDGap()
	i.LeaseEnd, i.fingerprint = i.nextID, i.recorded
	return func() { i.fingerprint = here }, true
}

// MinIDGap is by how much the ids of a backup lie above those of the original, at least. What
// is added at random keeps two backups of one moment apart.
const MinIDGap = 1 << 20

// RandomIDGap is a distance of them.
func RandomIDGap() int64 {
	var random [4]byte
	rand.Read(random[:]) //nolint:errcheck // never fails
	return MinIDGap + int64(binary.LittleEndian.Uint32(random[:])>>1)
}
