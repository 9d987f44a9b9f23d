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

// fileStep files some of the oldest segment's chunks, or gives the segment back when
// none are left. It reports whether there was something to do.
func (cp *checkpointer) fileStep() (bool, error) {
	segments := cp.store.table.log.Segments()
	if len(segments) < 2 {
		return false, nil
	}
	oldest := segments[0]
	if end, ok := cp.store.table.ends[oldest]; ok && end > cp.settled {
		if t := cp.store.table.unsavedQuarantined(); t != nil {
			return false, cp.store.committer.blockedBy(t)
		}
		return true, cp.saveStep()
	}
	batch := cp.store.table.looseTopics(oldest)
	if i := slices.IndexFunc(batch, func(t *topic) bool { return t.bad != nil }); i >= 0 {
		return false, cp.store.committer.blockedBy(batch[i])
	}
	if len(batch) == 0 {
		if cp.filedAt == cp.store.committer.confirmed {
			if err := cp.store.committer.commitAgain(); err != nil {
				return false, err
			}
		}
		if err := cp.store.table.log.Release(oldest + 1); err != nil || cp.store.table.log.Segments()[0] == oldest {
			return false, err // somebody reads it
		}
		delete(cp.store.table.ends, oldest)
		cp.filing = nil
		return true, nil
	}
	return true, cp.file(batch, oldest)
}

// looseTopics are some topics with loose chunks in segments up to one.
func (tb *table) looseTopics(upTo uint64) (batch []*topic) {
	for t := range tb.loosened {
		if t.loose[0].segment > upTo {
			continue
		}
		if batch = append(batch, t); len(batch) == fileTopics {
			break
		}
	}
	return batch
}

// file moves chunks of some topics that lie in segments up to one into the main file.
func (cp *checkpointer) file(batch []*topic, upTo uint64) error {
	var moves []filing
	bytes := 0
	cp.clearFiling()
	for _, t := range batch {
		f, err := cp.readLoose(t, fileBytes-bytes, func(c *looseChunk) bool { return c.segment <= upTo })
		defer f.release()
		if err != nil {
			return err
		}
		moves = append(moves, f)
		if bytes += f.bytes; bytes >= fileBytes {
			break
		}
	}
	if err := cp.store.allocator.turnOverIfDue(int64(bytes)); err != nil || cp.turning {
		return err
	}
	return cp.fileThese(moves, bytes)
}

func (cp *checkpointer) fileThese(moves []filing, bytes int) error {
	if err := cp.store.allocator.makeRoom(int64(bytes), int64(len(moves))); err != nil {
		return err
	}
	err := cp.store.committer.sparing(func(g *group, at **topic) error {
		for i := range moves {
			if *at = moves[i].t; (*at).bad != nil {
				continue
			}
			if err := g.file(&moves[i]); err != nil {
				return err
			}
		}
		*at = nil
		return nil
	})
	if err != nil {
		return fmt.Errorf("move entries from the journal: %w", err)
	}
	cp.filedAt = cp.store.committer.confirmed
	return nil
}

// clearFiling frees the values of the last transaction for use by the next. Large ones,
// of a large message, are given back.
func (cp *checkpointer) clearFiling() {
	if cp.filing = cp.filing[:0]; cap(cp.filing) == 0 || cap(cp.filing) > 2*cp.store.opts.GroupBytes {
		cp.filing = make([]byte, 0, fileBytes+fileBytes/8)
	}
}

// filing is what of one topic is moved.
type filing struct {
	t      *topic
	n      int // loose chunks that it stands for
	chunks []filedChunk
	bytes  int
	last   edge.Position
	unmaps []func() // see mapLoose
}

// release invalidates the values of the chunks. It is called once, after the transaction.
func (f *filing) release() {
	for _, unmap := range f.unmaps {
		unmap()
	}
}

