package edgetest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"wayside/edge"
)

// A memLog is an open topic of a MemStore.
type memLog struct {
	store  *MemStore
	topic  *memTopic
	failed error // returned by appends until Recover
	closed bool
}

// change queues a change to the topic. apply runs with the store locked.
func (l *memLog) change(done func(error), apply func() error) {
	s := l.store
	s.submit(func() func() {
		switch {
		case l.closed:
			return completion(done, edge.ErrClosed)
		case s.fail != nil:
			return completion(done, s.fail)
		}

		return completion(done, apply())
	}, done)
}

// close makes later calls fail. The store must be locked.
func (l *memLog) close() {
	l.closed = true
	delete(l.store.logs, l.topic.name)
}

// state returns the error for the next operation, if any. The store must be locked.
func (l *memLog) state() error {
	if l.closed {
		return edge.ErrClosed
	}

	return l.failed
}

// Append implements edge.Log.
func (l *memLog) Append(m edge.Message, done func(edge.Entry, error)) {
	s := l.store
	refuse := func(err error) {
		m.Lease.Release()
		done(edge.Entry{}, err)
	}
	s.submitWithin(m.Linger, len(m.Data), func() func() {
		if len(m.Meta.Annotation) > edge.MaxAnnotation {
			return func() { refuse(edge.ErrBadRequest) }
		}

		err := l.state()
		if err == nil && s.fail != nil {
			err = fmt.Errorf("append to %s: %w", l.topic.name, s.fail)
			l.failed = fmt.Errorf("%w: %w", edge.ErrLogFailed, s.fail)
		}

		if err != nil {
			return func() { refuse(err) }
		}

		e := l.topic.append(m, s.disk)

		return func() {
			m.Lease.Release()
			done(e, nil)
		}
	}, refuse)
}

// Barrier implements edge.Log.
func (l *memLog) Barrier(done func(error)) {
	l.store.submit(func() func() {
		l.store.barriers++
		return completion(done, l.state())
	}, done)
}

// Recover implements edge.Log.
func (l *memLog) Recover(done func(error)) {
	l.store.submit(func() func() {
		l.failed = nil
		return completion(done, l.state())
	}, done)
}

// Read implements edge.Log.
func (l *memLog) Read(want []edge.Range, maxEntries, maxBytes int) (edge.ReadResult, error) {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	var result edge.ReadResult
	bytes := 0
	for _, r := range want {
		for p := range l.topic.walk(r, &result.Lost) {
			if len(result.Entries) >= maxEntries || (len(result.Entries) > 0 && bytes >= maxBytes) {
				return result, nil
			}

			e, ok := l.topic.entry(p)
			if !ok {
				result.Lost = addLost(result.Lost, edge.Range{First: p, Last: p})
				result.Damaged = addLost(result.Damaged, edge.Range{First: p, Last: p})
				if !l.topic.counted[p] {
					l.topic.counted[p] = true
					l.store.stats.Damage.Entries++
				}

				continue
			}

			result.Entries = append(result.Entries, e)
			bytes += len(e.Data)
		}
	}

	return result, nil
}

// EntrySize implements edge.Log.
func (l *memLog) EntrySize(p edge.Position) int {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	var lost []edge.Range
	for p := range l.topic.walk(edge.Range{First: p, Last: p}, &lost) {
		e, _ := l.topic.entry(p)
		return len(e.Data)
	}

	return 0
}

// Scan implements edge.Log.
func (l *memLog) Scan(want edge.Range, visit func(edge.Position, edge.EntryMetadata) bool) error {
	l.store.mu.Lock()
	var found []edge.Entry
	for p := range l.topic.walk(want, nil) {
		if e, ok := l.topic.entry(p); ok {
			found = append(found, e)
		}
	}

	l.store.mu.Unlock()

	for _, e := range found {
		if !visit(e.Position, e.Meta) {
			break
		}
	}

	return nil
}

