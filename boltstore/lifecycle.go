package boltstore

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// openOp opens a topic's ledger, in line behind what may still be on its way to it.
type openOp struct {
	s        *Store
	name     edge.TopicName
	reserved []string
	led      *ledger
	done     chan error // capacity 1
}

// openBytes counts for a topic's opening in its group, as if it were created: a group
// then holds so many that its transaction stays small.
const openBytes = 4 * pageSize

// OpenLog implements edge.Store. It waits for its place in line.
func (s *Store) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	op := &openOp{s: s, name: name, reserved: reserved, done: make(chan error, 1)}
	s.queue.put(op)
	if err := <-op.done; err != nil {
		return nil, fmt.Errorf("open ledger %s: %w", name, err)
	}
	return op.led, nil
}

func (op *openOp) ledger() *ledger  { return nil }
func (op *openOp) size() int        { return openBytes }
func (op *openOp) finish(err error) { op.done <- err }

func (op *openOp) admit(g *group) error {
	g.needs = true
	return nil
}

func (op *openOp) apply(g *group) error {
	t := g.find(op.name)
	if t == nil {
		return g.create(op)
	}
	if t.bad != nil {
		g.refuse(op, t.bad)
		return nil
	}
	if g.store.isOpen(t) {
		g.refuse(op, edge.ErrExists)
		return nil
	}
	led, err := g.load(t)
	if err != nil {
		g.refuse(op, err)
		return nil
	}
	op.led = led
	g.setLedger(t, led)
	return nil
}

// refuse gives one operation an error of its own while the group goes on.
func (g *group) refuse(op operation, err error) {
	for i := range g.ops {
		if g.ops[i] == op {
			g.errs[i] = err
		}
	}
}

// find looks a topic up, with what the group has created and deleted.
func (g *group) find(name edge.TopicName) *topic {
	if t, ok := g.created[name]; ok {
		return t
	}
	return g.store.table.topics[name]
}

// create makes a topic with its bucket, its first ledger and the reserved cursors.
func (g *group) create(op *openOp) error {
	s := g.store
	id, err := s.ids.next()
	if err != nil {
		return err
	}
	t := &topic{key: s.nextTopic, name: op.name}
	s.nextTopic++
	if topicBucket(g.tx, t.key) != nil {
		return fmt.Errorf("topic number %d is in use: %w", t.key, edge.ErrCorrupt)
	}
	if _, err := makeTopicBucket(g.tx, t.key); err != nil {
		return err
	}
	w := g.touch(t)
	w.rec.birth = newBirth()
	w.rec.open = place{span: edge.LedgerInfo{Ledger: id, Last: -1, Created: g.now}}
	led := s.newLedger(t, nil, &w.rec)
	w.led, op.led = led, led
	g.created[op.name] = t
	g.setLedger(t, led)
	for _, name := range op.reserved {
		state := edge.CursorState{MarkDelete: w.rec.open.span.Start()}
		if err := g.writeCursor(cursorWrite{led: led, name: name, state: &state}); err != nil {
			return err
		}
	}
	return nil
}

// setLedger makes led the open one of a topic, and takes it back if the group fails.
func (g *group) setLedger(t *topic, led *ledger) {
	s := g.store
	s.table.topicsMu.Lock()
	s.logs[t] = led
	s.table.topicsMu.Unlock()
	if w := g.byTopic[t]; w != nil {
		w.led = led
	}
	g.undo = append(g.undo, func() {
		led.closed = true
		s.table.topicsMu.Lock()
		delete(s.logs, t)
		s.table.topicsMu.Unlock()
	})
}

// newBirth is random, so that no disk has had it before, and even: see edge.Restored.
func newBirth() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) &^ 1
}

// load reads what an open ledger keeps in memory: its closed ledgers and where its
// cursors stand.
func (g *group) load(t *topic) (*ledger, error) {
	rec := &t.rec
	if w := g.byTopic[t]; w != nil {
		rec = &w.rec
	}
	b, err := g.bucket(t)
	if err != nil {
		return nil, err
	}
	if err := g.saveTopic(t); err != nil {
		return nil, err
	}
	closed, _, err := readPlaces(b, t.key)
	if err != nil {
		return nil, err
	}
	if len(closed) < rec.closed && g.store.serving {
		g.store.lostMetadata(t, "ledger list, which the next start rebuilds")
	}
	led := g.store.newLedger(t, closed, rec)
	led.marks, err = loadMarks(b, t.key, led.currentView())
	return led, err
}

