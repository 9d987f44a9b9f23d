package boltstore

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
	"wayside/edge/memory"
)

// commitBatch holds the operations of one commit and their effects on topics. The effects become
// visible only when the commit is durable.
type commitBatch struct {
	store *Store
	tx    *bbolt.Tx
	ops   []operation
	errs  []error // result of each operation

	deltas      []*topicDelta
	byTopic     map[*index.Topic]*topicDelta
	cursors     []cursorWrite
	piggybacked []dirtyCursor
	now         int64 // Unix milliseconds

	appends      int   // number of accepted appends
	appendBytes  int   // their size on disk, including overhead
	otherBytes   int   // the same for all other operations
	dataBytes    int64 // size of the appended entries
	checkpointed map[*index.Topic]bool
	errNoSpace   error        // set if there is no space for appends
	enlarged     int          // retries after growing the main file
	needsCommit  bool         // an operation has something to write
	current      *index.Topic // topic to quarantine if a page is corrupt
	changed      bool         // the transaction has changes
	journaled    bool         // written to the journal instead of the main file

	cursorAt  map[cursorID]int                // index into cursors
	created   map[edge.TopicName]*index.Topic // a nil value marks a deleted topic
	volumes   map[uint64]*format.VolumeMeta   // updated volume metadata
	onCommit  []func()                        // run when the commit is durable, before the callbacks
	onFailure []func()                        // run if the commit fails
}

func (c *committer) newBatch(ops []operation, saves []dirtyCursor) *commitBatch {
	return &commitBatch{
		store: c.store, ops: ops, errs: make([]error, len(ops)), piggybacked: saves,
		journaled: len(ops) > 0 && isJournaled(ops[0]) || len(ops) == 0 && len(saves) > 0,
		byTopic:   map[*index.Topic]*topicDelta{}, created: map[edge.TopicName]*index.Topic{},
		now: c.store.opts.Clock().UnixMilli(),
	}
}

// run commits the batch and passes each operation its result.
func (g *commitBatch) run() {
	g.prepare()
	err := g.reserveSpace()
	if err == nil {
		g.propagateFailures()
		g.collectCursors()
		began := time.Now()
		if err = g.write(); g.appends > 0 && g.store.opts.CommitDelay == 0 {
			g.store.committer.delay.committed(g.appends, g.store.queue.queuedAppends(), began, time.Now())
		}
	}
	g.store.committer.dropLargePayload()
	if err != nil {
		g.fail(err)
	}
	for i, op := range g.ops {
		op.finish(g.errs[i])
	}
}

func (g *commitBatch) prepare() {
	g.piggybacked = slices.DeleteFunc(g.piggybacked, func(d dirtyCursor) bool { return d.log.closed })
	for i, op := range g.ops {
		if g.errs[i] = op.prepare(g); g.errs[i] == nil {
			g.addSize(op)
		}
	}
	for _, d := range g.piggybacked {
		g.addCursorSave(d.log, d.name, d.state)
	}
}

// addSize adds the size of op to the batch's totals.
func (g *commitBatch) addSize(op operation) {
	if _, ok := op.(*appendOp); ok {
		g.appendBytes += op.size()
		g.appends++
	} else {
		g.otherBytes += op.size()
	}
}

// cursorBytes estimates the space that a cursor write needs, including its branch page.
const cursorBytes = 2 * boltfile.PageSize

// maxStepsWhenFull is the number of steps to free space that a batch waits for before its appends
// are rejected.
const maxStepsWhenFull = 16

// reserveSpace allocates space for the batch, or sets errNoSpace to reject its appends. Other
// operations may use the reserve.
func (g *commitBatch) reserveSpace() error {
	if !g.needsCommit && len(g.cursors) == 0 {
		return nil
	}
	if err := g.store.committer.failure(); err != nil {
		return err
	}
	if err := g.store.committer.checkNotUnlinked(); err != nil {
		return err
	}
	if g.journaled {
		if g.errNoSpace = g.store.checkpointer.reserveJournal(g.appendBytes); g.errNoSpace != nil {
			g.store.reclaimer.expedite()
		}
		return nil
	}
	g.store.allocator.tryReserve(int64(g.otherBytes))
	return nil
}