// mapLoose maps the value of c from the journal until f is released. bbolt copies each value
// into pages on the heap, and two copies of a large message do not fit into the memory limit.
// If it reports false, the caller reads the value instead, which also handles damage.
func (cp *checkpointer) mapLoose(f *filing, c *looseChunk) (value []byte, ok bool) {
	pin := cp.store.table.log.Pin(c.segment)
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

type filedChunk struct {
	ledger int64
	storedChunk
}

// readLoose reads the first loose chunks of a topic that are wanted, about so many bytes,
// and puts small ones together. The caller must release the result, also after an error.
func (cp *checkpointer) readLoose(t *topic, most int, wanted func(*looseChunk) bool) (filing, error) {
	f := filing{t: t}
	m := merger{arena: cp.filing}
	defer func() { cp.filing = m.arena }()
	for i := range t.loose {
		c := &t.loose[i]
		if !wanted(c) || f.n > 0 && f.bytes+int(c.length) > most {
			break
		}
		f.n++
		f.bytes += int(c.length)
		f.last = c.last()
		if !t.rec.floor.Less(c.last()) {
			continue // trimmed
		}
		err := cp.store.table.viewLoose(t.loose[i:i+1], c.ledger, func(src chunkSource) error {
			src.seek(c.first)
			_, value, ok := src.at()
			if !ok {
				return errSettled
			}
			opened, err := openChunk(c.ledger, c.first, value)
			if err != nil {
				return err
			}
			if c.length > memory.Large {
				if value, ok := cp.mapLoose(&f, c); ok {
					m.put(&opened, value)
					return nil
				}
			}
			if c.length >= wholeBytes {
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
	f.chunks = m.end()
	return f, nil
}

// file puts what was read into the transaction. A ledger whose first entries these are
// lies in the main file from now on.
func (g *group) file(f *filing) error {
	t, main := f.t, g.store.main.number
	w, err := g.touchAny(t)
	if err != nil {
		return err
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	for i := range f.chunks {
		c := &f.chunks[i]
		if err := putChunks(b, c.ledger, []storedChunk{c.storedChunk}); err != nil {
			return err
		}
		if err := g.settleIn(w, b, c.ledger, main); err != nil {
			return err
		}
	}
	w.rec.filed = edge.Max(w.rec.filed, f.last.Next())
	w.tight = f.n
	return nil
}

// settleIn notes the file of a ledger that had none.
func (g *group) settleIn(w *touch, b *bbolt.Bucket, ledger int64, main uint64) error {
	if w.rec.open.span.Ledger == ledger {
		if w.rec.open.file == noFile {
			w.rec.open.file = main
		}
		return nil
	}
	list := w.closedPlaces()
	i := slices.IndexFunc(list, func(p place) bool { return p.span.Ledger == ledger })
	if i < 0 || list[i].file != noFile {
		return nil
	}
	list[i].file = main
	w.setClosed(list)
	return putPlace(b, w.topic.key, &list[i])
}

// partial is a topic with a ledger of which a part lies in the main file and another is
// loose, or nil.
func (tb *table) partial() *topic {
	for t := range tb.loosened {
		if first := t.loose[0]; t.rec.filed.Ledger == first.ledger && t.rec.filed.Entry > 0 {
			return t
		}
	}
	return nil
}

// finishStep brings some more of the ledgers in that lie partly in the main file, so that
// it can turn over. It reports false when there are none.
func (cp *checkpointer) finishStep() (bool, error) {
	t := cp.store.table.partial()
	if t == nil {
		cp.turning = false
		return false, nil
	}
	if t.bad != nil {
		return false, cp.store.committer.blockedBy(t)
	}
	if id := t.loose[0].ledger; id == t.rec.open.span.Ledger {
		if err := cp.store.reclaimer.rollAway(t); err != nil {
			return true, err
		}
	}
	return true, cp.fileLedger(t)
}

// fileLedger files chunks of the ledger of a topic's first.
func (cp *checkpointer) fileLedger(t *topic) error {
	cp.clearFiling()
	id := t.loose[0].ledger
	f, err := cp.readLoose(t, fileBytes, func(c *looseChunk) bool { return c.ledger == id })
	defer f.release()
	if err != nil {
		return err
	}
	return cp.fileThese([]filing{f}, f.bytes)
}
