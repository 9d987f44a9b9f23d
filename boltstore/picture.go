package boltstore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"wayside/edge"
)

// sortedTopics are the topics by name.
func (i *Inspection) sortedTopics() []*topic {
	return slices.SortedFunc(maps.Values(i.table.topics), func(a, b *topic) int { return cmp.Compare(a.name.String(), b.name.String()) })
}

// topicState is a topic as a start would load it.
type topicState struct {
	bucket  *treeBucket // nil if it is unreachable
	reader  *reader
	cursors map[string]edge.CursorState
	corrupt map[string]error // by subscription
	err     error            // why it could not all be read
}

// loadTopic reads a topic's ledgers and cursors, and counts its live bytes.
func (i *Inspection) loadTopic(t *topic) topicState {
	p := topicState{cursors: map[string]edge.CursorState{}, corrupt: map[string]error{}}
	p.bucket, _ = i.tree.find(bucketTopics, numberKey(t.number))
	for _, name := range [][]byte{bucketLedgers, bucketCursors} {
		if _, err := i.tree.find(bucketTopics, numberKey(t.number), name); p.err == nil {
			p.err = err
		}
	}
	closed, corrupt, err := readLedgers(p.bucket, t.number)
	if p.err = errors.Join(p.err, err); corrupt > 0 {
		p.err = errors.Join(p.err, fmt.Errorf("metadata of %d ledgers: %w", corrupt, edge.ErrCorrupt))
	}
	p.reader = new(reader)
	p.reader.init(i.table, t, i.table.appendDirtyLedgers(closed, t), &t.meta)
	var marks []cursorMark
	err = eachNewestCursor(p.bucket, t.number, i.table.dirtyCursors(t), func(name string, c edge.CursorState, err error) {
		if err != nil {
			p.corrupt[name] = err
		}
		p.cursors[name] = p.reader.currentView().usableCursor(c, err)
		marks = append(marks, cursorMark{name: name, markDelete: p.cursors[name].MarkDelete})
	})
	p.err = errors.Join(p.err, err)
	t.meta.cursors, t.meta.slowest, t.meta.backlogBytes = len(marks), slowestMark(marks), 0
	if spans := p.reader.Ledgers(); len(marks) > 0 {
		t.meta.backlogBytes = spans.BytesBetween(t.meta.slowest, spans.End())
	}
	return p
}
