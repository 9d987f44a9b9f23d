package boltstore

import (
	"slices"
	"sync/atomic"

	"wayside/edge"
)

// topicLog is an open topic; it implements edge.Log.
type topicLog struct {
	reader
	store *Store

	// Guarded by the queue's lock.
	dirty        map[string]func() edge.CursorState
	deletes      map[string]uint64 // order numbers of deletions in line
	queuedDirty  bool              // is in the queue's list of late ledgers
	largeCursors bool              // its cursors are too large to ride with every commit

	// The committer's.
	marks  []cursorMark // mark-delete of every cursor, by name
	failed error        // why appends are refused up to Recover
	closed bool
}

// view is what readers see of a ledger: durable entries only. It is immutable and
// replaced when a commit is durable.
type view struct {
	ledgers     edge.LedgerList
	locations   []location // of the closed ledgers, as in spans.Closed
	open        location
	lastTrimmed edge.Position // last position that was trimmed
	flushedTo   edge.Position // entries before it lie in the files, the others in the journal
	journalRefs []journalRef
}

// closedLedger is closed ledger i.
func (v *view) closedLedger(i int) ledgerMeta { return ledgerMeta{v.ledgers.Closed[i], v.locations[i]} }

// cursorMark is where a cursor stands durably.
type cursorMark struct {
	name       string
	markDelete edge.Position
	large      bool // its state is too large to be written with every commit
}

// Ledgers implements edge.Log.
func (l *reader) Ledgers() edge.LedgerList { return l.view.Load().ledgers }

// IncarnationID implements edge.Log.
func (l *topicLog) IncarnationID() string {
	l.store.table.mu.RLock()
	defer l.store.table.mu.RUnlock()
	return l.topic.meta.incarnationID()
}

// setView builds the view for a list of closed ledgers and the record.
func (l *reader) setView(closed []ledgerMeta, meta *topicMeta) {
	v := &view{
		ledgers:   edge.LedgerList{Closed: make([]edge.LedgerInfo, len(closed)), Open: meta.open.info},
		locations: make([]location, len(closed)), open: meta.open.location, lastTrimmed: meta.lastTrimmed,
		flushedTo: meta.flushedTo, journalRefs: l.topic.journalRefs,
	}
	for i := range closed {
		v.ledgers.Closed[i], v.locations[i] = closed[i].info, closed[i].location
	}
	l.view.Store(v)
}

// advanceView replaces what appending changes.
func (l *reader) advanceView(meta *topicMeta) {
	v := *l.view.Load()
	v.ledgers.Open, v.open = meta.open.info, meta.open.location
	v.flushedTo, v.journalRefs = meta.flushedTo, l.topic.journalRefs
	l.view.Store(&v)
}

func findCursorMark(marks []cursorMark, name string) (int, bool) {
	return slices.BinarySearchFunc(marks, name, func(m cursorMark, name string) int {
		switch {
		case m.name < name:
			return -1
		case m.name > name:
			return 1
		}
		return 0
	})
}

// slowestMark is the least mark-delete.
func slowestMark(marks []cursorMark) (p edge.Position) {
	for i := range marks {
		if i == 0 || marks[i].markDelete.Less(p) {
			p = marks[i].markDelete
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
func (l *reader) init(table *table, t *topic, closed []ledgerMeta, meta *topicMeta) {
	l.table, l.topic = table, t
	l.setView(closed, meta)
}

// currentView returns what is durable now.
func (l *reader) currentView() *view { return l.view.Load() }

// newLog returns a log for t, which is not registered as open.
func (s *Store) newLog(t *topic, closed []ledgerMeta, meta *topicMeta) *topicLog {
	l := &topicLog{store: s}
	l.init(s.table, t, closed, meta)
	return l
}

// Read implements edge.Reader.
func (l *topicLog) Read(want []edge.Range, maxEntries, maxBytes int) (edge.ReadResult, error) {
	result, missing, err := l.readEntries(want, maxEntries, maxBytes)
	l.countMissing(missing)
	return result, err
}
