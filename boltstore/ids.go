package boltstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// idsName is the side file that notes the lease of ledger ids and the number of the
// main file beside the main file itself, so that its loss brings no id back.
const idsName = "wayside.ids"

// idLease is the number of ledger ids taken in advance.
const idLease = 1000

// idSlot is the distance of the two copies in the side file, which are written in
// turn: a torn write leaves the other.
const idSlot = pageSize

const idMagic = 0x73646977 // "wids"

// ids hands out ledger ids, each once in the life of a directory.
type ids struct {
	file *os.File
	turn int64 // number of the next write, names the slot
	main uint64
	free int64 // next id
	end  int64 // ids below it are leased
	home home  // where the directory is, and is noted to be
	last home  // where it was when this was noted last
}

// openIDs opens or makes the side file. What it cannot read counts as not noted.
func openIDs(dir, mediumID string, m *medium) (*ids, error) {
	f, err := os.OpenFile(filepath.Join(dir, idsName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open id file: %w", err)
	}
	i := &ids{file: f, home: homeOf(f, mediumID)}
	if err := i.read(m); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	i.home = i.home.or(i.last)
	if st, err := f.Stat(); err == nil && st.Size() == 0 { // both have their place before the disk is full
		for slot := range int64(2) { // what is written at once, newer kernels cache and dirty as one
			if _, err := f.WriteAt(make([]byte, idSlot), slot*idSlot); err != nil {
				return nil, errors.Join(fmt.Errorf("make id file: %w", err), f.Close())
			}
		}
	}
	return i, nil
}

// read takes the newer of the two notes. It returns ErrFormat if one has another format.
func (i *ids) read(m *medium) error {
	for slot := range int64(2) {
		var b [homeAt + homeBytes]byte
		if _, err := m.readAt(i.file, b[:], slot*idSlot); err != nil {
			continue
		}
		v, err := unseal(b[:36])
		if err != nil || binary.LittleEndian.Uint32(v) != idMagic {
			continue
		}
		if err := knownFormat(int64(binary.LittleEndian.Uint32(v[4:]))); err != nil {
			return err
		}
		if turn := int64(binary.LittleEndian.Uint64(v[8:])); turn > i.turn {
			i.turn = turn
			i.end = int64(binary.LittleEndian.Uint64(v[16:]))
			i.main = binary.LittleEndian.Uint64(v[24:])
			i.last = decodeHome(b[homeAt : homeAt+homeBytes])
		}
	}
	return nil
}

// write notes lease and main file durably.
func (i *ids) write(end int64, main uint64) error {
	b := binary.LittleEndian.AppendUint64(nil, formatNumber<<32|idMagic)
	b = binary.LittleEndian.AppendUint64(b, uint64(i.turn+1))
	b = binary.LittleEndian.AppendUint64(b, uint64(end))
	b = seal(binary.LittleEndian.AppendUint64(b, main))
	page := make([]byte, idSlot)
	copy(page, b)
	copy(page[homeAt:], i.home.encode())
	if _, err := i.file.WriteAt(page, (i.turn+1)%2*idSlot); err != nil {
		return fmt.Errorf("note ids: %w", err)
	}
	if err := syscall.Fdatasync(int(i.file.Fd())); err != nil {
		return fmt.Errorf("note ids: %w", err)
	}
	i.turn++
	i.end, i.main, i.last = end, main, i.home
	return nil
}

// start continues behind every id that may have been handed out.
func (i *ids) start(used int64) {
	i.free = max(i.end, used, 1)
	i.end = i.free
}

// next hands out an id and takes a new lease when the old one is used up. The lease
// is noted in the side file at once, in the main file with the commit under way.
func (i *ids) next() (int64, error) {
	if i.free >= i.end {
		if err := i.write(i.free+idLease, i.main); err != nil {
			return 0, err
		}
	}
	i.free++
	return i.free - 1, nil
}

// close closes the file.
func (i *ids) close() error { return i.file.Close() }

// readIDs reads the ID file of a directory without changing it. intact reports whether it has a
// readable note. The error is os.ErrNotExist if there is no such file.
func readIDs(dir string) (lease int64, main uint64, intact bool, err error) {
	f, err := os.Open(filepath.Join(dir, idsName))
	if err != nil {
		return 0, 0, false, err
	}
	defer f.Close()
	i := ids{file: f}
	err = i.read(nil)
	return i.end, i.main, i.turn > 0, err
}

// initCopy writes the ID file of a backup, so that its first start recognizes it as a copy.
func initCopy(dir string, lease int64, main uint64) error {
	i, err := openIDs(dir, "", nil)
	if err != nil {
		return err
	}
	i.home.made = 1 // no file was created at that time
	return errors.Join(i.write(lease, main), i.close())
}

// setMain records the number of the main file and the directory's fingerprint, if either has changed.
func (i *ids) setMain(main uint64) error {
	if i.main == main && i.last == i.home {
		return nil
	}
	return i.write(i.end, main)
}

// detachCopy reports whether the directory is a copy of the one in which the file was last
// written. If so, it skips the IDs that the original may hand out. The directory remains a copy
// for later starts until commit is called.
func (i *ids) detachCopy() (commit func(), copied bool) {
	here := i.home
	if !i.last.moved(here) {
		return nil, false
	}
	i.free += apart()
	i.end, i.home = i.free, i.last
	return func() { i.home = here }, true
}

// renewBirth returns a new incarnation ID of the same lineage. It is odd: see edge.Restored.
func renewBirth(id uint64) uint64 { return id>>familyBits<<familyBits | newBirth()>>familyBits | 1 }
