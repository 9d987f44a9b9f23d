package index

import (
	"maps"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// DirtyState is the state of a topic, other than its blocks, that has not been checkpointed yet.
// The committer changes it with Table.Mu held.
type DirtyState struct {
	Cursors    map[string][]byte // encoded states; nil marks a deleted cursor
	Closed     []format.LedgerMeta
	Producers  map[string]format.ProducerState
	DroppedAll bool // the producer states in the main file are obsolete
	Dropped    map[string]bool
	Bytes      int // estimated memory use of the maps
}

// dirtyEntryBytes is the estimated memory use of a map entry in DirtyState, excluding its strings.
const dirtyEntryBytes = 128

// DirtyOf returns the dirty state of t, creating it if necessary.
func (tb *Table) DirtyOf(t *Topic) *DirtyState {
	u := tb.Dirty[t]
	if u == nil {
		u = &DirtyState{}
		tb.Dirty[t] = u
	}
	return u
}

// SetCursor records the encoded state of a cursor, or its deletion if value is nil. It retains
// value.
func (u *DirtyState) SetCursor(name string, value []byte) {
	if u.Cursors == nil {
		u.Cursors = map[string][]byte{}
	}
	old, ok := u.Cursors[name]
	if !ok {
		u.Bytes += dirtyEntryBytes + len(name)
	}
	u.Bytes += cap(value) - cap(old)
	u.Cursors[name] = value
}

// AdvanceProducer updates the deduplication state of an entry's producer.
func (u *DirtyState) AdvanceProducer(f *edge.EntryMetadata, generated bool, uptime int64) {
	if u.Producers == nil {
		u.Producers = map[string]format.ProducerState{}
	}
	q, ok := u.Producers[f.Producer]
	if !ok {
		q.Highest = -1
		u.Bytes += dirtyEntryBytes + len(f.Producer)
	}
	u.Bytes -= len(q.ChunkUUID)
	q.SequenceState = q.Advance(f)
	u.Bytes += len(q.ChunkUUID)
	q.Generated, q.LastUsed = generated, uptime
	u.Producers[f.Producer] = q
}

// DropProducers records the deletion of the named producers, or of all producers if names is nil.
func (u *DirtyState) DropProducers(names []string) {
	if names == nil {
		u.Producers, u.Dropped, u.DroppedAll = nil, nil, true
		return
	}
	for _, name := range names {
		delete(u.Producers, name)
		if u.Dropped == nil {
			u.Dropped = map[string]bool{}
		}
		u.Dropped[name] = true
		u.Bytes += dirtyEntryBytes + len(name)
	}
}

// DirtyCursors returns a copy of the dirty cursors of t. It is safe for concurrent use.
func (tb *Table) DirtyCursors(t *Topic) map[string][]byte {
	tb.Mu.RLock()
	defer tb.Mu.RUnlock()
	if u := tb.Dirty[t]; u != nil {
		return maps.Clone(u.Cursors)
	}
	return nil
}

// DirtyProducers returns a copy of the dirty producer state of t. It is safe for concurrent use.
func (tb *Table) DirtyProducers(t *Topic) DirtyState {
	tb.Mu.RLock()
	defer tb.Mu.RUnlock()
	if u := tb.Dirty[t]; u != nil {
		return DirtyState{Producers: maps.Clone(u.Producers), Dropped: maps.Clone(u.Dropped), DroppedAll: u.DroppedAll}
	}
	return DirtyState{}
}

// ApplyProducers applies u to producer states that were read from the main file, and evicts
// producers if there are too many.
func (u *DirtyState) ApplyProducers(stored map[string]format.ProducerState) {
	if u.DroppedAll {
		clear(stored)
	}
	for name := range u.Dropped {
		delete(stored, name)
	}
	for name, q := range u.Producers {
		if old, ok := stored[name]; ok {
			q.Highest = max(q.Highest, old.Highest)
		}
		stored[name] = q
	}
	if len(stored) <= edge.MaxSequences {
		return
	}
	all := make([]format.NamedProducer, 0, len(stored))
	for name, q := range stored {
		all = append(all, format.NamedProducer{Name: name, ProducerState: q})
	}
	for _, q := range format.ProducersToEvict(all) {
		delete(stored, q.Name)
	}
}