// propagateFailures preserves the order of appends: after a failed append, all appends and barriers
// of that log fail until the next Recover.
func (g *commitBatch) propagateFailures() {
	for i, op := range g.ops {
		if g.errs[i] != nil {
			continue
		}
		switch op := op.(type) {
		case *appendOp:
			g.errs[i] = op.topicLog.failed
			if g.errs[i] == nil && g.errNoSpace != nil {
				g.errs[i] = fmt.Errorf("append to %s: %w", op.topicLog.Topic.Name, g.errNoSpace)
				op.topicLog.fail(g.errNoSpace)
			}
		case *barrierOp:
			if op.recover {
				op.topicLog.failed = nil
			}
			g.errs[i] = op.topicLog.failed
		}
	}
}

// fail rejects further appends until Recover.
func (l *topicLog) fail(cause error) {
	l.failed = fmt.Errorf("%w: %w", edge.ErrLogFailed, cause)
}

// fail records the error of a failed commit as the result of its operations.
func (g *commitBatch) fail(cause error) {
	switch {
	case errors.Is(cause, edge.ErrStoreFull):
	case vfs.IsFull(cause):
		cause = fmt.Errorf("%w: %w", edge.ErrStoreFull, cause)
	default:
		cause = fmt.Errorf("%w: %w", edge.ErrStorage, cause)
	}
	for _, undo := range g.onFailure {
		undo()
	}
	for i, op := range g.ops {
		if g.errs[i] != nil {
			continue
		}
		switch op := op.(type) {
		case *appendOp:
			g.errs[i] = cause
			op.topicLog.fail(cause)
		case *barrierOp:
			g.errs[i] = op.topicLog.failed
			if op.recover {
				g.errs[i], op.topicLog.failed = nil, nil
			}
		case *openOp:
			g.errs[i] = op.openReadOnly(cause)
		default:
			g.errs[i] = cause
		}
	}
	g.store.queue.requeue(g.piggybacked)
}

// write applies the operations and commits them.
func (g *commitBatch) write() error {
	if !g.needsCommit && len(g.cursors) == 0 {
		return nil
	}
	if why := g.store.opts.hooks.refuse; why != nil && why.Load() != nil {
		return *why.Load()
	}
	if g.journaled {
		return g.writeJournal()
	}
	for {
		err := g.attempt()
		if err == nil || !g.quarantineAndRetry(err) && !g.growAndRetry(err) {
			return err
		}
	}
}

// growAndRetry grows the main file after a transaction needed more space than estimated. It reports
// whether the batch can be retried.
func (g *commitBatch) growAndRetry(err error) bool {
	p := &g.store.allocator.space
	if !errors.Is(err, errNoContiguousSpace) || g.enlarged >= maxGrowRetries {
		return false
	}
	g.enlarged++
	size := p.size + max(p.step, int64(g.otherBytes))<<g.enlarged
	if err := g.store.allocator.growTo(min(size, g.store.allocator.mainLimit())); err != nil || p.tail() < p.step {
		return false
	}
	g.reset()
	return true
}

// maxGrowRetries limits how often a batch is retried after growing the main file.
const maxGrowRetries = 4

func (g *commitBatch) attempt() error {
	if err := g.begin(); err != nil {
		return err
	}
	err := g.store.table.Retrier.Classify(boltfile.CatchTxFaults(g.tx, g.apply))
	if err != nil || !g.changed {
		return joinRollback(err, g.tx)
	}
	g.current = nil
	if err := g.store.committer.commit(g.tx); err != nil {
		return err
	}
	g.publish()
	return nil
}

