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

// Ledger is a topic's compacted form: of everything up to its horizon the newest
// message of each key, as copies in a ledger of their own, which know where they come
// from (Facts.Origin).
//
// Why a ledger of the store under a name that no client can say, and not a bucket in the
// topic: appends, rolling, volumes, damage, quota and deletion are there already, with
// the tests that prove them, and one compaction's copies go as a whole by DeleteLog.
// A reserved cursor at its start lets all of it count as live, so that a full store does
// not thin it out. There are two names for each topic: a compaction writes the one that
// is not in use and then says so in the plan of the subscription's cursor, in one durable
// value with the mark-delete. So a crash leaves either the old or the new form, and a
// leftover, which goes when the topic is opened next. A complete ledger also has its state in
// its own properties, so it can be found again without the cursor.
type Ledger struct {
	owner *Compactor
	state State

	damaged      atomic.Bool // a reader has found copies missing
	repairFailed atomic.Bool // readers skip the damage instead of waiting for a repair

	openMu sync.Mutex // held while the ledger is opened, with no other lock

	mu      sync.Mutex
	log     edge.Log      // nil until it is needed
	failed  error         // why it cannot be used
	pins    int           // who reads it now
	retired bool          // a newer one has taken its place: it goes with the last pin
	deleted chan struct{} // closed once a retired one is deleted, or cannot be
}

func newLedger(owner *Compactor, state State, l edge.Log) *Ledger {
	return &Ledger{owner: owner, state: state, log: l, deleted: make(chan struct{})}
}

// State is what the cursor's plan tells of a compacted form.
type State struct {
	Side          int           `json:"side"`  // which of the two names
	IncarnationID string        `json:"birth"` // of its ledger
	Horizon       edge.Position `json:"horizon"`
	Entries       int64         `json:"entries"`
	First         edge.Position `json:"first"` // of its entries, in the topic
	Last          edge.Position `json:"last"`
	LastIndex     int           `json:"lastIndex"` // of the last message in a batch, −1 if Last is none
	// Repairs counts the rewrites at this horizon.
	Repairs int `json:"repairs,omitempty"`
}

// olderThan reports whether other was written after s.
func (s *State) olderThan(other *State) bool {
	return s.Horizon.Less(other.Horizon) || s.Horizon == other.Horizon && s.Repairs < other.Repairs
}

// statePrefix goes before a state in a cursor's plan.
var statePrefix = []byte("compacted ")

func (s *State) Encode() []byte {
	raw, _ := json.Marshal(s) // numbers and a text
	return append(bytes.Clone(statePrefix), raw...)
}

func decodeState(attachment []byte) (s State, ok bool) {
	raw, ok := bytes.CutPrefix(attachment, statePrefix)
	return s, ok && json.Unmarshal(raw, &s) == nil
}

// retainCursor is the cursor that lets all of a compacted form count as live.
const retainCursor = "kept"

// ErrLedgerGone is returned by reads of a ledger that has been lost or replaced in the store.
var ErrLedgerGone = errors.New("the compacted form is damaged or gone")

// State describes the ledger. The caller must not modify it.
func (c *Ledger) State() *State { return &c.state }

// pin returns the ledger, which stays until unpin. It may wait for the disk.
func (c *Ledger) pin() (edge.Log, error) {
	c.openMu.Lock()
	defer c.openMu.Unlock()
	c.mu.Lock()
	l, err := c.log, c.failed
	if l != nil || err != nil {
		defer c.mu.Unlock()
		return c.pinLocked()
	}
	c.mu.Unlock()
	l, err = c.open()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && !errors.Is(err, ErrLedgerGone) {
		return nil, err // another try may succeed
	}
	c.log, c.failed = l, err
	return c.pinLocked()
}

func (c *Ledger) pinLocked() (edge.Log, error) {
	switch {
	case c.failed != nil:
		return nil, c.failed
	case c.retired && c.pins == 0:
		return nil, edge.ErrClosed
	}
	c.pins++
	return c.log, nil
}

// open opens the ledger and looks whether it is the right one.
func (c *Ledger) open() (edge.Log, error) {
	cfg := &c.owner.svc.cfg
	name := c.owner.topic.Name().CompactedLogName(c.state.Side)
	l, err := cfg.Store.OpenLog(name, []string{retainCursor})
	if err != nil {
		return nil, fmt.Errorf("open compacted form of %s: %w: %w", c.owner.topic.Name(), edge.ErrStorage, err)
	}
	entries, _, _ := l.Ledgers().Totals()
	if incarnation := l.IncarnationID(); incarnation == c.state.IncarnationID || edge.SameLineage(incarnation, c.state.IncarnationID) { // a restore or a recovery changes the ID
		return l, nil
	}
	cfg.Store.DeleteLog(name, func(error) {})
	cfg.Logger.Error("the compacted form of a topic is damaged and is dropped; readers get what the topic itself still has",
		"topic", c.owner.topic.Name().String(), "entries", entries, "expected", c.state.Entries)
	c.owner.topic.CountLost(1)
	c.owner.current.CompareAndSwap(c, nil)
	return nil, ErrLedgerGone
}

func (c *Ledger) unpin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pins--
	if c.retired && c.pins == 0 {
		c.deleteLocked()
	}
}

