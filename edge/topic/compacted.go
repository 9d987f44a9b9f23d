package topic

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"sort"
	"strings"
	"sync"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/internal/cursor"
)

// compacted is a topic's compacted form: of everything up to its horizon the newest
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
type compacted struct {
	topic *Topic
	state compactedState

	damaged      atomic.Bool // a reader has found copies missing
	repairFailed atomic.Bool // readers skip the damage instead of waiting for a repair

	opening sync.Mutex // held while the ledger is opened, with no other lock

	mu      sync.Mutex
	ledger  edge.Log      // nil until it is needed
	failed  error         // why it cannot be used
	pins    int           // who reads it now
	retired bool          // a newer one has taken its place: it goes with the last pin
	gone    chan struct{} // closed once a retired one is deleted, or cannot be
}

func newCompacted(t *Topic, state compactedState, l edge.Log) *compacted {
	return &compacted{topic: t, state: state, ledger: l, gone: make(chan struct{})}
}

// compactedState is what the cursor's plan tells of a compacted form.
type compactedState struct {
	Side      int           `json:"side"`  // which of the two names
	Birth     string        `json:"birth"` // of its ledger
	Horizon   edge.Position `json:"horizon"`
	Entries   int64         `json:"entries"`
	First     edge.Position `json:"first"` // of its entries, in the topic
	Last      edge.Position `json:"last"`
	LastIndex int           `json:"lastIndex"` // of the last message in a batch, −1 if Last is none
	// Repairs counts the rewrites at this horizon.
	Repairs int `json:"repairs,omitempty"`
}

// olderThan reports whether other was written after s.
func (s *compactedState) olderThan(other *compactedState) bool {
	return s.Horizon.Less(other.Horizon) || s.Horizon == other.Horizon && s.Repairs < other.Repairs
}

// compactedPlan goes before a state in a cursor's plan.
var compactedPlan = []byte("compacted ")

func (s *compactedState) encode() []byte {
	raw, _ := json.Marshal(s) // numbers and a text
	return append(bytes.Clone(compactedPlan), raw...)
}

func decodeCompacted(plan []byte) (s compactedState, ok bool) {
	raw, ok := bytes.CutPrefix(plan, compactedPlan)
	return s, ok && json.Unmarshal(raw, &s) == nil
}

// keptAll is the cursor that lets all of a compacted form count as live.
const keptAll = "kept"

var errCompactedGone = errors.New("the compacted form is damaged or gone")

