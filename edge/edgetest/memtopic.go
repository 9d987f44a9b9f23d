package edgetest

import (
	"bytes"
	"fmt"
	"iter"
	"sync"

	"wayside/edge"
)

// A memTopic is the stored state of a topic.
type memTopic struct {
	name        edge.TopicName
	incarnation string
	ledgers     []*memLedger // in order; the last one is open
	floor       edge.Position
	damaged     map[edge.Position]bool
	counted     map[edge.Position]bool // the damaged entries that a read has found
	cursors     map[string]edge.CursorState
	sequences   map[string]edge.SequenceState
	properties  []byte
	lastAppend  int64
}

// A memLedger is a ledger with its entries.
type memLedger struct {
	edge.LedgerInfo
	entries []edge.Entry
}

func (d *memDisk) create(name edge.TopicName, reserved []string) *memTopic {
	d.incarnations++
	t := &memTopic{
		name:        name,
		incarnation: fmt.Sprintf("incarnation-%d", d.incarnations),
		damaged:     map[edge.Position]bool{},
		counted:     map[edge.Position]bool{},
		cursors:     map[string]edge.CursorState{},
		sequences:   map[string]edge.SequenceState{},
	}
	t.ledgers = []*memLedger{d.newLedger()}

	for _, cursor := range reserved {
		t.cursors[cursor] = edge.CursorState{MarkDelete: t.ledgerList().Start()}
	}

	d.topics[name] = t

	return t
}

func (d *memDisk) newLedger() *memLedger {
	d.nextLedger++
	return &memLedger{LedgerInfo: edge.LedgerInfo{Ledger: d.nextLedger - 1, Last: -1}}
}

func (t *memTopic) open() *memLedger { return t.ledgers[len(t.ledgers)-1] }

func (t *memTopic) append(m edge.Message, d *memDisk) edge.Entry {
	if t.open().Entries() >= d.rollAfter {
		t.roll(d)
	}

	ledger := t.open()
	e := edge.Entry{
		Position: ledger.End().Next(),
		Index:    uint64(ledger.MessagesBefore + ledger.Messages),
		Meta:     m.Meta,
		Data:     m.Data,
	}
	kept := e
	kept.Data = bytes.Clone(m.Data)
	kept.Meta.Schema = bytes.Clone(kept.Meta.Schema)
	kept.Meta.Annotation = append([]byte(nil), m.Meta.Annotation...)
	ledger.entries = append(ledger.entries, kept)
	ledger.Last++
	ledger.Messages += int64(m.Meta.Messages)
	ledger.Bytes += int64(len(m.Data))
	ledger.LastTime = m.Meta.PublishTime
	t.lastAppend = m.Meta.ReceiveTime
	if m.Sequenced && m.Meta.Producer != "" {
		t.sequence(&m)
	}

	return e
}

func (t *memTopic) sequence(m *edge.Message) {
	state, ok := t.sequences[m.Meta.Producer]
	if !ok {
		state.Highest = -1
	}

	state = state.Advance(&m.Meta)
	state.Generated = m.Generated
	t.sequences[m.Meta.Producer] = state
	for len(t.sequences) > edge.MaxSequences {
		t.evictSequence(m.Meta.Producer)
	}
}

// evictSequence removes one producer name other than keep, preferring a generated one.
func (t *memTopic) evictSequence(keep string) {
	var victim string
	for name, s := range t.sequences {
		if name == keep || edge.IsInternalProducer(name) {
			continue
		}

		if victim = name; s.Generated {
			break
		}
	}

	delete(t.sequences, victim)
}

func (t *memTopic) roll(d *memDisk) {
	old := t.open()
	if old.Entries() == 0 {
		return
	}

	ledger := d.newLedger()
	ledger.EntriesBefore = old.EntriesBefore + old.Entries()
	ledger.MessagesBefore = old.MessagesBefore + old.Messages
	ledger.BytesBefore = old.BytesBefore + old.Bytes
	t.ledgers = append(t.ledgers, ledger)
}