// retire deletes the form once nobody reads it any more. The next but one to be written
// takes its name and has to wait for gone.
func (c *Ledger) retire() {
	c.owner.mu.Lock()
	c.owner.retiring = c
	c.owner.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired = true; c.pins == 0 {
		c.deleteLocked()
	}
}

func (c *Ledger) deleteLocked() {
	c.log, c.failed = nil, edge.ErrClosed
	c.owner.svc.cfg.Store.DeleteLog(c.owner.topic.Name().CompactedLogName(c.state.Side), func(err error) {
		if err != nil { // the next opening of the topic does it
			c.owner.svc.cfg.Logger.Warn("an old compacted form cannot be deleted", "topic", c.owner.topic.Name().String(), "error", err)
		}
		close(c.deleted)
	})
}

// Bytes is what the form takes, 0 as long as nobody has used it.
func (c *Ledger) Bytes() (n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.log != nil {
		_, _, n = c.log.Ledgers().Totals()
	}
	return n
}

// Close closes the ledger. Nobody reads it any more.
func (c *Ledger) Close(done func(error)) {
	c.mu.Lock()
	l := c.log
	if c.log = nil; c.failed == nil {
		c.failed = edge.ErrUnloaded
	}
	c.mu.Unlock()
	if l == nil {
		done(nil)
		return
	}
	l.Close(done)
}

// ReadHint is where a reader goes on in a compacted form, so that it need not
// look for its place each time.
type ReadHint struct {
	ledger  *Ledger
	from    edge.Position // in the topic
	copyPos edge.Position // of the first copy that is not before it
}

// Read returns copies from a position of the topic on, under their own positions and
// indexes. Everything up to passed is in them or was compacted away. It reads.
// It returns ErrRepairPending instead of skipping damaged copies that may be restored.
func (c *Ledger) Read(from edge.Position, hint *ReadHint, maxEntries, maxBytes int) (list []edge.Entry, passed edge.Position, err error) {
	l, err := c.pin()
	if err != nil {
		return nil, edge.Position{}, err
	}
	defer c.unpin()
	if stored, _, _ := l.Ledgers().Totals(); stored < c.state.Entries && c.requestRepair() {
		return nil, edge.Position{}, ErrRepairPending
	}
	at := hint.copyPos
	if hint.ledger != c || hint.from != from {
		if at, err = findCopy(l, from); err != nil {
			return nil, edge.Position{}, err
		}
	}
	end := l.Ledgers().End()
	for !end.Less(at) {
		b, err := l.Read([]edge.Range{{at, end}}, maxEntries, maxBytes)
		if err != nil {
			return nil, edge.Position{}, err
		}
		if len(b.Lost) > 0 && c.requestRepair() {
			return nil, edge.Position{}, ErrRepairPending
		}
		at = nextReadPosition(&b, end)
		c.countLost(&b)
		if list = toSourcePositions(b.Entries, from); len(list) > 0 {
			break
		}
	}
	passed = c.state.Horizon
	if len(list) > 0 && !end.Less(at) {
		passed = list[len(list)-1].Position
	}
	*hint = ReadHint{c, passed.Next(), at}
	return list, passed, nil
}

// nextReadPosition is where reading goes on behind a batch: past the end if it brought nothing.
func nextReadPosition(b *edge.ReadResult, end edge.Position) edge.Position {
	switch e, l := len(b.Entries), len(b.Lost); {
	case e > 0:
		return b.Entries[e-1].Position.Next()
	case l > 0:
		return b.Lost[l-1].Last.Next()
	}
	return end.Next()
}

// countLost counts copies that are damaged. Nobody gets them.
func (c *Ledger) countLost(b *edge.ReadResult) {
	if len(b.Lost) == 0 {
		return
	}
	c.owner.topic.CountLost(int64(len(b.Lost)))
	c.owner.svc.cfg.Logger.Warn("entries of a compacted form are damaged and are skipped", "topic", c.owner.topic.Name().String())
}

// toSourcePositions gives copies the place that they have in the topic, and drops those before from.
func toSourcePositions(list []edge.Entry, from edge.Position) []edge.Entry {
	kept := list[:0]
	for _, e := range list {
		if o := e.Meta.Source; o != nil && !o.Position.Less(from) {
			e.Position, e.Index, e.Meta.Source = o.Position, o.Index, nil
			kept = append(kept, e)
		}
	}
	return kept
}

// findCopy finds the first copy of an entry at or behind a position. One that cannot be
// read counts as behind it, so that none is passed over.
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

// FindByTime is the first entry of the compacted form that was published at a time or later.
func (c *Ledger) FindByTime(ms int64) (at edge.Position, ok bool, err error) {
	l, err := c.pin()
	if err != nil {
		return edge.Position{}, false, err
	}
	defer c.unpin()
	p, ok, err := l.Find(l.Ledgers().Start(), ms)
	if err != nil || !ok {
		return edge.Position{}, false, err
	}
	ok = false
	err = l.Scan(edge.Range{First: p, Last: p}, func(_ edge.Position, meta edge.EntryMetadata) bool {
		if meta.Source != nil {
			at, ok = meta.Source.Position, true
		}
		return false
	})
	return at, ok, err
}
