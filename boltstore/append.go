package boltstore

import (
	"fmt"

	"wayside/edge"
)

// appendOp is a message on its way.
type appendOp struct {
	l    *ledger
	m    edge.Message
	done func(edge.Entry, error)
	at   edge.Position
	n    uint64 // index of its first message
}

// frameOverhead is what an entry takes in a chunk beside its data and variable facts.
const frameOverhead = 80

// Append implements edge.Log.
func (l *ledger) Append(m edge.Message, done func(edge.Entry, error)) {
	l.store.queue.put(&appendOp{l: l, m: m, done: done})
}

func (op *appendOp) ledger() *ledger { return op.l }

func (op *appendOp) size() int {
	f := &op.m.Meta
	return len(op.m.Data) + len(f.Producer) + len(f.Chunk.UUID) + len(f.Schema) + frameOverhead
}

func (op *appendOp) admit(g *group) error {
	size := op.size()
	switch {
	case op.l.closed || op.l.topic.bad != nil:
		return op.l.usable("append")
	case size-len(op.m.Data) > maxFacts || len(op.m.Data) > maxEntry:
		return fmt.Errorf("append to %s: %w", op.l.topic.name, edge.ErrBadRequest)
	}
	g.needs = true
	return nil
}

// maxEntry bounds one entry, far above what a broker accepts.
const maxEntry = 1 << 30 / 2

func (op *appendOp) apply(g *group) error {
	w := g.touch(op.l.topic)
	if err := g.rollIfDue(w, int64(len(op.m.Data))); err != nil {
		return err
	}
	s := &w.rec.open.span
	op.at, op.n = s.End().Next(), uint64(s.MessagesBefore+s.Messages)
	w.pending = append(w.pending, op)
	f := &op.m.Meta
	if s.Entries() == 0 || f.PublishTime > w.rec.open.newest {
		w.rec.open.newest = f.PublishTime
	}
	s.Last++
	s.Messages += int64(max(f.Messages, 1))
	s.Bytes += int64(len(op.m.Data))
	s.LastTime = f.PublishTime
	w.rec.lastAppend = g.now
	g.data += int64(len(op.m.Data))
	if op.m.Sequenced && f.Producer != "" {
		w.note(op)
	}
	return nil
}

func (op *appendOp) finish(err error) {
	op.m.Lease.Release()
	if err != nil {
		op.done(edge.Entry{}, err)
	} else {
		op.done(edge.Entry{Position: op.at, Index: op.n, Meta: op.m.Meta, Data: op.m.Data}, nil)
	}
}

// rollIfDue closes the open ledger when the next entry does not belong into it: it is
// full, or it lies in a file that is not written any more.
func (g *group) rollIfDue(w *touch, size int64) error {
	open := &w.rec.open
	if open.span.Entries() == 0 {
		open.file = noFile
		return nil
	}
	full := open.span.Entries() >= g.store.opts.LedgerEntries || open.span.Bytes+size > g.store.committer.ledgerBytes()
	if !full && (open.file == g.store.main.number || open.file == noFile) {
		return nil
	}
	return g.roll(w)
}

// ledgerBytes is where a ledger is closed: a quarter
// of what the broker's quota leaves to each active topic, never more than the option.
func (c *committer) ledgerBytes() int64 {
	limit := min(c.store.opts.LedgerBytes, c.store.opts.Quota/(4*max(1, c.store.active)))
	return max(limit, minLedgerBytes)
}

// minLedgerBytes keeps ledgers from becoming smaller than what they cost.
const minLedgerBytes = 64 << 10
