package compaction

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"sort"
	"sync"
	"sync/atomic"

	"wayside/edge"
)

// Ledger is the compacted ledger of a topic. It holds a copy of the newest message of each key up
// to the horizon. Each copy records its original position in edge.EntryMetadata.Source.
//
// The ledger is a regular log in the store, under a name that clients cannot use. It therefore gets
// rollover, corruption handling, quota and deletion from the store. A reserved cursor at its start
// keeps a full store from trimming it. A complete ledger also has its State in its properties, so
// that it can be recovered without the compaction cursor.
type Ledger struct {
	owner *Compactor
	state State

	damaged      atomic.Bool // a reader has found copies missing
	repairFailed atomic.Bool // readers skip the damage instead of waiting for a repair

	openMu sync.Mutex // held while opening the log; acquired with no other lock held

	mu      sync.Mutex
	log     edge.Log      // opened on first use
	failed  error         // why the ledger is unusable
	pins    int           // active readers
	retired bool          // replaced by a newer ledger; the last unpin deletes it
	deleted chan struct{} // closed when the deletion of a retired ledger has finished or failed
}

func newLedger(owner *Compactor, state State, l edge.Log) *Ledger {
	return &Ledger{owner: owner, state: state, log: l, deleted: make(chan struct{})}
}

// State describes a compacted ledger. It is saved as the attachment of the compaction cursor.
type State struct {
	Side          int           `json:"side"`  // 0 or 1: selects one of the topic's two log names
	IncarnationID string        `json:"birth"` // identifies the ledger's log
	Horizon       edge.Position `json:"horizon"`
	Entries       int64         `json:"entries"`
	First         edge.Position `json:"first"` // original position of the first copy
	Last          edge.Position `json:"last"`
	LastIndex     int           `json:"lastIndex"` // batch index of the last message; -1 if Last is not a batch
	// Repairs counts the rewrites at this horizon.
	Repairs int `json:"repairs,omitempty"`
}

// olderThan reports whether other was written after s.
func (s *State) olderThan(other *State) bool {
	return s.Horizon.Less(other.Horizon) || (s.Horizon == other.Horizon && s.Repairs < other.Repairs)
}

// statePrefix marks an attachment that holds an encoded State.
var statePrefix = []byte("compacted ")

// Encode returns the state as a cursor attachment.
func (s *State) Encode() []byte {
	raw, _ := json.Marshal(s) // cannot fail
	return append(bytes.Clone(statePrefix), raw...)
}

func decodeState(attachment []byte) (s State, ok bool) {
	raw, ok := bytes.CutPrefix(attachment, statePrefix)
	return s, ok && json.Unmarshal(raw, &s) == nil
}

// retainCursor is the cursor that keeps a compacted ledger from being trimmed.
const retainCursor = "kept"

// ErrLedgerGone is returned by reads of a ledger that has been lost or replaced in the store.
var ErrLedgerGone = errors.New("the compacted ledger is corrupt or missing")

// State describes the ledger. The caller must not modify it.
func (cl *Ledger) State() *State { return &cl.state }

// pin opens the log if necessary and prevents its deletion until unpin. It may block on I/O.
func (cl *Ledger) pin() (edge.Log, error) {
	cl.openMu.Lock()
	defer cl.openMu.Unlock()

	cl.mu.Lock()
	l := cl.log
	err := cl.failed
	if l != nil || err != nil {
		defer cl.mu.Unlock()

		return cl.pinLocked()
	}

	cl.mu.Unlock()
	l, err = cl.open()
	cl.mu.Lock()
	defer cl.mu.Unlock()

	if err != nil && !errors.Is(err, ErrLedgerGone) {
		return nil, err // a retry may succeed
	}

	cl.log = l
	cl.failed = err

	return cl.pinLocked()
}

func (cl *Ledger) pinLocked() (edge.Log, error) {
	switch {
	case cl.failed != nil:
		return nil, cl.failed
	case cl.retired && cl.pins == 0:
		return nil, edge.ErrClosed
	}

	cl.pins++

	return cl.log, nil
}

// open opens the log and verifies its incarnation ID.
func (cl *Ledger) open() (edge.Log, error) {
	cfg := &cl.owner.svc.cfg
	name := cl.owner.topic.Name().CompactedLogName(cl.state.Side)
	l, err := cfg.Store.OpenLog(name, []string{retainCursor})
	if err != nil {
		return nil, fmt.Errorf("open compacted ledger of %s: %w: %w", cl.owner.topic.Name(), edge.ErrStorage, err)
	}

	entries, _, _ := l.Ledgers().Totals()
	// A restore or a recovery changes the ID.
	if id := l.IncarnationID(); id == cl.state.IncarnationID || edge.SameLineage(id, cl.state.IncarnationID) {
		return l, nil
	}

	cfg.Store.DeleteLog(name, func(error) {})
	cfg.Logger.Error("dropped corrupt compacted ledger; readers receive only the entries that the topic still stores",
		"topic", cl.owner.topic.Name().String(), "entries", entries, "expected", cl.state.Entries)
	cl.owner.current.CompareAndSwap(cl, nil)

	return nil, ErrLedgerGone
}

func (cl *Ledger) unpin() {
	cl.mu.Lock()
	defer cl.mu.Unlock()

	cl.pins--
	if cl.retired && cl.pins == 0 {
		cl.deleteLocked()
	}
}

// retire deletes the ledger once it has no readers. A compaction that reuses its name must wait for
// the deleted channel.
func (cl *Ledger) retire() {
	cl.owner.mu.Lock()
	cl.owner.retiring = cl
	cl.owner.mu.Unlock()
	cl.mu.Lock()
	defer cl.mu.Unlock()

	cl.retired = true
	if cl.pins == 0 {
		cl.deleteLocked()
	}
}

