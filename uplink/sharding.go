package uplink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// sharder keeps a forwarder's shard in step with the partitions of the cloud topic and with
// the lanes of its route.
type sharder struct {
	f *forwarder

	id         shard.ID
	assignment *shard.Assignment
	checkAt    time.Time   // when to refresh the target's partition count
	done       atomic.Bool // the shard is finished
}

// cloudTopic returns the topic that the shard writes to if the target has the given partition
// count.
func (sh *sharder) cloudTopic(partitions int) edge.TopicName {
	if partitions == 0 {
		return sh.f.target
	}
	if _, k := sh.f.name.Partition(); k >= 0 {
		return sh.f.target.WithPartition(k % partitions)
	}
	return sh.f.target.WithPartition(sh.id.Partition % partitions)
}

// fromPartition reports whether the source is a partition of a local topic. Its
// messages are not divided by key: they all go to one cloud partition, in order.
func (sh *sharder) fromPartition() bool {
	_, k := sh.f.name.Partition()
	return k >= 0
}

// partitionOf returns which partition of the route's target a cloud topic is, or -1 for the target
// itself. ok is false for the target of an earlier configuration.
func (sh *sharder) partitionOf(topic string) (k int, ok bool) {
	name, err := edge.ParseTopicName(topic)
	if err != nil || name == sh.f.target {
		return -1, err == nil
	}
	base, k := name.Partition()
	return k, base == sh.f.target
}

// obsolete reports whether a cloud topic that was planned for must not be written
// to, now that the target has n partitions. A producer would create a topic that
// no consumer of the target reads, or would choose the partitions itself.
func (sh *sharder) obsolete(topic string, n int) bool {
	k, ok := sh.partitionOf(topic)
	return ok && (k >= n || k < 0 && n > 0)
}

// firstTarget is the cloud topic to plan for after loading a plan. The partition
// count of a local partition's target is not saved, so the plan's own target holds
// until the cloud has been asked.
func (sh *sharder) firstTarget(stored *plan.Plan) string {
	if _, ok := sh.partitionOf(stored.Target); ok && sh.fromPartition() && sh.assignment.Partitions() == 0 {
		return stored.Target
	}
	return sh.cloudTopic(sh.assignment.Partitions()).String()
}

// subscription returns the name of the shard's subscription.
func (f *forwarder) subscription() string {
	return f.key().subscription(f.sharder.id)
}

func (k topicCursorKey) subscription(id shard.ID) string {
	return route.SubscriptionPrefix + k.cursor + id.Suffix()
}

// fetchPartitionCount asks the cloud how many partitions the target has: 0 if it is not
// partitioned or does not exist yet. For a topic that is not part of the target it
// returns the known count without asking.
func (sh *sharder) fetchPartitionCount(topic string) (int, error) {
	n := sh.assignment.Partitions()
	if _, ok := sh.partitionOf(topic); !ok {
		return n, nil
	}
	count, err := sh.f.up.pool.PartitionCount(sh.f.target.String())
	if err != nil {
		return n, err
	}
	return count, nil
}

// setPartitionCount applies a new partition count of the target. It affects new messages, and also
// the backlog if that was not partitioned before.
func (sh *sharder) setPartitionCount(n int, now time.Time) {
	assignment := sh.assignment
	assignment.SetPartitions(n)
	if sh.fromPartition() {
		// Unconfirmed messages are resent to their old partition, which deduplicates them.
		sh.f.planner.Load(sh.f.planner.Plan, sh.f.up.opts.EdgeID, sh.cloudTopic(n).String())
		return
	}
	last := assignment.Current().Last()
	width := sh.affordableWidth(min(n, shard.MaxPartitions), last.Width())
	repartition := assignment.BeginRepartition(width)
	sh.f.planner.Retarget(sh.cloudTopic(n).String())
	if repartition {
		sh.f.up.opts.Logger.Info("cloud topic is partitioned; forwarding each partition separately",
			"topic", sh.f.name.String(), "route", sh.f.route.Name, "target", sh.f.target.String(), "partitions", n)
		for _, other := range sh.siblings() {
			other.requestStop()
		}
		return
	}
	if last.Partitions != width {
		sh.changeLayout(&shard.Range{Lane: last.Lane, Partitions: width}, "the partition count of the cloud topic changed")
	}
	sh.f.retryAt = now.Add(sh.f.up.opts.BackoffMin)
}

