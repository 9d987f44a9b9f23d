package boltstore

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/memory"
)

// group is the operations of one transaction and what they make of the topics they
// touch. Until the commit is durable nothing outside the group is changed.
type group struct {
	store *Store
	tx    *bbolt.Tx
	ops   []operation
	errs  []error // why an operation alone was refused

	touched []*touch
	byTopic map[*topic]*touch
	cursors []cursorWrite
	late    []dirtyCursor
	now     int64 // ms since 1970

	appended int   // appends that were admitted
	appends  int   // bytes that these add to files, with overhead
	others   int   // the same of all else
	data     int64 // bytes of entries
	saved    map[*topic]bool
	full     error  // why appends find no space
	enlarged int    // times
	needs    bool   // a transaction is needed
	current  *topic // whose bucket is being worked on
	changed  bool   // and has changed something
	journal  bool   // it goes to the journal, not to the main file

	cursorAt map[cursorID]int          // index in cursors
	created  map[edge.TopicName]*topic // nil for deleted ones
	left     map[uint64]*volume        // volumes as the group leaves them
	after    []func()                  // run once the commit is durable, before anybody is answered
	undo     []func()                  // run when it has failed
}

func (c *committer) newGroup(ops []operation, saves []dirtyCursor) *group {
	return &group{
		store: c.store, ops: ops, errs: make([]error, len(ops)), late: saves,
		journal: len(ops) > 0 && journals(ops[0]) || len(ops) == 0 && len(saves) > 0,
		byTopic: map[*topic]*touch{}, created: map[edge.TopicName]*topic{},
		now: c.store.opts.Clock().UnixMilli(),
	}
}

// run takes the group from line to disk and answers everybody. What goes wrong is
// told to the callers.
func (g *group) run() {
	g.admit()
	err := g.space()
	if err == nil {
		g.settle()
		g.askCursors()
		began := time.Now()
		if err = g.write(); g.appended > 0 && g.store.opts.CommitDelay == 0 {
			g.store.committer.company.committed(g.appended, g.store.queue.inLine(), began, time.Now())
		}
	}
	g.store.committer.dropLargeArena()
	if err != nil {
		g.failed(err)
	}
	for i, op := range g.ops {
		op.finish(g.errs[i])
	}
}

func (g *group) admit() {
	g.late = slices.DeleteFunc(g.late, func(d dirtyCursor) bool { return d.ledger.closed })
	for i, op := range g.ops {
		if g.errs[i] = op.admit(g); g.errs[i] == nil {
			g.weigh(op)
		}
	}
	for _, d := range g.late {
		g.noteSave(d.ledger, d.name, d.state)
	}
}

// weigh counts what an operation adds to the file.
func (g *group) weigh(op operation) {
	if _, ok := op.(*appendOp); ok {
		g.appends += op.size()
		g.appended++
	} else {
		g.others += op.size()
	}
}

// cursorBytes is what a cursor is expected to take with the path to it.
const cursorBytes = 2 * pageSize

// sweepsWhenFull is how many steps of giving pages back a group waits for before its
// appends are refused.
const sweepsWhenFull = 16

// space makes room for the group, or refuses its appends. All else may use the reserve.
func (g *group) space() error {
	if !g.needs && len(g.cursors) == 0 {
		return nil
	}
	if err := g.store.committer.failure(); err != nil {
		return err
	}
	if err := g.store.committer.present(); err != nil {
		return err
	}
	if g.journal {
		if g.full = g.store.checkpointer.journalRoom(g.appends); g.full != nil {
			g.store.reclaimer.hurry()
		}
		return nil
	}
	g.store.allocator.makeTail(int64(g.others))
	return nil
}

// settle decides in order which appends are tried, and what barriers say: behind a
// failed one all fail, up to the next Recover.
func (g *group) settle() {
	for i, op := range g.ops {
		if g.errs[i] != nil {
			continue
		}
		switch op := op.(type) {
		case *appendOp:
			g.errs[i] = op.l.failed
			if g.errs[i] == nil && g.full != nil {
				g.errs[i] = fmt.Errorf("append to %s: %w", op.l.topic.name, g.full)
				op.l.fail(g.full)
			}
		case *barrierOp:
			if op.recover {
				op.l.failed = nil
			}
			g.errs[i] = op.l.failed
		}
	}
}

// fail makes the appends that follow fail too.
func (l *ledger) fail(cause error) {
	l.failed = fmt.Errorf("%w: %w", edge.ErrLogFailed, cause)
}

