package boltstore

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
	"wayside/edge/memory"
)

// flushStep files some of the oldest segment's chunks, or gives the segment back when
// none are left. It reports whether there was something to do.
func (cp *checkpointer) flushStep() (bool, error) {
	segments := cp.store.table.Journal.Segments()
	if len(segments) < 2 {
		return false, nil
	}
	oldest := segments[0]
	if end, ok := cp.store.table.LastLSN[oldest]; ok && end > cp.lsn {
		if t := cp.store.table.DirtyQuarantined(); t != nil {
			return false, cp.store.committer.blockedBy(t)
		}
		return true, cp.checkpointStep()
	}
	batch := cp.store.table.UnflushedTopics(oldest, flushTopics)
	if i := slices.IndexFunc(batch, func(t *index.Topic) bool { return t.QuarantineErr != nil }); i >= 0 {
		return false, cp.store.committer.blockedBy(batch[i])
	}
	if len(batch) == 0 {
		if cp.lastFlushTxID == cp.store.committer.lastTxID {
			if err := cp.store.committer.commitEmpty(); err != nil {
				return false, err
			}
		}
		if err := cp.store.table.Journal.Release(oldest + 1); err != nil || cp.store.table.Journal.Segments()[0] == oldest {
			return false, err // somebody reads it
		}
		delete(cp.store.table.LastLSN, oldest)
		cp.flushBuf = nil
		return true, nil
	}
	return true, cp.flushTopics(batch, oldest)
}

