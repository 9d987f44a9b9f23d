package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/memory"
)

// mover is a volume being moved into the main file.
type mover struct {
	volume uint64
	topic  *topic
	id     int64 // ledger under way, 0 for none
	after  int64 // entries before it have been copied
	into   uint64
	live   *wanted
	dead   amount // acknowledged chunks before after, which were not copied
}

// moveStep does one step of moving a volume; more is false at its end.
func (r *reclaimer) moveStep(c *compaction) (more bool, err error) {
	m := c.move
	for range surveyTopics {
		if m.id != 0 {
			return true, r.moveChunks(m)
		}
		if m.topic == nil {
			if m.topic = r.nextOf(c); m.topic == nil {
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
func (r *reclaimer) pickLedger(m *mover) error {
	t := m.topic
	if t.rec.open.file == m.volume && t.rec.open.span.Entries() > 0 {
		return r.rollAway(t)
	}
	places, states, err := r.topicPlaces(t)
	if err != nil {
		return err
	}
	for _, p := range places {
		if p.file == m.volume {
			m.id, m.after, m.live, m.into = p.span.Ledger, 0, newWanted(states), r.store.main.number
			m.dead = amount{}
			return nil
		}
	}
	m.topic = nil
	return nil
}

// rollAway closes a topic's open ledger because of the file that it lies in.
func (r *reclaimer) rollAway(t *topic) error {
	return r.store.committer.change(func(g *group) error {
		w, err := g.touchAny(t)
		if err != nil {
			return err
		}
		return g.roll(w)
	})
}

// change makes one transaction of the committer's own.
func (c *committer) change(apply func(g *group) error) error {
	g := c.newGroup(nil, nil)
	if err := g.begin(); err != nil {
		return err
	}
	err := protectIn(g.tx, func() error {
		if err := apply(g); err != nil {
			return err
		}
		return g.apply()
	})
	if err != nil || !g.changed {
		return joinRollback(c.store.table.medium.weigh(err), g.tx)
	}
	if err := c.commit(g.tx); err != nil {
		return err
	}
	g.publish()
	return nil
}

// touchAny is touch for a topic that may not be open: it is then given what an open
// one has in memory for the length of the group. What the journal knows of it is saved,
// or would be saved later over what the group does.
func (g *group) touchAny(t *topic) (*touch, error) {
	w := g.touch(t)
	if err := g.saveTopic(t); err != nil {
		return nil, err
	}
	if w.led == nil {
		led, err := g.load(t)
		if err != nil {
			return nil, err
		}
		w.led = led
	}
	return w, nil
}

// moveChunks copies some chunks of the ledger under way into the main file. With the
// last of them the topic's list names the main file as the ledger's place.
func (r *reclaimer) moveChunks(m *mover) error {
	chunks, next, dead, done, err := r.readChunks(m)
	if err != nil {
		return err
	}
	size := 0
	for _, c := range chunks {
		size += len(c.value) + pageSize
	}
	if err := r.store.allocator.makeRoom(int64(size), 1); err != nil {
		return err
	}
	if m.into != r.store.main.number {
		m.id = 0 // its file turned over: again, into the new one
		return nil
	}
	err = r.store.committer.change(func(g *group) error {
		b, err := g.bucket(m.topic)
		if err != nil {
			return err
		}
		if getValue(b.Bucket(bucketLedgers), ledgerKey(m.id)) == nil {
			done = true // trimmed meanwhile
			return nil
		}
		if err := putChunks(b, m.id, chunks); err != nil {
			return err
		}
		g.changed = true
		if done {
			return errors.Join(addReclaimed(b, m.topic.key, m.id, m.dead.plus(dead)), g.relocate(m.topic, m.id))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("move ledger %d: %w", m.id, err)
	}
	if done {
		m.id = 0
	} else {
		m.after, m.dead = next, m.dead.plus(dead)
	}
	return nil
}

type storedChunk struct {
	first, last int64
	value       []byte
}

// readChunks copies the next chunks that a cursor still needs out of the volume. It returns
// the entry to continue at, and the acknowledged chunks that it skipped on the way.
func (r *reclaimer) readChunks(m *mover) (chunks []storedChunk, next int64, dead amount, done bool, err error) {
	size := 0
	rest := wholeLedger(m.id)
	rest.First.Entry = m.after
	err = r.store.table.viewLedger(m.topic, m.volume, m.id, func(src chunkSource) error {
		return eachChunk(src, rest, func(c *chunk, _ edge.Range) error {
			switch {
			case m.live.dead(c):
				dead = dead.plus(c.amount())
				return nil
			case size > 0 && size+c.value.size() > moveBytes:
				next = c.first
				return errStop
			}
			v, err := c.value.read(nil, 0, c.value.size())
			if err != nil {
				return err
			}
			if _, borrowed := c.value.(mapped); borrowed || len(v) <= memory.Large {
				v = slices.Clone(v) // a large value that was read has a buffer of its own already
			}
			chunks = append(chunks, storedChunk{c.first, c.last(), v})
			size += len(v)
			return nil
		})
	})
	switch {
	case errors.Is(err, errStop):
		return chunks, next, dead, false, nil
	case errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrClosed):
		r.store.logger().Warn("part of a ledger cannot be moved and is lost", "ledger", m.id, "error", err)
		err = nil
	}
	return chunks, 0, dead, true, err
}

func putChunks(topic *bbolt.Bucket, id int64, chunks []storedChunk) error {
	led, err := ensureBucket(topic, bucketBlocks, ledgerKey(id))
	if err != nil {
		return err
	}
	led.FillPercent = appendFill
	for _, c := range chunks {
		b, err := ensureBucket(led, number(uint64(c.first)))
		if err != nil {
			return err
		}
		b.FillPercent = appendFill
		memory.MakeRoom(len(c.value)) // the commit copies it into pages
		if err := b.Put(keyValue, c.value); err != nil {
			return err
		}
	}
	return nil
}

// relocate notes that a closed ledger lies in the main file now.
func (g *group) relocate(t *topic, id int64) error {
	w, err := g.touchAny(t)
	if err != nil {
		return err
	}
	list := w.closedPlaces()
	for i := range list {
		p := &list[i]
		if p.span.Ledger != id {
			continue
		}
		if err := g.leaveVolume(p); err != nil {
			return err
		}
		p.file = g.store.main.number
		b, err := g.bucket(t)
		if err != nil {
			return err
		}
		if err := putPlace(b, t.key, p); err != nil {
			return err
		}
	}
	w.setClosed(list)
	return nil
}
