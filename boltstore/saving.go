package boltstore

import (
	"fmt"
	"maps"
	"time"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// checkpoint is one under way.
type checkpoint struct {
	upTo   uint64
	topics []*topic
}

// onJournalAppend counts what a commit brought to the journal.
func (cp *checkpointer) onJournalAppend(at journal.Offset, number uint64, bytes int) {
	if cp.dirtyBytes == 0 {
		cp.dirtySince = time.Now()
	}
	cp.dirtyBytes += int64(bytes)
	cp.store.table.lastLSN[at.Segment] = number
}

// checkpointStep saves some topics. The step after the last of them notes how far the main
// file knows everything.
func (cp *checkpointer) checkpointStep() error {
	if cp.running == nil {
		cp.running = &checkpoint{upTo: cp.store.table.journal.NextLSN() - 1}
		for t := range cp.store.table.dirty {
			cp.running.topics = append(cp.running.topics, t)
		}
		cp.dirtyBytes, cp.dirtyMemory = 0, 0
	}
	v := cp.running
	n := min(len(v.topics), checkpointTopics)
	batch := v.topics[:n]
	last := n == len(v.topics)
	cp.store.allocator.tryReserve(int64(n) * cursorBytes)
	err := cp.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **topic) error {
		for _, *at = range batch {
			if err := g.checkpointTopic(*at); err != nil {
				return err
			}
		}
		*at = nil
		if cp.store.table.dirtyQuarantined() != nil {
			v.upTo = cp.lsn // the next start has to replay what follows
		}
		if !last {
			return nil
		}
		g.changed = true
		return putNumber(g.tx.Bucket(bucketMeta), keyCheckpoint, int64(v.upTo))
	})
	if err != nil {
		cp.running = nil
		cp.dirtyBytes = max(cp.dirtyBytes, 1)
		return fmt.Errorf("save state of topics: %w", err)
	}
	v.topics = v.topics[n:]
	if last {
		cp.lsn, cp.running = v.upTo, nil
		cp.store.committer.payload = nil // so that an idle store does not keep the memory of a burst
	}
	return nil
}

// checkpointTopic brings a topic's record up to date, and all that writeDirtyState does.
func (g *commitBatch) checkpointTopic(t *topic) error {
	if g.store.table.topics[t.name] != t || t.quarantineErr != nil {
		return nil
	}
	w, err := g.loadDelta(t)
	if err == nil && g.store.logs[t] == nil { // nobody has counted its cursors
		w.marks, w.marksChanged = w.log.marks, true
	}
	return err
}

// writeDirtyState writes what the main file does not know of a topic, but for its record and
// its chunks, into a transaction.
func (g *commitBatch) writeDirtyState(t *topic) error {
	s := g.store
	u := s.table.dirty[t]
	if u == nil || g.checkpointed[t] {
		return nil
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	w := g.delta(t)
	for i := range u.closed {
		p := &u.closed[i]
		if !w.meta.lastTrimmed.Less(p.info.End()) {
			continue // trimmed
		}
		if err := putLedger(b, t.number, p); err != nil {
			return err
		}
	}
	if err := g.writeDirtyCursors(t, u); err != nil {
		return err
	}
	if g.checkpointed == nil {
		g.checkpointed = map[*topic]bool{}
	}
	g.checkpointed[t] = true
	if err := g.writeDirtyProducers(w, u); err != nil {
		return err
	}
	g.onCommit = append(g.onCommit, func() {
		s.table.mu.Lock()
		defer s.table.mu.Unlock()
		delete(s.table.dirty, t)
	})
	return nil
}

func (g *commitBatch) writeDirtyCursors(t *topic, u *dirtyState) error {
	b, err := g.bucket(t)
	if err == nil { // reads the topic's page, so that corruption in it is attributed to t
		_, err = ensureBucket(b, bucketCursors)
	}
	if err != nil {
		return err
	}
	for name, value := range u.cursors {
		var state edge.CursorState
		if value == nil {
			err = deleteCursor(b, name)
		} else if state, err = decodeCursor(value); err == nil {
			err = putCursor(b, t.number, name, &state)
		}
		if err != nil {
			return fmt.Errorf("cursor %q of %s: %w", name, t.name, err)
		}
	}
	return nil
}

func (g *commitBatch) writeDirtyProducers(w *topicDelta, u *dirtyState) error {
	if !u.droppedAll && len(u.dropped)+len(u.producers) == 0 {
		return nil
	}
	if u.droppedAll {
		if err := g.dropAllProducers(w); err != nil {
			return err
		}
	}
	b, err := g.subBucket(w.topic, bucketProducers)
	if err == nil {
		err = dropProducers(w, b, maps.Keys(u.dropped))
	}
	if err != nil {
		return err
	}
	for name, q := range u.producers {
		if v := b.Get([]byte(name)); v == nil {
			w.meta.producers++
		} else if old, err := decodeProducer(unkeyCRC(w.topic.number, []byte(name), v)); err == nil {
			q.Highest = max(q.Highest, old.Highest)
		}
		if err := putKeyed(b, w.topic.number, []byte(name), q.encode()); err != nil {
			return fmt.Errorf("sequence of %s: %w", w.topic.name, err)
		}
	}
	if w.meta.producers > edge.MaxSequences {
		return g.evictProducers(w, b)
	}
	return nil
}