// loadCompacted finds the topic's compacted ledger and deletes what a crash has left of others.
func (t *Topic) loadCompacted() {
	for _, s := range t.subs {
		s.loadBelow()
	}
	state := compactedState{Side: -1}
	s := t.subs[edge.CompactionSubscription]
	if s != nil {
		if planned, ok := decodeCompacted(s.cursor.Attachment()); ok {
			state = planned
		}
	}
	planned := state
	for side := range 2 {
		name := t.name.CompactedLogName(side)
		if side == planned.Side || !t.env.forms[name] {
			continue
		}
		// The cursor may be older than the ledger, or lost, while the topic is already trimmed.
		other, complete, err := t.env.readCompactedState(name)
		if err != nil {
			continue // the next load or compaction decides
		}
		if complete && (state.Side < 0 || state.olderThan(&other)) {
			state, other = other, state
			side = other.Side
		}
		if side >= 0 {
			t.env.Store.DeleteLog(t.name.CompactedLogName(side), func(error) {})
		}
	}
	if state.Side < 0 {
		return
	}
	t.compacted.Store(newCompacted(t, state, nil))
	if state == planned {
		return
	}
	if s == nil {
		s = newSubscription(t, edge.CompactionSubscription, true, cursor.New(edge.CursorState{MarkDelete: state.Horizon}, t.ledger.Ledgers()))
		t.subs[s.name] = s
		t.setWakesLocked()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.switchCompactedLocked(state, nil)
}

// readCompactedState reads the state that a compaction stores in its ledger as the last step.
func (env *Env) readCompactedState(name edge.TopicName) (state compactedState, complete bool, err error) {
	l, err := env.Store.OpenLog(name, []string{keptAll})
	if err != nil {
		return state, false, err
	}
	raw, err := l.Properties()
	state, complete = decodeCompacted(raw)
	return state, complete, errors.Join(err, async.Wait(env.ctx, l.Close))
}

// DeleteCompactedLogs deletes what a topic that is gone had of it.
func (env *Env) DeleteCompactedLogs(name edge.TopicName) {
	for side := range 2 {
		env.Store.DeleteLog(name.CompactedLogName(side), func(error) {})
	}
}

// DeleteOrphanedLogs deletes compacted forms whose topic is gone: a crash came between. Those
// of other topics are looked at when these are opened.
func (env *Env) DeleteOrphanedLogs(exists func(edge.TopicName) bool) {
	env.forms = map[edge.TopicName]bool{}
	for _, r := range env.Store.Summaries() {
		if !r.Name.IsCompactedLog() {
			continue
		}
		base := r.Name
		base.Domain, base.Local = edge.Persistent, base.Local[:max(strings.LastIndexByte(base.Local, '/'), 0)]
		if exists(base) {
			env.forms[r.Name] = true
		} else {
			env.Store.DeleteLog(r.Name, func(error) {})
		}
	}
}

// pin returns the ledger, which stays until unpin. It may wait for the disk.
func (c *compacted) pin() (edge.Log, error) {
	c.opening.Lock()
	defer c.opening.Unlock()
	c.mu.Lock()
	l, err := c.ledger, c.failed
	if l != nil || err != nil {
		defer c.mu.Unlock()
		return c.pinLocked()
	}
	c.mu.Unlock()
	l, err = c.open()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && !errors.Is(err, errCompactedGone) {
		return nil, err // another try may succeed
	}
	c.ledger, c.failed = l, err
	return c.pinLocked()
}

func (c *compacted) pinLocked() (edge.Log, error) {
	switch {
	case c.failed != nil:
		return nil, c.failed
	case c.retired && c.pins == 0:
		return nil, edge.ErrClosed
	}
	c.pins++
	return c.ledger, nil
}

// open opens the ledger and looks whether it is the right one.
func (c *compacted) open() (edge.Log, error) {
	env := c.topic.env
	name := c.topic.name.CompactedLogName(c.state.Side)
	l, err := env.Store.OpenLog(name, []string{keptAll})
	if err != nil {
		return nil, fmt.Errorf("open compacted form of %s: %w: %w", c.topic.name, edge.ErrStorage, err)
	}
	entries, _, _ := l.Ledgers().Totals()
	if birth := l.IncarnationID(); birth == c.state.Birth || edge.SameLineage(birth, c.state.Birth) { // a restore or a recovery changes the ID
		return l, nil
	}
	env.Store.DeleteLog(name, func(error) {})
	env.cfg.Logger.Error("the compacted form of a topic is damaged and is dropped; readers get what the topic itself still has",
		"topic", c.topic.name.String(), "entries", entries, "expected", c.state.Entries)
	env.counts.lost.Add(1)
	c.topic.compacted.CompareAndSwap(c, nil)
	return nil, errCompactedGone
}

func (c *compacted) unpin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pins--
	if c.retired && c.pins == 0 {
		c.dropLocked()
	}
}

// retire deletes the form once nobody reads it any more. The next but one to be written
// takes its name and has to wait for gone.
func (c *compacted) retire() {
	c.topic.mu.Lock()
	c.topic.retiring = c
	c.topic.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired = true; c.pins == 0 {
		c.dropLocked()
	}
}

func (c *compacted) dropLocked() {
	c.ledger, c.failed = nil, edge.ErrClosed
	c.topic.env.Store.DeleteLog(c.topic.name.CompactedLogName(c.state.Side), func(err error) {
		if err != nil { // the next opening of the topic does it
			c.topic.env.cfg.Logger.Warn("an old compacted form cannot be deleted", "topic", c.topic.name.String(), "error", err)
		}
		close(c.gone)
	})
}

// bytes is what the form takes, 0 as long as nobody has used it.
func (c *compacted) bytes() (n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ledger != nil {
		_, _, n = c.ledger.Ledgers().Totals()
	}
	return n
}