// flushTopics moves chunks of some topics that lie in segments up to one into the main file.
func (cp *checkpointer) flushTopics(batch []*index.Topic, upTo uint64) error {
	var moves []flush
	bytes := 0
	cp.resetFlushBuf()
	for _, t := range batch {
		f, err := cp.readBlocks(t, flushBytes-bytes, func(c *index.JournalRef) bool { return c.Segment <= upTo })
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
	err := cp.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **index.Topic) error {
		for i := range moves {
			if *at = moves[i].topic; (*at).QuarantineErr != nil {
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
	topic  *index.Topic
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
func (cp *checkpointer) mapBlock(f *flush, c *index.JournalRef) (value []byte, ok bool) {
	pin := cp.store.table.Journal.Pin(c.Segment)
	if pin == nil {
		return nil, false
	}
	value, unmap, err := pin.Map(c.Offset, int(c.Length))
	if err != nil {
		pin.Unpin()
		return nil, false
	}
	f.unmaps = append(f.unmaps, func() {
		if err := unmap(); err != nil {
			cp.store.logger().Warn("failed to unmap a journal segment", "segment", c.Segment, "error", err)
		}
		pin.Unpin()
	})
	return value, true
}

type flushedBlock struct {
	ledger int64
	format.RawBlock
}

// readBlocks reads the first loose chunks of a topic that are wanted, about so many bytes,
// and puts small ones together. The caller must release the result, also after an error.
func (cp *checkpointer) readBlocks(t *index.Topic, most int, wanted func(*index.JournalRef) bool) (flush, error) {
	f := flush{topic: t}
	m := blockMerger{buf: cp.flushBuf}
	defer func() { cp.flushBuf = m.buf }()
	for i := range t.JournalRefs {
		c := &t.JournalRefs[i]
		if !wanted(c) || f.refs > 0 && f.bytes+int(c.Length) > most {
			break
		}
		f.refs++
		f.bytes += int(c.Length)
		f.last = c.Last()
		if !t.Meta.LastTrimmed.Less(c.Last()) {
			continue // trimmed
		}
		err := cp.store.table.ViewJournal(t.JournalRefs[i:i+1], c.Ledger, func(src volume.BlockIter) error {
			src.SeekEntry(c.First)
			_, value, ok := src.Current()
			if !ok {
				return index.ErrFlushed
			}
			opened, err := format.OpenBlock(c.Ledger, c.First, value)
			if err != nil {
				return err
			}
			if c.Length > memory.Large {
				if value, ok := cp.mapBlock(&f, c); ok {
					m.put(&opened, value)
					return nil
				}
			}
			if c.Length >= minUnmergedBlock {
				return m.copy(&opened)
			}
			return m.add(&opened)
		})
		if errors.Is(err, edge.ErrCorrupt) {
			cp.store.logger().Error("entries are damaged in the journal and lost", "topic", t.Name.String(), "entry", edge.Position{Ledger: c.Ledger, Entry: c.First}.String(), "count", c.Count)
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
	t, main := f.topic, g.store.main.Number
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
		if err := format.PutBlocks(b, c.ledger, []format.RawBlock{c.RawBlock}); err != nil {
			return err
		}
		if err := g.assignFile(w, b, c.ledger, main); err != nil {
			return err
		}
	}
	w.meta.FlushedTo = edge.Max(w.meta.FlushedTo, f.last.Next())
	w.flushedRefs = f.refs
	return nil
}

// assignFile notes the file of a ledger that had none.
func (g *commitBatch) assignFile(w *topicDelta, b *bbolt.Bucket, ledger int64, main uint64) error {
	if w.meta.Open.Info.Ledger == ledger {
		if w.meta.Open.File == format.NoFile {
			w.meta.Open.File = main
		}
		return nil
	}
	list := w.closedLedgers()
	i := slices.IndexFunc(list, func(p format.LedgerMeta) bool { return p.Info.Ledger == ledger })
	if i < 0 || list[i].File != format.NoFile {
		return nil
	}
	list[i].File = main
	w.setClosed(list)
	return format.PutLedger(b, w.topic.Number, &list[i])
}

// flushPartialStep brings some more of the ledgers in that lie partly in the main file, so that
// it can turn over. It reports false when there are none.
func (cp *checkpointer) flushPartialStep() (bool, error) {
	t := cp.store.table.PartlyFlushed()
	if t == nil {
		cp.rotationPending = false
		return false, nil
	}
	if t.QuarantineErr != nil {
		return false, cp.store.committer.blockedBy(t)
	}
	if id := t.JournalRefs[0].Ledger; id == t.Meta.Open.Info.Ledger {
		if err := cp.store.reclaimer.forceRoll(t); err != nil {
			return true, err
		}
	}
	return true, cp.flushLedger(t)
}

// flushLedger files chunks of the ledger of a topic's first.
func (cp *checkpointer) flushLedger(t *index.Topic) error {
	cp.resetFlushBuf()
	id := t.JournalRefs[0].Ledger
	f, err := cp.readBlocks(t, flushBytes, func(c *index.JournalRef) bool { return c.Ledger == id })
	defer f.release()
	if err != nil {
		return err
	}
	return cp.writeFlushes([]flush{f}, f.bytes)
}

// flushAll empties the journal.
func (cp *checkpointer) flushAll() error {
	for len(cp.store.table.Unflushed) > 0 {
		if cp.rotationPending {
			if _, err := cp.flushPartialStep(); err != nil {
				return err
			}
			continue
		}
		if err := cp.flushTopics(cp.store.table.UnflushedTopics(math.MaxUint64, flushTopics), math.MaxUint64); err != nil {
			return err
		}
	}
	return cp.releaseFlushed()
}

// releaseFlushed gives back all segments but the current one, when the main file knows all
// that is in them: the next start need not meet what is damaged there.
func (cp *checkpointer) releaseFlushed() error {
	list := cp.store.table.Journal.Segments()
	if len(list) == 0 || len(cp.store.table.Dirty) > 0 || cp.running != nil || cp.lsn+1 < cp.store.table.Journal.NextLSN() || cp.store.committer.failure() != nil {
		return nil
	}
	if err := cp.store.committer.commitEmpty(); err != nil {
		return err
	}
	for _, number := range list[:len(list)-1] {
		delete(cp.store.table.LastLSN, number)
	}
	return cp.store.table.Journal.Release(list[len(list)-1])
}

// blockMerger puts chunks that follow each other together.
type blockMerger struct {
	out     []flushedBlock
	buf     []byte // values; what does not fit gets memory of its own
	entries []edge.Entry
	bytes   int
}

func (m *blockMerger) add(c *format.Block) error {
	walk := c.FramesFrom(c.FirstEntry)
	for walk.More() {
		f, ok := walk.ReadFrame()
		if !ok {
			continue
		}
		e, err := c.Decode(f)
		if err != nil {
			continue
		}
		if n := len(m.entries); n > 0 && (m.entries[n-1].Position.Next() != e.Position || m.entries[n-1].LastIndex()+1 != e.Index || m.bytes >= maxMergedBlock) {
			m.flush()
		}
		m.entries = append(m.entries, e)
		m.bytes += len(e.Data) + frameOverhead
	}
	return nil
}

// copy takes a chunk as it is. What in it is rotten stays so: readers see it.
func (m *blockMerger) copy(c *format.Block) error {
	m.flush()
	value := m.alloc(c.Value.Size())
	read, err := c.Value.Slice(value, 0, len(value))
	if err == nil {
		copy(value, read) // short values are cached, and not read into value
		m.put(c, value)
	}
	return err
}

// put adds c unchanged. value is its encoding, and is not copied.
func (m *blockMerger) put(c *format.Block, value []byte) {
	m.flush()
	m.out = append(m.out, flushedBlock{c.Ledger, format.RawBlock{FirstEntry: c.FirstEntry, Value: value}})
}

// alloc is memory for a value: of the arena, unless that is used up.
func (m *blockMerger) alloc(n int) []byte {
	start := len(m.buf)
	switch {
	case start+n <= cap(m.buf):
	case start == 0 && n <= memory.Large:
		m.buf = make([]byte, 0, n) // the next one is as large
	default:
		memory.MakeRoom(n)
		return make([]byte, n)
	}
	m.buf = m.buf[:start+n]
	return m.buf[start : start+n : start+n]
}

func (m *blockMerger) flush() {
	if len(m.entries) == 0 {
		return
	}
	first := &m.entries[0]
	start := len(m.buf)
	value := format.AppendBlock(m.buf, first.Position, first.Index, len(m.entries), func(i int) (*edge.EntryMetadata, []byte) {
		return &m.entries[i].Meta, m.entries[i].Data
	})
	if cap(value) == cap(m.buf) {
		m.buf = value
	}
	value = value[start:len(value):len(value)]
	m.out = append(m.out, flushedBlock{first.Position.Ledger, format.RawBlock{FirstEntry: first.Position.Entry, Value: value}})
	m.entries, m.bytes = m.entries[:0], 0
}

func (m *blockMerger) finish() []flushedBlock {
	m.flush()
	return m.out
}