func (t *memTopic) trim(before edge.Position) {
	for len(t.ledgers) > 1 && t.ledgers[0].End().Less(before) {
		t.floor = t.ledgers[0].End()
		t.ledgers = t.ledgers[1:]
	}
}

func (t *memTopic) ledgerList() edge.LedgerList {
	var ledgers edge.LedgerList
	for _, closed := range t.ledgers[:len(t.ledgers)-1] {
		ledgers.Closed = append(ledgers.Closed, closed.LedgerInfo)
	}

	ledgers.Open = t.open().LedgerInfo

	return ledgers
}

func (t *memTopic) entry(p edge.Position) (edge.Entry, bool) {
	for _, ledger := range t.ledgers {
		inLedger := ledger.Ledger == p.Ledger && p.Entry >= 0 && p.Entry <= ledger.Last
		if inLedger && !t.damaged[p] {
			return ledger.entries[p.Entry], true
		}
	}

	return edge.Entry{}, false
}

// walk yields the stored positions in r. It appends missing ranges to lost, if that is not nil.
func (t *memTopic) walk(r edge.Range, lost *[]edge.Range) iter.Seq[edge.Position] {
	ledgers := t.ledgerList()
	if lost != nil {
		*lost = append(*lost, t.missing(ledgers, r)...)
	}

	return func(yield func(edge.Position) bool) {
		p, ok := ledgers.AtOrAfter(r.First)
		for ok && r.Contains(p) && yield(p) {
			p, ok = ledgers.After(p)
		}
	}
}

// missing returns the part of r that was trimmed. For a range within one ledger, it also returns
// the part beyond the end of that ledger.
func (t *memTopic) missing(ledgers edge.LedgerList, r edge.Range) []edge.Range {
	if !r.First.Less(ledgers.Open.Start()) || r.Empty() || r.First.Ledger < 1 {
		return nil
	}

	if r.First.Ledger == r.Last.Ledger {
		for i := range ledgers.Closed {
			if ledger := ledgers.Closed[i]; ledger.Ledger == r.First.Ledger {
				r.First.Entry = max(r.First.Entry, ledger.Last+1)
				return nonEmpty(r)
			}
		}

		return nonEmpty(r)
	}

	r.Last = edge.Min(r.Last, t.floor)

	return nonEmpty(r)
}

func nonEmpty(r edge.Range) []edge.Range {
	if r.Empty() {
		return nil
	}

	return []edge.Range{r}
}

// addLost appends r to lost, merging it with the last range if they are adjacent.
func addLost(lost []edge.Range, r edge.Range) []edge.Range {
	if n := len(lost); n > 0 && lost[n-1].Last.Next() == r.First {
		lost[n-1].Last = r.Last
		return lost
	}

	return append(lost, r)
}

// saveCursor sets a cursor's state under the store's lock.
func (t *memTopic) saveCursor(mu *sync.Mutex, name string, state edge.CursorState) {
	mu.Lock()
	defer mu.Unlock()

	t.cursors[name] = state
}

func (t *memTopic) summary() edge.TopicSummary {
	ledgers := t.ledgerList()
	entries, messages, bytes := ledgers.Totals()
	r := edge.TopicSummary{
		Name:          t.name,
		IncarnationID: t.incarnation,
		End:           ledgers.End(),
		Entries:       entries,
		Messages:      messages,
		Bytes:         bytes,
		NextIndex:     uint64(ledgers.Open.MessagesBefore + ledgers.Open.Messages),
		Subscriptions: len(t.cursors),
		LastAppend:    t.lastAppend,
	}
	held := edge.NoBacklog()

	for _, c := range t.cursors {
		held.Add(c.MarkDelete, edge.CursorEnd(c.Properties))
	}

	r.BacklogBytes = held.Bytes(ledgers)

	return r
}
