package boltfile

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"path/filepath"
	"slices"

	"wayside/edge"
)

// bbolt's file format as far as a check by plain reads needs it (v1.5.0,
// internal/common): a page starts with id(8) flags(2) count(2) overflow(4); a branch
// has elements of position(4) keySize(4) page(8), a leaf of flags(4) position(4)
// keySize(4) ValueSize(4), positions being counted from the element; a bucket's value
// starts with root(8) sequence(8) and goes on with a leaf page when root is 0.
const (
	pageHeader   = 16
	pageElement  = 16
	bucketHeader = 16

	flagBranch = 1
	flagLeaf   = 2
	flagBucket = 1

	metaMagic   = 0xED0CDAED
	metaVersion = 2
	metaSize    = 64

	// noFreeList is the page of the free list in every state that was committed here: it
	// is not written. The empty state that bbolt begins a file with has one.
	noFreeList = 1<<64 - 1
)

// PageSize is fixed, so that files can be moved between machines with different page sizes.
const PageSize = 4096

// native is the byte order of the machine, in which bbolt writes.
var native = binary.NativeEndian

// MetaPage is one of the two pages at a file's start that name a state of it.
type MetaPage struct {
	Slot      int64
	version   uint32
	pageSize  uint32
	Root      uint64
	freelist  uint64 // page of a written free list
	HighWater uint64 // pages from there on were never used
	TxID      uint64
	raw       [pageHeader + metaSize]byte
}

// ErrUnsupportedVersion says that a file is sound but written by another version of bbolt.
var ErrUnsupportedVersion = errors.New("written by another version of bbolt")

// readMeta reads and verifies a meta page.
func readMeta(f io.ReaderAt, slot int64) (MetaPage, error) {
	m := MetaPage{Slot: slot}
	if _, err := f.ReadAt(m.raw[:], slot*PageSize); err != nil {
		return m, fmt.Errorf("meta page %d: %w", slot, err)
	}
	b := m.raw[pageHeader:]
	h := fnv.New64a()
	h.Write(b[:metaSize-8])
	if native.Uint32(b) != metaMagic || native.Uint64(b[56:]) != h.Sum64() {
		return m, fmt.Errorf("meta page %d: %w", slot, edge.ErrCorrupt)
	}
	m.version, m.pageSize = native.Uint32(b[4:]), native.Uint32(b[8:])
	m.Root, m.freelist, m.HighWater, m.TxID = native.Uint64(b[16:]), native.Uint64(b[32:]), native.Uint64(b[40:]), native.Uint64(b[48:])
	if m.version != metaVersion || m.pageSize != PageSize {
		return m, fmt.Errorf("meta page %d: %w", slot, ErrUnsupportedVersion)
	}
	return m, nil
}

// page is the part of a page that holds its elements' keys.
type page struct {
	id    uint64
	flags uint16
	count int
	size  int // with overflow
	b     []byte
}

// maxPage bounds what is read of one page: a value of the largest entry with room.
const maxPage = 513 << 20

// readPage reads a page so far that all its keys are there, into buf if that is large
// enough, and verifies that every element lies inside it.
func readPage(f io.ReaderAt, id, high uint64, buf []byte) (page, error) {
	p := page{id: id, b: buf[:PageSize]}
	if id < 2 || id >= high {
		return p, p.corruptf("out of the file")
	}
	if _, err := f.ReadAt(p.b, int64(id)*PageSize); err != nil {
		return p, fmt.Errorf("page %d: %w", id, err)
	}
	p.flags, p.count = native.Uint16(p.b[8:]), int(native.Uint16(p.b[10:]))
	overflow := uint64(native.Uint32(p.b[12:]))
	switch {
	case native.Uint64(p.b) != id:
		return p, p.corruptf("calls itself something else")
	case p.flags != flagBranch && p.flags != flagLeaf:
		return p, p.corruptf("is no branch and no leaf")
	case overflow >= high-id || (overflow+1)*PageSize > maxPage:
		return p, p.corruptf("reaches beyond the file")
	}
	p.size = int(overflow+1) * PageSize
	if err := p.extend(f, pageHeader+p.count*pageElement); err != nil {
		return p, err
	}
	end, err := p.keysEnd()
	if err != nil {
		return p, err
	}
	return p, p.extend(f, end)
}

