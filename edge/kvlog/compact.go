package kvlog

import (
	"cmp"
	"context"
	"math"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/async"
)

const (
	// minGarbage is the size of the obsolete records below which a table is not compacted.
	minGarbage = 256 << 10
	// retryBytes is how much the log must grow before a failed compaction is retried.
	retryBytes = 64 << 10
	// stepKeys limits the keys that one step inspects while it holds the table's lock.
	stepKeys = 4096
)

// compaction is the state of a table's compaction.
type compaction struct {
	// Guarded by the table's lock.
	running bool
	forced  bool  // the log has a corrupt record, which a compaction removes
	retryAt int64 // Table.logBytes at which a failed compaction may be retried

	// Owned by the compaction's goroutine. They outlast a failure, so that a retry on a nearly full
	// disk does not copy the same records again.
	boundary edge.Position // the ledgers before it will be trimmed; zero if not chosen yet
	oldBytes int64         // their part of Table.logBytes
}

// location is a live record that a compaction will copy.
type location struct {
	item     *item
	position edge.Position
	record   record // nil until it is read
}

// ledgerBytes returns the diskBytes of all records in a ledger.
func ledgerBytes(l edge.LedgerInfo) int64 { return l.Bytes + l.Entries()*entryOverhead }

// compactIfDueLocked starts a compaction if one is needed and none is running.
func (t *Table) compactIfDueLocked() {
	c, live := &t.compaction, t.index.liveBytes
	if !c.running && t.logBytes >= c.retryAt && (c.forced || t.logBytes-live > max(live, minGarbage)) {
		c.running = t.tasks.Go(t.runCompaction)
		c.forced = false
	}
}

// runCompaction is the compaction's goroutine.
func (t *Table) runCompaction() {
	ctx := t.tasks.Context()
	err := t.compact(ctx)
	if err != nil && ctx.Err() == nil {
		t.logger.Warn("failed to compact a table; retrying after more writes", "err", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	c := &t.compaction
	c.running = false
	if err != nil {
		c.retryAt = t.logBytes + retryBytes
		return
	}
	t.logBytes -= c.oldBytes
	*c = compaction{forced: c.forced}
	t.compactIfDueLocked()
}

// compact closes the open ledger, copies the live records of the closed ledgers and trims those.
func (t *Table) compact(ctx context.Context) error {
	c := &t.compaction
	if c.boundary == (edge.Position{}) {
		if err := async.Wait(ctx, t.log.Roll); err != nil {
			return err
		}
		ledgers := t.log.Ledgers()
		c.boundary = ledgers.Open.Start()
		for _, l := range ledgers.Closed {
			c.oldBytes += ledgerBytes(l)
		}
	}
	// Once the index knows of all records before the boundary, positions only move past it. A pass
	// that finds none before it therefore proves that the old ledgers are obsolete.
	if err := t.copyRecords(ctx, nil); err != nil {
		return err
	}
	for found := true; found; {
		var err error
		if found, err = t.copyPass(ctx); err != nil {
			return err
		}
	}
	return async.Wait(ctx, func(done func(error)) { t.log.Trim(c.boundary, done) })
}

// copyPass copies the live records before the boundary, in key order, and reports whether it found
// any.
func (t *Table) copyPass(ctx context.Context) (found bool, err error) {
	for from, more := "", true; more; {
		var step []location
		if step, from, more = t.nextStep(from); len(step) == 0 {
			continue
		}
		found = true
		if err := t.readRecords(step); err != nil {
			return found, err
		}
		if err := t.copyRecords(ctx, step); err != nil {
			return found, err
		}
	}
	return found, ctx.Err()
}

// nextStep returns some live records before the boundary whose keys are >= from. If more is set, the
// following step starts at the key next.
func (t *Table) nextStep(from string) (step []location, next string, more bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys, bytes := 0, 0
	t.index.ascend(from, func(it *item) bool {
		if keys++; keys > stepKeys || len(step) == stepRecords || bytes >= stepBytes {
			next, more = it.key, true
			return false
		}
		if it.isStored() && it.position.Less(t.compaction.boundary) {
			step = append(step, location{item: it, position: it.position})
			bytes += len(it.key) + int(it.size)
		}
		return true
	})
	return step, next, more
}

// readRecords reads the records of a step. Those that are corrupt stay nil.
func (t *Table) readRecords(step []location) error {
	var want []edge.Range
	for _, l := range slices.SortedFunc(slices.Values(step), func(a, b location) int { return a.position.Compare(b.position) }) {
		if n := len(want); n > 0 && want[n-1].Last.Next() == l.position {
			want[n-1].Last = l.position
		} else {
			want = append(want, edge.Range{First: l.position, Last: l.position})
		}
	}
	result, err := t.log.Read(want, len(step), math.MaxInt)
	if err != nil {
		return err
	}
	for i := range step {
		l := &step[i]
		j, ok := slices.BinarySearchFunc(result.Entries, l.position, func(e edge.Entry, p edge.Position) int { return e.Position.Compare(p) })
		if ok && holdsValue(result.Entries[j].Data, l.item.key) {
			l.record = result.Entries[j].Data
		} else if l.record, err = t.read(l.item, l.position); err != nil {
			return err
		}
	}
	return nil
}

// copyRecords appends the records that are still live, and waits for all writes in flight. It skips
// a key that has a record in flight, because the copy would replace that newer record.
func (t *Table) copyRecords(ctx context.Context, step []location) error {
	return async.Wait(ctx, func(done func(error)) {
		t.mu.Lock()
		defer t.unlock()
		if err := cmp.Or(ctx.Err(), t.failure); err != nil {
			done(err)
			return
		}
		for _, l := range step {
			if l.record != nil && l.item.position == l.position && l.item.inFlight == 0 {
				t.submitLocked(&write{item: l.item, record: l.record})
			}
		}
		t.afterWritesLocked(done)
	})
}
