package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/memory"
)

// noFile is the place of a ledger none of whose entries are in a file.
const noFile = 0

// flushStep files some of the oldest segment's chunks, or gives the segment back when
// none are left. It reports whether there was something to do.
func (cp *checkpointer) flushStep() (bool, error) {
	segments := cp.store.table.journal.Segments()
	if len(segments) < 2 {
		return false, nil
	}
	oldest := segments[0]
	if end, ok := cp.store.table.lastLSN[oldest]; ok && end > cp.lsn {
		if t := cp.store.table.dirtyQuarantined(); t != nil {
			return false, cp.store.committer.blockedBy(t)
		}
		return true, cp.checkpointStep()
	}
	batch := cp.store.table.unflushedTopics(oldest, flushTopics)
	if i := slices.IndexFunc(batch, func(t *topic) bool { return t.quarantineErr != nil }); i >= 0 {
		return false, cp.store.committer.blockedBy(batch[i])
	}
	if len(batch) == 0 {
		if cp.lastFlushTxID == cp.store.committer.lastTxID {
			if err := cp.store.committer.commitEmpty(); err != nil {
				return false, err
			}
		}
		if err := cp.store.table.journal.Release(oldest + 1); err != nil || cp.store.table.journal.Segments()[0] == oldest {
			return false, err // somebody reads it
		}
		delete(cp.store.table.lastLSN, oldest)
		cp.flushBuf = nil
		return true, nil
	}
	return true, cp.flushTopics(batch, oldest)
}

// unflushedTopics are some topics with loose chunks in segments up to one.
func (tb *table) unflushedTopics(upTo uint64, limit int) (batch []*topic) {
	for t := range tb.unflushed {
		if t.journalRefs[0].segment > upTo {
			continue
		}
		if batch = append(batch, t); len(batch) == limit {
			break
		}
	}
	return batch
}

// flushTopics moves chunks of some topics that lie in segments up to one into the main file.
func (cp *checkpointer) flushTopics(batch []*topic, upTo uint64) error {
	var moves []flush
	bytes := 0
	cp.resetFlushBuf()
	for _, t := range batch {
		f, err := cp.readBlocks(t, flushBytes-bytes, func(c *journalRef) bool { return c.segment <= upTo })
		defer f.release()
		if err != nil {
			return err
		}
		moves = append(moves, f)
		if bytes += f.bytes; bytes >= flushBytes {
			break
		}
	}
	if err := cp.store.allocator.rotateIfDue(int64(bytes)); err != nil || cp.rotationPending {
		return err
	}
	return cp.writeFlushes(moves, bytes)
}

func (cp *checkpointer) writeFlushes(moves []flush, bytes int) error {
	if err := cp.store.allocator.reserve(int64(bytes), int64(len(moves))); err != nil {
		return err
	}
	err := cp.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **topic) error {
		for i := range moves {
			if *at = moves[i].topic; (*at).quarantineErr != nil {
				continue
			}
			if err := g.flushBlocks(&moves[i]); err != nil {
				return err
			}
		}
		*at = nil
		return nil
	})
	if err != nil {
		return fmt.Errorf("move entries from the journal: %w", err)
	}
	cp.lastFlushTxID = cp.store.committer.lastTxID
	return nil
}

// resetFlushBuf frees the values of the last transaction for use by the next. Large ones,
// of a large message, are given back.
func (cp *checkpointer) resetFlushBuf() {
	if cp.flushBuf = cp.flushBuf[:0]; cap(cp.flushBuf) == 0 || cap(cp.flushBuf) > 2*cp.store.opts.BatchBytes {
		cp.flushBuf = make([]byte, 0, flushBytes+flushBytes/8)
	}
}

// flush is what of one topic is moved.
type flush struct {
	topic  *topic
	refs   int // loose chunks that it stands for
	blocks []flushedBlock
	bytes  int
	last   edge.Position
	unmaps []func() // see mapBlock
}

// release invalidates the values of the chunks. It is called once, after the transaction.
func (f *flush) release() {
	for _, unmap := range f.unmaps {
		unmap()
	}
}

// mapBlock maps the value of c from the journal until f is released. bbolt copies each value
// into pages on the heap, and two copies of a large message do not fit into the memory limit.
// If it reports false, the caller reads the value instead, which also handles damage.
func (cp *checkpointer) mapBlock(f *flush, c *journalRef) (value []byte, ok bool) {
	pin := cp.store.table.journal.Pin(c.segment)
	if pin == nil {
		return nil, false
	}
	value, unmap, err := pin.Map(c.offset, int(c.length))
	if err != nil {
		pin.Unpin()
		return nil, false
	}
	f.unmaps = append(f.unmaps, func() {
		if err := unmap(); err != nil {
			cp.store.logger().Warn("failed to unmap a journal segment", "segment", c.segment, "error", err)
		}
		pin.Unpin()
	})
	return value, true
}

