package boltstore

import (
	"errors"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/gcplan"
	"wayside/boltstore/internal/index"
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
	byKey      map[uint64]*index.Topic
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
	files := r.store.table.Files.DiskBytes()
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
	c.byKey = make(map[uint64]*index.Topic, len(r.store.table.Topics))
	for _, t := range r.store.table.Topics {
		c.byKey[t.Number] = t
	}
	c.keys = slices.Sorted(maps.Keys(c.byKey))
}

// nextTopic is the next topic that still exists, or nil at the end.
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

// survey adds what a topic has in volumes.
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

// chooseVolume ends the survey: with the volume to move, or else with thinning.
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

// worthRelocating reports whether a volume with so much that lives is worth a move.
func (c *gcPass) worthRelocating(number uint64, live, size int64) bool {
	if c.upTo > 0 {
		return number <= c.upTo && live+live/8 <= size/8*7
	}
	return live <= size/2
}

// ledgersAndCursors reads a topic's closed ledgers and, unless all of it has to stay, its cursors.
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
			c = edge.CursorState{} // wants everything
		}
		states = append(states, c)
	})
	return ledgers, states, err
}
