package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/memory"
)

// relocation is a volume being moved into the main file.
type relocation struct {
	volume    uint64
	topic     *topic
	ledger    int64 // ledger under way, 0 for none
	nextEntry int64 // entries before it have been copied
	target    uint64
	live      *liveSet
	dead      count // acknowledged chunks before after, which were not copied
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
	if t.meta.open.file == m.volume && t.meta.open.info.Entries() > 0 {
		return r.forceRoll(t)
	}
	ledgers, states, err := r.ledgersAndCursors(t)
	if err != nil {
		return err
	}
	for _, p := range ledgers {
		if p.file == m.volume {
			m.ledger, m.nextEntry, m.live, m.target = p.info.Ledger, 0, newLiveSet(states), r.store.main.number
			m.dead = count{}
			return nil
		}
	}
	m.topic = nil
	return nil
}

// forceRoll closes a topic's open ledger because of the file that it lies in.
func (r *reclaimer) forceRoll(t *topic) error {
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
	err := catchTxFaults(g.tx, func() error {
		if err := apply(g); err != nil {
			return err
		}
		return g.apply()
	})
	if err != nil || !g.changed {
		return joinRollback(c.store.table.retrier.classify(err), g.tx)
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
func (g *commitBatch) loadDelta(t *topic) (*topicDelta, error) {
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
		size += len(c.value) + pageSize
	}
	if err := r.store.allocator.reserve(int64(size), 1); err != nil {
		return err
	}
	if m.target != r.store.main.number {
		m.ledger = 0 // its file turned over: again, into the new one
		return nil
	}
	err = r.store.committer.update(func(g *commitBatch) error {
		b, err := g.bucket(m.topic)
		if err != nil {
			return err
		}
		if getValue(b.Bucket(bucketLedgers), ledgerKey(m.ledger)) == nil {
			done = true // trimmed meanwhile
			return nil
		}
		if err := putBlocks(b, m.ledger, blocks); err != nil {
			return err
		}
		g.changed = true
		if done {
			return errors.Join(addReclaimed(b, m.topic.number, m.ledger, m.dead.plus(dead)), g.relocate(m.topic, m.ledger))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("move ledger %d: %w", m.ledger, err)
	}
	if done {
		m.ledger = 0
	} else {
		m.nextEntry, m.dead = next, m.dead.plus(dead)
	}
	return nil
}

type rawBlock struct {
	first, last int64
	value       []byte
}

// readLiveBlocks copies the next chunks that a cursor still needs out of the volume. It returns
// the entry to continue at, and the acknowledged chunks that it skipped on the way.
func (r *reclaimer) readLiveBlocks(m *relocation) (blocks []rawBlock, next int64, dead count, done bool, err error) {
	size := 0
	rest := wholeLedger(m.ledger)
	rest.First.Entry = m.nextEntry
	err = r.store.table.viewLedger(m.topic, m.volume, m.ledger, func(src blockIter) error {
		return eachBlock(src, rest, func(c *block, _ edge.Range) error {
			switch {
			case m.live.isDead(c):
				dead = dead.plus(c.totals())
				return nil
			case size > 0 && size+c.value.size() > relocateBytes:
				next = c.firstEntry
				return errStop
			}
			v, err := c.value.slice(nil, 0, c.value.size())
			if err != nil {
				return err
			}
			if _, borrowed := c.value.(mmapValue); borrowed || len(v) <= memory.Large {
				v = slices.Clone(v) // a large value that was read has a buffer of its own already
			}
			blocks = append(blocks, rawBlock{c.firstEntry, c.lastEntry(), v})
			size += len(v)
			return nil
		})
	})
	switch {
	case errors.Is(err, errStop):
		return blocks, next, dead, false, nil
	case errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrClosed):
		r.store.logger().Warn("part of a ledger cannot be moved and is lost", "ledger", m.ledger, "error", err)
		err = nil
	}
	return blocks, 0, dead, true, err
}

func putBlocks(topic *bbolt.Bucket, id int64, blocks []rawBlock) error {
	log, err := ensureBucket(topic, bucketBlocks, ledgerKey(id))
	if err != nil {
		return err
	}
	log.FillPercent = appendFill
	for _, c := range blocks {
		b, err := ensureBucket(log, numberKey(uint64(c.first)))
		if err != nil {
			return err
		}
		b.FillPercent = appendFill
		memory.MakeRoom(len(c.value)) // the commit copies it into pages
		if err := putValue(b, keyValue, c.value); err != nil {
			return err
		}
	}
	return nil
}

// relocate notes that a closed ledger lies in the main file now.
func (g *commitBatch) relocate(t *topic, id int64) error {
	w, err := g.loadDelta(t)
	if err != nil {
		return err
	}
	list := w.closedLedgers()
	for i := range list {
		p := &list[i]
		if p.info.Ledger != id {
			continue
		}
		if err := g.removeFromVolume(p); err != nil {
			return err
		}
		p.file = g.store.main.number
		b, err := g.bucket(t)
		if err != nil {
			return err
		}
		if err := putLedger(b, t.number, p); err != nil {
			return err
		}
	}
	w.setClosed(list)
	return nil
}
