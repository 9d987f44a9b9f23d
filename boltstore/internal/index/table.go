package index

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// Table is the in-memory index of all topics, and the files that their entries are read from.
type Table struct {
	Files   *volume.Set
	Retrier *vfs.ReadRetrier
	buffers sync.Pool    // of *[readBufferSize]byte, to read into
	Journal *journal.Log // nil until the main file is open
	Mu      sync.RWMutex // guards topics, what it says of each topic, unsaved and retains
	Topics  map[edge.TopicName]*Topic
	Dirty   map[*Topic]*DirtyState // what the journal has of topics and the main file has not
	// Of the journal.
	Unflushed     map[*Topic]struct{} // topics with loose chunks
	JournalBlocks int                 // these, in all
	LastLSN       map[uint64]uint64   // the last commit of each segment
}

// ViewMain reads the main file. While that is closed for a repair it cannot be read
// this way.
func (tb *Table) ViewMain(fn func(tx *bbolt.Tx) error) error {
	for {
		f := tb.Files.MainFile()
		err := f.View(fn)
		switch {
		case !errors.Is(err, volume.ErrRoleChanged):
			return err
		case f == tb.Files.MainFile():
			return fmt.Errorf("%w: main file is being repaired", edge.ErrStorage)
		}
	}
}

// ViewTopic reads a topic's bucket in the main file.
func (tb *Table) ViewTopic(t *Topic, fn func(b *bbolt.Bucket) error) error {
	return tb.ViewMain(func(tx *bbolt.Tx) error {
		b := format.TopicBucket(tx, t.Number)
		if b == nil {
			return fmt.Errorf("topic %s: %w", t.Name, edge.ErrClosed)
		}
		return fn(b)
	})
}

// NewTable returns an empty table whose files are read through m, which may be nil.
func NewTable(m *vfs.ReadRetrier) *Table {
	return &Table{
		Files: volume.NewSet(), Retrier: m, Topics: map[edge.TopicName]*Topic{},
		Dirty: map[*Topic]*DirtyState{}, Unflushed: map[*Topic]struct{}{}, LastLSN: map[uint64]uint64{},
	}
}

// Topic is what the store keeps in memory of every topic, open or not.
type Topic struct {
	Number uint64 // names its bucket; a topic created anew has another
	Name   edge.TopicName

	// The committer alone writes these, under Store.mu; others read under it.
	Meta format.TopicMeta
	// JournalRefs are its chunks in the journal, in order. The committer's, readers have views.
	JournalRefs []JournalRef

	QuarantineErr error  // the committer's: why the topic takes no changes
	HeaderSegment uint64 // the committer's: the segment that tells its name, 0 for none
}

func (t *Topic) Summary() edge.TopicSummary {
	r := &t.Meta
	entries, bytes := r.Stored()
	return edge.TopicSummary{
		Name:          t.Name,
		IncarnationID: r.IncarnationID(),
		End:           r.End(),
		Entries:       entries,
		Bytes:         bytes,
		BacklogBytes:  r.BacklogBytes,
		NextIndex:     uint64(r.Open.TotalsAfter().Messages),
		Subscriptions: r.Cursors,
		LastAppend:    r.LastAppend,
	}
}

// EachCursor visits the states of a topic's cursors, those that only the journal has and
// the others from the main file.
func (tb *Table) EachCursor(t *Topic, visit func(name string, c edge.CursorState, err error)) error {
	newer := tb.DirtyCursors(t) // before the file is read
	return tb.ViewTopic(t, func(b *bbolt.Bucket) error { return format.EachNewestCursor(b, t.Number, newer, visit) })
}

// UnflushedTopics are some topics with loose chunks in segments up to one.
func (tb *Table) UnflushedTopics(upTo uint64, limit int) (batch []*Topic) {
	for t := range tb.Unflushed {
		if t.JournalRefs[0].Segment > upTo {
			continue
		}
		if batch = append(batch, t); len(batch) == limit {
			break
		}
	}
	return batch
}

// PartlyFlushed is a topic with a ledger of which a part lies in the main file and another is
// loose, or nil.
func (tb *Table) PartlyFlushed() *Topic {
	for t := range tb.Unflushed {
		if first := t.JournalRefs[0]; t.Meta.FlushedTo.Ledger == first.Ledger && t.Meta.FlushedTo.Entry > 0 {
			return t
		}
	}
	return nil
}

// DirtyQuarantined returns a quarantined topic whose state is only in the journal, or nil.
func (tb *Table) DirtyQuarantined() *Topic {
	for t := range tb.Dirty {
		if t.QuarantineErr != nil {
			return t
		}
	}
	return nil
}

// DropJournalRefs removes the first n of a topic's loose chunks.
func (tb *Table) DropJournalRefs(t *Topic, n int) {
	tb.JournalBlocks -= n
	if t.JournalRefs = slices.Clone(t.JournalRefs[n:]); len(t.JournalRefs) == 0 {
		t.JournalRefs = nil
		delete(tb.Unflushed, t)
	}
}

// AddJournalRefs adds chunks that lie in the journal to a topic.
func (tb *Table) AddJournalRefs(t *Topic, blocks ...JournalRef) {
	if len(blocks) > 0 {
		tb.JournalBlocks += len(blocks)
		t.JournalRefs = append(t.JournalRefs, blocks...)
		tb.Unflushed[t] = struct{}{}
	}
}

// ClosedLedgers lists the closed ledgers of t, including those that only the journal knows.
func (tb *Table) ClosedLedgers(t *Topic) (closed []format.LedgerMeta, err error) {
	err = tb.ViewTopic(t, func(b *bbolt.Bucket) error {
		closed, _, err = format.ReadLedgers(b, t.Number)
		return err
	})
	return tb.AppendDirtyLedgers(closed, t), err
}

// AppendDirtyLedgers appends the closed ledgers of t that only the journal knows.
func (tb *Table) AppendDirtyLedgers(closed []format.LedgerMeta, t *Topic) []format.LedgerMeta {
	if u := tb.Dirty[t]; u != nil {
		for _, p := range u.Closed {
			if t.Meta.LastTrimmed.Less(p.Info.End()) {
				closed = append(closed, p)
			}
		}
	}
	return closed
}
