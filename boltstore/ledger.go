package boltstore

import (
	"slices"
	"sync/atomic"

	"wayside/edge"
)

// ledger is an open topic; it implements edge.Log.
type ledger struct {
	reader
	store *Store

	// Guarded by the queue's lock.
	dirty   map[string]func() edge.CursorState
	deletes map[string]uint64 // order numbers of deletions in line
	late    bool              // is in the queue's list of late ledgers
	heavy   bool              // its cursors are too large to ride with every commit

	// The committer's.
	marks  []mark // mark-delete of every cursor, by name
	failed error  // why appends are refused up to Recover
	closed bool
}

// view is what readers see of a ledger: durable entries only. It is immutable and
// replaced when a commit is durable.
type view struct {
	spans edge.LedgerList
	where []where // of the closed ledgers, as in spans.Closed
	open  where
	floor edge.Position // last position that was trimmed
	filed edge.Position // entries before it lie in the files, the others in the journal
	loose []looseChunk
}

// place is closed ledger i.
func (v *view) place(i int) place { return place{v.spans.Closed[i], v.where[i]} }

// mark is where a cursor stands durably.
type mark struct {
	name  string
	at    edge.Position
	large bool // its state is too large to be written with every commit
}

// Ledgers implements edge.Log.
func (l *reader) Ledgers() edge.LedgerList { return l.view.Load().spans }

// IncarnationID implements edge.Log.
func (l *ledger) IncarnationID() string {
	l.store.table.topicsMu.RLock()
	defer l.store.table.topicsMu.RUnlock()
	return l.topic.rec.birthID()
}

// setView builds the view for a list of closed ledgers and the record.
func (l *reader) setView(closed []place, rec *record) {
	v := &view{
		spans: edge.LedgerList{Closed: make([]edge.LedgerInfo, len(closed)), Open: rec.open.span},
		where: make([]where, len(closed)), open: rec.open.where, floor: rec.floor,
		filed: rec.filed, loose: l.topic.loose,
	}
	for i := range closed {
		v.spans.Closed[i], v.where[i] = closed[i].span, closed[i].where
	}
	l.view.Store(v)
}

// advanceView replaces what appending changes.
func (l *reader) advanceView(rec *record) {
	v := *l.view.Load()
	v.spans.Open, v.open = rec.open.span, rec.open.where
	v.filed, v.loose = rec.filed, l.topic.loose
	l.view.Store(&v)
}

func findMark(marks []mark, name string) (int, bool) {
	return slices.BinarySearchFunc(marks, name, func(m mark, name string) int {
		switch {
		case m.name < name:
			return -1
		case m.name > name:
			return 1
		}
		return 0
	})
}

// slowest is the least mark-delete.
func slowest(marks []mark) (p edge.Position) {
	for i := range marks {
		if i == 0 || marks[i].at.Less(p) {
			p = marks[i].at
		}
	}
	return p
}

// reader reads the durable entries of one topic. It is safe for concurrent use.
type reader struct {
	table *table
	topic *topic
	view  atomic.Pointer[view]
}

// init prepares r to read t, whose closed ledgers and metadata are given.
func (l *reader) init(table *table, t *topic, closed []place, rec *record) {
	l.table, l.topic = table, t
	l.setView(closed, rec)
}

// currentView returns what is durable now.
func (l *reader) currentView() *view { return l.view.Load() }

// newLedger returns a log for t, which is not registered as open.
func (s *Store) newLedger(t *topic, closed []place, rec *record) *ledger {
	l := &ledger{store: s}
	l.init(s.table, t, closed, rec)
	return l
}

// Read implements edge.Reader.
func (l *ledger) Read(want []edge.Range, maxEntries, maxBytes int) (edge.ReadResult, error) {
	result, missing, err := l.read(want, maxEntries, maxBytes)
	l.countMissing(missing)
	return result, err
}