// inlinePage is the page of a bucket that lies in its parent's value.
func inlinePage(b []byte) (page, error) {
	p := page{size: len(b), b: b}
	if len(b) < pageHeader {
		return p, p.corruptf("is too short for a bucket")
	}
	p.flags, p.count = native.Uint16(b[8:]), int(native.Uint16(b[10:]))
	if p.flags != flagLeaf || pageHeader+p.count*pageElement > len(b) {
		return p, p.corruptf("is no leaf")
	}
	_, err := p.keysEnd()
	return p, err
}

func (p *page) corruptf(what string) error {
	return fmt.Errorf("page %d %s: %w", p.id, what, edge.ErrCorrupt)
}

// extend reads on up to an offset in the page.
func (p *page) extend(f io.ReaderAt, end int) error {
	if end > p.size {
		return p.corruptf("has more elements than room")
	}
	if end <= len(p.b) {
		return nil
	}
	b := make([]byte, end)
	if _, err := f.ReadAt(b, int64(p.id)*PageSize); err != nil {
		return fmt.Errorf("page %d: %w", p.id, err)
	}
	p.b = b
	return nil
}

// element returns where key and value of an element start and end in the page, and
// its flags and child page.
func (p *page) element(i int) (key, value, end uint64, flags uint32, child uint64) {
	at := uint64(pageHeader + i*pageElement)
	e := p.b[at:]
	if p.flags == flagBranch {
		key = at + uint64(native.Uint32(e))
		value = key + uint64(native.Uint32(e[4:]))
		return key, value, value, 0, native.Uint64(e[8:])
	}
	key = at + uint64(native.Uint32(e[4:]))
	value = key + uint64(native.Uint32(e[8:]))
	return key, value, value + uint64(native.Uint32(e[12:])), native.Uint32(e), 0
}

// keysEnd verifies the places of all elements and returns where the last key, or the
// value of a nested bucket, ends.
func (p *page) keysEnd() (int, error) {
	last := uint64(0)
	for i := range p.count {
		key, value, end, flags, _ := p.element(i)
		if end > uint64(p.size) || value == key || key < uint64(pageHeader+p.count*pageElement) {
			return 0, p.corruptf("has an element outside")
		}
		last = max(last, value)
		if flags&flagBucket != 0 {
			last = max(last, min(end, value+bucketHeader+PageSize))
		}
	}
	return int(last), nil
}

// ReadMetas returns the meta pages that can be read, the newer first.
func ReadMetas(f io.ReaderAt) (metas []MetaPage, err error) {
	var errs []error
	for slot := range int64(2) {
		m, err := readMeta(f, slot)
		if errors.Is(err, ErrUnsupportedVersion) {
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
	slices.SortFunc(metas, func(a, b MetaPage) int { return cmp.Compare(b.TxID, a.TxID) })
	return metas, nil
}

// NewestTxID is the number of the transaction that a file's newest state is of.
func NewestTxID(f *os.File) (uint64, error) {
	metas, err := ReadMetas(f)
	if err != nil {
		return 0, err
	}
	return metas[0].TxID, nil
}

// InvalidateMeta makes a meta page invalid, so that the other one counts.
func InvalidateMeta(f *os.File, slot int64) error {
	if _, err := f.WriteAt(make([]byte, pageHeader+metaSize), slot*PageSize); err != nil {
		return fmt.Errorf("cross out meta page %d: %w", slot, err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("cross out meta page %d: %w", slot, err)
	}
	return nil
}

// RevertTo makes the state with a transaction ID of a file its newest and proves that the disk
// takes writes again.
func RevertTo(path string, txid uint64) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	var good *MetaPage
	for slot := range int64(2) {
		m, err := readMeta(f, slot)
		if err == nil && m.TxID == txid {
			good = &m
		} else if err == nil && m.TxID > txid {
			if err := InvalidateMeta(f, slot); err != nil {
				return err
			}
		}
	}
	if good == nil {
		return fmt.Errorf("%s has lost its last confirmed state: %w", filepath.Base(path), edge.ErrCorrupt)
	}
	if _, err := f.WriteAt(good.raw[:], good.Slot*PageSize); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	return CheckState(f, st.Size(), *good)
}
