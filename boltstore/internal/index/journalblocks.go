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

// JournalRef locates an unflushed block in the journal.
type JournalRef struct {
	Ledger  int64
	First   int64
	Segment uint64
	Offset  int64 // of the encoded block in the segment
	Length  int32
	Count   int32
}

// Last returns the position of the block's last entry.
func (c *JournalRef) Last() edge.Position {
	return edge.Position{Ledger: c.Ledger, Entry: c.First + int64(c.Count) - 1}
}

// ErrFlushed reports that a block was flushed or trimmed after the reader obtained its view.
var ErrFlushed = errors.New("block is no longer in the journal")

// journalIter iterates over the unflushed blocks of one ledger.
type journalIter struct {
	refs   []JournalRef
	log    *journal.Log
	pin    *journal.SegmentRef
	pinned uint64
	reader *vfs.TolerantReader // reads from pin
	i      int
	err    error
}

// ViewJournal runs fn on the unflushed blocks of a ledger. It returns ErrFlushed if one of them is
// no longer in the journal, and vfs.ErrTransientRead if the results of fn must be discarded.
func (tb *Table) ViewJournal(refs []JournalRef, id int64, fn func(src volume.BlockIter) error) error {
	from, _ := slices.BinarySearchFunc(refs, id, func(c JournalRef, id int64) int { return cmp.Compare(c.Ledger, id) })
	to, _ := slices.BinarySearchFunc(refs, id+1, func(c JournalRef, id int64) int { return cmp.Compare(c.Ledger, id) })
	src := &journalIter{refs: refs[from:to], log: tb.Journal, reader: tb.Retrier.Tolerant(nil)}
	defer src.release()
	err := fn(src)
	if src.err != nil {
		return src.err
	}
	return src.reader.Result(err)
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

func (l *journalIter) Trusted() bool { return true } // the keys are in memory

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
		l.reader.Reset(l.pin)
	}
	return c.First, &journalValue{reader: l.reader, offset: c.Offset, length: int(c.Length)}, true
}

// journalValue is an encoded block in the journal.
type journalValue struct {
	reader *vfs.TolerantReader
	offset int64
	length int
	cached []byte // caches a small block after the first read
}

// maxCachedValue is the size in bytes up to which a block is read at once.
const maxCachedValue = 32 << 10

func (v *journalValue) Size() int { return v.length }

func (v *journalValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > v.length {
		return nil, edge.ErrCorrupt
	}
	if v.cached != nil {
		return v.cached[offset : offset+n], nil
	}
	if v.length <= maxCachedValue {
		all := make([]byte, v.length)
		if _, err := v.reader.ReadAt(all, v.offset); err != nil {
			return nil, err
		}
		v.cached = all
		return v.cached[offset : offset+n], nil
	}
	b := vfs.ReadBuffer(buf, n)
	_, err := v.reader.ReadAt(b, v.offset+int64(offset))
	return b, err
}

// ViewBlocks runs fn on the blocks for a range of ledger i. The range must be entirely flushed or
// entirely unflushed; see SplitAtFlushed.
func (l *Reader) ViewBlocks(v *View, i int, want edge.Range, fn func(src volume.BlockIter) error) error {
	if want.First.Less(v.FlushedTo) {
		return l.table.ViewLedger(l.Topic, v.File(i), want.First.Ledger, fn)
	}
	return l.table.ViewJournal(v.journalRefs, want.First.Ledger, fn)
}

// ViewLedger runs fn on the blocks of a ledger of t in a data file.
func (tb *Table) ViewLedger(t *Topic, file uint64, id int64, fn func(src volume.BlockIter) error) error {
	return tb.Files.ViewLedger(tb.Retrier, file, t.Number, id, fn)
}
