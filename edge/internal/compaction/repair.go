package compaction

import (
	"errors"

	"wayside/edge"
)

// ErrRepairPending means that the compacted ledger is being repaired and the reader should retry.
var ErrRepairPending = errors.New("the compacted ledger is damaged and is being repaired")

// requestRepair is called by a reader that has found copies missing. It reports whether a repair
// is queued or running. If not, the reader must skip the damage. It does not block.
func (cl *Ledger) requestRepair() bool {
	cl.damaged.Store(true)
	if cl.repairFailed.Load() {
		return false
	}

	err := cl.owner.start(true)

	return err == nil || errors.Is(err, edge.ErrExists)
}

// repairIfDamaged reads the whole compacted ledger and rewrites it if copies are missing.
func (r *run) repairIfDamaged() error {
	old := r.c.current.Load()
	if old == nil {
		return nil
	}

	l, err := old.pin()
	if errors.Is(err, ErrLedgerGone) { // already dropped; compaction starts from the originals
		return nil
	} else if err != nil {
		return err
	}

	defer old.unpin()

	var intact int64
	_, err = r.forEach(l, edge.Range{First: l.Ledgers().Start().Next(), Last: l.Ledgers().End()},
		func(*edge.Entry) (bool, error) {
			intact++
			return true, nil
		})
	if err != nil || (intact >= old.state.Entries && !old.damaged.Load()) {
		return err
	}

	w, err := r.newWriter(old, old.state.Horizon)
	if err != nil {
		return err
	}

	w.state.Repairs = old.state.Repairs + 1
	repair := *r // the copy has its own count of removed messages
	repair.repairing = true
	if err := r.commit(w, repair.rebuild(l, w)); err != nil {
		return err
	}

	log := r.c.svc.cfg.Logger.With("topic", r.c.topic.Name().String(), "damaged", old.state.Entries-intact)
	if lost := old.state.Entries - w.state.Entries; lost > 0 {
		log.Error("compacted entries are damaged and their originals no longer exist; publish the affected keys again",
			"lost", lost)
	} else {
		log.Warn(
			"restored damaged compacted entries from their originals; check the storage device with wayside doctor")
	}

	return nil
}

// rebuild compacts the originals up to w's horizon again, and takes the copies in old for the
// positions whose originals are trimmed or damaged. It works on as many keys at a time as the
// index holds. Topics are trimmed from the start, so if an original still exists, so does the
// update or tombstone that supersedes it: a deleted key does not come back.
func (r *run) rebuild(old edge.Log, w *writer) error {
	horizon := w.state.Horizon
	from := r.c.topic.Log().Ledgers().Start().Next()
	if err := r.copyRange(old, w, edge.Range{First: edge.Earliest, Last: from.Before()}); err != nil {
		return err
	}

	for !horizon.Less(from) {
		r.index.clear()
		r.openChunked = map[uint64]struct{}{}
		last, err := r.buildIndex(edge.Range{First: from, Last: horizon}, true)
		if err == nil {
			_, err = r.buildIndex(edge.Range{First: last.Next(), Last: horizon}, false)
		}

		if err == nil {
			err = r.merge(old, w, edge.Range{First: from, Last: last})
		}

		if err != nil {
			return err
		}

		from = last.Next()
	}

	return nil
}

// merge writes the originals in part that the index keeps, and fills the gaps between the
// originals from old. It never reads both ledgers at once, which could exhaust PoolRead.
func (r *run) merge(old edge.Log, w *writer, part edge.Range) error {
	for !part.Empty() {
		resume := part.Last.Next()
		_, err := r.forEach(r.c.topic.Log(), part, func(e *edge.Entry) (bool, error) {
			if e.Position != part.First {
				resume = e.Position
				return false, nil
			}

			part.First = e.Position.Next()

			return true, r.copyEntry(w, e, true)
		})
		if err == nil {
			err = r.copyRange(old, w, edge.Range{First: part.First, Last: resume.Before()})
		}

		if err != nil {
			return err
		}

		part.First = resume
	}

	return nil
}

// copyRange writes the intact copies in old whose originals had a position in origins.
func (r *run) copyRange(old edge.Log, w *writer, origins edge.Range) error {
	if origins.Empty() {
		return nil
	}

	first, err := findCopy(old, origins.First)
	if err != nil {
		return err
	}

	_, err = r.forEach(old, edge.Range{First: first, Last: old.Ledgers().End()}, func(e *edge.Entry) (bool, error) {
		restored := toSourcePositions([]edge.Entry{*e}, origins.First)
		switch {
		case len(restored) == 0:
			return true, nil
		case origins.Last.Less(restored[0].Position):
			return false, nil
		}

		return true, r.copyEntry(w, &restored[0], false)
	})

	return err
}
