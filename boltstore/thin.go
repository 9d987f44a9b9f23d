package boltstore

import (
	"cmp"
	"errors"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// liveSet knows which entries of a topic some cursor has not acknowledged.
type liveSet struct {
	states []edge.CursorState
}

// maxCursors bounds the cursors that thinning looks at; a topic with more is left alone.
const maxCursors = 256

func newLiveSet(states []edge.CursorState) *liveSet {
	if len(states) == 0 || len(states) > maxCursors {
		return &liveSet{}
	}
	return &liveSet{states}
}

// isDead reports whether every cursor has acknowledged all entries of a chunk. Without
// a cursor nothing is dead: somebody keeps it for a reason not known here.
func (w *liveSet) isDead(c *block) bool {
	for i := range w.states {
		if !isAcked(&w.states[i], c.ledger, c.firstEntry, c.lastEntry()) {
			return false
		}
	}
	return len(w.states) > 0
}

// isAcked reports whether a state covers a run of entries.
func isAcked(s *edge.CursorState, ledger, first, last int64) bool {
	if !s.MarkDelete.Less(edge.Position{Ledger: ledger, Entry: last}) {
		return true
	}
	if s.MarkDelete.Ledger == ledger {
		first = max(first, s.MarkDelete.Entry+1)
	}
	i, _ := slices.BinarySearchFunc(s.IndividuallyAcked, edge.Position{Ledger: ledger, Entry: first}, func(r edge.EntryRange, p edge.Position) int {
		return edge.Position{Ledger: r.Ledger, Entry: r.Last}.Compare(p)
	})
	return i < len(s.IndividuallyAcked) && s.IndividuallyAcked[i].Ledger == ledger && s.IndividuallyAcked[i].First <= first && last <= s.IndividuallyAcked[i].Last
}

// liveEntries counts, at most, those of a ledger that some cursor wants.
func (w *liveSet) liveEntries(s edge.LedgerInfo) (n int64) {
	if len(w.states) == 0 {
		return s.Entries()
	}
	for i := range w.states {
		n += s.Entries() - ackedEntries(&w.states[i], s)
	}
	return min(n, s.Entries())
}

// ackedEntries counts the entries of a ledger that a state has acknowledged.
func ackedEntries(c *edge.CursorState, s edge.LedgerInfo) (n int64) {
	first := s.First
	switch {
	case c.MarkDelete.Ledger > s.Ledger:
		return s.Entries()
	case c.MarkDelete.Ledger == s.Ledger:
		first = max(first, min(c.MarkDelete.Entry, s.Last)+1)
	}
	n = first - s.First
	i, _ := slices.BinarySearchFunc(c.IndividuallyAcked, s.Ledger, func(r edge.EntryRange, id int64) int { return cmp.Compare(r.Ledger, id) })
	for ; i < len(c.IndividuallyAcked) && c.IndividuallyAcked[i].Ledger == s.Ledger; i++ {
		n += max(0, min(c.IndividuallyAcked[i].Last, s.Last)-max(c.IndividuallyAcked[i].First, first)+1)
	}
	return n
}

// deleteDeadStep deletes dead chunks of a topic's closed ledgers in the main file, up to a
// bound. It reports false when a pass over all topics has ended.
func (r *reclaimer) deleteDeadStep(c *gcPass) (more bool, err error) {
	for range surveyTopics {
		t := r.nextTopic(c)
		if t == nil {
			return false, nil
		}
		if t.meta.closedLedgers == 0 || t.meta.cursors == 0 {
			continue
		}
		found, err := r.deleteDeadBlocks(t)
		if c.freed = c.freed || found; found || err != nil {
			return true, err
		}
	}
	return true, nil
}

// deleteDeadBlocks deletes dead chunks of a topic in one transaction; when the bound is met the
// topic comes up again in the next pass.
func (r *reclaimer) deleteDeadBlocks(t *topic) (found bool, err error) {
	ledgers, states, err := r.ledgersAndCursors(t)
	if err != nil {
		return false, err
	}
	live := newLiveSet(states)
	for _, p := range ledgers {
		if p.file != r.store.main.number || len(live.states) == 0 {
			continue
		}
		keys, dead, err := r.deadBlocks(t, p.info.Ledger, live)
		if err != nil || len(keys) == 0 {
			continue
		}
		return true, r.store.committer.update(func(g *commitBatch) error {
			b, err := g.bucket(t)
			if err != nil {
				return err
			}
			log := lookupBucket(b, bucketBlocks, ledgerKey(p.info.Ledger))
			if log == nil {
				return nil
			}
			g.changed = true
			return errors.Join(deleteBuckets(log, keys), addReclaimed(b, t.number, p.info.Ledger, dead))
		})
	}
	return false, nil
}

// deadBlocks lists at most purgeBlocks dead chunks of a ledger.
func (r *reclaimer) deadBlocks(t *topic, id int64, live *liveSet) (keys [][]byte, dead count, err error) {
	err = r.store.table.viewLedger(t, r.store.main.number, id, func(src blockIter) error {
		for src.seekEntry(0); len(keys) < purgeBlocks; src.next() {
			first, value, ok := src.current()
			if !ok {
				return nil
			}
			if c, err := openBlock(id, first, value); err == nil && live.isDead(&c) {
				keys = append(keys, numberKey(uint64(first)))
				dead = dead.plus(c.totals())
			}
		}
		return nil
	})
	return keys, dead, err
}

func deleteBuckets(b *bbolt.Bucket, keys [][]byte) error {
	for _, k := range keys {
		if err := deleteKey(b, k); err != nil {
			return err
		}
	}
	return nil
}
