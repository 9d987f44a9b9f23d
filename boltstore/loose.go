package boltstore

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// journalRef says where in the journal a chunk lies that is not in the files yet.
type journalRef struct {
	ledger  int64
	first   int64
	segment uint64
	offset  int64 // of its value
	length  int32
	count   int32
}

func (c *journalRef) last() edge.Position {
	return edge.Position{Ledger: c.ledger, Entry: c.first + int64(c.count) - 1}
}

// errFlushed says that what was loose when a reader looked is in the files by now, or
// gone.
var errFlushed = errors.New("chunk has left the journal")

// journalIter are the loose ones of one ledger.
type journalIter struct {
	refs   []journalRef
	log    *journal.Log
	pin    *journal.SegmentRef
	pinned uint64
	reads  *tolerantReader // of pin
	i      int
	err    error
}

// viewJournal reads the loose chunks of a ledger. It is errFlushed when one of them is not
// loose any more, and errTransientRead when what fn has seen is void.
func (tb *table) viewJournal(refs []journalRef, id int64, fn func(src blockIter) error) error {
	from, _ := slices.BinarySearchFunc(refs, id, func(c journalRef, id int64) int { return cmp.Compare(c.ledger, id) })
	to, _ := slices.BinarySearchFunc(refs, id+1, func(c journalRef, id int64) int { return cmp.Compare(c.ledger, id) })
	src := &journalIter{refs: refs[from:to], log: tb.journal, reads: tb.retrier.tolerant(nil)}
	defer src.release()
	err := fn(src)
	if src.err != nil {
		return src.err
	}
	return src.reads.result(err)
}

func (l *journalIter) release() {
	if l.pin != nil {
		l.pin.Unpin()
		l.pin = nil
	}
}

func (l *journalIter) seekEntry(entry int64) {
	i, found := slices.BinarySearchFunc(l.refs, entry, func(c journalRef, entry int64) int { return cmp.Compare(c.first, entry) })
	if !found {
		i = max(i-1, 0)
	}
	l.i = i
}

func (l *journalIter) trusted() bool { return true } // its index is in memory

func (l *journalIter) next() { l.i++ }

func (l *journalIter) current() (int64, blockValue, bool) {
	if l.err != nil || l.i >= len(l.refs) {
		return 0, nil, false
	}
	c := &l.refs[l.i]
	if l.pin == nil || l.pinned != c.segment {
		l.release()
		if l.pin = l.log.Pin(c.segment); l.pin == nil {
			l.err = errFlushed
			return 0, nil, false
		}
		l.pinned = c.segment
		l.reads.reset(l.pin)
	}
	return c.first, &journalValue{pin: l.reads, offset: c.offset, length: int(c.length)}, true
}

// journalValue is a chunk's value in the journal.
type journalValue struct {
	pin    *tolerantReader
	offset int64
	length int
	all    []byte // if it is short, once something of it was read
}

// maxCachedValue is a value that is read as a whole.
const maxCachedValue = 32 << 10

func (v *journalValue) size() int { return v.length }

func (v *journalValue) slice(buf []byte, offset, n int) ([]byte, error) {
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
	b := readBuffer(buf, n)
	_, err := v.pin.ReadAt(b, v.offset+int64(offset))
	return b, err
}

// splitAtFlushed are what of a piece of a ledger lies in the files, and what is loose.
func (v *view) splitAtFlushed(piece edge.Range) iter.Seq[edge.Range] {
	filed, refs := piece, piece
	filed.Last = edge.Min(filed.Last, v.flushedTo.Before())
	refs.First = edge.Max(refs.First, v.flushedTo)
	return func(yield func(edge.Range) bool) {
		if filed.Empty() || yield(filed) {
			if !refs.Empty() {
				yield(refs)
			}
		}
	}
}

// viewBlocks reads chunks of a piece that lies whole in the files, or whole in the journal.
func (l *reader) viewBlocks(v *view, i int, piece edge.Range, fn func(src blockIter) error) error {
	if piece.First.Less(v.flushedTo) {
		return l.table.viewLedger(l.topic, v.file(i), piece.First.Ledger, fn)
	}
	return l.table.viewJournal(v.journalRefs, piece.First.Ledger, fn)
}

// viewLedger reads the chunks of a ledger of t in a file.
func (tb *table) viewLedger(t *topic, file uint64, id int64, fn func(src blockIter) error) error {
	return tb.files.viewLedger(tb.retrier, file, t.number, id, fn)
}
