package index

import (
	"log/slog"
	"math"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/journal"
	"wayside/edge"
)

// ReplayOptions describe the main file that the journal is replayed over.
type ReplayOptions struct {
	Checkpoint uint64 // the last record whose state is in the main file
	Uptime     int64  // the store's uptime in seconds, which dates producer sequences
	// IntactCursors holds, for each topic with lost or corrupt cursors, the names of the others.
	// If it is not empty, all records are applied, to restore as many cursors as possible.
	IntactCursors map[*Topic]map[string]bool
	// Marks restores the lost cursors that the journal does not mention.
	Marks  map[*Topic][]format.CursorMark
	Logger *slog.Logger
}

// ReplayResult is the outcome of a replay.
type ReplayResult struct {
	Gaps       []journal.Gap // records that are missing
	NextLedger int64         // above all ledger IDs that occur only in the journal; 0 if there are none
	// Unverified has the topics with blocks from a damaged record. Any of their entries may be corrupt.
	Unverified map[*Topic]bool
}

// replayer applies journal records to a table.
type replayer struct {
	table  *Table
	opts   ReplayOptions
	result ReplayResult
	topics map[uint64]*Topic
	now    int64 // time of the last intact record, in Unix milliseconds
}

// Replay applies the journal to the topics that were loaded from the main file. It changes no file.
func (tb *Table) Replay(o ReplayOptions) (result ReplayResult, err error) {
	r := replayer{table: tb, opts: o, topics: map[uint64]*Topic{}}
	r.result.Unverified = map[*Topic]bool{}
	for _, t := range tb.Topics {
		r.topics[t.Number] = t
	}

	if r.result.Gaps, err = tb.Journal.Replay(o.Checkpoint, r.record); err != nil {
		return result, err
	}

	for t := range o.IntactCursors {
		if tb.Topics[t.Name] == t {
			r.restoreCursors(t, o.Marks[t]) // the next checkpoint recounts its cursors
		}
	}

	return r.result, nil
}

func (r *replayer) record(rec journal.Record) error {
	// If cursors were lost, records before the checkpoint must be applied too.
	fresh := rec.LSN > r.opts.Checkpoint || len(r.opts.IntactCursors) > 0
	apply := func(c format.Change) {
		switch t := r.topics[c.Topic]; {
		case t == nil || !identity.SameLineage(t.Meta.Incarnation, c.Incarnation): // the topic was deleted
		case rec.Damaged:
			r.salvage(t, c, fresh, rec.At)
		default:
			r.apply(t, c, fresh, rec.At)
		}
	}
	r.table.NoteRecord(rec.At.Segment, rec.LSN)
	if !rec.Damaged {
		r.now = format.RecordTime(rec.Data)
	}

	if err := format.EachChange(rec.Data, apply); err != nil && !rec.Damaged {
		r.opts.Logger.Error("journal record cannot be decoded; some of its changes are lost", "lsn", rec.LSN)
	}

	return nil
}

// salvage applies a change of a damaged record if it is a block that continues the unflushed entries of t. A block's
// header and each of its entries have a checksum that covers their position. The other changes are lost.
func (r *replayer) salvage(t *Topic, c format.Change, fresh bool, at journal.Offset) {
	if c.Kind != format.ChangeBlock {
		return
	}

	blk, _, _, err := c.Block(&r.table.Compressor)
	if err != nil || !blk.BelongsTo(t.Number) {
		return
	}

	// A sector that the device has not written can hold an older block.
	first := edge.Position{Ledger: blk.Ledger, Entry: blk.FirstEntry}
	isNewest := len(t.JournalRefs) == 0 || t.JournalRefs[len(t.JournalRefs)-1].Last().Less(first)
	if isNewest && isUnflushed(t, edge.Position{Ledger: blk.Ledger, Entry: blk.LastEntry()}) {
		r.now = max(r.now, t.Meta.LastAppend) // there may have been no intact record yet
		r.applyBlock(t, c, fresh, at)
		r.result.Unverified[t] = true
	}
}

// isUnflushed reports whether the entry at p has been neither flushed nor trimmed.
func isUnflushed(t *Topic, p edge.Position) bool {
	return !p.Less(t.Meta.FlushedTo) && t.Meta.LastTrimmed.Less(p)
}

// apply applies one change of the record at an offset. fresh is false if the main file already
// reflects the change, in which case only a block's location is recorded.
func (r *replayer) apply(t *Topic, c format.Change, fresh bool, at journal.Offset) {
	if c.Kind == format.ChangeBlock {
		r.applyBlock(t, c, fresh, at)
		return
	}

	if !fresh {
		return
	}

	ds := r.table.DirtyOf(t)
	switch c.Kind {
	case format.ChangeRoll:
		if closed, next, ok := c.Roll(); ok {
			r.roll(t, closed, next, r.now)
		}
	case format.ChangeTopicHeader:
		if _, open, marks, ok := c.TopicHeader(); ok {
			r.catchUp(t, open)
			r.restoreCursors(t, marks)
		}
	case format.ChangeCursor, format.ChangeDeleteCursor:
		if name, state, ok := c.Cursor(); ok {
			ds.SetCursor(name, state)
		}
	case format.ChangeLargeCursor:
		if name, _, ok := c.Cursor(); ok {
			delete(ds.Cursors, name)
		}
	case format.ChangeDropProducers:
		ds.DropProducers(c.Producers())
	}
}