// affordableWidth returns how many cloud partitions to divide the topic among: the wanted
// number, or the current one if limits.memory has no room for a forwarder for each. Half of
// the room is kept for new topics.
func (sh *sharder) affordableWidth(wanted, current int) int {
	used, limit := sh.f.up.broker.Memory().Forwarding().Usage()
	if wanted <= current || used+int64(wanted-current)*sh.f.memoryBytes() <= limit/2 {
		return wanted
	}
	sh.f.up.opts.Logger.Warn("not enough memory to use all partitions of the cloud topic; raise limits.memory",
		"topic", sh.f.name.String(), "target", sh.f.target.String(), "partitions", wanted, "using", current)
	return current
}

// onPartitionsChanged applies a partition count from checkPartitions. It closes the producer if the
// shard's cloud topic changes.
func (sh *sharder) onPartitionsChanged(n int, now time.Time) {
	if sh.f.sender.producer != nil && sh.cloudTopic(n).String() != sh.f.planner.Plan.Target {
		sh.f.sender.closeProducer()
	}
	sh.setPartitionCount(n, now)
}

// siblings returns the forwarders of all shards of this topic and route, including this one.
func (sh *sharder) siblings() (all []*forwarder) {
	sh.f.up.mu.Lock()
	defer sh.f.up.mu.Unlock()
	for key, other := range sh.f.up.forwardersByKey {
		if key.cursor == sh.f.cursor && key.topic == sh.f.name {
			all = append(all, other)
		}
	}
	return all
}

// openLiveLane assigns new messages of a live-first route to a new lane if the backlog is at least
// two batches.
func (sh *sharder) openLiveLane() {
	l := sh.assignment.Current()
	if last := l.Last(); sh.f.route.Order != OrderLiveFirst || sh.id != (shard.ID{Lane: last.Lane}) || sh.f.topic == nil {
		return
	}
	if n := l.Count(sh.id, sh.f.planner.Plan.Next, nextIndex(sh.f.topic)); n < uint64(2*sh.f.up.opts.BatchMessages) {
		return
	}
	taken := map[int]bool{}
	for _, other := range sh.siblings() {
		taken[other.sharder.id.Lane] = true
	}
	if lane := sh.assignment.FreeLane(taken); lane >= 0 {
		sh.changeLayout(&shard.Range{Lane: lane, Partitions: l.Last().Partitions}, "new messages are sent ahead of the backlog")
	}
}

// changeLayout updates the shard assignment in the background, unless an update is in progress. It
// prunes committed ranges and, if to is not nil, appends that range for new messages. The new
// shards get their subscriptions first, so that their messages are retained. The layout is durable
// before any message is sent under it.
func (sh *sharder) changeLayout(to *shard.Range, reason string) {
	topic, assignment := sh.f.topic, sh.assignment
	if topic == nil || !assignment.TryLock() {
		return
	}
	log := sh.f.up.opts.Logger.With("topic", sh.f.name.String(), "route", sh.f.route.Name)
	sh.f.up.wg.Go(func() {
		defer func() {
			assignment.Unlock()
			for _, other := range sh.siblings() { // they may be waiting for the layout, or need to retry
				other.wake()
			}
		}()
		if to != nil {
			if err := sh.f.up.assignments.createCursors(topic, sh.f.key(), *to, edge.Latest); err != nil {
				log.Warn("failed to create shard subscriptions; retrying later", "err", err)
				return
			}
		}
		assignment.Stage(to, nextIndex(topic))
		if !sh.f.up.assignments.save(sh.f.key(), assignment) {
			return // the uplink is stopping; the staged messages stay unsent
		}
		assignment.ApplyStaged()
		if to != nil {
			log.Info("shard layout changed: "+reason, "lane", to.Lane, "partitions", to.Partitions, "from", to.From)
		}
		sh.f.up.requestRescan()
	})
}

func (f *forwarder) key() topicCursorKey { return topicCursorKey{cursor: f.cursor, topic: f.name} }

// finished reports whether the shard has no messages left and will get no more.
func (sh *sharder) finished() bool {
	return sh.id != (shard.ID{}) && sh.f.consumer != nil && sh.f.planner.Window.Empty() && len(sh.f.reader.undecoded)+len(sh.f.assembler.chunks) == 0 && !sh.assignment.Current().Uses(sh.id)
}