func (g *commitBatch) begin() (err error) {
	g.tx, err = g.store.main.DB.Begin(true)
	if err != nil {
		return fmt.Errorf("begin transaction: %w", err)
	}
	return nil
}

// resetPayload prepares the buffer for a journal record of about expected bytes.
func (c *committer) resetPayload(expected int) {
	if expected > cap(c.payload) {
		memory.MakeRoom(expected)
	}
	c.payload = slices.Grow(c.payload[:0], expected)
}

// dropLargePayload releases a buffer that has grown for a large message.
func (c *committer) dropLargePayload() {
	if cap(c.payload) > 2*c.store.opts.BatchBytes {
		c.payload = nil
	}
}

// applyAll applies the operations that have not been rejected.
func (g *commitBatch) applyAll() error {
	for i, op := range g.ops {
		if g.errs[i] != nil {
			continue
		}
		if err := op.apply(g); err != nil {
			return err
		}
	}
	return nil
}

func (g *commitBatch) apply() error {
	if err := g.applyAll(); err != nil {
		return err
	}
	for _, t := range g.deltas {
		if err := g.writeDelta(t); err != nil {
			return err
		}
	}
	if err := g.writeVolumes(); err != nil {
		return err
	}
	if g.changed {
		return g.store.committer.writeMeta(g.tx)
	}
	return nil
}

// publish makes the committed state visible to readers.
func (g *commitBatch) publish() {
	s := g.store
	s.table.Mu.Lock()
	for _, t := range g.deltas {
		was := s.table.Topics[t.topic.Name] == t.topic
		s.activeTopics += t.activeAfter() - boolToInt(was && t.topic.Meta.Open.Info.Entries() > 0)
		s.backlogBytes.Add(t.backlogAfter() - t.topic.Meta.BacklogBytes*boolToInt(was))
		t.topic.Meta = t.meta
		g.applyToDirty(t)
		if t.flushedRefs > 0 {
			s.table.DropJournalRefs(t.topic, t.flushedRefs)
		}
		switch {
		case t.deleted:
			delete(s.table.Topics, t.topic.Name)
			s.committer.forgetTopic(t.topic)
		case s.table.Topics[t.topic.Name] != t.topic:
			s.table.Topics[t.topic.Name] = t.topic
		}
	}
	s.table.Mu.Unlock()
	for _, t := range g.deltas {
		t.publishView()
	}
	s.written.Add(g.dataBytes)
	for _, fn := range g.onCommit {
		fn()
	}
	if slices.ContainsFunc(g.deltas, func(w *topicDelta) bool { return w.deleted }) {
		g.journalDeletions()
	}
}

func boolToInt(b bool) int64 {
	if b {
		return 1
	}
	return 0
}

// topicDelta is the state that a topic will have after the current batch.
type topicDelta struct {
	topic         *index.Topic
	log           *topicLog // nil when the topic is not open
	meta          format.TopicMeta
	pending       []*appendOp         // appends that are not yet in a block
	closed        []format.LedgerMeta // all closed ledgers, if closedChanged
	closedChanged bool
	marks         []format.CursorMark // all cursors, if marksChanged
	marksChanged  bool
	sequenced     map[string][]*appendOp    // deduplicated appends by producer name
	journalRefs   []index.JournalRef        // blocks in the batch's journal record
	flushedRefs   int                       // number of leading topic.JournalRefs to drop
	dirtyUpdates  []func(*index.DirtyState) // changes for the next checkpoint
	deleted       bool
	hasHeader     bool // the journal record includes a topic header
}

// delta returns the batch's state for t, creating it if necessary.
func (g *commitBatch) delta(t *index.Topic) *topicDelta {
	g.current = t
	if w := g.byTopic[t]; w != nil {
		return w
	}
	w := &topicDelta{topic: t, log: g.store.logs[t], meta: t.Meta}
	g.byTopic[t] = w
	g.deltas = append(g.deltas, w)
	g.changed = true
	return w
}

