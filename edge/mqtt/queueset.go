package mqtt

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/memory"
)

// openBatch is the number of queues that are opened at once, so that they share a commit.
const openBatch = 64

// queueSet holds all queues, and limits their disk space and the copies that are on their way to disk.
type queueSet struct {
	srv    *Server
	all    map[uint64]*queue
	failed map[*queue]struct{}
	memory memory.Charge

	opener   async.Runner
	unopened []*queue

	copying  int64        // bytes of copies that are not durable yet
	epochs   []*copyEpoch // those with pending copies, and last the one for new copies
	appended int64        // bytes copied since the quota was checked
	absent   int64        // open entries of queues without a consumer, as of the last maintenance
	changed  bool         // a queue may need maintenance
}

// copyEpoch counts the copies that were made between two checkpoints and are not durable yet.
type copyEpoch struct{ pending int }

// createLocked returns a queue for a session or a group, and starts opening its log.
func (qs *queueSet) createLocked(id uint64, sess *session, g *group) *queue {
	q := qs.addLocked(id, sess, g)
	qs.openLocked(q)
	return q
}

func (qs *queueSet) addLocked(id uint64, sess *session, g *group) *queue {
	q := &queue{srv: qs.srv, id: id, session: sess, group: g}
	qs.all[id] = q
	qs.memory.Set(int64(len(qs.all)) * queueBytes)
	return q
}

func (qs *queueSet) openLocked(q *queue) {
	qs.unopened = append(qs.unopened, q)
	qs.opener.Wake(qs.openAll)
}

// openAll opens the logs of the unopened queues.
func (qs *queueSet) openAll() {
	qs.srv.mu.Lock()
	all := qs.unopened
	qs.unopened = nil
	qs.srv.mu.Unlock()
	for batch := range slices.Chunk(all, openBatch) {
		var wg sync.WaitGroup
		for _, q := range batch {
			wg.Go(func() { qs.open(q) })
		}
		wg.Wait()
	}
}

