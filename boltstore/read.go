package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/memory"
)

// reading is one call of Read on its way through ranges, ledgers and chunks.
type reading struct {
	l          *reader
	v          *view
	batch      edge.ReadResult
	missing    []edge.Range // the part of batch.Lost that was not trimmed
	maxEntries int
	maxBytes   int
	bytes      int
	looked     int    // frames inspected, sound or not
	room       []byte // for strides and frames
}

// maxLooked bounds the frames that one call inspects, so that a damaged stretch does
// not make a transaction long.
const maxLooked = 20_000

// readRoom holds a stride that is read whole, or the frame of a batch as large as clients make them by default.
const readRoom = max(wholeStride, 136<<10)

// errStop ends a walk early.
var errStop = errors.New("stop")

// read is like edge.Reader.Read. It also returns the lost ranges that were not trimmed.
func (l *reader) read(want []edge.Range, maxEntries, maxBytes int) (_ edge.ReadResult, missing []edge.Range, _ error) {
	room, ok := l.table.rooms.Get().(*[readRoom]byte)
	if !ok {
		room = new([readRoom]byte)
	}
	defer l.table.rooms.Put(room)
	for {
		r := reading{l: l, v: l.view.Load(), maxEntries: maxEntries, maxBytes: maxBytes, room: room[:]}
		r.batch.Entries = make([]edge.Entry, 0, expect(want, maxEntries))
		err := r.spans(want)
		if errors.Is(err, errSettled) {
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
		if len(r.batch.Entries) == 0 {
			r.batch.Entries = nil
		}
		return r.batch, r.missing, nil
	}
}

func (r *reading) spans(want []edge.Range) error {
	for _, w := range want {
		if err := r.span(w); errors.Is(err, errStop) {
			return nil
		} else if err != nil {
			return err
		}
	}
	return nil
}

// expect is how many entries a read may return, as far as that can be told from the
// ranges, and no more than a batch usually has.
func expect(want []edge.Range, maxEntries int) int {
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
func (r *reading) full() bool {
	n := len(r.batch.Entries)
	return n >= r.maxEntries || n > 0 && r.bytes >= r.maxBytes || r.looked > maxLooked
}

// span reads one wanted range.
func (r *reading) span(w edge.Range) error {
	if lost := r.v.gone(w); !lost.Empty() {
		r.batch.Lost = appendRange(r.batch.Lost, lost)
	}
	for i := range r.v.spans.Len() {
		piece, ok := r.v.clip(i, w)
		if !ok {
			continue
		}
		for part := range r.v.parts(piece) {
			if r.full() {
				return errStop
			}
			if err := r.ledger(i, part); err != nil {
				return err
			}
		}
	}
	return nil
}

// gone is the part of a range that does not exist any more: what was trimmed, or,
// inside one closed ledger, what is not in it.
func (v *view) gone(w edge.Range) edge.Range {
	none := edge.Range{Last: edge.Earliest}
	if w.Empty() || w.First.Ledger < 1 || !w.First.Less(v.spans.Open.Start()) {
		return none
	}
	if w.First.Ledger != w.Last.Ledger {
		w.Last = edge.Min(w.Last, v.floor)
		return w
	}
	for i := range v.spans.Closed {
		if s := &v.spans.Closed[i]; s.Ledger == w.First.Ledger {
			w.First.Entry = max(w.First.Entry, s.Last+1)
		}
	}
	return w
}

// clip is the part of a range that lies in ledger i.
func (v *view) clip(i int, w edge.Range) (edge.Range, bool) {
	s := v.spans.At(i)
	piece := edge.Range{
		First: edge.Max(w.First, edge.Position{Ledger: s.Ledger, Entry: s.First}),
		Last:  edge.Min(w.Last, s.End()),
	}
	return piece, !piece.Empty()
}

// file is the number of the file that holds ledger i.
func (v *view) file(i int) uint64 {
	if i == len(v.where) {
		return v.open.file
	}
	return v.where[i].file
}

// lose reports entries of a listed ledger that cannot be read.
func (r *reading) lose(w edge.Range) {
	r.batch.Lost, r.missing = appendRange(r.batch.Lost, w), appendRange(r.missing, w)
}

// appendRange appends w to list, or extends the last range if w follows it directly.
func appendRange(list []edge.Range, w edge.Range) []edge.Range {
	if n := len(list); n > 0 && list[n-1].Last.Next() == w.First {
		list[n-1].Last = w.Last
		return list
	}
	return append(list, w)
}

// ledger reads a piece of one ledger in one transaction. Whatever of it cannot be
// read is lost.
func (r *reading) ledger(i int, piece edge.Range) error {
	next := piece.First
	err := r.l.viewPiece(r.v, i, piece, func(src chunkSource) error {
		return eachChunk(src, piece, func(c *chunk, covers edge.Range) error {
			if next.Less(covers.First) {
				r.lose(edge.Range{First: next, Last: covers.First.Before()})
			}
			next = covers.First
			return r.chunk(c, &next, covers.Last)
		})
	})
	switch {
	case errors.Is(err, errStop) || err == nil && r.full():
		return errStop
	case err != nil && !errors.Is(err, edge.ErrCorrupt) && !errors.Is(err, edge.ErrClosed):
		return err
	}
	if !piece.Last.Less(next) {
		r.lose(edge.Range{First: next, Last: piece.Last})
	}
	return nil
}

// chunk copies entries of a chunk from next to last and moves next along.
func (r *reading) chunk(c *chunk, next *edge.Position, last edge.Position) error {
	c.room = r.room
	walk := c.at(next.Entry)
	for next.Entry <= last.Entry {
		if r.full() {
			return errStop
		}
		if at := walk.entry(); at > next.Entry { // it has passed damage, perhaps on its way here
			upTo := edge.Position{Ledger: last.Ledger, Entry: min(at-1, last.Entry)}
			r.lose(edge.Range{First: *next, Last: upTo})
			*next = upTo.Next()
			continue
		}
		if !walk.more() {
			break
		}
		r.looked++
		f, ok := walk.read()
		if !ok {
			continue
		}
		longer := append(r.batch.Entries, edge.Entry{}) // it counts when it is whole: a page that cannot be read ends all this
		e := &longer[len(longer)-1]
		err := c.openInto(e, &f)
		*next = next.Next()
		if err != nil {
			*e, r.batch.Entries = edge.Entry{}, longer[:len(longer)-1]
			r.lose(edge.Range{First: next.Before(), Last: next.Before()})
			continue
		}
		if _, borrowed := c.value.(mapped); borrowed || !f.alone {
			memory.MakeRoom(len(e.Data))
			e.Data = append(make([]byte, 0, len(e.Data)), e.Data...)
		}
		r.batch.Entries = longer
		r.bytes += len(e.Data)
	}
	return nil
}
