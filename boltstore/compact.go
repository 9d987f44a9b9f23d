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
// topics, or a transaction of at most relocateBytes.
const (
	relocateBytes     = 1 << 20
	surveyTopics      = 256
	gcBackoff         = 10 * time.Second // after a pass that could do nothing more
	gcBackoffWhenFull = time.Second      // the same while appends are refused
)

// gcPass is one pass under way.
type gcPass struct {
	byKey      map[uint64]*topic
	keys       []uint64         // topics that the present stage has still to look at
	live       map[uint64]int64 // bytes by volume that some cursor wants, at most
	relocation *relocation
	inPlace    bool // the last stage
	freed      bool
	upTo       uint64 // of a stopped store: files up to it are looked at, 0 for a running one
}

// reclaimer frees the space of deleted ledgers and, when space is short, of acknowledged entries.
type reclaimer struct {
	store *Store

	purging  bool
	pass     *gcPass         // nil when none is under way
	stuck    map[uint64]bool // volumes that cannot be moved
	nextPass time.Time
	backoff  time.Duration
}

// spaceIsShort reports whether files take so much that space has to be won back.
func (r *reclaimer) spaceIsShort() bool {
	files := r.store.table.files.diskBytes()
	limit := min(r.store.opts.FileLimit-r.store.opts.journalReserve(), files+r.store.allocator.growthLimit())
	return files-r.store.allocator.space.tail()-r.store.allocator.space.free > limit/4*3
}

// step does one step and reports whether it did.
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
		r.store.logger().Warn("winning back space failed", "error", err)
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

// expedite brings the next pass on, because appends find no space.
func (r *reclaimer) expedite() {
	if soon := time.Now().Add(min(gcBackoffWhenFull, r.backoff)); soon.Before(r.nextPass) {
		r.nextPass = soon
	}
}

// advance does a step of the present stage; more is false at the end of the pass.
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
	c.byKey = make(map[uint64]*topic, len(r.store.table.topics))
	for _, t := range r.store.table.topics {
		c.byKey[t.number] = t
	}
	c.keys = slices.Sorted(maps.Keys(c.byKey))
}

// nextTopic is the next topic that still exists, or nil at the end.
func (r *reclaimer) nextTopic(c *gcPass) *topic {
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
func (r *reclaimer) survey(c *gcPass, t *topic) error {
	ledgers, states, err := r.ledgersAndCursors(t)
	if errors.Is(err, edge.ErrCorrupt) || errors.Is(err, edge.ErrClosed) {
		return nil
	}
	if err != nil {
		return err
	}
	w := newLiveSet(states)
	for _, p := range append(ledgers, t.meta.open) {
		if (p.file != r.store.main.number || c.upTo > 0) && p.info.Entries() > 0 {
			c.live[p.file] += p.info.Bytes * w.liveEntries(p.info) / p.info.Entries()
		}
	}
	return nil
}

// chooseVolume ends the survey: with the volume to move, or else with thinning.
func (r *reclaimer) chooseVolume(c *gcPass) {
	var best *volumeMeta
	for _, v := range r.store.volumes {
		f := r.store.table.files.get(v.number)
		if f == nil || r.stuck[v.number] || !c.worthRelocating(v.number, c.live[v.number], f.size.Load()) {
			continue
		}
		if best == nil || c.live[v.number] < c.live[best.number] {
			best = v
		}
	}
	r.startStage(c)
	pressed := c.upTo == 0
	if best == nil || pressed && r.store.allocator.space.available()-r.store.allocator.space.reserve < c.live[best.number]+c.live[best.number]/4 {
		c.inPlace = pressed
		return
	}
	c.relocation = &relocation{volume: best.number}
}

// worthRelocating reports whether a volume with so much that lives is worth a move.
func (c *gcPass) worthRelocating(number uint64, live, size int64) bool {
	if c.upTo > 0 {
		return number <= c.upTo && live+live/8 <= size/8*7
	}
	return live <= size/2
}

// ledgersAndCursors reads a topic's closed ledgers and, unless all of it has to stay, its cursors.
func (r *reclaimer) ledgersAndCursors(t *topic) (ledgers []ledgerMeta, states []edge.CursorState, err error) {
	err = r.store.table.viewTopic(t, func(b *bbolt.Bucket) error {
		ledgers, _, err = readLedgers(b, t.number)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	if r.store.retainsAcked(t.name) {
		return ledgers, nil, nil
	}
	err = r.store.table.eachCursor(t, func(_ string, c edge.CursorState, err error) {
		if err != nil {
			c = edge.CursorState{} // wants everything
		}
		states = append(states, c)
	})
	return ledgers, states, err
}