// removeStaleCursors deletes the subscriptions of shards that finished just before the last
// shutdown.
func (sh *sharder) removeStaleCursors() {
	topic, assignment := sh.f.topic, sh.assignment
	if sh.id != (shard.ID{}) || !assignment.TryLock() {
		return
	}
	wanted := map[string]bool{}
	for _, id := range assignment.Shards() {
		wanted[sh.f.key().subscription(id)] = true
	}
	var stale []string
	for name := range topic.Stats().Subscriptions {
		if strings.HasPrefix(name, route.SubscriptionPrefix+sh.f.cursor+"/") && !wanted[name] {
			stale = append(stale, name)
		}
	}
	if len(stale) == 0 {
		assignment.Unlock()
		return
	}
	sh.f.up.wg.Go(func() {
		defer assignment.Unlock()
		for _, name := range stale {
			sh.removeCursor(topic, name)
		}
	})
}

func (sh *sharder) removeCursor(t *topic.Topic, name string) {
	err := t.Subscriptions().DeleteSystem(sh.f.up.run, name)
	if err != nil && !errors.Is(err, edge.ErrSubscriptionNotFound) && sh.f.up.run.Err() == nil {
		sh.f.up.opts.Logger.Warn("failed to delete an unused shard subscription; it retains messages until the next start",
			"topic", sh.f.name.String(), "subscription", name, "err", err)
	}
}

// Cursor updates for entries of other shards are batched, because each would cost a write.
const (
	skipInterval = time.Second
	maxSkipped   = 256
)

// skip counts an entry that has no messages for this shard.
func (f *forwarder) skip(now time.Time) {
	if f.skipped++; f.skipAt.IsZero() {
		f.skipAt = now.Add(skipInterval)
	}
}

// skippedDue reports whether the cursor should now advance past the skipped entries.
func (f *forwarder) skippedDue() bool {
	return f.ackUpTo != nil && (f.skipped >= maxSkipped || f.sharder.assignment.Unsharded() || !f.skipAt.IsZero() && !f.now.Before(f.skipAt))
}

// checkPartitions refreshes the target's partition count in the background when that is due.
func (sh *sharder) checkPartitions(now time.Time) {
	if sh.f.sender.producer == nil || sh.id.Partition > 0 || sh.checkAt.IsZero() || now.Before(sh.checkAt) || sh.f.sender.opening {
		return
	}
	sh.checkAt = now.Add(sh.f.up.opts.PartitionCheckInterval)
	known := sh.assignment.Partitions()
	if known == 0 {
		sh.checkAt = time.Time{}
		return
	}
	target, consumer := sh.f.planner.Plan.Target, sh.f.consumer
	partial := !sh.fromPartition() && sh.assignment.Width() < min(known, shard.MaxPartitions) // see affordableWidth
	sh.f.up.wg.Go(func() {
		if n, err := sh.fetchPartitionCount(target); err == nil && (n != known || partial) {
			sh.f.post(event{kind: partitionsChanged, consumer: consumer, partitions: n})
		}
	})
}

// assignmentStore holds the shard assignment of each routed topic, and saves it. Uplink.mu guards
// byKey.
type assignmentStore struct {
	u *Uplink

	byKey map[topicCursorKey]*shard.Assignment
}

// assignmentKey is the key prefix in Options.Store for shard assignments, followed by cursor/topic.
const assignmentKey = "uplink/spread/"

func (k topicCursorKey) assignmentKey() string {
	return assignmentKey + k.cursor + "/" + k.topic.String()
}