func (cl *Ledger) deleteLocked() {
	cl.log = nil
	cl.failed = edge.ErrClosed
	cl.owner.svc.cfg.Store.DeleteLog(cl.owner.topic.Name().CompactedLogName(cl.state.Side), func(err error) {
		if err != nil { // The next load of the topic retries.
			cl.owner.svc.cfg.Logger.Warn("failed to delete old compacted ledger",
				"topic", cl.owner.topic.Name().String(), "err", err)
		}

		close(cl.deleted)
	})
}

// Bytes returns the size of the ledger, or 0 if it has not been opened yet.
func (cl *Ledger) Bytes() (n int64) {
	cl.mu.Lock()
	defer cl.mu.Unlock()

	if cl.log != nil {
		_, _, n = cl.log.Ledgers().Totals()
	}

	return n
}

// Close closes the ledger, which must have no readers, and then calls done.
func (cl *Ledger) Close(done func(error)) {
	cl.mu.Lock()
	l := cl.log
	cl.log = nil
	if cl.failed == nil {
		cl.failed = edge.ErrUnloaded
	}

	cl.mu.Unlock()
	if l == nil {
		done(nil)
		return
	}

	l.Close(done)
}

// ReadHint caches a reader's position in a Ledger, so that sequential reads need no search.
type ReadHint struct {
	ledger  *Ledger
	from    edge.Position // a position in the topic
	copyPos edge.Position // the position of the first copy at or after from
}

// Read returns the copies at or after the topic position from, with their original positions and
// indexes. Every entry up to passed is either in list or was removed by compaction. Read blocks on
// I/O. It returns ErrRepairPending instead of skipping damaged copies that may be restored.
func (cl *Ledger) Read(
	from edge.Position, hint *ReadHint, maxEntries, maxBytes int,
) (list []edge.Entry, passed edge.Position, err error) {
	l, err := cl.pin()
	if err != nil {
		return nil, edge.Position{}, err
	}
	defer cl.unpin()

	if stored, _, _ := l.Ledgers().Totals(); stored < cl.state.Entries && cl.requestRepair() {
		return nil, edge.Position{}, ErrRepairPending
	}

	at := hint.copyPos
	if hint.ledger != cl || hint.from != from {
		if at, err = findCopy(l, from); err != nil {
			return nil, edge.Position{}, err
		}
	}

	end := l.Ledgers().End()
	for !end.Less(at) {
		result, err := l.Read([]edge.Range{{First: at, Last: end}}, maxEntries, maxBytes)
		if err != nil {
			return nil, edge.Position{}, err
		}

		if len(result.Lost) > 0 && cl.requestRepair() {
			return nil, edge.Position{}, ErrRepairPending
		}

		at = nextReadPosition(&result, end)
		list = toSourcePositions(result.Entries, from)
		if len(list) > 0 {
			break
		}
	}

	passed = cl.state.Horizon
	if len(list) > 0 && !end.Less(at) {
		passed = list[len(list)-1].Position
	}

	*hint = ReadHint{ledger: cl, from: passed.Next(), copyPos: at}

	return list, passed, nil
}

// nextReadPosition returns the position after a read result, or the one after end if the result is
// empty.
func nextReadPosition(result *edge.ReadResult, end edge.Position) edge.Position {
	switch entries, lost := result.Entries, result.Lost; {
	case len(entries) > 0:
		return entries[len(entries)-1].Position.Next()
	case len(lost) > 0:
		return lost[len(lost)-1].Last.Next()
	}

	return end.Next()
}

// toSourcePositions restores the original positions of copies in place and drops those before from.
func toSourcePositions(list []edge.Entry, from edge.Position) []edge.Entry {
	kept := list[:0]
	for _, e := range list {
		if source := e.Meta.Source; source != nil && !source.Position.Less(from) {
			e.Position = source.Position
			e.Index = source.Index
			e.Meta.Source = nil
			kept = append(kept, e)
		}
	}

	return kept
}

// findCopy returns the position of the first copy whose original is at or after from. An unreadable
// copy counts as a match, so that no copy is skipped.
func findCopy(l edge.Log, from edge.Position) (edge.Position, error) {
	ledgers := l.Ledgers()
	n, _, _ := ledgers.Totals()
	start := ledgers.Start().Next()
	var failed error
	i := sort.Search(int(n), func(i int) bool {
		p, ok := ledgers.Nth(start, int64(i)+1)
		found := true
		if ok && failed == nil {
			failed = l.Scan(edge.Range{First: p, Last: p}, func(_ edge.Position, meta edge.EntryMetadata) bool {
				found = meta.Source == nil || !meta.Source.Position.Less(from)
				return false
			})
		}

		return found
	})
	if failed != nil {
		return edge.Position{}, failed
	}

	p, ok := ledgers.Nth(start, int64(i)+1)
	if !ok {
		return ledgers.End().Next(), nil
	}

	return p, nil
}

// FindByTime returns the original position of the first copy published at or after ms, a Unix time.
func (cl *Ledger) FindByTime(ms int64) (at edge.Position, ok bool, err error) {
	l, err := cl.pin()
	if err != nil {
		return edge.Position{}, false, err
	}
	defer cl.unpin()

	p, ok, err := l.Find(l.Ledgers().Start(), ms)
	if err != nil || !ok {
		return edge.Position{}, false, err
	}

	ok = false
	err = l.Scan(edge.Range{First: p, Last: p}, func(_ edge.Position, meta edge.EntryMetadata) bool {
		if meta.Source != nil {
			at = meta.Source.Position
			ok = true
		}

		return false
	})

	return at, ok, err
}
