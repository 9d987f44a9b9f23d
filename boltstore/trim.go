package boltstore

import "wayside/edge"

// trimOp crosses off closed ledgers that lie before a position.
type trimOp struct {
	topicLog *topicLog
	before   edge.Position
	done     func(error)
}

// Trim implements edge.Log.
func (l *topicLog) Trim(before edge.Position, done func(error)) {
	l.store.queue.put(&trimOp{l, before, done})
}

func (op *trimOp) log() *topicLog   { return op.topicLog }
func (op *trimOp) size() int        { return pageSize }
func (op *trimOp) finish(err error) { callDone(op.done, err) }

func (op *trimOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("trim")
}

// apply takes the ledgers out of the topic's list. Their pages are given back later,
// in small steps.
func (op *trimOp) apply(g *commitBatch) error {
	w := g.byTopic[op.topicLog.topic]
	if w == nil {
		if v := op.topicLog.currentView(); len(v.locations) == 0 || !v.ledgers.Closed[0].End().Less(op.before) {
			return nil
		}
		w = g.delta(op.topicLog.topic)
	}
	list := w.closedLedgers()
	n := 0
	for n < len(list) && list[n].info.End().Less(op.before) {
		n++
	}
	if n == 0 {
		return nil
	}
	for i := range list[:n] {
		if err := g.dropLedger(w, &list[i]); err != nil {
			return err
		}
	}
	w.meta.lastTrimmed = list[n-1].info.End()
	w.meta.flushedTo = edge.Max(w.meta.flushedTo, w.meta.lastTrimmed.Next())
	for w.flushedRefs = 0; w.flushedRefs < len(w.topic.journalRefs) && !w.meta.lastTrimmed.Less(w.topic.journalRefs[w.flushedRefs].last()); {
		w.flushedRefs++
	}
	w.setClosed(list[n:])
	return nil
}

// dropLedger takes one closed ledger out of a topic's bucket.
func (g *commitBatch) dropLedger(w *topicDelta, p *ledgerMeta) error {
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	for _, key := range [][]byte{ledgerKey(p.info.Ledger), reclaimedKey(p.info.Ledger), lostKey(p.info.Ledger)} {
		if err := deleteKey(b.Bucket(bucketLedgers), key); err != nil {
			return err
		}
	}
	id := ledgerID{w.topic.number, p.info.Ledger}
	g.onCommit = append(g.onCommit, func() { g.store.loss.trimmed(id) })
	if p.file != g.store.main.number {
		if err := g.removeFromVolume(p); err != nil {
			return err
		}
		if lookupBucket(b, bucketBlocks, ledgerKey(p.info.Ledger)) == nil {
			return nil
		} // or else it was on its way out of the volume
	}
	return g.markDeleted(append(numberKey(w.topic.number), ledgerKey(p.info.Ledger)...))
}

// rollOp closes the open ledger.
type rollOp struct {
	topicLog *topicLog
	done     func(error)
}

// Roll implements edge.Log.
func (l *topicLog) Roll(done func(error)) { l.store.queue.put(&rollOp{l, done}) }

func (op *rollOp) log() *topicLog   { return op.topicLog }
func (op *rollOp) size() int        { return pageSize }
func (op *rollOp) finish(err error) { callDone(op.done, err) }

func (op *rollOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("roll")
}

func (op *rollOp) apply(g *commitBatch) error {
	w := g.byTopic[op.topicLog.topic]
	if w == nil {
		if op.topicLog.topic.meta.open.info.Entries() == 0 {
			return nil
		}
		w = g.delta(op.topicLog.topic)
	}
	if w.meta.open.info.Entries() == 0 {
		return nil
	}
	return g.roll(w)
}
