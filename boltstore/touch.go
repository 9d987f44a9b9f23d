package boltstore

import (
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/edge"
)

// topicDelta is a topic as the group under way will leave it.
type topicDelta struct {
	topic         *index.Topic
	log           *topicLog // nil when the topic is not open
	meta          format.TopicMeta
	pending       []*appendOp               // behind the last chunk that was written
	closed        []format.LedgerMeta       // all closed ledgers, once they changed
	closedChanged bool                      // closed is meant
	marks         []format.CursorMark       // all cursors, once they changed
	marksChanged  bool                      // marks is meant
	sequenced     map[string][]*appendOp    // appends by producer name, for its sequence
	journalRefs   []index.JournalRef        // in the group's payload
	flushedRefs   int                       // loose chunks, from the first, that are not loose any more
	dirtyUpdates  []func(*index.DirtyState) // what the main file will have to be told
	deleted       bool
	hasHeader     bool // by the payload
}

// delta returns the group's picture of a topic.
func (g *commitBatch) delta(t *index.Topic) *topicDelta {
	g.current = t
	if w := g.byTopic[t]; w != nil {
		return w
	}
	w := &topicDelta{topic: t, log: g.store.logs[t], meta: t.Meta}
	g.byTopic[t] = w
	g.deltas = append(g.deltas, w)
	g.changed = true
	return w
}

// ClosedLedgers lists the closed ledgers as the group has them by now, as a copy.
func (w *topicDelta) closedLedgers() []format.LedgerMeta {
	if w.closedChanged {
		return w.closed
	}
	v := w.log.CurrentView()
	list := make([]format.LedgerMeta, len(v.Locations), len(v.Locations)+1)
	for i := range list {
		list[i] = v.ClosedLedger(i)
	}
	return list
}

func (w *topicDelta) setClosed(list []format.LedgerMeta) {
	w.closed, w.closedChanged = list, true
	w.meta.ClosedLedgers = len(list)
	w.meta.TrimmedTotals = format.Totals{w.meta.Open.Info.EntriesBefore, w.meta.Open.Info.MessagesBefore, w.meta.Open.Info.BytesBefore}
	w.meta.LastClosed = edge.Position{}
	if len(list) > 0 {
		s := list[0].Info
		w.meta.TrimmedTotals = format.Totals{s.EntriesBefore, s.MessagesBefore, s.BytesBefore}
		w.meta.LastClosed = list[len(list)-1].Info.End()
	}
}

// cursorMarks lists the cursors' marks as the group has them by now, as a copy.
func (w *topicDelta) cursorMarks() []format.CursorMark {
	if !w.marksChanged {
		w.marks, w.marksChanged = slices.Clone(w.log.marks), true
	}
	return w.marks
}

// bucket is the topic's, which exists.
func (g *commitBatch) bucket(t *index.Topic) (*bbolt.Bucket, error) {
	g.current = t
	b := format.TopicBucket(g.tx, t.Number)
	if b == nil {
		return nil, fmt.Errorf("topic %s has no bucket: %w", t.Name, edge.ErrCorrupt)
	}
	return b, nil
}

// roll closes the open ledger and starts another.
func (g *commitBatch) roll(w *topicDelta) error {
	g.journalBlocks(w)
	old := w.meta.Open
	id, err := g.store.ids.Next()
	if err != nil {
		return err
	}
	list := append(w.closedLedgers(), old)
	w.meta.Open = old.Next(id, g.now)
	w.setClosed(list)
	if g.journaled {
		g.journalRoll(w, old, id)
		return nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	return format.PutLedger(b, w.topic.Number, &old)
}

// writeDelta writes what the group has gathered for a topic.
func (g *commitBatch) writeDelta(w *topicDelta) error {
	if w.deleted {
		return nil
	}
	g.current = w.topic
	if err := g.writeDirtyState(w.topic); err != nil { // what the record counts on
		return err
	}
	w.meta.BacklogBytes = w.backlogBytes()
	return g.writeTopicMeta(w)
}

func (g *commitBatch) writeTopicMeta(w *topicDelta) error {
	return format.PutTopicMeta(g.tx, w.topic.Number, w.meta.Encode(w.topic.Name))
}

// BacklogBytes are those behind the slowest cursor; without a cursor there are none.
func (w *topicDelta) backlogBytes() int64 {
	if w.marksChanged {
		w.meta.Cursors, w.meta.Slowest = len(w.marks), format.SlowestMark(w.marks)
	}
	switch {
	case w.meta.Cursors == 0:
		return 0
	case w.log == nil:
		return w.meta.BacklogBytes
	}
	spans := edge.LedgerList{Open: w.meta.Open.Info}
	if w.closedChanged {
		for i := range w.closed {
			spans.Closed = append(spans.Closed, w.closed[i].Info)
		}
	} else {
		spans.Closed = w.log.CurrentView().Ledgers.Closed
	}
	return spans.BytesBetween(w.meta.Slowest, spans.End())
}

func (w *topicDelta) backlogAfter() int64 {
	if w.deleted {
		return 0
	}
	return w.meta.BacklogBytes
}

func (w *topicDelta) activeAfter() int64 {
	return boolToInt(!w.deleted && w.meta.Open.Info.Entries() > 0)
}

// publishView replaces what readers of the open ledger see.
func (w *topicDelta) publishView() {
	if w.log == nil || w.deleted || w.log.store.logs[w.topic] != w.log {
		return
	}
	if w.marksChanged {
		w.log.marks = w.marks
		w.log.store.queue.setLargeCursors(w.log, slices.ContainsFunc(w.marks, func(m format.CursorMark) bool { return m.Large }))
	}
	if w.closedChanged {
		w.log.SetView(w.closed, &w.meta)
	} else {
		w.log.AdvanceView(&w.meta)
	}
}
