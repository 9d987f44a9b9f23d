package compaction

import (
	"context"
	"fmt"
	"hash/maphash"
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/memory"
)

// run is one compaction of a topic. It works in rounds. Phase one indexes the newest message of
// each key after the old horizon, until the topic ends or the index is full. Phase two writes a new
// ledger from the old one and the indexed range. Memory is therefore bounded, and a crash loses at
// most one round.
//
// As in Pulsar 4.0.7, the newest message of each key is kept unless its payload is empty, and
// messages without a key are dropped. A batch is kept, with its superseded messages removed, as
// long as one of its messages is. The deliberate differences from Pulsar are:
//
//   - A null value deletes its key even if the client does not set the payload size to 0. Pulsar
//     keeps such messages from C++ clients.
//   - A chunked message is kept or dropped as a whole. Pulsar keeps only the last chunk, which is
//     unusable.
//   - An entry that cannot be decoded, such as an encrypted batch, is kept whole. Pulsar drops an
//     encrypted batch or uses the key of its first message.
type run struct {
	c           *Compactor
	ctx         context.Context
	save        SaveFunc
	index       *keyIndex
	chunkSeed   maphash.Seed        // the seed of chunkedID
	openChunked map[uint64]struct{} // incomplete chunked messages
	removed     int64               // messages

	repairOnly bool // stop after repairIfDamaged
	repairing  bool // old copies are kept regardless of the index
}

// Limits of one read.
const (
	readEntries = 100
	readBytes   = 128 << 10
)

// tombstone is the index value of a key that a null value has deleted.
const tombstone = ^uint64(0)

// maxOpenChunked bounds the incomplete chunked messages that a compaction tracks.
const maxOpenChunked = 1_000

// chunkedBit distinguishes the IDs of chunked messages from message indexes.
const chunkedBit = 1 << 63

// compactAll compacts the topic up to its current read limit.
func (r *run) compactAll() error {
	var err error
	if r.save, err = r.c.topic.OpenCursor(r.ctx); err != nil {
		return err
	}

	lease, err := r.c.svc.cfg.Memory.Acquire(r.ctx, memory.PoolSubscription, indexBytes)
	if err != nil {
		return err
	}
	defer lease.Release()

	r.index = newKeyIndex()
	r.chunkSeed = maphash.MakeSeed()
	if err := r.repairIfDamaged(); err != nil || r.repairOnly {
		return err
	}

	target := r.c.topic.ReadLimit()
	for {
		more, err := r.round(target)
		if err != nil || !more {
			return err
		}
	}
}

// round runs one round and reports whether entries up to target remain.
func (r *run) round(target edge.Position) (more bool, err error) {
	old := r.c.current.Load()
	dirty := edge.Range{First: r.c.topic.Log().Ledgers().Start().Next(), Last: target}
	if old != nil {
		dirty.First = edge.Max(dirty.First, old.state.Horizon.Next())
	}

	if r.c.topic.Log().Ledgers().EntriesBetween(dirty.First.Before(), target) == 0 {
		return false, nil
	}

	r.index.clear()
	r.openChunked = map[uint64]struct{}{}
	if old != nil {
		if err := r.scanChunks(old); err != nil {
			return false, err
		}
	}

	dirty.Last, err = r.buildIndex(dirty, true)
	if err != nil {
		return false, err
	}

	if err := r.write(old, dirty); err != nil {
		return false, err
	}

	return dirty.Last != target, nil
}

// forEach visits the entries in a range until visit returns false. It returns the last position
// that it has passed, including lost entries.
func (r *run) forEach(
	l edge.Log, all edge.Range, visit func(*edge.Entry) (bool, error),
) (last edge.Position, err error) {
	last = all.First.Before()
	for !all.Empty() {
		lease, err := r.c.svc.cfg.Memory.Acquire(r.ctx, memory.PoolRead, readBytes)
		if err != nil {
			return last, err
		}

		result, err := l.Read([]edge.Range{all}, readEntries, readBytes)
		if err != nil {
			lease.Release()
			return last, fmt.Errorf("read for compaction: %w", err)
		}

		lease.GrowTo(result.Bytes()) // One large entry can exceed readBytes.
		next, more, err := visitAll(result.Entries, visit)
		lease.Release()
		if next != (edge.Position{}) {
			last = next
		}

		if err != nil || !more {
			return last, err
		}

		all.First = nextReadPosition(&result, all.Last)
		last = edge.Max(last, all.First.Before())
	}

	return last, nil
}

