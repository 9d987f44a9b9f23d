package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/gcplan"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
	"wayside/edge/memory"
)

// relocation is a volume being moved into the main file.
type relocation struct {
	volume    uint64
	topic     *index.Topic
	ledger    int64 // ledger under way, 0 for none
	nextEntry int64 // entries before it have been copied
	target    uint64
	live      *gcplan.LiveSet
	dead      format.Amount // acknowledged chunks before after, which were not copied
}

// relocateStep does one step of moving a volume; more is false at its end.
func (r *reclaimer) relocateStep(c *gcPass) (more bool, err error) {
	m := c.relocation
	for range surveyTopics {
		if m.ledger != 0 {
			return true, r.relocateBlocks(m)
		}
		if m.topic == nil {
			if m.topic = r.nextTopic(c); m.topic == nil {
				if r.store.volumes[m.volume] != nil {
					r.stuck[m.volume] = true // its count is off: it stays
				}
				return false, nil
			}
		}
		if err := r.pickLedger(m); err != nil {
			return false, err
		}
	}
	return true, nil
}

// pickLedger finds a ledger of the topic that lies in the volume, or ends the topic.
func (r *reclaimer) pickLedger(m *relocation) error {
	t := m.topic
	if t.Meta.Open.File == m.volume && t.Meta.Open.Info.Entries() > 0 {
		return r.forceRoll(t)
	}
	ledgers, states, err := r.ledgersAndCursors(t)
	if err != nil {
		return err
	}
	for _, p := range ledgers {
		if p.File == m.volume {
			m.ledger, m.nextEntry, m.live, m.target = p.Info.Ledger, 0, gcplan.NewLiveSet(states), r.store.main.Number
			m.dead = format.Amount{}
			return nil
		}
	}
	m.topic = nil
	return nil
}

// forceRoll closes a topic's open ledger because of the file that it lies in.
func (r *reclaimer) forceRoll(t *index.Topic) error {
	return r.store.committer.update(func(g *commitBatch) error {
		w, err := g.loadDelta(t)
		if err != nil {
			return err
		}
		return g.roll(w)
	})
}

// update makes one transaction of the committer's own.
func (c *committer) update(apply func(g *commitBatch) error) error {
	g := c.newBatch(nil, nil)
	if err := g.begin(); err != nil {
		return err
	}
	err := boltfile.CatchTxFaults(g.tx, func() error {
		if err := apply(g); err != nil {
			return err
		}
		return g.apply()
	})
	if err != nil || !g.changed {
		return joinRollback(c.store.table.Retrier.Classify(err), g.tx)
	}
	if err := c.commit(g.tx); err != nil {
		return err
	}
	g.publish()
	return nil
}

// loadDelta is touch for a topic that may not be open: it is then given what an open
// one has in memory for the length of the group. What the journal knows of it is saved,
// or would be saved later over what the group does.
func (g *commitBatch) loadDelta(t *index.Topic) (*topicDelta, error) {
	w := g.delta(t)
	if err := g.writeDirtyState(t); err != nil {
		return nil, err
	}
	if w.log == nil {
		log, err := g.loadLog(t)
		if err != nil {
			return nil, err
		}
		w.log = log
	}
	return w, nil
}

// relocateBlocks copies some chunks of the ledger under way into the main file. With the
// last of them the topic's list names the main file as the ledger's place.
func (r *reclaimer) relocateBlocks(m *relocation) error {
	blocks, next, dead, done, err := r.readLiveBlocks(m)
	if err != nil {
		return err
	}
	size := 0
	for _, c := range blocks {
		size += len(c.Value) + boltfile.PageSize
	}
	if err := r.store.allocator.reserve(int64(size), 1); err != nil {
		return err
	}
	if m.target != r.store.main.Number {
		m.ledger = 0 // its file turned over: again, into the new one
		return nil
	}
	err = r.store.committer.update(func(g *commitBatch) error {
		b, err := g.bucket(m.topic)
		if err != nil {
			return err
		}
		if format.GetValue(b.Bucket(format.BucketLedgers), format.LedgerKey(m.ledger)) == nil {
			done = true // trimmed meanwhile
			return nil
		}
		if err := format.PutBlocks(b, m.ledger, blocks); err != nil {
			return err
		}
		g.changed = true
		if done {
			return errors.Join(format.AddReclaimed(b, m.topic.Number, m.ledger, m.dead.Plus(dead)), g.relocate(m.topic, m.ledger))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("move ledger %d: %w", m.ledger, err)
	}
	if done {
		m.ledger = 0
	} else {
		m.nextEntry, m.dead = next, m.dead.Plus(dead)
	}
	return nil
}

// readLiveBlocks copies the next chunks that a cursor still needs out of the volume. It returns
// the entry to continue at, and the acknowledged chunks that it skipped on the way.
func (r *reclaimer) readLiveBlocks(m *relocation) (blocks []format.RawBlock, next int64, dead format.Amount, done bool, err error) {
	size := 0
	rest := wholeLedger(m.ledger)
	rest.First.Entry = m.nextEntry
	err = r.store.table.ViewLedger(m.topic, m.volume, m.ledger, func(src volume.BlockIter) error {
		return volume.EachBlock(src, rest, func(c *format.Block, _ edge.Range) error {
			switch {
			case m.live.IsDead(c):
				dead = dead.Plus(c.Totals())
				return nil
			case size > 0 && size+c.Value.Size() > relocateBytes:
				next = c.FirstEntry
				return index.ErrStop
			}
			v, err := c.Value.Slice(nil, 0, c.Value.Size())
			if err != nil {
				return err
			}
			if _, borrowed := c.Value.(format.BytesValue); borrowed || len(v) <= memory.Large {
				v = slices.Clone(v) // a large value that was read has a buffer of its own already
			}
			blocks = append(blocks, format.RawBlock{FirstEntry: c.FirstEntry, Value: v})
			size += len(v)
			return nil
		})
	})
	switch {
	case errors.Is(err, index.ErrStop):
		return blocks, next, dead, false, nil
	case errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrClosed):
		r.store.logger().Warn("part of a ledger cannot be moved and is lost", "ledger", m.ledger, "error", err)
		err = nil
	}
	return blocks, 0, dead, true, err
}

// relocate notes that a closed ledger lies in the main file now.
func (g *commitBatch) relocate(t *index.Topic, id int64) error {
	w, err := g.loadDelta(t)
	if err != nil {
		return err
	}
	list := w.closedLedgers()
	for i := range list {
		p := &list[i]
		if p.Info.Ledger != id {
			continue
		}
		if err := g.removeFromVolume(p); err != nil {
			return err
		}
		p.File = g.store.main.Number
		b, err := g.bucket(t)
		if err != nil {
			return err
		}
		if err := format.PutLedger(b, t.Number, p); err != nil {
			return err
		}
	}
	w.setClosed(list)
	return nil
}