func (qs *queueSet) open(q *queue) {
	s := qs.srv
	var cursors map[string]edge.CursorState
	var sequences map[string]edge.SequenceState
	log, err := s.store.OpenLog(q.name(), []string{queueCursor})
	if err == nil {
		if cursors, err = log.Cursors(); err == nil {
			sequences, err = log.Sequences()
		}
		if err != nil {
			log.Close(func(error) {})
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case q.closed:
		if err == nil {
			log.Close(func(error) {})
		}
		qs.deleteLog(q.name())
	case errors.Is(err, edge.ErrCorrupt):
		// It would never open, and its pending copies would stop the routers. The retry creates a new log.
		q.countDropLocked(dropDamaged, 1) // the true number is unknown
		qs.deleteLog(q.name())
		qs.setFailedLocked(q, err)
	case err != nil:
		qs.setFailedLocked(q, err)
	default:
		for _, l := range s.logs {
			highest := int64(-1)
			if state, ok := sequences[l.router.incarnation]; ok {
				highest = state.Highest
			}
			q.copied = append(q.copied, highest)
		}
		q.restoreLocked(log, cursors[queueCursor].Attachment)
		qs.changed = true
		q.submitLocked()
		s.loader.resumeLocked()
	}
}

// deleteLocked discards a queue with its backlog. q may be nil.
func (qs *queueSet) deleteLocked(q *queue) {
	if q == nil {
		return
	}
	q.closed = true
	delete(qs.all, q.id)
	qs.memory.Set(int64(len(qs.all)) * queueBytes)
	qs.clearFailedLocked(q)
	for _, c := range q.pending {
		qs.endCopyLocked(c)
	}
	for _, sl := range q.ready {
		sl.unloadLocked(&qs.srv.buffers)
	}
	q.pending, q.replay, q.ready, q.open, q.next = nil, nil, nil, nil, q.end
	if q.log != nil {
		q.log.Close(func(error) {})
		qs.deleteLog(q.name())
	}
}

func (qs *queueSet) deleteLog(name edge.TopicName) {
	qs.srv.store.DeleteLog(name, func(err error) {
		if err != nil {
			qs.srv.logLimiter.Warn("", "failed to delete an MQTT queue; retrying at the next start", "err", err)
		}
	})
}

func (qs *queueSet) setFailedLocked(q *queue, err error) {
	if q.failed {
		return
	}
	q.failed, qs.failed[q] = true, struct{}{}
	qs.srv.logLimiter.Warn("", "failed to queue MQTT messages; retrying", "err", err)
	qs.wakeRouters()
}

func (qs *queueSet) clearFailedLocked(q *queue) {
	q.failed = false
	delete(qs.failed, q)
}

// stalled reports whether the store refuses copies.
func (qs *queueSet) stalled() bool { return len(qs.failed) > 0 }

// congested reports whether routing has to wait until copies are durable.
func (qs *queueSet) congested() bool { return qs.copying >= qs.srv.broker.Memory().Limit()/32 }

func (qs *queueSet) wakeRouters() {
	for _, l := range qs.srv.logs {
		async.Signal(l.router.wake)
	}
}

func (qs *queueSet) beginCopy(c *queuedCopy) {
	qs.copying += int64(len(c.entry.Data)) + copyBytes
	c.epoch = qs.epochs[len(qs.epochs)-1]
	c.epoch.pending++
}

func (qs *queueSet) endCopyLocked(c *queuedCopy) {
	was := qs.congested()
	qs.copying -= int64(len(c.entry.Data)) + copyBytes
	if was && !qs.congested() {
		qs.wakeRouters()
		qs.srv.loader.resumeLocked()
	}
	c.epoch.pending--
	qs.changed = true
	if qs.appended += int64(len(c.entry.Data)) + entryBytes; qs.appended > qs.srv.opts.QueueQuota/16 {
		async.Signal(qs.srv.maintenanceDue)
	}
}

// endEpochLocked starts a new epoch, and returns the earlier ones that have pending copies.
func (qs *queueSet) endEpochLocked() []*copyEpoch {
	ended := slices.DeleteFunc(slices.Clone(qs.epochs), func(e *copyEpoch) bool { return e.pending == 0 })
	qs.epochs = append(slices.Clip(ended), &copyEpoch{})
	return ended
}

// maintainLocked retries failed writes, enforces the quota and frees finished entries.
func (qs *queueSet) maintainLocked() {
	for _, q := range slices.Collect(maps.Keys(qs.failed)) {
		q.retryLocked()
	}
	qs.absent = 0
	for _, q := range qs.all {
		if !q.hasConsumer() {
			qs.absent += int64(len(q.open))
		}
	}
	if !qs.changed {
		return
	}
	qs.changed, qs.appended = false, 0
	qs.enforceQuotaLocked()
	threshold := min(max(qs.srv.opts.QueueQuota/8/int64(len(qs.all)+1), 4<<10), 1<<20)
	for _, q := range qs.all {
		if len(q.received) > 0 || q.next >= q.savedFloor+queueIDs {
			q.saveLocked()
		}
		if q.trimLocked(threshold) {
			qs.changed = true
		}
	}
}

// enforceQuotaLocked cuts the largest queues down to a common size if all exceed the quota.
func (qs *queueSet) enforceQuotaLocked() {
	type usage struct {
		queue *queue
		bytes int64
	}
	var queues []usage
	var total int64
	for _, q := range qs.all {
		if n := q.diskBytes(); n > 0 {
			queues, total = append(queues, usage{q, n}), total+n
		}
	}
	quota := qs.srv.opts.QueueQuota
	if total <= quota {
		return
	}
	slices.SortFunc(queues, func(a, b usage) int { return cmp.Compare(a.bytes, b.bytes) })
	left := quota - quota/16
	for i, u := range queues {
		share := left / int64(len(queues)-i)
		if q := u.queue; u.bytes > share {
			kept := float64(q.end-q.firstNeeded()) * float64(share) / float64(u.bytes)
			q.evictLocked(q.end - int64(kept))
		}
		left -= min(u.bytes, share)
	}
}
