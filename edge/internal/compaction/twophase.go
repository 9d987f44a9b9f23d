package compaction

import (
	"context"
	"fmt"
	"hash/maphash"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/memory"
)

// run is one compaction of a topic. It works in rounds, of which each is complete
// in itself: the first pass notes the newest message of each key behind the old horizon,
// up to the end or until the table of keys is full; the second writes a new form of the
// old one and of what was looked at, without all that is void by then. So the memory is
// bounded whatever the number of keys, and a crash costs no more than a round.
//
// What is kept (watched on 4.0.7): of each key the newest message, unless it has no
// content; of a batch, as long as one of its messages is kept, the batch with the others
// taken out; no message without a key. What nobody here can open, a batch that is
// encrypted above all, is kept whole.
//
// Deliberate differences: a null value alone voids its key too, also where the client
// does not say that the content's size is 0 (4.0.7 keeps those of C++ clients); a chunked
// message is kept or dropped as a whole (4.0.7 keeps its last chunk, which nobody can
// use); and so is an encrypted batch (4.0.7 drops it or goes by its first message's key).
type run struct {
	c           *Compactor
	ctx         context.Context
	save        SaveFunc
	index       *keyIndex
	chunkSeed   maphash.Seed        // of chunked messages' identities
	openChunked map[uint64]struct{} // chunked messages that are not complete
	removed     int64               // messages

	repairOnly bool // stop after repairIfDamaged
	repairing  bool // old copies are kept regardless of the table
}

// Limits of one read.
const (
	readEntries = 100
	readBytes   = 128 << 10
)

// tombstone is the newest message of a key that a null value has voided.
const tombstone = ^uint64(0)

// maxOpenChunked bounds the incomplete chunked messages that a compaction tracks.
const maxOpenChunked = 1_000

// chunkedBit tells the identities of chunked messages from ordinals.
const chunkedBit = 1 << 63

// compactAll compacts up to the present end.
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
	r.index, r.chunkSeed = newKeyIndex(), maphash.MakeSeed()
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

// round compacts a piece. It returns false when there is nothing left.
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

// forEach visits the entries of a range until visit returns false. It returns the last one
// that it has passed, lost ones included.
func (r *run) forEach(l edge.Log, all edge.Range, visit func(*edge.Entry) (bool, error)) (last edge.Position, err error) {
	last = all.First.Before()
	for !all.Empty() {
		lease, err := r.c.svc.cfg.Memory.Acquire(r.ctx, memory.PoolRead, readBytes)
		if err != nil {
			return last, err
		}
		b, err := l.Read([]edge.Range{all}, readEntries, readBytes)
		if err != nil {
			lease.Release()
			return last, fmt.Errorf("read for compaction: %w", err)
		}
		growLease(&lease, b.Entries)
		next, more, err := visitAll(b.Entries, visit)
		lease.Release()
		if next != (edge.Position{}) {
			last = next
		}
		if err != nil || !more {
			return last, err
		}
		all.First = nextReadPosition(&b, all.Last)
		last = edge.Max(last, all.First.Before())
	}
	return last, nil
}

// growLease lets a grant count what has come.
func growLease(g *memory.Lease, list []edge.Entry) {
	n := int64(0)
	for i := range list {
		n += int64(len(list[i].Data))
	}
	g.GrowTo(n)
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

// scanChunks finds the chunked messages that the old form has the begin of alone.
func (r *run) scanChunks(old *Ledger) error {
	l, err := old.pin()
	if err != nil {
		return err
	}
	defer old.unpin()
	ledgers := l.Ledgers()
	return l.Scan(edge.Range{First: ledgers.Start().Next(), Last: ledgers.End()}, func(_ edge.Position, meta edge.EntryMetadata) bool {
		r.trackChunk(&meta)
		return true
	})
}

// trackChunk notes which chunked messages are under way.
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

// messageID tells a message, or all of a chunked one, from the others.
func (r *run) messageID(e *edge.Entry, index int) uint64 {
	if e.Meta.Chunk.IsChunk() {
		return r.chunkedID(&e.Meta)
	}
	return e.Index + uint64(index) + 1
}

// exceedsIndex reports whether an entry is never opened: it has more messages than the table
// holds keys.
func exceedsIndex(e *edge.Entry) bool { return e.Meta.Messages > MaxKeysPerRound }

// isInvisible reports whether an entry is nobody's: a marker, or what was aborted.
func (r *run) isInvisible(e *edge.Entry) bool {
	return e.Meta.Marker != 0 || r.c.topic.Aborted(e.Position, &e.Meta)
}

// buildIndex fills the table from a range, and returns how far it came. Without addKeys it only
// updates the keys that the table already has.
func (r *run) buildIndex(dirty edge.Range, addKeys bool) (edge.Position, error) {
	return r.forEach(r.c.topic.Log(), dirty, func(e *edge.Entry) (bool, error) {
		meta := &e.Meta
		r.trackChunk(meta)
		switch {
		case r.isInvisible(e) || meta.Chunk.IsChunk() && !meta.Chunk.Last() || exceedsIndex(e):
			return true, nil
		case addKeys && !r.index.hasRoom(int(meta.Messages)):
			return false, nil
		}
		_ = r.c.svc.cfg.Codec.Keys(e.Data, func(k edge.MessageKey) { // what cannot be opened voids nothing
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

// write makes the new form and puts it in the place of the old one.
func (r *run) write(old *Ledger, dirty edge.Range) error {
	w, err := r.newWriter(old, dirty.Last)
	if err != nil {
		return err
	}
	if old != nil {
		err = r.copyOld(old, w)
	}
	if err == nil {
		_, err = r.forEach(r.c.topic.Log(), dirty, func(e *edge.Entry) (bool, error) { return true, r.copyEntry(w, e, true) })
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
	_, err = r.forEach(l, edge.Range{First: ledgers.Start().Next(), Last: ledgers.End()}, func(e *edge.Entry) (bool, error) {
		missing--
		own := []edge.Entry{*e}
		if own = toSourcePositions(own, edge.Earliest); len(own) == 0 {
			return true, nil
		}
		return true, r.copyEntry(w, &own[0], false)
	})
	if err == nil && missing > 0 { // since repairIfDamaged
		return fmt.Errorf("%w: %d compacted entries became unreadable; compact again to repair them", edge.ErrStorage, missing)
	}
	return err
}

// copyEntry writes what is left of an entry. fresh says that it comes from behind the old
// horizon: then its keys are in the table.
func (r *run) copyEntry(w *writer, e *edge.Entry, fresh bool) error {
	if r.isInvisible(e) {
		return nil
	}
	data, last := e.Data, int(e.Meta.Messages)-1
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

// filterBatch writes a batch with only some of its messages, in ascending order.
func (r *run) filterBatch(e *edge.Entry, keep []int) ([]byte, error) {
	data, err := r.c.svc.cfg.Codec.FilterBatch(e.Data, func(i int) bool {
		for len(keep) > 0 && keep[0] < i {
			keep = keep[1:]
		}
		return len(keep) > 0 && keep[0] == i
	})
	if err != nil {
		return nil, fmt.Errorf("thin batch %s out: %w", e.Position, err)
	}
	return data, nil
}

// keeps reports whether a message is the newest of its key, as far as is known.
func (r *run) keeps(e *edge.Entry, k edge.MessageKey, fresh bool) bool {
	if !k.HasKey {
		return false
	}
	if r.repairing && !fresh {
		return true
	}
	id := r.messageID(e, k.Index)
	chunk := e.Meta.Chunk.IsChunk()
	if _, begun := r.openChunked[id]; chunk && begun {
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