// roll closes a topic's open ledger, unless the main file already has it as closed.
func (r *replayer) roll(t *Topic, old format.LedgerMeta, next, now int64) {
	r.catchUp(t, old)
	if t.Meta.Open.Info.Ledger == old.Info.Ledger {
		r.catchUp(t, old.Next(next, now))
	}
}

// catchUp advances t to a state of its open ledger that the journal has recorded. If earlier
// records are lost, it leaves a gap in the message indexes, which recovery fills.
func (r *replayer) catchUp(t *Topic, to format.LedgerMeta) {
	open := &t.Meta.Open
	switch {
	case to.Info.Ledger == open.Info.Ledger && to.Info.Last >= open.Info.Last && to.Info.Entries() > 0:
		open.Info = to.Info
		open.MaxPublishTime = to.MaxPublishTime
	case to.Info.Ledger > open.Info.Ledger:
		if open.Info.Entries() > 0 {
			ds := r.table.DirtyOf(t)
			ds.Closed = append(ds.Closed, *open)
			t.Meta.ClosedLedgers++
			t.Meta.LastClosed = open.Info.End()
		}

		*open = to
		open.File = format.NoFile
		r.result.NextLedger = max(r.result.NextLedger, to.Info.Ledger+1)
	}
}

// restoreCursors recreates cursors that the main file has lost, at their recorded positions.
func (r *replayer) restoreCursors(t *Topic, marks []format.CursorMark) {
	intact, lost := r.opts.IntactCursors[t]
	ds := r.table.DirtyOf(t)
	for _, m := range marks {
		if _, newer := ds.Cursors[m.Name]; lost && !intact[m.Name] && !newer {
			value, _ := format.EncodeCursor(&edge.CursorState{MarkDelete: m.MarkDelete})
			ds.SetCursor(m.Name, value)
		}
	}
}

// applyBlock records the location of a block and, if fresh, applies its entries.
func (r *replayer) applyBlock(t *Topic, in format.Change, fresh bool, at journal.Offset) {
	blk, stored, flags, err := in.Block(&r.table.Compressor)
	if err != nil {
		r.opts.Logger.Error("journal entries are damaged and lost", "topic", t.Name.String(), "err", err)
		return
	}

	l := JournalRef{
		Ledger:  blk.Ledger,
		First:   blk.FirstEntry,
		Count:   int32(blk.Count),
		Segment: at.Segment,
		Offset:  at.Pos + in.Offset + int64(len(in.Body)-stored),
		Stored:  int32(stored),
		Length:  int32(blk.Value.Size()),
	}
	r.table.Journal.AddContent(at.Segment, int64(l.Length))
	if isUnflushed(t, l.Last()) {
		r.table.AddJournalRefs(t, l)
	}

	if fresh {
		r.applyEntries(t, &blk, flags, r.now)
	}
}

// applyEntries updates the open ledger and the producer states with the entries of a block.
func (r *replayer) applyEntries(t *Topic, blk *format.Block, flags []byte, now int64) {
	ds := r.table.DirtyOf(t)
	open := &t.Meta.Open
	if blk.Ledger > open.Info.Ledger {
		// The roll record is lost. Assume one message for each entry in between.
		next := open.Next(blk.Ledger, now)
		skipped := max(int64(blk.FirstIndex)-blk.FirstEntry-next.Info.MessagesBefore, 0)
		next.Info.MessagesBefore += skipped
		next.Info.EntriesBefore += skipped
		r.catchUp(t, next)
	}

	grows := blk.Ledger == open.Info.Ledger && blk.LastEntry() > open.Info.Last
	if grows && open.Info.Entries() == 0 {
		open.MaxPublishTime = math.MinInt64
	}

	frames := blk.FramesFrom(blk.FirstEntry)
	for i := 0; frames.More(); i++ {
		f, ok := frames.ReadFrame()
		if !ok {
			continue
		}

		e, err := blk.Decode(f)
		if err != nil {
			continue
		}

		if grows && f.Entry > open.Info.Last {
			open.Info.Bytes += int64(len(e.Data))
			open.Info.LastTime = e.Meta.PublishTime
			open.MaxPublishTime = max(open.MaxPublishTime, e.Meta.PublishTime)
		}

		if flag := flags[min(i, len(flags)-1)]; flag&format.FlagSequenced != 0 {
			ds.AdvanceProducer(&e.Meta, flag&format.FlagGenerated != 0, r.opts.Uptime)
		}
	}

	if grows {
		open.Info.Last = blk.LastEntry()
		open.Info.Messages = int64(blk.FirstIndex+blk.Messages) - open.Info.MessagesBefore
		t.Meta.LastAppend = now
	}
}
