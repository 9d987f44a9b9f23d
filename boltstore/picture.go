package boltstore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"wayside/edge"
)

// sorted are the topics by name.
func (i *Inspection) sorted() []*topic {
	return slices.SortedFunc(maps.Values(i.table.topics), func(a, b *topic) int { return cmp.Compare(a.name.String(), b.name.String()) })
}

// picture is a topic as a start would load it.
type picture struct {
	bucket  *treeBucket // nil if it is unreachable
	led     *reader
	cursors map[string]edge.CursorState
	broken  map[string]error // by subscription
	err     error            // why it could not all be read
}

// picture reads a topic's ledgers and cursors, and counts its live bytes.
func (i *Inspection) picture(t *topic) picture {
	p := picture{cursors: map[string]edge.CursorState{}, broken: map[string]error{}}
	p.bucket, _ = i.tree.find(bucketTopics, number(t.key))
	for _, name := range [][]byte{bucketLedgers, bucketCursors} {
		if _, err := i.tree.find(bucketTopics, number(t.key), name); p.err == nil {
			p.err = err
		}
	}
	closed, corrupt, err := readPlaces(p.bucket, t.key)
	if p.err = errors.Join(p.err, err); corrupt > 0 {
		p.err = errors.Join(p.err, fmt.Errorf("metadata of %d ledgers: %w", corrupt, edge.ErrCorrupt))
	}
	p.led = new(reader)
	p.led.init(i.table, t, i.table.appendUnsavedPlaces(closed, t), &t.rec)
	var marks []mark
	err = eachNewestCursor(p.bucket, t.key, i.table.unsavedCursors(t), func(name string, c edge.CursorState, err error) {
		if err != nil {
			p.broken[name] = err
		}
		p.cursors[name] = p.led.currentView().mend(c, err)
		marks = append(marks, mark{name: name, at: p.cursors[name].MarkDelete})
	})
	p.err = errors.Join(p.err, err)
	t.rec.cursors, t.rec.slowest, t.rec.live = len(marks), slowest(marks), 0
	if spans := p.led.Ledgers(); len(marks) > 0 {
		t.rec.live = spans.BytesBetween(t.rec.slowest, spans.End())
	}
	return p
}
