package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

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

// trimOp crosses off closed ledgers that lie before a position.
type trimOp struct {
	topicLog *topicLog
	before   edge.Position
	done     func(error)
}

// Trim implements edge.Log.
func (l *topicLog) Trim(before edge.Position, done func(error)) {
	l.store.queue.put(&trimOp{l, before, done})
}

func (op *trimOp) log() *topicLog { return op.topicLog }

func (op *trimOp) size() int { return boltfile.PageSize }

func (op *trimOp) finish(err error) { callDone(op.done, err) }

func (op *trimOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("trim")
}

// apply takes the ledgers out of the topic's list. Their pages are given back later,
// in small steps.
func (op *trimOp) apply(g *commitBatch) error {
	w := g.byTopic[op.topicLog.Topic]
	if w == nil {
		if v := op.topicLog.CurrentView(); len(v.Locations) == 0 || !v.Ledgers.Closed[0].End().Less(op.before) {
			return nil
		}
		w = g.delta(op.topicLog.Topic)
	}
	list := w.closedLedgers()
	n := 0
	for n < len(list) && list[n].Info.End().Less(op.before) {
		n++
	}
	if n == 0 {
		return nil
	}
	for i := range list[:n] {
		if err := g.dropLedger(w, &list[i]); err != nil {
			return err
		}
	}
	w.meta.LastTrimmed = list[n-1].Info.End()
	w.meta.FlushedTo = edge.Max(w.meta.FlushedTo, w.meta.LastTrimmed.Next())
	for w.flushedRefs = 0; w.flushedRefs < len(w.topic.JournalRefs) && !w.meta.LastTrimmed.Less(w.topic.JournalRefs[w.flushedRefs].Last()); {
		w.flushedRefs++
	}
	w.setClosed(list[n:])
	return nil
}

// dropLedger takes one closed ledger out of a topic's bucket.
func (g *commitBatch) dropLedger(w *topicDelta, p *format.LedgerMeta) error {
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	for _, key := range [][]byte{format.LedgerKey(p.Info.Ledger), format.ReclaimedKey(p.Info.Ledger), format.LostKey(p.Info.Ledger)} {
		if err := format.DeleteKey(b.Bucket(format.BucketLedgers), key); err != nil {
			return err
		}
	}
	id := ledgerID{w.topic.Number, p.Info.Ledger}
	g.onCommit = append(g.onCommit, func() { g.store.loss.trimmed(id) })
	if p.File != g.store.main.Number {
		if err := g.removeFromVolume(p); err != nil {
			return err
		}
		if format.LookupBucket(b, format.BucketBlocks, format.LedgerKey(p.Info.Ledger)) == nil {
			return nil
		} // or else it was on its way out of the volume
	}
	return g.markDeleted(append(format.NumberKey(w.topic.Number), format.LedgerKey(p.Info.Ledger)...))
}

// rollOp closes the open ledger.
type rollOp struct {
	topicLog *topicLog
	done     func(error)
}

// Roll implements edge.Log.
func (l *topicLog) Roll(done func(error)) { l.store.queue.put(&rollOp{l, done}) }

func (op *rollOp) log() *topicLog { return op.topicLog }

func (op *rollOp) size() int { return boltfile.PageSize }

func (op *rollOp) finish(err error) { callDone(op.done, err) }

func (op *rollOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return op.topicLog.checkUsable("roll")
}

func (op *rollOp) apply(g *commitBatch) error {
	w := g.byTopic[op.topicLog.Topic]
	if w == nil {
		if op.topicLog.Topic.Meta.Open.Info.Entries() == 0 {
			return nil
		}
		w = g.delta(op.topicLog.Topic)
	}
	if w.meta.Open.Info.Entries() == 0 {
		return nil
	}
	return g.roll(w)
}

// propertiesOp sets a topic's own small state.
type propertiesOp struct {
	topicLog *topicLog
	value    []byte
	done     func(error)
}

// SetProperties implements edge.Log.
func (l *topicLog) SetProperties(value []byte, done func(error)) {
	l.store.queue.put(&propertiesOp{l, slices.Clone(value), done})
}

func (op *propertiesOp) log() *topicLog { return op.topicLog }

func (op *propertiesOp) size() int { return len(op.value) }

func (op *propertiesOp) finish(err error) { callDone(op.done, err) }

func (op *propertiesOp) prepare(g *commitBatch) error {
	if len(op.value) > edge.MaxProperties {
		return fmt.Errorf("properties of %s, %d bytes: %w", op.topicLog.Topic.Name, len(op.value), edge.ErrBadRequest)
	}
	g.needsCommit = true
	return op.topicLog.checkUsable("set properties")
}

func (op *propertiesOp) apply(g *commitBatch) error {
	g.delta(op.topicLog.Topic)
	b, err := g.subBucket(op.topicLog.Topic, format.BucketProperties)
	if err != nil {
		return err
	}
	if k, _ := b.Cursor().First(); k != nil && string(k) != string(format.KeyValue) { // a corrupt key
		if err := format.DeleteKey(b, k); err != nil {
			return err
		}
	}
	return format.PutKeyed(b, op.topicLog.Topic.Number, format.KeyValue, format.AppendCRC(slices.Clone(op.value)))
}

// Properties implements edge.Log.
func (l *topicLog) Properties() (value []byte, err error) {
	err = l.store.table.ViewTopic(l.Topic, func(b *bbolt.Bucket) error {
		value, err = format.ReadProperties(b, l.Topic.Number)
		return err
	})
	if err = l.store.table.Retrier.Classify(err); errors.Is(err, edge.ErrCorrupt) {
		l.store.lostMetadata(l.Topic, "properties")
	}
	if err != nil {
		return nil, fmt.Errorf("properties of %s: %w", l.Topic.Name, err)
	}
	return value, nil
}

// pingOp belongs to no topic and changes nothing.
type pingOp struct{ done func(error) }

// Pulse writes nothing: done runs when the committer has come to it, which shows that it gets
// on. Its error is edge.ErrClosing, or a failure that only a restart ends.
func (s *Store) Pulse(done func(error)) { s.queue.put(&pingOp{done}) }

func (op *pingOp) log() *topicLog { return nil }

func (op *pingOp) size() int { return 0 }

func (op *pingOp) apply(*commitBatch) error { return nil }

func (op *pingOp) finish(err error) { op.done(err) }

func (op *pingOp) prepare(g *commitBatch) error {
	if g.store.committer.fatal {
		return g.store.committer.failure()
	}
	return nil
}