func visitAll(list []edge.Entry, visit func(*edge.Entry) (bool, error)) (last edge.Position, more bool, err error) {
	for i := range list {
		if more, err = visit(&list[i]); err != nil || !more {
			return last, false, err
		}

		last = list[i].Position
	}

	return last, true, nil
}

// scanChunks finds the chunked messages that are incomplete in the old ledger.
func (r *run) scanChunks(old *Ledger) error {
	l, err := old.pin()
	if err != nil {
		return err
	}
	defer old.unpin()

	ledgers := l.Ledgers()

	return l.Scan(edge.Range{First: ledgers.Start().Next(), Last: ledgers.End()},
		func(_ edge.Position, meta edge.EntryMetadata) bool {
			r.trackChunk(&meta)
			return true
		})
}

// trackChunk updates the set of incomplete chunked messages.
func (r *run) trackChunk(meta *edge.EntryMetadata) {
	switch {
	case !meta.Chunk.IsChunk():
	case meta.Chunk.Last():
		delete(r.openChunked, r.chunkedID(meta))
	case len(r.openChunked) < maxOpenChunked:
		r.openChunked[r.chunkedID(meta)] = struct{}{}
	}
}

func (r *run) chunkedID(meta *edge.EntryMetadata) uint64 {
	return maphash.String(r.chunkSeed, meta.Chunk.UUID) | chunkedBit
}

// messageID returns a nonzero ID for a message. All chunks of a message have the same ID.
func (r *run) messageID(e *edge.Entry, index int) uint64 {
	if e.Meta.Chunk.IsChunk() {
		return r.chunkedID(&e.Meta)
	}

	return e.Index + uint64(index) + 1
}

// exceedsIndex reports whether an entry has more messages than the index can hold. Such an entry is
// kept whole.
func exceedsIndex(e *edge.Entry) bool { return e.Meta.Messages > MaxKeysPerRound }

// isInvisible reports whether an entry is a marker or belongs to an aborted transaction.
func (r *run) isInvisible(e *edge.Entry) bool {
	return e.Meta.Marker != 0 || r.c.topic.Aborted(e.Position, &e.Meta)
}

// buildIndex fills the index from a range and returns the last position indexed. Without addKeys it
// only updates keys that are already in the index.
func (r *run) buildIndex(dirty edge.Range, addKeys bool) (edge.Position, error) {
	return r.forEach(r.c.topic.Log(), dirty, func(e *edge.Entry) (bool, error) {
		meta := &e.Meta
		r.trackChunk(meta)
		earlyChunk := meta.Chunk.IsChunk() && !meta.Chunk.Last()
		switch {
		case r.isInvisible(e) || earlyChunk || exceedsIndex(e):
			return true, nil
		case addKeys && !r.index.hasRoom(int(meta.Messages)):
			return false, nil
		}

		_ = r.c.svc.cfg.Codec.Keys(e.Data, func(k edge.MessageKey) { // an undecodable entry supersedes nothing
			switch {
			case !k.HasKey, !addKeys && r.index.get(k.Key) == 0:
			case k.Tombstone:
				r.index.put(k.Key, tombstone)
			default:
				r.index.put(k.Key, r.messageID(e, k.Index))
			}
		})

		return true, nil
	})
}

// write is phase two: it writes the new ledger and replaces the old one with it.
func (r *run) write(old *Ledger, dirty edge.Range) error {
	w, err := r.newWriter(old, dirty.Last)
	if err != nil {
		return err
	}

	if old != nil {
		err = r.copyOld(old, w)
	}

	if err == nil {
		_, err = r.forEach(r.c.topic.Log(), dirty, func(e *edge.Entry) (bool, error) {
			return true, r.copyEntry(w, e, true)
		})
	}

	return r.commit(w, err)
}

