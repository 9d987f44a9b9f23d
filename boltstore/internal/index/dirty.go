package index

import (
	"maps"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// DirtyState is what the main file does not know of a topic yet, but for its chunks. The
// committer changes it under Store.mu.
type DirtyState struct {
	Cursors    map[string][]byte // states, nil for those that were deleted
	Closed     []format.LedgerMeta
	Producers  map[string]format.ProducerState
	DroppedAll bool // what the main file has of sequences does not count
	Dropped    map[string]bool
	Bytes      int // estimated memory of what was added to the maps
}

// dirtyEntryBytes is the memory of a map entry of unsaved, without its strings.
const dirtyEntryBytes = 128

func (tb *Table) DirtyOf(t *Topic) *DirtyState {
	u := tb.Dirty[t]
	if u == nil {
		u = &DirtyState{}
		tb.Dirty[t] = u
	}
	return u
}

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

// AdvanceProducer counts an entry for its producer's sequence.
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

// DirtyCursors copies the states that the main file does not know. Any goroutine may
// call it.
func (tb *Table) DirtyCursors(t *Topic) map[string][]byte {
	tb.Mu.RLock()
	defer tb.Mu.RUnlock()
	if u := tb.Dirty[t]; u != nil {
		return maps.Clone(u.Cursors)
	}
	return nil
}

// DirtyProducers copies what the main file does not know of sequences. Any goroutine
// may call it.
func (tb *Table) DirtyProducers(t *Topic) DirtyState {
	tb.Mu.RLock()
	defer tb.Mu.RUnlock()
	if u := tb.Dirty[t]; u != nil {
		return DirtyState{Producers: maps.Clone(u.Producers), Dropped: maps.Clone(u.Dropped), DroppedAll: u.DroppedAll}
	}
	return DirtyState{}
}

// ApplyProducers changes what was read from the main file.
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
		all = append(all, format.NamedProducer{name, q})
	}
	for _, q := range format.ProducersToEvict(all) {
		delete(stored, q.Name)
	}
}