// loadLedger is like load, but writes nothing. Only the committer may call it.
func (s *Store) loadLedger(t *topic) (*ledger, error) {
	closed, err := s.table.closedPlacesOf(t)
	if err != nil {
		return nil, err
	}
	led := s.newLedger(t, closed, &t.rec)
	err = s.table.eachState(t, func(name string, c edge.CursorState, err error) {
		i, _ := findMark(led.marks, name)
		led.marks = slices.Insert(led.marks, i, mark{name: name, at: led.currentView().mend(c, err).MarkDelete})
	})
	return led, err
}

// closedPlacesOf lists the closed ledgers of t, including those that only the journal knows.
func (tb *table) closedPlacesOf(t *topic) (closed []place, err error) {
	err = tb.viewTopic(t, func(b *bbolt.Bucket) error {
		closed, _, err = readPlaces(b, t.key)
		return err
	})
	return tb.appendUnsavedPlaces(closed, t), err
}

// appendUnsavedPlaces appends the closed ledgers of t that only the journal knows.
func (tb *table) appendUnsavedPlaces(closed []place, t *topic) []place {
	if u := tb.unsaved[t]; u != nil {
		for _, p := range u.closed {
			if t.rec.floor.Less(p.span.End()) {
				closed = append(closed, p)
			}
		}
	}
	return closed
}

// openReadOnly completes op without a commit, after its group has failed with cause. An
// existing topic stays readable while the storage device refuses writes.
func (op *openOp) openReadOnly(cause error) error {
	s := op.s
	t := s.table.topics[op.name]
	if t == nil || t.bad != nil || s.isOpen(t) {
		return cause
	}
	led, err := s.loadLedger(t)
	if err != nil {
		return errors.Join(cause, err)
	}
	s.table.topicsMu.Lock()
	defer s.table.topicsMu.Unlock()
	op.led, s.logs[t] = led, led
	return nil
}

// closeOp lets an open ledger go, behind its last dirty cursors.
type closeOp struct {
	l    *ledger
	done func(error)
}

// Close implements edge.Log.
func (l *ledger) Close(done func(error)) { l.store.queue.put(&closeOp{l, done}) }

func (op *closeOp) ledger() *ledger    { return op.l }
func (op *closeOp) size() int          { return 0 }
func (op *closeOp) apply(*group) error { return nil }

func (op *closeOp) admit(g *group) error {
	op.l.closed = true
	return nil
}

func (op *closeOp) finish(err error) {
	op.l.shut()
	answer(op.done, err)
}

// shut forgets a closed ledger, so that its topic can be opened again.
func (l *ledger) shut() {
	s := l.store
	s.table.topicsMu.Lock()
	defer s.table.topicsMu.Unlock()
	if s.logs[l.topic] == l {
		delete(s.logs, l.topic)
	}
}

// deleteOp removes a topic.
type deleteOp struct {
	s    *Store
	name edge.TopicName
	done func(error)
}

// DeleteLog implements edge.Store.
func (s *Store) DeleteLog(name edge.TopicName, done func(error)) {
	s.queue.put(&deleteOp{s, name, done})
}

func (op *deleteOp) ledger() *ledger  { return nil }
func (op *deleteOp) size() int        { return pageSize }
func (op *deleteOp) finish(err error) { answer(op.done, err) }

func (op *deleteOp) admit(g *group) error {
	if l := g.store.logs[g.store.table.topics[op.name]]; l != nil {
		l.closed = true
	}
	g.needs = true
	return nil
}

func (op *deleteOp) apply(g *group) error {
	t := g.find(op.name)
	if t == nil {
		return nil
	}
	w := g.touch(t)
	w.deleted = true
	g.created[op.name] = nil
	places, err := g.allPlaces(w)
	if err != nil {
		return err
	}
	for _, p := range places {
		if err := g.leaveVolume(&p); err != nil {
			return err
		}
	}
	if err := g.tx.Bucket(bucketRecords).Delete(number(t.key)); err != nil {
		return err
	}
	if t.bad == nil { // without this, recovery could restore the topic
		if err := topicBucket(g.tx, t.key).Delete(keyRecord); err != nil {
			return err
		}
	}
	return g.bury(number(t.key))
}

// allPlaces lists a topic's ledgers with the open one. A damaged topic's are not
// known: its volumes then keep a count that is too high, and stay.
func (g *group) allPlaces(w *touch) ([]place, error) {
	if w.topic.bad != nil {
		return nil, nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return nil, err
	}
	places, _, err := readPlaces(b, w.topic.key)
	return append(places, w.rec.open), err
}

// isOpen reports whether t has a log that has not been closed. Only the committer may call it.
func (s *Store) isOpen(t *topic) bool {
	l := s.logs[t]
	return l != nil && !l.closed
}
