package boltstore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/gcplan"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
	"wayside/edge/memory"
)

// Garbage collection reclaims space that a few unacknowledged entries pin. A pass starts when the
// files use three quarters of the space that FileLimit and the disk allow.
//
// It surveys all topics to find the volume with the least live data, which is data that some cursor
// has not acknowledged. It then relocates that volume's live blocks to the main file. If no volume
// is worth relocating, it deletes dead blocks from the main file's closed ledgers instead.
//
// Each step runs between commits, and covers surveyTopics topics or one transaction of about
// relocateBytes.
const (
	relocateBytes     = 1 << 20
	surveyTopics      = 256
	gcBackoff         = 10 * time.Second // after a pass that freed nothing
	gcBackoffWhenFull = time.Second      // the same while appends are rejected
)

// gcPass is the state of a garbage collection pass.
type gcPass struct {
	byKey      map[uint64]*index.Topic
	keys       []uint64         // topics that the current stage has yet to visit
	live       map[uint64]int64 // upper bound of the live bytes in each volume
	relocation *relocation
	inPlace    bool // deleting dead blocks from the main file
	freed      bool
	upTo       uint64 // last file to consider in a stopped store, 0 in a running one
}

// reclaimer frees the space of deleted ledgers and, when space is short, of acknowledged entries.
type reclaimer struct {
	store *Store

	purging  bool
	pass     *gcPass         // nil if no pass is in progress
	stuck    map[uint64]bool // volumes that cannot be relocated
	nextPass time.Time
	backoff  time.Duration
}

// spaceIsShort reports whether a garbage collection pass is needed.
func (r *reclaimer) spaceIsShort() bool {
	files := r.store.table.Files.DiskBytes()
	limit := min(r.store.opts.FileLimit-r.store.opts.journalReserve(), files+r.store.allocator.growthLimit())
	return files-r.store.allocator.space.tail()-r.store.allocator.space.free > limit/4*3
}

// step runs one step of garbage collection if one is due, and reports whether it did.
func (r *reclaimer) step() bool {
	c := r.pass
	if c == nil {
		if time.Now().Before(r.nextPass) || !r.spaceIsShort() {
			return false
		}
		c = &gcPass{live: map[uint64]int64{}}
		r.pass = c
		r.startStage(c)
	}
	more, err := r.advance(c)
	if err != nil && !errors.Is(err, edge.ErrStoreFull) {
		r.store.logger().Warn("failed to reclaim space", "error", err)
	}
	if err != nil || !more {
		r.pass = nil
		r.nextPass = time.Now()
		if err != nil || !c.freed {
			r.nextPass = r.nextPass.Add(r.backoff)
		}
	}
	return true
}

// expedite schedules the next pass earlier because appends are being rejected.
func (r *reclaimer) expedite() {
	if soon := time.Now().Add(min(gcBackoffWhenFull, r.backoff)); soon.Before(r.nextPass) {
		r.nextPass = soon
	}
}

// advance runs one step of the current stage. more is false at the end of the pass.
func (r *reclaimer) advance(c *gcPass) (more bool, err error) {
	switch {
	case c.relocation != nil:
		more, err = r.relocateStep(c)
		c.freed = true
		return more, err
	case c.inPlace:
		return r.deleteDeadStep(c)
	}
	for range surveyTopics {
		t := r.nextTopic(c)
		if t == nil {
			r.chooseVolume(c)
			return c.relocation != nil || c.inPlace, nil
		}
		if err := r.survey(c, t); err != nil {
			return false, err
		}
	}
	return true, nil
}

// startStage starts a stage at the first topic.
func (r *reclaimer) startStage(c *gcPass) {
	c.byKey = make(map[uint64]*index.Topic, len(r.store.table.Topics))
	for _, t := range r.store.table.Topics {
		c.byKey[t.Number] = t
	}
	c.keys = slices.Sorted(maps.Keys(c.byKey))
}

