package boltstore

import (
	"fmt"
	"maps"
	"time"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/edge"
)

// checkpoint is one under way.
type checkpoint struct {
	upTo   uint64
	topics []*index.Topic
}

// onJournalAppend counts what a commit brought to the journal.
func (cp *checkpointer) onJournalAppend(at journal.Offset, number uint64, bytes int) {
	if cp.dirtyBytes == 0 {
		cp.dirtySince = time.Now()
	}
	cp.dirtyBytes += int64(bytes)
	cp.store.table.LastLSN[at.Segment] = number
}

// checkpointStep saves some topics. The step after the last of them notes how far the main
// file knows everything.
func (cp *checkpointer) checkpointStep() error {
	if cp.running == nil {
		cp.running = &checkpoint{upTo: cp.store.table.Journal.NextLSN() - 1}
		for t := range cp.store.table.Dirty {
			cp.running.topics = append(cp.running.topics, t)
		}
		cp.dirtyBytes, cp.dirtyMemory = 0, 0
	}
	v := cp.running
	n := min(len(v.topics), checkpointTopics)
	batch := v.topics[:n]
	last := n == len(v.topics)
	cp.store.allocator.tryReserve(int64(n) * cursorBytes)
	err := cp.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **index.Topic) error {
		for _, *at = range batch {
			if err := g.checkpointTopic(*at); err != nil {
				return err
			}
		}
		*at = nil
		if cp.store.table.DirtyQuarantined() != nil {
			v.upTo = cp.lsn // the next start has to replay what follows
		}
		if !last {
			return nil
		}
		g.changed = true
		return format.PutNumber(g.tx.Bucket(format.BucketMeta), format.KeyCheckpoint, int64(v.upTo))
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
func (g *commitBatch) checkpointTopic(t *index.Topic) error {
	if g.store.table.Topics[t.Name] != t || t.QuarantineErr != nil {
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
func (g *commitBatch) writeDirtyState(t *index.Topic) error {
	s := g.store
	u := s.table.Dirty[t]
	if u == nil || g.checkpointed[t] {
		return nil
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	w := g.delta(t)
	for i := range u.Closed {
		p := &u.Closed[i]
		if !w.meta.LastTrimmed.Less(p.Info.End()) {
			continue // trimmed
		}
		if err := format.PutLedger(b, t.Number, p); err != nil {
			return err
		}
	}
	if err := g.writeDirtyCursors(t, u); err != nil {
		return err
	}
	if g.checkpointed == nil {
		g.checkpointed = map[*index.Topic]bool{}
	}
	g.checkpointed[t] = true
	if err := g.writeDirtyProducers(w, u); err != nil {
		return err
	}
	g.onCommit = append(g.onCommit, func() {
		s.table.Mu.Lock()
		defer s.table.Mu.Unlock()
		delete(s.table.Dirty, t)
	})
	return nil
}

func (g *commitBatch) writeDirtyCursors(t *index.Topic, u *index.DirtyState) error {
	b, err := g.bucket(t)
	if err == nil { // reads the topic's page, so that corruption in it is attributed to t
		_, err = format.EnsureBucket(b, format.BucketCursors)
	}
	if err != nil {
		return err
	}
	for name, value := range u.Cursors {
		var state edge.CursorState
		if value == nil {
			err = format.DeleteCursor(b, name)
		} else if state, err = format.DecodeCursor(value); err == nil {
			err = format.PutCursor(b, t.Number, name, &state)
		}
		if err != nil {
			return fmt.Errorf("cursor %q of %s: %w", name, t.Name, err)
		}
	}
	return nil
}

func (g *commitBatch) writeDirtyProducers(w *topicDelta, u *index.DirtyState) error {
	if !u.DroppedAll && len(u.Dropped)+len(u.Producers) == 0 {
		return nil
	}
	if u.DroppedAll {
		if err := g.dropAllProducers(w); err != nil {
			return err
		}
	}
	b, err := g.subBucket(w.topic, format.BucketProducers)
	if err == nil {
		err = dropProducers(w, b, maps.Keys(u.Dropped))
	}
	if err != nil {
		return err
	}
	for name, q := range u.Producers {
		if v := b.Get([]byte(name)); v == nil {
			w.meta.Producers++
		} else if old, err := format.DecodeProducer(format.UnkeyCRC(w.topic.Number, []byte(name), v)); err == nil {
			q.Highest = max(q.Highest, old.Highest)
		}
		if err := format.PutKeyed(b, w.topic.Number, []byte(name), q.Encode()); err != nil {
			return fmt.Errorf("sequence of %s: %w", w.topic.Name, err)
		}
	}
	if w.meta.Producers > edge.MaxSequences {
		return g.evictProducers(w, b)
	}
	return nil
}
