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
	Bytes      int    // estimated memory use of the maps
	FirstLSN   uint64 // the oldest record that has changed it; 0 if the state was replayed
}

// dirtyEntryBytes is the estimated memory use of a map entry in DirtyState, excluding its strings.
const dirtyEntryBytes = 128

// DirtyOf returns the dirty state of t, creating it if necessary.
func (tb *Table) DirtyOf(t *Topic) *DirtyState {
	ds := tb.Dirty[t]
	if ds == nil {
		ds = &DirtyState{}
		tb.Dirty[t] = ds
	}

	return ds
}

// SetCursor records the encoded state of a cursor, or its deletion if value is nil. It retains
// value.
func (ds *DirtyState) SetCursor(name string, value []byte) {
	if ds.Cursors == nil {
		ds.Cursors = map[string][]byte{}
	}

	old, ok := ds.Cursors[name]
	if !ok {
		ds.Bytes += dirtyEntryBytes + len(name)
	}

	ds.Bytes += cap(value) - cap(old)
	ds.Cursors[name] = value
}

// AdvanceProducer updates the deduplication state of an entry's producer.
func (ds *DirtyState) AdvanceProducer(meta *edge.EntryMetadata, generated bool, uptime int64) {
	if ds.Producers == nil {
		ds.Producers = map[string]format.ProducerState{}
	}

	p, ok := ds.Producers[meta.Producer]
	if !ok {
		p.Highest = -1
		ds.Bytes += dirtyEntryBytes + len(meta.Producer)
	}

	ds.Bytes -= len(p.ChunkUUID)
	p.SequenceState = p.Advance(meta)
	ds.Bytes += len(p.ChunkUUID)
	p.Generated = generated
	p.LastUsed = uptime
	ds.Producers[meta.Producer] = p
}

// DropProducers records the deletion of the named producers, or of all producers if names is nil.
func (ds *DirtyState) DropProducers(names []string) {
	if names == nil {
		ds.Producers = nil
		ds.Dropped = nil
		ds.DroppedAll = true
		return
	}

	for _, name := range names {
		delete(ds.Producers, name)
		if ds.Dropped == nil {
			ds.Dropped = map[string]bool{}
		}

		ds.Dropped[name] = true
		ds.Bytes += dirtyEntryBytes + len(name)
	}
}

// DirtyCursors returns a copy of the dirty cursors of t. It is safe for concurrent use.
func (tb *Table) DirtyCursors(t *Topic) map[string][]byte {
	tb.Mu.RLock()
	defer tb.Mu.RUnlock()

	if ds := tb.Dirty[t]; ds != nil {
		return maps.Clone(ds.Cursors)
	}

	return nil
}

// DirtyProducers returns a copy of the dirty producer state of t. It is safe for concurrent use.
func (tb *Table) DirtyProducers(t *Topic) DirtyState {
	tb.Mu.RLock()
	defer tb.Mu.RUnlock()

	if ds := tb.Dirty[t]; ds != nil {
		return DirtyState{
			Producers:  maps.Clone(ds.Producers),
			Dropped:    maps.Clone(ds.Dropped),
			DroppedAll: ds.DroppedAll,
		}
	}

	return DirtyState{}
}

// ApplyProducers applies ds to producer states that were read from the main file, and evicts
// producers if there are too many.
func (ds *DirtyState) ApplyProducers(stored map[string]format.ProducerState) {
	if ds.DroppedAll {
		clear(stored)
	}

	for name := range ds.Dropped {
		delete(stored, name)
	}

	for name, p := range ds.Producers {
		if old, ok := stored[name]; ok {
			p.Highest = max(p.Highest, old.Highest)
		}

		stored[name] = p
	}

	if len(stored) <= edge.MaxSequences {
		return
	}

	all := make([]format.NamedProducer, 0, len(stored))
	for name, p := range stored {
		all = append(all, format.NamedProducer{Name: name, ProducerState: p})
	}

	for _, p := range format.ProducersToEvict(all) {
		delete(stored, p.Name)
	}
}