// nextTopic returns the stage's next topic that still exists, or nil at the end.
func (r *reclaimer) nextTopic(c *gcPass) *index.Topic {
	for len(c.keys) > 0 {
		t := c.byKey[c.keys[0]]
		c.keys = c.keys[1:]
		if r.store.table.Topics[t.Name] == t {
			return t
		}
	}
	return nil
}

// survey adds the live bytes of t to the totals of its volumes.
func (r *reclaimer) survey(c *gcPass, t *index.Topic) error {
	ledgers, states, err := r.ledgersAndCursors(t)
	if errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrClosed) {
		return nil
	}
	if err != nil {
		return err
	}
	w := gcplan.NewLiveSet(states)
	for _, p := range append(ledgers, t.Meta.Open) {
		if (p.File != r.store.main.Number || c.upTo > 0) && p.Info.Entries() > 0 {
			c.live[p.File] += p.Info.Bytes * w.LiveEntries(p.Info) / p.Info.Entries()
		}
	}
	return nil
}

// chooseVolume ends the survey. It starts a relocation or, failing that, the deletion of dead
// blocks in place.
func (r *reclaimer) chooseVolume(c *gcPass) {
	var best *format.VolumeMeta
	for _, v := range r.store.volumes {
		f := r.store.table.Files.Get(v.Number)
		if f == nil || r.stuck[v.Number] || !c.worthRelocating(v.Number, c.live[v.Number], f.Size.Load()) {
			continue
		}
		if best == nil || c.live[v.Number] < c.live[best.Number] {
			best = v
		}
	}
	r.startStage(c)
	pressed := c.upTo == 0
	if best == nil || pressed && r.store.allocator.space.available()-r.store.allocator.space.reserve < c.live[best.Number]+c.live[best.Number]/4 {
		c.inPlace = pressed
		return
	}
	c.relocation = &relocation{volume: best.Number}
}

// worthRelocating reports whether relocating a volume with the given live bytes and size frees
// enough space.
func (c *gcPass) worthRelocating(number uint64, live, size int64) bool {
	if c.upTo > 0 {
		return number <= c.upTo && live+live/8 <= size/8*7
	}
	return live <= size/2
}

