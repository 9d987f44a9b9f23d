package boltstore

import (
	"fmt"
	"maps"
	"time"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// saving is one under way.
type saving struct {
	upTo   uint64
	topics []*topic
}

// noteCommit counts what a commit brought to the journal.
func (cp *checkpointer) noteCommit(at journal.Place, number uint64, bytes int) {
	if cp.fresh == 0 {
		cp.since = time.Now()
	}
	cp.fresh += int64(bytes)
	cp.store.table.ends[at.Segment] = number
}

// saveStep saves some topics. The step after the last of them notes how far the main
// file knows everything.
func (cp *checkpointer) saveStep() error {
	if cp.saving == nil {
		cp.saving = &saving{upTo: cp.store.table.log.Next() - 1}
		for t := range cp.store.table.unsaved {
			cp.saving.topics = append(cp.saving.topics, t)
		}
		cp.fresh, cp.freshMemory = 0, 0
	}
	v := cp.saving
	n := min(len(v.topics), saveTopics)
	batch := v.topics[:n]
	last := n == len(v.topics)
	cp.store.allocator.makeTail(int64(n) * cursorBytes)
	err := cp.store.committer.sparing(func(g *group, at **topic) error {
		for _, *at = range batch {
			if err := g.save(*at); err != nil {
				return err
			}
		}
		*at = nil
		if cp.store.table.unsavedQuarantined() != nil {
			v.upTo = cp.settled // the next start has to replay what follows
		}
		if !last {
			return nil
		}
		g.changed = true
		return putNumber(g.tx.Bucket(bucketMeta), metaSettled, int64(v.upTo))
	})
	if err != nil {
		cp.saving = nil
		cp.fresh = max(cp.fresh, 1)
		return fmt.Errorf("save state of topics: %w", err)
	}
	v.topics = v.topics[n:]
	if last {
		cp.settled, cp.saving = v.upTo, nil
		cp.store.committer.arena = nil // so that an idle store does not keep the memory of a burst
	}
	return nil
}

// save brings a topic's record up to date, and all that saveTopic does.
func (g *group) save(t *topic) error {
	if g.store.table.topics[t.name] != t || t.bad != nil {
		return nil
	}
	w, err := g.touchAny(t)
	if err == nil && g.store.logs[t] == nil { // nobody has counted its cursors
		w.marks, w.marked = w.led.marks, true
	}
	return err
}

// saveTopic writes what the main file does not know of a topic, but for its record and
// its chunks, into a transaction.
func (g *group) saveTopic(t *topic) error {
	s := g.store
	u := s.table.unsaved[t]
	if u == nil || g.saved[t] {
		return nil
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	w := g.touch(t)
	for i := range u.closed {
		p := &u.closed[i]
		if !w.rec.floor.Less(p.span.End()) {
			continue // trimmed
		}
		if err := putPlace(b, t.key, p); err != nil {
			return err
		}
	}
	if err := g.saveCursors(t, u); err != nil {
		return err
	}
	if g.saved == nil {
		g.saved = map[*topic]bool{}
	}
	g.saved[t] = true
	if err := g.saveSequences(w, u); err != nil {
		return err
	}
	g.after = append(g.after, func() {
		s.table.topicsMu.Lock()
		defer s.table.topicsMu.Unlock()
		delete(s.table.unsaved, t)
	})
	return nil
}

func (g *group) saveCursors(t *topic, u *unsaved) error {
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
			err = putCursor(b, t.key, name, &state)
		}
		if err != nil {
			return fmt.Errorf("cursor %q of %s: %w", name, t.name, err)
		}
	}
	return nil
}

func (g *group) saveSequences(w *touch, u *unsaved) error {
	if !u.forgotten && len(u.dropped)+len(u.sequences) == 0 {
		return nil
	}
	if u.forgotten {
		if err := g.dropSequences(w); err != nil {
			return err
		}
	}
	b, err := g.sub(w.topic, bucketSequences)
	if err == nil {
		err = dropNames(w, b, maps.Keys(u.dropped))
	}
	if err != nil {
		return err
	}
	for name, q := range u.sequences {
		if v := b.Get([]byte(name)); v == nil {
			w.rec.sequences++
		} else if old, err := decodeSequence(unbind(w.topic.key, []byte(name), v)); err == nil {
			q.Highest = max(q.Highest, old.Highest)
		}
		if err := putBound(b, w.topic.key, []byte(name), q.encode()); err != nil {
			return fmt.Errorf("sequence of %s: %w", w.topic.name, err)
		}
	}
	if w.rec.sequences > edge.MaxSequences {
		return g.evictSequences(w, b)
	}
	return nil
}
