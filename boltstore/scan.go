package boltstore

import (
	"errors"
	"fmt"
	"math"

	"wayside/edge"
)

// scanBatch is the number of entries that one piece of a scan collects.
const scanBatch = 512

type scanned struct {
	at   edge.Position
	meta edge.EntryMetadata
}

// Scan implements edge.Log. It collects in pieces, so that visit may take its time.
func (l *reader) Scan(want edge.Range, visit func(edge.Position, edge.EntryMetadata) bool) error {
	return l.scan(want, math.MinInt64, visit)
}

// Find implements edge.Log. Ledgers and chunks whose latest publish time lies
// before the one sought are passed over.
func (l *reader) Find(from edge.Position, publish int64) (edge.Position, bool, error) {
	var found edge.Position
	ok := false
	err := l.scan(edge.Range{First: from, Last: edge.Latest}, publish, func(p edge.Position, f edge.EntryMetadata) bool {
		found, ok = p, f.PublishTime >= publish
		return !ok
	})
	return found, ok, err
}

// scan visits entries, but for those in ledgers and chunks without one as new as newest.
func (l *reader) scan(want edge.Range, newest int64, visit func(edge.Position, edge.EntryMetadata) bool) error {
	next := want.First
	for !want.Last.Less(next) {
		piece, after, err := l.collect(edge.Range{First: next, Last: want.Last}, newest)
		if err != nil {
			return fmt.Errorf("scan %s: %w", l.topic.name, err)
		}
		for i := range piece {
			if !visit(piece[i].at, piece[i].meta) {
				return nil
			}
		}
		if after == (edge.Position{}) {
			return nil
		}
		next = after
	}
	return nil
}

// collect gathers one piece of a scan and tells where to go on; the zero position
// means the end.
func (l *reader) collect(want edge.Range, newest int64) (piece []scanned, after edge.Position, err error) {
	v := l.view.Load()
	for i := range v.ledgers.Len() {
		whole, ok := v.clip(i, want)
		if !ok || v.maxPublishTime(i) < newest {
			continue
		}
		for part := range v.splitAtFlushed(whole) {
			piece, err = l.collectLedger(v, i, part, newest)
			switch {
			case errors.Is(err, errFlushed) && v != l.view.Load(), v.relocated(l.view.Load(), part.First.Ledger):
				return l.collect(want, newest) // with a view that knows
			case errors.Is(err, edge.ErrCorrupt), errors.Is(err, edge.ErrClosed), errors.Is(err, errFlushed):
				err = nil
			case errors.Is(err, errStop):
				return piece, piece[len(piece)-1].at.Next(), nil
			}
			if err != nil || len(piece) > 0 {
				return piece, part.Last.Next(), err
			}
		}
	}
	return nil, edge.Position{}, nil
}

// maxPublishTime is the latest publish time in ledger i.
func (v *view) maxPublishTime(i int) int64 {
	if i == len(v.locations) {
		return v.open.maxPublishTime
	}
	return v.locations[i].maxPublishTime
}

func (l *reader) collectLedger(v *view, i int, part edge.Range, newest int64) (piece []scanned, err error) {
	err = l.viewBlocks(v, i, part, func(src blockIter) error {
		return eachBlock(src, part, func(c *block, covers edge.Range) error {
			if c.maxPublishTime < newest {
				return nil
			}
			return c.eachEntry(covers, func(e *edge.Entry) error {
				if piece = append(piece, scanned{e.Position, e.Meta}); len(piece) >= scanBatch {
					return errStop
				}
				return nil
			})
		})
	})
	return piece, err
}

// maxMissingRanges bounds the result of findMissing. The last range covers all further ones.
const maxMissingRanges = 256

// findMissing returns what cannot be read of ledger i of v.
func (l *reader) findMissing(v *view, i int) (missing []edge.Range, lost count, err error) {
	span := v.ledgers.At(i)
	lost = count{span.Entries(), span.Messages}
	next := span.Start().Next()
	missingBefore := func(p edge.Position) {
		switch n := len(missing); {
		case !next.Less(p):
		case n == maxMissingRanges:
			missing[n-1].Last = p.Before()
		default:
			missing = append(missing, edge.Range{First: next, Last: p.Before()})
		}
		next = p.Next()
	}
	for part := range v.splitAtFlushed(edge.Range{First: next, Last: span.End()}) {
		err := l.viewBlocks(v, i, part, func(src blockIter) error {
			return eachBlock(src, part, func(c *block, covers edge.Range) error {
				return c.eachEntry(covers, func(e *edge.Entry) error {
					missingBefore(e.Position)
					lost.entries--
					lost.messages -= int64(e.Meta.Messages)
					return nil
				})
			})
		})
		if err != nil && !errors.Is(err, edge.ErrCorrupt) && !errors.Is(err, edge.ErrClosed) {
			return nil, count{}, err
		}
	}
	missingBefore(span.End().Next())
	return missing, lost, nil
}