func loadAssignments(o *Options) (map[topicCursorKey]*shard.Assignment, error) {
	all := map[topicCursorKey]*shard.Assignment{}
	if o.Store == nil {
		return all, nil
	}
	err := o.Store.ScanValues(assignmentKey, func(key string, value []byte) bool {
		suffix, found := strings.CutPrefix(key, assignmentKey)
		if !found {
			return false
		}
		cursor, topic, _ := strings.Cut(suffix, "/")
		name, err := edge.ParseTopicName(topic)
		var a *shard.Assignment
		if err == nil {
			a, err = shard.Decode(value)
		}
		if err != nil {
			o.Logger.Error("failed to decode a shard assignment; unconfirmed messages may be duplicated",
				"cursor", cursor, "topic", topic, "err", err)
			return true
		}
		all[topicCursorKey{cursor: cursor, topic: name}] = a
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("read shard assignments: %w", err)
	}
	return all, nil
}

// get returns the assignment of a topic on a route, creating it if necessary, and sets its target.
func (a *assignmentStore) get(key topicCursorKey, target edge.TopicName) *shard.Assignment {
	a.u.mu.Lock()
	defer a.u.mu.Unlock()
	assignment := a.byKey[key]
	if assignment == nil {
		assignment = shard.NewAssignment(target.String())
		a.byKey[key] = assignment
	}
	assignment.SetTarget(target.String())
	return assignment
}

// nextIndex returns the index that the next message of t will get.
func nextIndex(t *topic.Topic) uint64 {
	open := t.Ledgers().Open
	return uint64(open.MessagesBefore + open.Messages)
}

// createCursors creates the missing subscriptions for the shards of a range.
func (a *assignmentStore) createCursors(t *topic.Topic, key topicCursorKey, st shard.Range, at edge.Position) error {
	defer a.u.cursors.Invalidate(key.topic) // an edit may have suspended the other shards
	for k := range st.Width() {
		name := key.subscription(shard.ID{Lane: st.Lane, Partition: k})
		if err := t.Subscriptions().Create(a.u.run, name, at); err != nil && !errors.Is(err, edge.ErrExists) {
			return err
		}
	}
	return nil
}

// save makes an assignment durable. It retries until it succeeds, because a failed write may or may
// not have been stored. It returns false if the uplink stops first.
func (a *assignmentStore) save(key topicCursorKey, assignment *shard.Assignment) bool {
	for {
		err := a.u.opts.putValue(a.u.run, key.assignmentKey(), assignment.Encode())
		if err == nil {
			return true
		}
		if a.u.run.Err() != nil {
			return false
		}
		a.u.opts.Logger.Error("failed to save a shard assignment; retrying", "topic", key.topic.String(), "cursor", key.cursor, "err", err)
		if !sleep(a.u.run, saveRetryDelay) {
			return false
		}
	}
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// repartition divides the backlog among the partitions. All forwarders of the topic must have
// stopped.
func (a *assignmentStore) repartition(key topicCursorKey, assignment *shard.Assignment) {
	defer a.u.requestRescan()
	for !a.tryRepartition(key, assignment) {
		if !sleep(a.u.run, attachRetryDelay) {
			return
		}
	}
}

func (a *assignmentStore) tryRepartition(key topicCursorKey, assignment *shard.Assignment) bool {
	t, err := a.u.broker.Open(a.u.run, key.topic, false)
	if errors.Is(err, edge.ErrTopicNotFound) {
		assignment.FinishRepartition(nil)
		return true
	}
	l, value := assignment.Repartitioned()
	if err == nil && len(l) > shard.MaxRanges {
		err = fmt.Errorf("%d ranges exceed the limit of %d", len(l), shard.MaxRanges)
	}
	for i := range l {
		if err == nil {
			err = a.createCursors(t, key, l[i], edge.Earliest)
		}
	}
	if err == nil {
		err = a.u.opts.putValue(a.u.run, key.assignmentKey(), value)
	}
	if err != nil {
		a.u.opts.Logger.Warn("failed to divide a topic among the cloud's partitions; retrying",
			"topic", key.topic.String(), "cursor", key.cursor, "err", err)
		return false
	}
	assignment.FinishRepartition(l)
	return true
}

// remove deletes the saved assignment of a deleted topic.
func (a *assignmentStore) remove(key topicCursorKey, assignment *shard.Assignment) {
	if assignment.MarkDeleted() && a.u.opts.Store != nil {
		a.u.opts.Store.PutValue(key.assignmentKey(), nil, func(error) {}) // a leftover is detected by its incarnation ID
	}
}

// forget deletes the assignment and the counters of a cursor that is about to be deleted.
func (a *assignmentStore) forget(ctx context.Context, topic edge.TopicName, cursor string) error {
	key := topicCursorKey{cursor: cursor, topic: topic}
	a.u.mu.Lock()
	assignment := a.byKey[key]
	delete(a.byKey, key)
	delete(a.u.totals, key)
	a.u.mu.Unlock()
	if assignment == nil || !assignment.MarkDeleted() {
		return nil
	}
	return a.u.opts.putValue(ctx, key.assignmentKey(), nil)
}