// ledgersAndCursors reads a topic's closed ledgers and, unless it retains acknowledged entries, its
// cursors.
func (r *reclaimer) ledgersAndCursors(t *index.Topic) (ledgers []format.LedgerMeta, states []edge.CursorState, err error) {
	err = r.store.table.ViewTopic(t, func(b *bbolt.Bucket) error {
		ledgers, _, err = format.ReadLedgers(b, t.Number)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	if r.store.retainsAcked(t.Name) {
		return ledgers, nil, nil
	}
	err = r.store.table.EachCursor(t, func(_ string, c edge.CursorState, err error) {
		if err != nil {
			c = edge.CursorState{} // treat every entry as live
		}
		states = append(states, c)
	})
	return ledgers, states, err
}

// relocation is the state of moving a volume's live blocks to the main file.
type relocation struct {
	volume    uint64
	topic     *index.Topic
	ledger    int64 // current ledger, 0 for none
	nextEntry int64 // entries before it have been copied
	target    uint64
	live      *gcplan.LiveSet
	dead      format.Amount // acknowledged blocks before nextEntry, which were not copied
}

// relocateStep runs one step of a relocation. more is false at its end.
func (r *reclaimer) relocateStep(c *gcPass) (more bool, err error) {
	m := c.relocation
	for range surveyTopics {
		if m.ledger != 0 {
			return true, r.relocateBlocks(m)
		}
		if m.topic == nil {
			if m.topic = r.nextTopic(c); m.topic == nil {
				if r.store.volumes[m.volume] != nil {
					r.stuck[m.volume] = true // its ledger count is wrong, so it cannot be deleted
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

// pickLedger selects the current topic's next ledger in the volume, or clears the topic if there is
// none.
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

// forceRoll closes a topic's open ledger so that it can be relocated or its file rotated.
func (r *reclaimer) forceRoll(t *index.Topic) error {
	return r.store.committer.update(func(g *commitBatch) error {
		w, err := g.loadDelta(t)
		if err != nil {
			return err
		}
		return g.roll(w)
	})
}

// relocateBlocks copies some blocks of the current ledger to the main file. The transaction with
// the last blocks also assigns the ledger to the main file.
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
		m.ledger = 0 // the main file was rotated: restart the ledger in the new one
		return nil
	}
	err = r.store.committer.update(func(g *commitBatch) error {
		b, err := g.bucket(m.topic)
		if err != nil {
			return err
		}
		if format.GetValue(b.Bucket(format.BucketLedgers), format.LedgerKey(m.ledger)) == nil {
			done = true // trimmed in the meantime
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
		return fmt.Errorf("relocate ledger %d: %w", m.ledger, err)
	}
	if done {
		m.ledger = 0
	} else {
		m.nextEntry, m.dead = next, m.dead.Plus(dead)
	}
	return nil
}

// readLiveBlocks copies the next live blocks out of the volume. It returns the entry to continue
// at, and the totals of the acknowledged blocks that it skipped.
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
				v = slices.Clone(v) // only a large value that was read has a private buffer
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
		r.store.logger().Warn("part of a ledger cannot be relocated and is lost", "ledger", m.ledger, "error", err)
		err = nil
	}
	return blocks, 0, dead, true, err
}

// relocate assigns a closed ledger to the main file.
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

// deleteDeadStep deletes a bounded number of dead blocks from closed ledgers in the main file. It
// reports false after the last topic.
func (r *reclaimer) deleteDeadStep(c *gcPass) (more bool, err error) {
	for range surveyTopics {
		t := r.nextTopic(c)
		if t == nil {
			return false, nil
		}
		if t.Meta.ClosedLedgers == 0 || t.Meta.Cursors == 0 {
			continue
		}
		found, err := r.deleteDeadBlocks(t)
		if c.freed = c.freed || found; found || err != nil {
			return true, err
		}
	}
	return true, nil
}

// deleteDeadBlocks deletes dead blocks of one ledger of t in one transaction. Any others are left
// for the next pass.
func (r *reclaimer) deleteDeadBlocks(t *index.Topic) (found bool, err error) {
	ledgers, states, err := r.ledgersAndCursors(t)
	if err != nil {
		return false, err
	}
	live := gcplan.NewLiveSet(states)
	for _, p := range ledgers {
		if p.File != r.store.main.Number || len(live.States) == 0 {
			continue
		}
		keys, dead, err := r.deadBlocks(t, p.Info.Ledger, live)
		if err != nil || len(keys) == 0 {
			continue
		}
		return true, r.store.committer.update(func(g *commitBatch) error {
			b, err := g.bucket(t)
			if err != nil {
				return err
			}
			log := format.LookupBucket(b, format.BucketBlocks, format.LedgerKey(p.Info.Ledger))
			if log == nil {
				return nil
			}
			g.changed = true
			return errors.Join(deleteBuckets(log, keys), format.AddReclaimed(b, t.Number, p.Info.Ledger, dead))
		})
	}
	return false, nil
}

// deadBlocks returns the keys of at most purgeBlocks dead blocks of a ledger.
func (r *reclaimer) deadBlocks(t *index.Topic, id int64, live *gcplan.LiveSet) (keys [][]byte, dead format.Amount, err error) {
	err = r.store.table.ViewLedger(t, r.store.main.Number, id, func(src volume.BlockIter) error {
		for src.SeekEntry(0); len(keys) < purgeBlocks; src.Next() {
			first, value, ok := src.Current()
			if !ok {
				return nil
			}
			if c, err := format.OpenBlock(id, first, value); err == nil && live.IsDead(&c) {
				keys = append(keys, format.NumberKey(uint64(first)))
				dead = dead.Plus(c.Totals())
			}
		}
		return nil
	})
	return keys, dead, err
}

func deleteBuckets(b *bbolt.Bucket, keys [][]byte) error {
	for _, k := range keys {
		if err := format.DeleteKey(b, k); err != nil {
			return err
		}
	}
	return nil
}