// Find implements edge.Log.
func (l *memLog) Find(from edge.Position, publish int64) (edge.Position, bool, error) {
	found := edge.Position{}
	ok := false
	err := l.Scan(edge.Range{First: from, Last: edge.Latest}, func(p edge.Position, meta edge.EntryMetadata) bool {
		found = p
		ok = meta.PublishTime >= publish
		return !ok
	})
	if !ok {
		return edge.Position{}, false, err
	}

	return found, true, err
}

// Ledgers implements edge.Log.
func (l *memLog) Ledgers() edge.LedgerList {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	return l.topic.ledgerList()
}

// IncarnationID implements edge.Log.
func (l *memLog) IncarnationID() string { return l.topic.incarnation }

// Trim implements edge.Log.
func (l *memLog) Trim(before edge.Position, done func(error)) {
	l.change(done, func() error {
		l.topic.trim(before)
		return nil
	})
}

// TrimBetween implements edge.Log.
func (l *memLog) TrimBetween(after, before edge.Position, done func(error)) {
	l.change(done, func() error {
		open := l.topic.open()
		l.topic.ledgers = slices.DeleteFunc(l.topic.ledgers, func(ledger *memLedger) bool {
			return ledger != open && !ledger.Start().Less(after) && ledger.End().Less(before)
		})

		return nil
	})
}

// Roll implements edge.Log.
func (l *memLog) Roll(done func(error)) {
	l.change(done, func() error {
		l.topic.roll(l.store.disk)
		return nil
	})
}

// Sequences implements edge.Log.
func (l *memLog) Sequences() (map[string]edge.SequenceState, error) {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	return maps.Clone(l.topic.sequences), nil
}

// DropSequences implements edge.Log.
func (l *memLog) DropSequences(names []string, done func(error)) {
	names = slices.Clone(names)
	l.change(done, func() error {
		if names == nil {
			clear(l.topic.sequences)
		}

		for _, name := range names {
			delete(l.topic.sequences, name)
		}

		return nil
	})
}

// Properties implements edge.Log.
func (l *memLog) Properties() ([]byte, error) {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	return slices.Clone(l.topic.properties), nil
}

// SetProperties implements edge.Log.
func (l *memLog) SetProperties(value []byte, done func(error)) {
	value = slices.Clone(value)
	l.change(done, func() error {
		if len(value) > edge.MaxProperties {
			return fmt.Errorf("%w: properties of %d bytes, at most %d",
				edge.ErrBadRequest, len(value), edge.MaxProperties)
		}

		l.topic.properties = value

		return nil
	})
}

// Cursors implements edge.Log.
func (l *memLog) Cursors() (map[string]edge.CursorState, error) {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	states := make(map[string]edge.CursorState, len(l.topic.cursors))
	for name, s := range l.topic.cursors {
		states[name] = s.AdvancedTo(l.topic.floor)
	}

	return states, nil
}

// SaveCursor implements edge.Log.
func (l *memLog) SaveCursor(name string, state func() edge.CursorState, done func(error)) {
	s := l.store
	var delay time.Duration
	if done == nil {
		delay = memSaveInterval
	}

	s.submitWithin(delay, 0, func() func() {
		if l.closed {
			return completion(done, edge.ErrClosed)
		}

		s.dirty[memCursor{l.topic, name}] = state

		return completion(done, s.fail)
	}, done)
}

// DeleteCursor implements edge.Log.
func (l *memLog) DeleteCursor(name string, done func(error)) {
	l.change(done, func() error {
		delete(l.store.dirty, memCursor{l.topic, name})
		delete(l.topic.cursors, name)
		return nil
	})
}

// Close implements edge.Log.
func (l *memLog) Close(done func(error)) {
	l.store.submit(func() func() {
		if l.closed {
			return completion(done, nil)
		}

		l.close()

		return completion(done, l.store.fail)
	}, done)
}
