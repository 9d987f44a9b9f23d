package boltstore

import (
	"errors"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// Space that few messages pin is won back when files take three quarters of what limit
// and disk leave them. A survey of all topics finds the volume with the least data that some
// cursor still wants; its ledgers are moved into the main file, and what nobody wants
// is left behind (move.go). When no volume is worth it, the closed ledgers of the
// main file are thinned (thin.go). All goes in steps between commits: surveyTopics
// topics, or a transaction of at most moveBytes.
const (
	moveBytes    = 1 << 20
	surveyTopics = 256
	compactPause = 10 * time.Second // after a pass that could do nothing more
	compactHurry = time.Second      // the same while appends are refused
)

// compaction is one pass under way.
type compaction struct {
	byKey  map[uint64]*topic
	keys   []uint64         // topics that the present stage has still to look at
	live   map[uint64]int64 // bytes by volume that some cursor wants, at most
	move   *mover
	thin   bool // the last stage
	gained bool
	upTo   uint64 // of a stopped store: files up to it are looked at, 0 for a running one
}

// reclaimer frees the space of deleted ledgers and, when space is short, of acknowledged entries.
type reclaimer struct {
	store *Store

	sweeping     bool
	compaction   *compaction     // nil when none is under way
	stuck        map[uint64]bool // volumes that cannot be moved
	compactAfter time.Time
	compactPause time.Duration
}

// pressed reports whether files take so much that space has to be won back.
func (r *reclaimer) pressed() bool {
	files := r.store.table.shelf.bytes()
	limit := min(r.store.opts.FileLimit-r.store.opts.journalReserve(), files+r.store.allocator.growth())
	return files-r.store.allocator.space.tail()-r.store.allocator.space.free > limit/4*3
}

// compactStep does one step and reports whether it did.
func (r *reclaimer) compactStep() bool {
	c := r.compaction
	if c == nil {
		if time.Now().Before(r.compactAfter) || !r.pressed() {
			return false
		}
		c = &compaction{live: map[uint64]int64{}}
		r.compaction = c
		r.walk(c)
	}
	more, err := r.compact(c)
	if err != nil && !errors.Is(err, edge.ErrStoreFull) {
		r.store.logger().Warn("winning back space failed", "error", err)
	}
	if err != nil || !more {
		r.compaction = nil
		r.compactAfter = time.Now()
		if err != nil || !c.gained {
			r.compactAfter = r.compactAfter.Add(r.compactPause)
		}
	}
	return true
}

// hurry brings the next pass on, because appends find no space.
func (r *reclaimer) hurry() {
	if soon := time.Now().Add(min(compactHurry, r.compactPause)); soon.Before(r.compactAfter) {
		r.compactAfter = soon
	}
}

// compact does a step of the present stage; more is false at the end of the pass.
func (r *reclaimer) compact(c *compaction) (more bool, err error) {
	switch {
	case c.move != nil:
		more, err = r.moveStep(c)
		c.gained = true
		return more, err
	case c.thin:
		return r.thinStep(c)
	}
	for range surveyTopics {
		t := r.nextOf(c)
		if t == nil {
			r.choose(c)
			return c.move != nil || c.thin, nil
		}
		if err := r.survey(c, t); err != nil {
			return false, err
		}
	}
	return true, nil
}

// walk starts a stage at the first topic.
func (r *reclaimer) walk(c *compaction) {
	c.byKey = make(map[uint64]*topic, len(r.store.table.topics))
	for _, t := range r.store.table.topics {
		c.byKey[t.key] = t
	}
	c.keys = slices.Sorted(maps.Keys(c.byKey))
}

// nextOf is the next topic that still exists, or nil at the end.
func (r *reclaimer) nextOf(c *compaction) *topic {
	for len(c.keys) > 0 {
		t := c.byKey[c.keys[0]]
		c.keys = c.keys[1:]
		if r.store.table.topics[t.name] == t {
			return t
		}
	}
	return nil
}

// survey adds what a topic has in volumes.
func (r *reclaimer) survey(c *compaction, t *topic) error {
	places, states, err := r.topicPlaces(t)
	if errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrClosed) {
		return nil
	}
	if err != nil {
		return err
	}
	w := newWanted(states)
	for _, p := range append(places, t.rec.open) {
		if (p.file != r.store.main.number || c.upTo > 0) && p.span.Entries() > 0 {
			c.live[p.file] += p.span.Bytes * w.entries(p.span) / p.span.Entries()
		}
	}
	return nil
}

// choose ends the survey: with the volume to move, or else with thinning.
func (r *reclaimer) choose(c *compaction) {
	var best *volume
	for _, v := range r.store.volumes {
		f := r.store.table.shelf.get(v.number)
		if f == nil || r.stuck[v.number] || !c.worth(v.number, c.live[v.number], f.size.Load()) {
			continue
		}
		if best == nil || c.live[v.number] < c.live[best.number] {
			best = v
		}
	}
	r.walk(c)
	pressed := c.upTo == 0
	if best == nil || pressed && r.store.allocator.space.available()-r.store.allocator.space.reserve < c.live[best.number]+c.live[best.number]/4 {
		c.thin = pressed
		return
	}
	c.move = &mover{volume: best.number}
}

// worth reports whether a volume with so much that lives is worth a move.
func (c *compaction) worth(number uint64, live, size int64) bool {
	if c.upTo > 0 {
		return number <= c.upTo && live+live/8 <= size/8*7
	}
	return live <= size/2
}

// topicPlaces reads a topic's closed ledgers and, unless all of it has to stay, its cursors.
func (r *reclaimer) topicPlaces(t *topic) (places []place, states []edge.CursorState, err error) {
	err = r.store.table.viewTopic(t, func(b *bbolt.Bucket) error {
		places, _, err = readPlaces(b, t.key)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	if r.store.keeps(t.name) {
		return places, nil, nil
	}
	err = r.store.table.eachState(t, func(_ string, c edge.CursorState, err error) {
		if err != nil {
			c = edge.CursorState{} // wants everything
		}
		states = append(states, c)
	})
	return places, states, err
}