// commit switches the topic to the ledger of w, or discards it if writing has failed with err.
func (r *run) commit(w *writer, err error) error {
	if err = w.wait(err); err == nil {
		err = async.Wait(r.ctx, func(done func(error)) { w.log.SetProperties(w.state.Encode(), done) })
	}

	if err != nil {
		w.discard()
		return err
	}

	return r.switchTo(w)
}

func (r *run) copyOld(old *Ledger, w *writer) error {
	l, err := old.pin()
	if err != nil {
		return err
	}
	defer old.unpin()

	ledgers := l.Ledgers()
	missing := old.state.Entries
	_, err = r.forEach(l, edge.Range{First: ledgers.Start().Next(), Last: ledgers.End()},
		func(e *edge.Entry) (bool, error) {
			missing--
			restored := toSourcePositions([]edge.Entry{*e}, edge.Earliest)
			if len(restored) == 0 {
				return true, nil
			}

			return true, r.copyEntry(w, &restored[0], false)
		})
	if err == nil && missing > 0 { // entries were lost after repairIfDamaged
		return fmt.Errorf("%w: %d compacted entries became unreadable; compact again to repair them",
			edge.ErrStorage, missing)
	}

	return err
}

// copyEntry writes the surviving messages of an entry. fresh means that the entry is after the old
// horizon, so its keys are in the index.
func (r *run) copyEntry(w *writer, e *edge.Entry, fresh bool) error {
	if r.isInvisible(e) {
		return nil
	}

	data := e.Data
	last := int(e.Meta.Messages) - 1
	if !e.Meta.Batch {
		last = -1
	}

	if exceedsIndex(e) {
		return w.append(r.ctx, e, data, last)
	}

	var keep []int
	seen := 0
	err := r.c.svc.cfg.Codec.Keys(e.Data, func(k edge.MessageKey) {
		seen++
		if r.keeps(e, k, fresh) {
			keep = append(keep, k.Index)
		}
	})
	if err != nil { // an entry that cannot be decoded is kept whole
		return w.append(r.ctx, e, data, last)
	}

	r.removed += int64(seen - len(keep))
	if len(keep) == 0 {
		return nil
	}

	if e.Meta.Batch && len(keep) < int(e.Meta.Messages) {
		last = keep[len(keep)-1]
		if data, err = r.filterBatch(e, keep); err != nil {
			return err
		}
	}

	return w.append(r.ctx, e, data, last)
}

// filterBatch re-encodes a batch with only the messages in keep, which must be ascending.
func (r *run) filterBatch(e *edge.Entry, keep []int) ([]byte, error) {
	data, err := r.c.svc.cfg.Codec.FilterBatch(e.Data, func(i int) bool {
		_, found := slices.BinarySearch(keep, i)
		return found
	})
	if err != nil {
		return nil, fmt.Errorf("filter batch %s: %w", e.Position, err)
	}

	return data, nil
}

// keeps reports whether a message is the newest known one of its key.
func (r *run) keeps(e *edge.Entry, k edge.MessageKey, fresh bool) bool {
	if !k.HasKey {
		return false
	}

	if r.repairing && !fresh {
		return true
	}

	id := r.messageID(e, k.Index)
	chunk := e.Meta.Chunk.IsChunk()
	if _, incomplete := r.openChunked[id]; chunk && incomplete {
		return true
	}

	newest := r.index.get(k.Key)
	if newest == 0 {
		return !fresh || chunk
	}

	return newest == id
}

// switchTo makes the complete ledger of w the current one and deletes the old one. The switch
// holds even if saving the cursor fails or the run is canceled: the save may still become durable,
// and Compactor.Load finds the new ledger without it.
func (r *run) switchTo(w *writer) error {
	saved := make(chan error, 1)
	if err := r.save(w.state, func(err error) { saved <- err }); err != nil {
		w.discard()
		return err
	}

	r.c.replace(newLedger(r.c, w.state, w.log))

	select {
	case err := <-saved:
		if err != nil {
			return fmt.Errorf("save the compaction cursor: %w", err)
		}

		return nil
	case <-r.ctx.Done():
		return r.ctx.Err()
	}
}