// closedLedgers returns the closed ledgers as of this point in the batch. The caller may modify the
// slice.
func (w *topicDelta) closedLedgers() []format.LedgerMeta {
	if w.closedChanged {
		return w.closed
	}
	v := w.log.CurrentView()
	list := make([]format.LedgerMeta, len(v.Locations), len(v.Locations)+1)
	for i := range list {
		list[i] = v.ClosedLedger(i)
	}
	return list
}

func (w *topicDelta) setClosed(list []format.LedgerMeta) {
	w.closed, w.closedChanged = list, true
	w.meta.ClosedLedgers = len(list)
	w.meta.TrimmedTotals = format.Totals{w.meta.Open.Info.EntriesBefore, w.meta.Open.Info.MessagesBefore, w.meta.Open.Info.BytesBefore}
	w.meta.LastClosed = edge.Position{}
	if len(list) > 0 {
		s := list[0].Info
		w.meta.TrimmedTotals = format.Totals{s.EntriesBefore, s.MessagesBefore, s.BytesBefore}
		w.meta.LastClosed = list[len(list)-1].Info.End()
	}
}

// cursorMarks returns the mark-delete positions as of this point in the batch. The caller may
// modify the slice.
func (w *topicDelta) cursorMarks() []format.CursorMark {
	if !w.marksChanged {
		w.marks, w.marksChanged = slices.Clone(w.log.marks), true
	}
	return w.marks
}

// bucket returns the bucket of t, or edge.ErrCorrupt if it is missing.
func (g *commitBatch) bucket(t *index.Topic) (*bbolt.Bucket, error) {
	g.current = t
	b := format.TopicBucket(g.tx, t.Number)
	if b == nil {
		return nil, fmt.Errorf("topic %s has no bucket: %w", t.Name, edge.ErrCorrupt)
	}
	return b, nil
}