type flushedBlock struct {
	ledger int64
	rawBlock
}

// readBlocks reads the first loose chunks of a topic that are wanted, about so many bytes,
// and puts small ones together. The caller must release the result, also after an error.
func (cp *checkpointer) readBlocks(t *topic, most int, wanted func(*journalRef) bool) (flush, error) {
	f := flush{topic: t}
	m := blockMerger{buf: cp.flushBuf}
	defer func() { cp.flushBuf = m.buf }()
	for i := range t.journalRefs {
		c := &t.journalRefs[i]
		if !wanted(c) || f.refs > 0 && f.bytes+int(c.length) > most {
			break
		}
		f.refs++
		f.bytes += int(c.length)
		f.last = c.last()
		if !t.meta.lastTrimmed.Less(c.last()) {
			continue // trimmed
		}
		err := cp.store.table.viewJournal(t.journalRefs[i:i+1], c.ledger, func(src blockIter) error {
			src.seekEntry(c.first)
			_, value, ok := src.current()
			if !ok {
				return errFlushed
			}
			opened, err := openBlock(c.ledger, c.first, value)
			if err != nil {
				return err
			}
			if c.length > memory.Large {
				if value, ok := cp.mapBlock(&f, c); ok {
					m.put(&opened, value)
					return nil
				}
			}
			if c.length >= minUnmergedBlock {
				return m.copy(&opened)
			}
			return m.add(&opened)
		})
		if errors.Is(err, edge.ErrCorrupt) {
			cp.store.logger().Error("entries are damaged in the journal and lost", "topic", t.name.String(), "entry", edge.Position{Ledger: c.ledger, Entry: c.first}.String(), "count", c.count)
			continue
		}
		if err != nil {
			return f, err
		}
	}
	f.blocks = m.finish()
	return f, nil
}

// flushBlocks puts what was read into the transaction. A ledger whose first entries these are
// lies in the main file from now on.
func (g *commitBatch) flushBlocks(f *flush) error {
	t, main := f.topic, g.store.main.number
	w, err := g.loadDelta(t)
	if err != nil {
		return err
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	for i := range f.blocks {
		c := &f.blocks[i]
		if err := putBlocks(b, c.ledger, []rawBlock{c.rawBlock}); err != nil {
			return err
		}
		if err := g.assignFile(w, b, c.ledger, main); err != nil {
			return err
		}
	}
	w.meta.flushedTo = edge.Max(w.meta.flushedTo, f.last.Next())
	w.flushedRefs = f.refs
	return nil
}

// assignFile notes the file of a ledger that had none.
func (g *commitBatch) assignFile(w *topicDelta, b *bbolt.Bucket, ledger int64, main uint64) error {
	if w.meta.open.info.Ledger == ledger {
		if w.meta.open.file == noFile {
			w.meta.open.file = main
		}
		return nil
	}
	list := w.closedLedgers()
	i := slices.IndexFunc(list, func(p ledgerMeta) bool { return p.info.Ledger == ledger })
	if i < 0 || list[i].file != noFile {
		return nil
	}
	list[i].file = main
	w.setClosed(list)
	return putLedger(b, w.topic.number, &list[i])
}

// partlyFlushed is a topic with a ledger of which a part lies in the main file and another is
// loose, or nil.
func (tb *table) partlyFlushed() *topic {
	for t := range tb.unflushed {
		if first := t.journalRefs[0]; t.meta.flushedTo.Ledger == first.ledger && t.meta.flushedTo.Entry > 0 {
			return t
		}
	}
	return nil
}

// flushPartialStep brings some more of the ledgers in that lie partly in the main file, so that
// it can turn over. It reports false when there are none.
func (cp *checkpointer) flushPartialStep() (bool, error) {
	t := cp.store.table.partlyFlushed()
	if t == nil {
		cp.rotationPending = false
		return false, nil
	}
	if t.quarantineErr != nil {
		return false, cp.store.committer.blockedBy(t)
	}
	if id := t.journalRefs[0].ledger; id == t.meta.open.info.Ledger {
		if err := cp.store.reclaimer.forceRoll(t); err != nil {
			return true, err
		}
	}
	return true, cp.flushLedger(t)
}

// flushLedger files chunks of the ledger of a topic's first.
func (cp *checkpointer) flushLedger(t *topic) error {
	cp.resetFlushBuf()
	id := t.journalRefs[0].ledger
	f, err := cp.readBlocks(t, flushBytes, func(c *journalRef) bool { return c.ledger == id })
	defer f.release()
	if err != nil {
		return err
	}
	return cp.writeFlushes([]flush{f}, f.bytes)
}
