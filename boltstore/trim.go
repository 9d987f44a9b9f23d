package boltstore

import (
	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/edge"
)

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

func (op *trimOp) log() *topicLog { return op.topicLog }

func (op *trimOp) size() int { return boltfile.PageSize }

func (op *trimOp) finish(err error) { callDone(op.done, err) }

func (op *trimOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("trim")
}

// apply takes the ledgers out of the topic's list. Their pages are given back later,
// in small steps.
func (op *trimOp) apply(g *commitBatch) error {
	w := g.byTopic[op.topicLog.Topic]
	if w == nil {
		if v := op.topicLog.CurrentView(); len(v.Locations) == 0 || !v.Ledgers.Closed[0].End().Less(op.before) {
			return nil
		}
		w = g.delta(op.topicLog.Topic)
	}
	list := w.closedLedgers()
	n := 0
	for n < len(list) && list[n].Info.End().Less(op.before) {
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
	w.meta.LastTrimmed = list[n-1].Info.End()
	w.meta.FlushedTo = edge.Max(w.meta.FlushedTo, w.meta.LastTrimmed.Next())
	for w.flushedRefs = 0; w.flushedRefs < len(w.topic.JournalRefs) && !w.meta.LastTrimmed.Less(w.topic.JournalRefs[w.flushedRefs].Last()); {
		w.flushedRefs++
	}
	w.setClosed(list[n:])
	return nil
}

// dropLedger takes one closed ledger out of a topic's bucket.
func (g *commitBatch) dropLedger(w *topicDelta, p *format.LedgerMeta) error {
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	for _, key := range [][]byte{format.LedgerKey(p.Info.Ledger), format.ReclaimedKey(p.Info.Ledger), format.LostKey(p.Info.Ledger)} {
		if err := format.DeleteKey(b.Bucket(format.BucketLedgers), key); err != nil {
			return err
		}
	}
	id := ledgerID{w.topic.Number, p.Info.Ledger}
	g.onCommit = append(g.onCommit, func() { g.store.loss.trimmed(id) })
	if p.File != g.store.main.Number {
		if err := g.removeFromVolume(p); err != nil {
			return err
		}
		if format.LookupBucket(b, format.BucketBlocks, format.LedgerKey(p.Info.Ledger)) == nil {
			return nil
		} // or else it was on its way out of the volume
	}
	return g.markDeleted(append(format.NumberKey(w.topic.Number), format.LedgerKey(p.Info.Ledger)...))
}

// rollOp closes the open ledger.
type rollOp struct {
	topicLog *topicLog
	done     func(error)
}

// Roll implements edge.Log.
func (l *topicLog) Roll(done func(error)) { l.store.queue.put(&rollOp{l, done}) }

func (op *rollOp) log() *topicLog { return op.topicLog }

func (op *rollOp) size() int { return boltfile.PageSize }

func (op *rollOp) finish(err error) { callDone(op.done, err) }

func (op *rollOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("roll")
}

func (op *rollOp) apply(g *commitBatch) error {
	w := g.byTopic[op.topicLog.Topic]
	if w == nil {
		if op.topicLog.Topic.Meta.Open.Info.Entries() == 0 {
			return nil
		}
		w = g.delta(op.topicLog.Topic)
	}
	if w.meta.Open.Info.Entries() == 0 {
		return nil
	}
	return g.roll(w)
}