// roll closes the open ledger and starts a new one.
func (g *commitBatch) roll(w *topicDelta) error {
	g.journalBlocks(w)
	old := w.meta.Open
	id, err := g.store.ids.Next()
	if err != nil {
		return err
	}
	list := append(w.closedLedgers(), old)
	w.meta.Open = old.Next(id, g.now)
	w.setClosed(list)
	if g.journaled {
		g.journalRoll(w, old, id)
		return nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	return format.PutLedger(b, w.topic.Number, &old)
}

// writeDelta writes a topic's dirty state and metadata to the transaction.
func (g *commitBatch) writeDelta(w *topicDelta) error {
	if w.deleted {
		return nil
	}
	g.current = w.topic
	if err := g.writeDirtyState(w.topic); err != nil { // the metadata depends on it
		return err
	}
	w.meta.BacklogBytes = w.backlogBytes()
	return g.writeTopicMeta(w)
}

func (g *commitBatch) writeTopicMeta(w *topicDelta) error {
	return format.PutTopicMeta(g.tx, w.topic.Number, w.meta.Encode(w.topic.Name))
}

// backlogBytes returns the size of the entries after the slowest cursor, or 0 if there is no
// cursor.
func (w *topicDelta) backlogBytes() int64 {
	if w.marksChanged {
		w.meta.Cursors, w.meta.Slowest = len(w.marks), format.SlowestMark(w.marks)
	}
	switch {
	case w.meta.Cursors == 0:
		return 0
	case w.log == nil:
		return w.meta.BacklogBytes
	}
	spans := edge.LedgerList{Open: w.meta.Open.Info}
	if w.closedChanged {
		for i := range w.closed {
			spans.Closed = append(spans.Closed, w.closed[i].Info)
		}
	} else {
		spans.Closed = w.log.CurrentView().Ledgers.Closed
	}
	return spans.BytesBetween(w.meta.Slowest, spans.End())
}

func (w *topicDelta) backlogAfter() int64 {
	if w.deleted {
		return 0
	}
	return w.meta.BacklogBytes
}

func (w *topicDelta) activeAfter() int64 {
	return boolToInt(!w.deleted && w.meta.Open.Info.Entries() > 0)
}

// publishView updates the view that readers of the topic use.
func (w *topicDelta) publishView() {
	if w.log == nil || w.deleted || w.log.store.logs[w.topic] != w.log {
		return
	}
	if w.marksChanged {
		w.log.marks = w.marks
		w.log.store.queue.setLargeCursors(w.log, slices.ContainsFunc(w.marks, func(m format.CursorMark) bool { return m.Large }))
	}
	if w.closedChanged {
		w.log.SetView(w.closed, &w.meta)
	} else {
		w.log.AdvanceView(&w.meta)
	}
}

// quarantineAndRetry quarantines the current topic if err reports corruption, so that it cannot
// fail other topics in this or later batches. It reports whether the batch can be retried.
func (g *commitBatch) quarantineAndRetry(err error) bool {
	t := g.current
	if t == nil || t.QuarantineErr != nil || !errors.Is(err, edge.ErrCorrupt) {
		return false
	}
	g.store.committer.quarantine(t, err)
	for i, op := range g.ops {
		if g.errs[i] == nil && isOnTopic(op, t) {
			g.errs[i] = t.QuarantineErr
		}
	}
	g.reset()
	return true
}

// isOnTopic reports whether op applies to t.
func isOnTopic(op operation, t *index.Topic) bool {
	switch op := op.(type) {
	case *openOp:
		return op.name == t.Name
	case *deleteOp:
		return op.name == t.Name
	}
	l := op.log()
	return l != nil && l.Topic == t
}

// reset discards the effects of a failed attempt.
func (g *commitBatch) reset() {
	for _, undo := range g.onFailure {
		undo()
	}
	g.onFailure, g.onCommit, g.deltas, g.volumes, g.checkpointed, g.dataBytes, g.changed = nil, nil, nil, nil, nil, 0, false
	clear(g.byTopic)
	clear(g.created)
}

// loadDelta is like delta, but loads a temporary log if t is not open. It also writes the topic's
// dirty state, which a later checkpoint would otherwise write over the batch's changes.
func (g *commitBatch) loadDelta(t *index.Topic) (*topicDelta, error) {
	w := g.delta(t)
	if err := g.writeDirtyState(t); err != nil {
		return nil, err
	}
	if w.log == nil {
		log, err := g.loadLog(t)
		if err != nil {
			return nil, err
		}
		w.log = log
	}
	return w, nil
}

// removeFromVolume subtracts a ledger from its volume's totals. The volume is deleted once the
// removal of its last ledger is durable.
func (g *commitBatch) removeFromVolume(p *format.LedgerMeta) error {
	v := g.store.volumes[p.File]
	if v == nil || p.Info.Entries() == 0 {
		return nil
	}
	if g.volumes == nil {
		g.volumes = map[uint64]*format.VolumeMeta{}
	}
	after := g.volumes[p.File]
	if after == nil {
		after = &format.VolumeMeta{Number: v.Number, Name: v.Name, Ledgers: v.Ledgers, Bytes: v.Bytes}
		g.volumes[p.File] = after
	}
	after.Ledgers--
	after.Bytes -= p.Info.Bytes
	return nil
}

// writeVolumes writes the volume metadata that the batch has changed.
func (g *commitBatch) writeVolumes() error {
	meta := g.tx.Bucket(format.BucketMeta)
	for number, v := range g.volumes {
		key := format.VolumeKey(number)
		if v.Ledgers <= 0 {
			if err := format.DeleteKey(meta, key); err != nil {
				return err
			}
		} else if err := format.PutValue(meta, key, v.Encode()); err != nil {
			return err
		}
		g.onCommit = append(g.onCommit, func() {
			g.store.volumes[number] = v
			if err := g.store.reclaimer.dropIfEmpty(v); err != nil {
				g.store.logger().Warn("failed to delete an empty volume", "error", err)
			}
		})
	}
	return nil
}
