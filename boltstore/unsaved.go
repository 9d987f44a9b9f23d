package boltstore

import (
	"maps"

	"wayside/edge"
)

// dirtyState is what the main file does not know of a topic yet, but for its chunks. The
// committer changes it under Store.mu.
type dirtyState struct {
	cursors    map[string][]byte // states, nil for those that were deleted
	closed     []ledgerMeta
	producers  map[string]producerState
	droppedAll bool // what the main file has of sequences does not count
	dropped    map[string]bool
	bytes      int // estimated memory of what was added to the maps
}

// dirtyEntryBytes is the memory of a map entry of unsaved, without its strings.
const dirtyEntryBytes = 128

func (tb *table) dirtyOf(t *topic) *dirtyState {
	u := tb.dirty[t]
	if u == nil {
		u = &dirtyState{}
		tb.dirty[t] = u
	}
	return u
}

func (u *dirtyState) setCursor(name string, value []byte) {
	if u.cursors == nil {
		u.cursors = map[string][]byte{}
	}
	old, ok := u.cursors[name]
	if !ok {
		u.bytes += dirtyEntryBytes + len(name)
	}
	u.bytes += cap(value) - cap(old)
	u.cursors[name] = value
}

// advanceProducer counts an entry for its producer's sequence.
func (u *dirtyState) advanceProducer(f *edge.EntryMetadata, generated bool, uptime int64) {
	if u.producers == nil {
		u.producers = map[string]producerState{}
	}
	q, ok := u.producers[f.Producer]
	if !ok {
		q.Highest = -1
		u.bytes += dirtyEntryBytes + len(f.Producer)
	}
	u.bytes -= len(q.ChunkUUID)
	q.SequenceState = q.Advance(f)
	u.bytes += len(q.ChunkUUID)
	q.Generated, q.lastUsed = generated, uptime
	u.producers[f.Producer] = q
}

func (u *dirtyState) dropProducers(names []string) {
	if names == nil {
		u.producers, u.dropped, u.droppedAll = nil, nil, true
		return
	}
	for _, name := range names {
		delete(u.producers, name)
		if u.dropped == nil {
			u.dropped = map[string]bool{}
		}
		u.dropped[name] = true
		u.bytes += dirtyEntryBytes + len(name)
	}
}

// dirtyCursors copies the states that the main file does not know. Any goroutine may
// call it.
func (tb *table) dirtyCursors(t *topic) map[string][]byte {
	tb.mu.RLock()
	defer tb.mu.RUnlock()
	if u := tb.dirty[t]; u != nil {
		return maps.Clone(u.cursors)
	}
	return nil
}

// dirtyProducers copies what the main file does not know of sequences. Any goroutine
// may call it.
func (tb *table) dirtyProducers(t *topic) dirtyState {
	tb.mu.RLock()
	defer tb.mu.RUnlock()
	if u := tb.dirty[t]; u != nil {
		return dirtyState{producers: maps.Clone(u.producers), dropped: maps.Clone(u.dropped), droppedAll: u.droppedAll}
	}
	return dirtyState{}
}

// applyProducers changes what was read from the main file.
func (u *dirtyState) applyProducers(stored map[string]producerState) {
	if u.droppedAll {
		clear(stored)
	}
	for name := range u.dropped {
		delete(stored, name)
	}
	for name, q := range u.producers {
		if old, ok := stored[name]; ok {
			q.Highest = max(q.Highest, old.Highest)
		}
		stored[name] = q
	}
	if len(stored) <= edge.MaxSequences {
		return
	}
	all := make([]namedProducer, 0, len(stored))
	for name, q := range stored {
		all = append(all, namedProducer{name, q})
	}
	for _, q := range producersToEvict(all) {
		delete(stored, q.name)
	}
}
