package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/memory"
)

// readState is one call of Read on its way through ranges, ledgers and chunks.
type readState struct {
	l          *reader
	v          *view
	result     edge.ReadResult
	missing    []edge.Range // the part of batch.Lost that was not trimmed
	maxEntries int
	maxBytes   int
	bytes      int
	framesSeen int    // frames inspected, sound or not
	buffer     []byte // for strides and frames
}

// maxFramesPerRead bounds the frames that one call inspects, so that a damaged stretch does
// not make a transaction long.
const maxFramesPerRead = 20_000

// readBufferSize holds a stride that is read whole, or the frame of a batch as large as clients make them by default.
const readBufferSize = max(maxStrideRead, 136<<10)

// errStop ends a walk early.
var errStop = errors.New("stop")

// readEntries is like edge.Reader.Read. It also returns the lost ranges that were not trimmed.
func (l *reader) readEntries(want []edge.Range, maxEntries, maxBytes int) (_ edge.ReadResult, missing []edge.Range, _ error) {
	buf, ok := l.table.buffers.Get().(*[readBufferSize]byte)
	if !ok {
		buf = new([readBufferSize]byte)
	}
	defer l.table.buffers.Put(buf)
	for {
		r := readState{l: l, v: l.view.Load(), maxEntries: maxEntries, maxBytes: maxBytes, buffer: buf[:]}
		r.result.Entries = make([]edge.Entry, 0, expectedEntries(want, maxEntries))
		err := r.readRanges(want)
		if errors.Is(err, errFlushed) {
			if r.v != l.view.Load() {
				continue // with a view that knows
			}
			err = edge.ErrClosed // nobody tells this ledger any more
		}
		if err != nil {
			return edge.ReadResult{}, nil, fmt.Errorf("read %s: %w", l.topic.name, err)
		}
		if slices.ContainsFunc(r.missing, func(w edge.Range) bool { return r.v.relocated(l.view.Load(), w.First.Ledger) }) {
			continue // the entries were moved during the read, not lost
		}
		if len(r.result.Entries) == 0 {
			r.result.Entries = nil
		}
		return r.result, r.missing, nil
	}
}

func (r *readState) readRanges(want []edge.Range) error {
	for _, w := range want {
		if err := r.readRange(w); errors.Is(err, errStop) {
			return nil
		} else if err != nil {
			return err
		}
	}
	return nil
}

// expectedEntries is how many entries a read may return, as far as that can be told from the
// ranges, and no more than a batch usually has.
func expectedEntries(want []edge.Range, maxEntries int) int {
	const usual = 256
	n := int64(0)
	for _, w := range want {
		if w.First.Ledger != w.Last.Ledger {
			return min(maxEntries, usual)
		}
		n += max(0, w.Last.Entry-w.First.Entry+1)
	}
	return int(min(n, int64(maxEntries), usual))
}

// full reports whether the next entry is one too many.
func (r *readState) full() bool {
	n := len(r.result.Entries)
	return n >= r.maxEntries || n > 0 && r.bytes >= r.maxBytes || r.framesSeen > maxFramesPerRead
}

// readRange reads one wanted range.
func (r *readState) readRange(w edge.Range) error {
	if lost := r.v.trimmedPart(w); !lost.Empty() {
		r.result.Lost = appendRange(r.result.Lost, lost)
	}
	for i := range r.v.ledgers.Len() {
		piece, ok := r.v.clip(i, w)
		if !ok {
			continue
		}
		for part := range r.v.splitAtFlushed(piece) {
			if r.full() {
				return errStop
			}
			if err := r.readLedger(i, part); err != nil {
				return err
			}
		}
	}
	return nil
}

