package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/edge"
)

// openOp opens a topic's ledger, in line behind what may still be on its way to it.
type openOp struct {
	store    *Store
	name     edge.TopicName
	reserved []string
	opened   *topicLog
	done     chan error // capacity 1
}

// openBytes counts for a topic's opening in its group, as if it were created: a group
// then holds so many that its transaction stays small.
const openBytes = 4 * boltfile.PageSize

// OpenLog implements edge.Store. It waits for its place in line.
func (s *Store) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	op := &openOp{store: s, name: name, reserved: reserved, done: make(chan error, 1)}
	s.queue.put(op)
	if err := <-op.done; err != nil {
		return nil, fmt.Errorf("open ledger %s: %w", name, err)
	}
	return op.opened, nil
}

func (op *openOp) log() *topicLog { return nil }

func (op *openOp) size() int { return openBytes }

func (op *openOp) finish(err error) { op.done <- err }

func (op *openOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return nil
}

func (op *openOp) apply(g *commitBatch) error {
	t := g.find(op.name)
	if t == nil {
		return g.create(op)
	}
	if t.QuarantineErr != nil {
		g.reject(op, t.QuarantineErr)
		return nil
	}
	if g.store.isOpen(t) {
		g.reject(op, edge.ErrExists)
		return nil
	}
	log, err := g.loadLog(t)
	if err != nil {
		g.reject(op, err)
		return nil
	}
	op.opened = log
	g.registerLog(t, log)
	return nil
}

// reject gives one operation an error of its own while the group goes on.
func (g *commitBatch) reject(op operation, err error) {
	for i := range g.ops {
		if g.ops[i] == op {
			g.errs[i] = err
		}
	}
}

// find looks a topic up, with what the group has created and deleted.
func (g *commitBatch) find(name edge.TopicName) *index.Topic {
	if t, ok := g.created[name]; ok {
		return t
	}
	return g.store.table.Topics[name]
}

// create makes a topic with its bucket, its first ledger and the reserved cursors.
func (g *commitBatch) create(op *openOp) error {
	s := g.store
	id, err := s.ids.Next()
	if err != nil {
		return err
	}
	t := &index.Topic{Number: s.nextTopic, Name: op.name}
	s.nextTopic++
	if format.TopicBucket(g.tx, t.Number) != nil {
		return fmt.Errorf("topic number %d is in use: %w", t.Number, edge.ErrCorrupt)
	}
	if _, err := format.MakeTopicBucket(g.tx, t.Number); err != nil {
		return err
	}
	w := g.delta(t)
	w.meta.Incarnation = identity.NewIncarnation()
	w.meta.Open = format.LedgerMeta{Info: edge.LedgerInfo{Ledger: id, Last: -1, Created: g.now}}
	log := s.newLog(t, nil, &w.meta)
	w.log, op.opened = log, log
	g.created[op.name] = t
	g.registerLog(t, log)
	for _, name := range op.reserved {
		state := edge.CursorState{MarkDelete: w.meta.Open.Info.Start()}
		if err := g.writeCursor(cursorWrite{log: log, name: name, state: &state}); err != nil {
			return err
		}
	}
	return nil
}

// registerLog makes led the open one of a topic, and takes it back if the group fails.
func (g *commitBatch) registerLog(t *index.Topic, log *topicLog) {
	s := g.store
	s.table.Mu.Lock()
	s.logs[t] = log
	s.table.Mu.Unlock()
	if w := g.byTopic[t]; w != nil {
		w.log = log
	}
	g.onFailure = append(g.onFailure, func() {
		log.closed = true
		s.table.Mu.Lock()
		delete(s.logs, t)
		s.table.Mu.Unlock()
	})
}

// loadLog reads what an open ledger keeps in memory: its closed ledgers and where its
// cursors stand.
func (g *commitBatch) loadLog(t *index.Topic) (*topicLog, error) {
	meta := &t.Meta
	if w := g.byTopic[t]; w != nil {
		meta = &w.meta
	}
	b, err := g.bucket(t)
	if err != nil {
		return nil, err
	}
	if err := g.writeDirtyState(t); err != nil {
		return nil, err
	}
	closed, _, err := format.ReadLedgers(b, t.Number)
	if err != nil {
		return nil, err
	}
	if len(closed) < meta.ClosedLedgers && g.store.serving {
		g.store.lostMetadata(t, "ledger list, which the next start rebuilds")
	}
	log := g.store.newLog(t, closed, meta)
	log.marks, err = loadMarks(b, t.Number, log.CurrentView())
	return log, err
}

