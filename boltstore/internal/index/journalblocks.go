package index

import (
	"cmp"
	"errors"
	"slices"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// JournalRef says where in the journal a chunk lies that is not in the files yet.
type JournalRef struct {
	Ledger  int64
	First   int64
	Segment uint64
	Offset  int64 // of its value
	Length  int32
	Count   int32
}

func (c *JournalRef) Last() edge.Position {
	return edge.Position{Ledger: c.Ledger, Entry: c.First + int64(c.Count) - 1}
}

// ErrFlushed says that what was loose when a reader looked is in the files by now, or
// gone.
var ErrFlushed = errors.New("chunk has left the journal")

// journalIter are the loose ones of one ledger.
type journalIter struct {
	refs   []JournalRef
	log    *journal.Log
	pin    *journal.SegmentRef
	pinned uint64
	reads  *vfs.TolerantReader // of pin
	i      int
	err    error
}

// ViewJournal reads the loose chunks of a ledger. It is ErrFlushed when one of them is not
// loose any more, and ErrTransientRead when what fn has seen is void.
func (tb *Table) ViewJournal(refs []JournalRef, id int64, fn func(src volume.BlockIter) error) error {
	from, _ := slices.BinarySearchFunc(refs, id, func(c JournalRef, id int64) int { return cmp.Compare(c.Ledger, id) })
	to, _ := slices.BinarySearchFunc(refs, id+1, func(c JournalRef, id int64) int { return cmp.Compare(c.Ledger, id) })
	src := &journalIter{refs: refs[from:to], log: tb.Journal, reads: tb.Retrier.Tolerant(nil)}
	defer src.release()
	err := fn(src)
	if src.err != nil {
		return src.err
	}
	return src.reads.Result(err)
}

func (l *journalIter) release() {
	if l.pin != nil {
		l.pin.Unpin()
		l.pin = nil
	}
}

func (l *journalIter) SeekEntry(entry int64) {
	i, found := slices.BinarySearchFunc(l.refs, entry, func(c JournalRef, entry int64) int { return cmp.Compare(c.First, entry) })
	if !found {
		i = max(i-1, 0)
	}
	l.i = i
}

func (l *journalIter) Trusted() bool { return true } // its index is in memory

func (l *journalIter) Next() { l.i++ }

func (l *journalIter) Current() (int64, format.BlockValue, bool) {
	if l.err != nil || l.i >= len(l.refs) {
		return 0, nil, false
	}
	c := &l.refs[l.i]
	if l.pin == nil || l.pinned != c.Segment {
		l.release()
		if l.pin = l.log.Pin(c.Segment); l.pin == nil {
			l.err = ErrFlushed
			return 0, nil, false
		}
		l.pinned = c.Segment
		l.reads.Reset(l.pin)
	}
	return c.First, &journalValue{pin: l.reads, offset: c.Offset, length: int(c.Length)}, true
}

// journalValue is a chunk's value in the journal.
type journalValue struct {
	pin    *vfs.TolerantReader
	offset int64
	length int
	all    []byte // if it is short, once something of it was read
}

// maxCachedValue is a value that is read as a whole.
const maxCachedValue = 32 << 10

func (v *journalValue) Size() int { return v.length }

func (v *journalValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > v.length {
		return nil, edge.ErrCorrupt
	}
	if v.all != nil {
		return v.all[offset : offset+n], nil
	}
	if v.length <= maxCachedValue {
		all := make([]byte, v.length)
		if _, err := v.pin.ReadAt(all, v.offset); err != nil {
			return nil, err
		}
		v.all = all
		return v.all[offset : offset+n], nil
	}
	b := vfs.ReadBuffer(buf, n)
	_, err := v.pin.ReadAt(b, v.offset+int64(offset))
	return b, err
}

// ViewBlocks reads chunks of a piece that lies whole in the files, or whole in the journal.
func (l *Reader) ViewBlocks(v *View, i int, piece edge.Range, fn func(src volume.BlockIter) error) error {
	if piece.First.Less(v.FlushedTo) {
		return l.table.ViewLedger(l.Topic, v.File(i), piece.First.Ledger, fn)
	}
	return l.table.ViewJournal(v.journalRefs, piece.First.Ledger, fn)
}

// ViewLedger reads the chunks of a ledger of t in a file.
func (tb *Table) ViewLedger(t *Topic, file uint64, id int64, fn func(src volume.BlockIter) error) error {
	return tb.Files.ViewLedger(tb.Retrier, file, t.Number, id, fn)
}