// trimmedPart is the part of a range that does not exist any more: what was trimmed, or,
// inside one closed ledger, what is not in it.
func (v *view) trimmedPart(w edge.Range) edge.Range {
	none := edge.Range{Last: edge.Earliest}
	if w.Empty() || w.First.Ledger < 1 || !w.First.Less(v.ledgers.Open.Start()) {
		return none
	}
	if w.First.Ledger != w.Last.Ledger {
		w.Last = edge.Min(w.Last, v.lastTrimmed)
		return w
	}
	for i := range v.ledgers.Closed {
		if s := &v.ledgers.Closed[i]; s.Ledger == w.First.Ledger {
			w.First.Entry = max(w.First.Entry, s.Last+1)
		}
	}
	return w
}

// clip is the part of a range that lies in ledger i.
func (v *view) clip(i int, w edge.Range) (edge.Range, bool) {
	s := v.ledgers.At(i)
	piece := edge.Range{
		First: edge.Max(w.First, edge.Position{Ledger: s.Ledger, Entry: s.First}),
		Last:  edge.Min(w.Last, s.End()),
	}
	return piece, !piece.Empty()
}

// file is the number of the file that holds ledger i.
func (v *view) file(i int) uint64 {
	if i == len(v.locations) {
		return v.open.file
	}
	return v.locations[i].file
}

// addLost reports entries of a listed ledger that cannot be read.
func (r *readState) addLost(w edge.Range) {
	r.result.Lost, r.missing = appendRange(r.result.Lost, w), appendRange(r.missing, w)
}

// appendRange appends w to list, or extends the last range if w follows it directly.
func appendRange(list []edge.Range, w edge.Range) []edge.Range {
	if n := len(list); n > 0 && list[n-1].Last.Next() == w.First {
		list[n-1].Last = w.Last
		return list
	}
	return append(list, w)
}

// readLedger reads a piece of one ledger in one transaction. Whatever of it cannot be
// read is lost.
func (r *readState) readLedger(i int, piece edge.Range) error {
	next := piece.First
	err := r.l.viewBlocks(r.v, i, piece, func(src blockIter) error {
		return eachBlock(src, piece, func(c *block, covers edge.Range) error {
			if next.Less(covers.First) {
				r.addLost(edge.Range{First: next, Last: covers.First.Before()})
			}
			next = covers.First
			return r.readBlock(c, &next, covers.Last)
		})
	})
	switch {
	case errors.Is(err, errStop) || err == nil && r.full():
		return errStop
	case err != nil && !errors.Is(err, edge.ErrCorrupt) && !errors.Is(err, edge.ErrClosed):
		return err
	}
	if !piece.Last.Less(next) {
		r.addLost(edge.Range{First: next, Last: piece.Last})
	}
	return nil
}

// readBlock copies entries of a chunk from next to last and moves next along.
func (r *readState) readBlock(c *block, next *edge.Position, last edge.Position) error {
	c.buffer = r.buffer
	walk := c.framesFrom(next.Entry)
	for next.Entry <= last.Entry {
		if r.full() {
			return errStop
		}
		if at := walk.nextEntry(); at > next.Entry { // it has passed damage, perhaps on its way here
			upTo := edge.Position{Ledger: last.Ledger, Entry: min(at-1, last.Entry)}
			r.addLost(edge.Range{First: *next, Last: upTo})
			*next = upTo.Next()
			continue
		}
		if !walk.more() {
			break
		}
		r.framesSeen++
		f, ok := walk.readFrame()
		if !ok {
			continue
		}
		longer := append(r.result.Entries, edge.Entry{}) // it counts when it is whole: a page that cannot be read ends all this
		e := &longer[len(longer)-1]
		err := c.decodeInto(e, &f)
		*next = next.Next()
		if err != nil {
			*e, r.result.Entries = edge.Entry{}, longer[:len(longer)-1]
			r.addLost(edge.Range{First: next.Before(), Last: next.Before()})
			continue
		}
		if _, borrowed := c.value.(mmapValue); borrowed || !f.ownsBody {
			memory.MakeRoom(len(e.Data))
			e.Data = append(make([]byte, 0, len(e.Data)), e.Data...)
		}
		r.result.Entries = longer
		r.bytes += len(e.Data)
	}
	return nil
}