// loadLog is like load, but writes nothing. Only the committer may call it.
func (s *Store) loadLog(t *index.Topic) (*topicLog, error) {
	closed, err := s.table.ClosedLedgers(t)
	if err != nil {
		return nil, err
	}
	log := s.newLog(t, closed, &t.Meta)
	err = s.table.EachCursor(t, func(name string, c edge.CursorState, err error) {
		i, _ := format.FindCursorMark(log.marks, name)
		log.marks = slices.Insert(log.marks, i, format.CursorMark{Name: name, MarkDelete: log.CurrentView().UsableCursor(c, err).MarkDelete})
	})
	return log, err
}

// openReadOnly completes op without a commit, after its group has failed with cause. An
// existing topic stays readable while the storage device refuses writes.
func (op *openOp) openReadOnly(cause error) error {
	s := op.store
	t := s.table.Topics[op.name]
	if t == nil || t.QuarantineErr != nil || s.isOpen(t) {
		return cause
	}
	log, err := s.loadLog(t)
	if err != nil {
		return errors.Join(cause, err)
	}
	s.table.Mu.Lock()
	defer s.table.Mu.Unlock()
	op.opened, s.logs[t] = log, log
	return nil
}

// closeOp lets an open ledger go, behind its last dirty cursors.
type closeOp struct {
	topicLog *topicLog
	done     func(error)
}

// Close implements edge.Log.
func (l *topicLog) Close(done func(error)) { l.store.queue.put(&closeOp{l, done}) }

func (op *closeOp) log() *topicLog { return op.topicLog }

func (op *closeOp) size() int { return 0 }

func (op *closeOp) apply(*commitBatch) error { return nil }

func (op *closeOp) prepare(g *commitBatch) error {
	op.topicLog.closed = true
	return nil
}

func (op *closeOp) finish(err error) {
	op.topicLog.unregister()
	callDone(op.done, err)
}

// unregister forgets a closed ledger, so that its topic can be opened again.
func (l *topicLog) unregister() {
	s := l.store
	s.table.Mu.Lock()
	defer s.table.Mu.Unlock()
	if s.logs[l.Topic] == l {
		delete(s.logs, l.Topic)
	}
}

// deleteOp removes a topic.
type deleteOp struct {
	store *Store
	name  edge.TopicName
	done  func(error)
}

// DeleteLog implements edge.Store.
func (s *Store) DeleteLog(name edge.TopicName, done func(error)) {
	s.queue.put(&deleteOp{s, name, done})
}

func (op *deleteOp) log() *topicLog { return nil }

func (op *deleteOp) size() int { return boltfile.PageSize }

func (op *deleteOp) finish(err error) { callDone(op.done, err) }

func (op *deleteOp) prepare(g *commitBatch) error {
	if l := g.store.logs[g.store.table.Topics[op.name]]; l != nil {
		l.closed = true
	}
	g.needsCommit = true
	return nil
}

func (op *deleteOp) apply(g *commitBatch) error {
	t := g.find(op.name)
	if t == nil {
		return nil
	}
	w := g.delta(t)
	w.deleted = true
	g.created[op.name] = nil
	ledgers, err := g.allLedgers(w)
	if err != nil {
		return err
	}
	for _, p := range ledgers {
		if err := g.removeFromVolume(&p); err != nil {
			return err
		}
	}
	if err := format.DeleteKey(g.tx.Bucket(format.BucketTopicMeta), format.NumberKey(t.Number)); err != nil {
		return err
	}
	if t.QuarantineErr == nil { // without this, recovery could restore the topic
		if err := format.DeleteKey(format.TopicBucket(g.tx, t.Number), format.KeyTopicMeta); err != nil {
			return err
		}
	}
	return g.markDeleted(format.NumberKey(t.Number))
}

// allLedgers lists a topic's ledgers with the open one. A damaged topic's are not
// known: its volumes then keep a count that is too high, and stay.
func (g *commitBatch) allLedgers(w *topicDelta) ([]format.LedgerMeta, error) {
	if w.topic.QuarantineErr != nil {
		return nil, nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return nil, err
	}
	ledgers, _, err := format.ReadLedgers(b, w.topic.Number)
	return append(ledgers, w.meta.Open), err
}

// isOpen reports whether t has a log that has not been closed. Only the committer may call it.
func (s *Store) isOpen(t *index.Topic) bool {
	l := s.logs[t]
	return l != nil && !l.closed
}