// failed gives every operation the error of the transaction that it was part of.
func (g *group) failed(cause error) {
	switch {
	case errors.Is(cause, edge.ErrStoreFull):
	case isFull(cause):
		cause = fmt.Errorf("%w: %w", edge.ErrStoreFull, cause)
	default:
		cause = fmt.Errorf("%w: %w", edge.ErrStorage, cause)
	}
	for _, undo := range g.undo {
		undo()
	}
	for i, op := range g.ops {
		if g.errs[i] != nil {
			continue
		}
		switch op := op.(type) {
		case *appendOp:
			g.errs[i] = cause
			op.l.fail(cause)
		case *barrierOp:
			g.errs[i] = op.l.failed
			if op.recover {
				g.errs[i], op.l.failed = nil, nil
			}
		case *openOp:
			g.errs[i] = op.openReadOnly(cause)
		default:
			g.errs[i] = cause
		}
	}
	g.store.queue.putBack(g.late)
}

// write makes the changes and commits them.
func (g *group) write() error {
	if !g.needs && len(g.cursors) == 0 {
		return nil
	}
	if why := g.store.opts.hooks.refuse; why != nil && why.Load() != nil {
		return *why.Load()
	}
	if g.journal {
		return g.journalGroup()
	}
	for {
		err := g.attempt()
		if err == nil || !g.isolate(err) && !g.enlarge(err) {
			return err
		}
	}
}

// enlarge makes the file larger after a transaction that took more than was expected
// of it. It reports whether the group can be tried again.
func (g *group) enlarge(err error) bool {
	p := &g.store.allocator.space
	if !errors.Is(err, errNoPiece) || g.enlarged >= maxEnlarge {
		return false
	}
	g.enlarged++
	size := p.written + max(p.step, int64(g.others))<<g.enlarged
	if err := g.store.allocator.growTo(min(size, g.store.allocator.mainLimit())); err != nil || p.tail() < p.step {
		return false
	}
	g.restart()
	return true
}

// maxEnlarge is how often a group is tried again in a larger file.
const maxEnlarge = 4

func (g *group) attempt() error {
	if err := g.begin(); err != nil {
		return err
	}
	err := g.store.table.medium.weigh(protectIn(g.tx, g.apply))
	if err != nil || !g.changed {
		return joinRollback(err, g.tx)
	}
	g.current = nil
	if err := g.store.committer.commit(g.tx); err != nil {
		return err
	}
	g.publish()
	return nil
}

func (g *group) begin() (err error) {
	g.tx, err = g.store.main.db.Begin(true)
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	return nil
}

// resetArena prepares the buffer for a journal record of about expected bytes.
func (c *committer) resetArena(expected int) {
	if expected > cap(c.arena) {
		memory.MakeRoom(expected)
	}
	c.arena = slices.Grow(c.arena[:0], expected)
}

// dropLargeArena releases an arena that has grown for a large message.
func (c *committer) dropLargeArena() {
	if cap(c.arena) > 2*c.store.opts.GroupBytes {
		c.arena = nil
	}
}

// applyAll lets the operations that were not refused make their changes.
func (g *group) applyAll() error {
	for i, op := range g.ops {
		if g.errs[i] != nil {
			continue
		}
		if err := op.apply(g); err != nil {
			return err
		}
	}
	return nil
}

func (g *group) apply() error {
	if err := g.applyAll(); err != nil {
		return err
	}
	for _, t := range g.touched {
		if err := g.flush(t); err != nil {
			return err
		}
	}
	if err := g.flushVolumes(); err != nil {
		return err
	}
	if g.changed {
		return g.store.committer.writeMeta(g.tx)
	}
	return nil
}

// publish shows the durable state to everybody.
func (g *group) publish() {
	s := g.store
	s.table.topicsMu.Lock()
	for _, t := range g.touched {
		was := s.table.topics[t.topic.name] == t.topic
		s.active += t.activeNow() - b2i(was && t.topic.rec.open.span.Entries() > 0)
		s.live.Add(t.liveNow() - t.topic.rec.live*b2i(was))
		t.topic.rec = t.rec
		g.keep(t)
		if t.tight > 0 {
			s.table.tighten(t.topic, t.tight)
		}
		switch {
		case t.deleted:
			delete(s.table.topics, t.topic.name)
			s.committer.forgetTopic(t.topic)
		case s.table.topics[t.topic.name] != t.topic:
			s.table.topics[t.topic.name] = t.topic
		}
	}
	s.table.topicsMu.Unlock()
	for _, t := range g.touched {
		t.show()
	}
	s.written.Add(g.data)
	for _, fn := range g.after {
		fn()
	}
	if slices.ContainsFunc(g.touched, func(w *touch) bool { return w.deleted }) {
		g.tellDeleted()
	}
}

func b2i(b bool) int64 {
	if b {
		return 1
	}
	return 0
}