// close closes the ledger. Nobody reads it any more.
func (c *compacted) close(done func(error)) {
	c.mu.Lock()
	l := c.ledger
	if c.ledger = nil; c.failed == nil {
		c.failed = edge.ErrUnloaded
	}
	c.mu.Unlock()
	if l == nil {
		done(nil)
		return
	}
	l.Close(done)
}

// compactedPlace is where a reader goes on in a compacted form, so that it need not
// look for its place each time.
type compactedPlace struct {
	form *compacted
	from edge.Position // in the topic
	at   edge.Position // of the first copy that is not before it
}

// read returns copies from a position of the topic on, under their own positions and
// indexes. Everything up to passed is in them or was compacted away. It reads.
// It returns errRepairPending instead of skipping damaged copies that may be restored.
func (c *compacted) read(from edge.Position, place *compactedPlace, maxEntries, maxBytes int) (list []edge.Entry, passed edge.Position, err error) {
	l, err := c.pin()
	if err != nil {
		return nil, edge.Position{}, err
	}
	defer c.unpin()
	if stored, _, _ := l.Ledgers().Totals(); stored < c.state.Entries && c.requestRepair() {
		return nil, edge.Position{}, errRepairPending
	}
	at := place.at
	if place.form != c || place.from != from {
		if at, err = firstCopy(l, from); err != nil {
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
			return nil, edge.Position{}, errRepairPending
		}
		at = behind(&b, end)
		c.noteLost(&b)
		if list = originals(b.Entries, from); len(list) > 0 {
			break
		}
	}
	passed = c.state.Horizon
	if len(list) > 0 && !end.Less(at) {
		passed = list[len(list)-1].Position
	}
	*place = compactedPlace{c, passed.Next(), at}
	return list, passed, nil
}

// behind is where reading goes on behind a batch: past the end if it brought nothing.
func behind(b *edge.ReadResult, end edge.Position) edge.Position {
	switch e, l := len(b.Entries), len(b.Lost); {
	case e > 0:
		return b.Entries[e-1].Position.Next()
	case l > 0:
		return b.Lost[l-1].Last.Next()
	}
	return end.Next()
}

// noteLost counts copies that are damaged. Nobody gets them.
func (c *compacted) noteLost(b *edge.ReadResult) {
	if len(b.Lost) == 0 {
		return
	}
	c.topic.counts.lost.Add(int64(len(b.Lost)))
	c.topic.env.counts.lost.Add(int64(len(b.Lost)))
	c.topic.env.cfg.Logger.Warn("entries of a compacted form are damaged and are skipped", "topic", c.topic.name.String())
}

// originals gives copies the place that they have in the topic, and drops those before from.
func originals(list []edge.Entry, from edge.Position) []edge.Entry {
	kept := list[:0]
	for _, e := range list {
		if o := e.Meta.Source; o != nil && !o.Position.Less(from) {
			e.Position, e.Index, e.Meta.Source = o.Position, o.Index, nil
			kept = append(kept, e)
		}
	}
	return kept
}

// firstCopy finds the first copy of an entry at or behind a position. One that cannot be
// read counts as behind it, so that none is passed over.
func firstCopy(l edge.Log, from edge.Position) (edge.Position, error) {
	spans := l.Ledgers()
	n, _, _ := spans.Totals()
	start := spans.Start().Next()
	var failed error
	i := sort.Search(int(n), func(i int) bool {
		p, ok := spans.Nth(start, int64(i)+1)
		found := true
		if ok && failed == nil {
			failed = l.Scan(edge.Range{p, p}, func(_ edge.Position, f edge.EntryMetadata) bool {
				found = f.Source == nil || !f.Source.Position.Less(from)
				return false
			})
		}
		return found
	})
	if failed != nil {
		return edge.Position{}, failed
	}
	p, ok := spans.Nth(start, int64(i)+1)
	if !ok {
		return spans.End().Next(), nil
	}
	return p, nil
}

// find is the first entry of the compacted form that was published at a time or later.
func (c *compacted) find(ms int64) (at edge.Position, ok bool, err error) {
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
	err = l.Scan(edge.Range{p, p}, func(_ edge.Position, f edge.EntryMetadata) bool {
		if f.Source != nil {
			at, ok = f.Source.Position, true
		}
		return false
	})
	return at, ok, err
}
