package boltstore

import (
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// topicDelta is a topic as the group under way will leave it.
type topicDelta struct {
	topic         *topic
	log           *topicLog // nil when the topic is not open
	meta          topicMeta
	pending       []*appendOp            // behind the last chunk that was written
	closed        []ledgerMeta           // all closed ledgers, once they changed
	closedChanged bool                   // closed is meant
	marks         []cursorMark           // all cursors, once they changed
	marksChanged  bool                   // marks is meant
	sequenced     map[string][]*appendOp // appends by producer name, for its sequence
	journalRefs   []journalRef           // in the group's payload
	flushedRefs   int                    // loose chunks, from the first, that are not loose any more
	dirtyUpdates  []func(*dirtyState)    // what the main file will have to be told
	deleted       bool
	hasHeader     bool // by the payload
}

// delta returns the group's picture of a topic.
func (g *commitBatch) delta(t *topic) *topicDelta {
	g.current = t
	if w := g.byTopic[t]; w != nil {
		return w
	}
	w := &topicDelta{topic: t, log: g.store.logs[t], meta: t.meta}
	g.byTopic[t] = w
	g.deltas = append(g.deltas, w)
	g.changed = true
	return w
}

// closedLedgers lists the closed ledgers as the group has them by now, as a copy.
func (w *topicDelta) closedLedgers() []ledgerMeta {
	if w.closedChanged {
		return w.closed
	}
	v := w.log.currentView()
	list := make([]ledgerMeta, len(v.locations), len(v.locations)+1)
	for i := range list {
		list[i] = v.closedLedger(i)
	}
	return list
}

func (w *topicDelta) setClosed(list []ledgerMeta) {
	w.closed, w.closedChanged = list, true
	w.meta.closedLedgers = len(list)
	w.meta.trimmedTotals = totals{w.meta.open.info.EntriesBefore, w.meta.open.info.MessagesBefore, w.meta.open.info.BytesBefore}
	w.meta.lastClosed = edge.Position{}
	if len(list) > 0 {
		s := list[0].info
		w.meta.trimmedTotals = totals{s.EntriesBefore, s.MessagesBefore, s.BytesBefore}
		w.meta.lastClosed = list[len(list)-1].info.End()
	}
}

// cursorMarks lists the cursors' marks as the group has them by now, as a copy.
func (w *topicDelta) cursorMarks() []cursorMark {
	if !w.marksChanged {
		w.marks, w.marksChanged = slices.Clone(w.log.marks), true
	}
	return w.marks
}

// bucket is the topic's, which exists.
func (g *commitBatch) bucket(t *topic) (*bbolt.Bucket, error) {
	g.current = t
	b := topicBucket(g.tx, t.number)
	if b == nil {
		return nil, fmt.Errorf("topic %s has no bucket: %w", t.name, edge.ErrCorrupt)
	}
	return b, nil
}

// roll closes the open ledger and starts another.
func (g *commitBatch) roll(w *topicDelta) error {
	g.journalBlocks(w)
	old := w.meta.open
	id, err := g.store.ids.next()
	if err != nil {
		return err
	}
	list := append(w.closedLedgers(), old)
	w.meta.open = old.next(id, g.now)
	w.setClosed(list)
	if g.journaled {
		g.journalRoll(w, old, id)
		return nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	return putLedger(b, w.topic.number, &old)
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
	w.meta.backlogBytes = w.backlogBytes()
	return g.writeTopicMeta(w)
}

func (g *commitBatch) writeTopicMeta(w *topicDelta) error {
	return putTopicMeta(g.tx, w.topic.number, w.meta.encode(w.topic.name))
}

// topicMetaFill leaves records room to grow in their page.
const topicMetaFill = 0.9

// backlogBytes are those behind the slowest cursor; without a cursor there are none.
func (w *topicDelta) backlogBytes() int64 {
	if w.marksChanged {
		w.meta.cursors, w.meta.slowest = len(w.marks), slowestMark(w.marks)
	}
	switch {
	case w.meta.cursors == 0:
		return 0
	case w.log == nil:
		return w.meta.backlogBytes
	}
	spans := edge.LedgerList{Open: w.meta.open.info}
	if w.closedChanged {
		for i := range w.closed {
			spans.Closed = append(spans.Closed, w.closed[i].info)
		}
	} else {
		spans.Closed = w.log.currentView().ledgers.Closed
	}
	return spans.BytesBetween(w.meta.slowest, spans.End())
}

func (w *topicDelta) backlogAfter() int64 {
	if w.deleted {
		return 0
	}
	return w.meta.backlogBytes
}

func (w *topicDelta) activeAfter() int64 {
	return boolToInt(!w.deleted && w.meta.open.info.Entries() > 0)
}

// publishView replaces what readers of the open ledger see.
func (w *topicDelta) publishView() {
	if w.log == nil || w.deleted || w.log.store.logs[w.topic] != w.log {
		return
	}
	if w.marksChanged {
		w.log.marks = w.marks
		w.log.store.queue.setLargeCursors(w.log, slices.ContainsFunc(w.marks, func(m cursorMark) bool { return m.large }))
	}
	if w.closedChanged {
		w.log.setView(w.closed, &w.meta)
	} else {
		w.log.advanceView(&w.meta)
	}
}
