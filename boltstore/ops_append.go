package boltstore

import (
	"fmt"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// appendOp appends one entry.
type appendOp struct {
	topicLog *topicLog
	msg      edge.Message
	done     func(edge.Entry, error)
	position edge.Position
	index    uint64 // index of its first message
}

// frameOverhead estimates the size of an entry in a block, excluding its data and variable-length
// metadata.
const frameOverhead = 80

// Append implements edge.Log.
func (l *topicLog) Append(m edge.Message, done func(edge.Entry, error)) {
	l.store.queue.put(&appendOp{topicLog: l, msg: m, done: done})
}

func (op *appendOp) log() *topicLog { return op.topicLog }

func (op *appendOp) size() int {
	f := &op.msg.Meta
	return len(op.msg.Data) + len(f.Producer) + len(f.Chunk.UUID) + len(f.Schema) + frameOverhead
}

func (op *appendOp) prepare(g *commitBatch) error {
	size := op.size()
	switch {
	case op.topicLog.closed || op.topicLog.Topic.QuarantineErr != nil:
		return op.topicLog.checkUsable("append")
	case size-len(op.msg.Data) > format.MaxEntryMetaSize || len(op.msg.Data) > format.MaxEntrySize:
		return fmt.Errorf("append to %s: %w", op.topicLog.Topic.Name, edge.ErrBadRequest)
	}
	g.needsCommit = true
	return nil
}

func (op *appendOp) apply(g *commitBatch) error {
	w := g.delta(op.topicLog.Topic)
	if err := g.rollIfDue(w, int64(len(op.msg.Data))); err != nil {
		return err
	}
	s := &w.meta.Open.Info
	op.position, op.index = s.End().Next(), uint64(s.MessagesBefore+s.Messages)
	w.pending = append(w.pending, op)
	f := &op.msg.Meta
	if s.Entries() == 0 || f.PublishTime > w.meta.Open.MaxPublishTime {
		w.meta.Open.MaxPublishTime = f.PublishTime
	}
	s.Last++
	s.Messages += int64(max(f.Messages, 1))
	s.Bytes += int64(len(op.msg.Data))
	s.LastTime = f.PublishTime
	w.meta.LastAppend = g.now
	g.dataBytes += int64(len(op.msg.Data))
	if op.msg.Sequenced && f.Producer != "" {
		w.addSequenced(op)
	}
	return nil
}

func (op *appendOp) finish(err error) {
	op.msg.Lease.Release()
	if err != nil {
		op.done(edge.Entry{}, err)
	} else {
		op.done(edge.Entry{Position: op.position, Index: op.index, Meta: op.msg.Meta, Data: op.msg.Data}, nil)
	}
}

// rollIfDue closes the open ledger if it has no room for an entry of the given size, or if it is in
// a read-only volume.
func (g *commitBatch) rollIfDue(w *topicDelta, size int64) error {
	open := &w.meta.Open
	if open.Info.Entries() == 0 {
		open.File = format.NoFile
		return nil
	}
	full := open.Info.Entries() >= g.store.opts.LedgerEntries || open.Info.Bytes+size > g.store.committer.ledgerBytes()
	if !full && (open.File == g.store.main.Number || open.File == format.NoFile) {
		return nil
	}
	return g.roll(w)
}

// barrierOp completes after all earlier operations. If recover is set, it also clears the log's
// failed state.
type barrierOp struct {
	topicLog *topicLog
	recover  bool
	done     func(error)
}

// Barrier implements edge.Log.
func (l *topicLog) Barrier(done func(error)) {
	l.store.queue.put(&barrierOp{topicLog: l, done: done})
}

// Recover implements edge.Log.
func (l *topicLog) Recover(done func(error)) {
	l.store.queue.put(&barrierOp{topicLog: l, recover: true, done: done})
}

func (op *barrierOp) log() *topicLog { return op.topicLog }

func (op *barrierOp) size() int { return 0 }

func (op *barrierOp) prepare(*commitBatch) error { return op.topicLog.checkUsable("barrier") }

func (op *barrierOp) apply(*commitBatch) error { return nil }

func (op *barrierOp) finish(err error) { callDone(op.done, err) }

// checkUsable returns edge.ErrClosed if the log is closed, or the error of a quarantined topic.
func (l *topicLog) checkUsable(step string) error {
	if l.closed {
		return fmt.Errorf("%s on %s: %w", step, l.Topic.Name, edge.ErrClosed)
	}
	return l.Topic.QuarantineErr
}

func callDone(done func(error), err error) {
	if done != nil {
		done(err)
	}
}
