package volume

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// BlockIter iterates over the blocks of one ledger in order. It skips the unreadable parts of a
// volume.
type BlockIter interface {
	// SeekEntry moves to the last block whose key is <= entry, or to the first block if there is
	// none.
	SeekEntry(entry int64)
	Next()
	// Trusted reports whether the keys are known to be intact, so that SeekEntry is reliable.
	Trusted() bool
	// Current returns the key and value of the current block, or false at the end.
	Current() (first int64, value format.BlockValue, ok bool)
}

// mmapIter iterates over a ledger through bbolt's memory map.
type mmapIter struct {
	ledger *bbolt.Bucket
	cur    *bbolt.Cursor
	key    []byte
}

func (m *mmapIter) SeekEntry(entry int64) {
	m.cur = m.ledger.Cursor()
	want := format.NumberKey(uint64(entry))
	k, _ := m.cur.Seek(want)
	switch {
	case string(k) == string(want):
	case k == nil:
		k, _ = m.cur.Last()
	default:
		k, _ = m.cur.Prev()
		if k == nil {
			k, _ = m.cur.First()
		}
	}

	m.key = k
}

func (m *mmapIter) Trusted() bool { return false }

func (m *mmapIter) Next() { m.key, _ = m.cur.Next() }

func (m *mmapIter) Current() (int64, format.BlockValue, bool) {
	n, ok := format.ParseNumberKey(m.key)
	if !ok {
		return 0, format.BytesValue(nil), m.key != nil
	}

	var v format.BytesValue
	if b := m.ledger.Bucket(m.key); b != nil {
		v = b.Get(format.KeyValue)
	}

	return int64(n), v, true
}

// preadIter iterates over a ledger with pread.
type preadIter struct {
	ledger *boltfile.Bucket // nil if it is unreachable
	cur    *boltfile.Cursor
}

func (p *preadIter) SeekEntry(entry int64) {
	var key []byte // nil finds the first block even if keys are out of order
	if entry > 0 {
		key = format.NumberKey(uint64(entry))
	}

	p.cur = p.ledger.Seek(key)
}

func (p *preadIter) Trusted() bool { return false }

func (p *preadIter) Next() { p.cur.Next() }

func (p *preadIter) Current() (int64, format.BlockValue, bool) {
	if !p.cur.Valid() {
		return 0, nil, false
	}

	n, ok := format.ParseNumberKey(p.cur.Key())
	if !ok {
		return 0, format.BytesValue(nil), true
	}

	b, err := p.cur.Bucket()
	if err != nil {
		return int64(n), format.BytesValue(nil), true
	}

	v := b.Seek(format.KeyValue)
	if !v.At(format.KeyValue) {
		return int64(n), format.BytesValue(nil), true
	}

	return int64(n), preadValue{v}, true
}

// preadValue is the value at the current position of a cursor.
type preadValue struct{ cur *boltfile.Cursor }

func (v preadValue) Size() int { return v.cur.ValueSize() }

func (v preadValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	return v.cur.ReadValueAt(buf, offset, n)
}

// ErrRoleChanged reports that the main file became a volume, or the reverse during a repair, just
// before a read.
var ErrRoleChanged = errors.New("file changed between main file and volume")

func (f *File) viewLedger(rr *vfs.ReadRetrier, topic uint64, id int64, fn func(src BlockIter) error) error {
	viewPread := func(bf *boltfile.File) error {
		blocks, err := bf.Find(format.BlocksPath(topic, id)...)
		if err != nil {
			return err
		}

		return fn(&preadIter{ledger: blocks})
	}
	switch {
	case !f.isMapped():
		return f.Pread(rr, func(bf *boltfile.File, tr *vfs.TolerantReader) error {
			return f.orphans.view(bf, tr, topic, id, true, fn)
		})
	case f.faulted.Load():
		return f.View(func(tx *bbolt.Tx) error { return f.preadTx(rr, tx, viewPread) })
	}

	err := f.View(func(tx *bbolt.Tx) error {
		if blocks := format.LookupBucket(format.RootBucket(tx), format.BlocksPath(topic, id)...); blocks != nil {
			return fn(&mmapIter{ledger: blocks})
		}

		return fmt.Errorf("ledger: %w", edge.ErrClosed)
	})
	if err != nil && errors.As(err, new(*vfs.ReadError)) {
		f.faulted.Store(true)
		if !rr.IsBlocking() { // even if the page is known to be bad: the retry uses pread and can read past it
			return fmt.Errorf("%w: %s", vfs.ErrTransientRead, err.Error())
		}
	}

	return err
}

// EachBlock visits, in order, the intact blocks that overlap a range of one ledger, each with the
// part of the range that it covers. Keys have no checksum, so a key is trusted only if its block's
// checksum confirms it.
//
// In a volume, EachBlock fills gaps with orphans.
func EachBlock(src BlockIter, want edge.Range, visit func(blk *format.Block, covers edge.Range) error) error {
	v, inVolume := src.(*volumeIter)
	if !inVolume {
		return eachBlock(src, want, visit)
	}

	next := want.First
	fillGap := func(last edge.Position) error {
		if last.Less(next) {
			return nil
		}

		return eachBlock(v.orphans(), edge.Range{First: next, Last: last}, visit)
	}
	err := eachBlock(src, want, func(blk *format.Block, covers edge.Range) error {
		if err := fillGap(covers.First.Before()); err != nil {
			return err
		}

		next = covers.Last.Next()

		return visit(blk, covers)
	})
	if err != nil {
		return err
	}

	return fillGap(want.Last)
}

// eachBlock is EachBlock without orphans. It rewinds once to the start of the ledger if the search fails,
// because a corrupt key may have misled it.
func eachBlock(src BlockIter, want edge.Range, visit func(blk *format.Block, covers edge.Range) error) error {
	rewound := src.Trusted()
	next := want.First
	for src.SeekEntry(next.Entry); ; {
		first, value, ok := src.Current()
		var blk format.Block
		err := edge.ErrCorrupt
		if ok {
			blk, err = format.OpenBlock(next.Ledger, first, value)
		}

		hasNext := err == nil && first <= next.Entry && next.Entry <= blk.LastEntry()
		switch {
		case !rewound && !hasNext:
			rewound = true
			src.SeekEntry(0)
			continue
		case !ok || (err == nil && first > want.Last.Entry):
			return nil
		case err == nil && blk.LastEntry() >= next.Entry:
			covers := edge.Range{First: next, Last: want.Last}
			covers.First.Entry = max(first, next.Entry)
			covers.Last.Entry = min(blk.LastEntry(), want.Last.Entry)
			if err := visit(&blk, covers); err != nil || covers.Last == want.Last {
				return err
			}

			next = covers.Last.Next()
		}

		rewound = true
		src.Next()
	}
}
