package uplink

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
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
	*stream
	up      *Uplink // up has the forwarders of the other shards, and saves the assignment
	planner *planner
	retry   *retryTimer
	cursor  *cursor

	checkAt time.Time   // when to refresh the target's partition count
	applyAt time.Time   // the earliest time at which applyShared tries again
	done    atomic.Bool // the shard is finished
}

// cloudTopic returns the topic that the shard writes to if the target has the given partition
// count.
func (sh *sharder) cloudTopic(partitions int) edge.TopicName {
	if partitions == 0 {
		return sh.target
	}
	if _, k := sh.name.Partition(); k >= 0 {
		if sh.route.Shared {
			k = sh.link.homes.get(&sh.link.opts, sh.target, partitions).index
		}
		return sh.target.WithPartition(k % partitions)
	}
	return sh.target.WithPartition(sh.shard.Partition % partitions)
}

// fromPartition reports whether the source is a partition of a local topic. Its
// messages are not divided by key: they all go to one cloud partition, in order.
func (sh *sharder) fromPartition() bool {
	_, k := sh.name.Partition()
	return k >= 0
}

// partitionOf returns which partition of the route's target a cloud topic is, or -1 for the target
// itself. ok is false for the target of an earlier configuration.
func (sh *sharder) partitionOf(topic string) (k int, ok bool) {
	name, err := edge.ParseTopicName(topic)
	if err != nil || name == sh.target {
		return -1, err == nil
	}
	base, k := name.Partition()
	return k, base == sh.target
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

func (k topicCursorKey) subscription(id shard.ID) string {
	return route.SubscriptionPrefix + k.cursor + id.Suffix()
}

// fetchPartitionCount asks the cloud how many partitions the target has: 0 if it is not
// partitioned or does not exist yet. For a topic that is not part of the target it
// returns the known count without asking.
func (sh *sharder) fetchPartitionCount(topic string) (int, error) {
	if _, ok := sh.partitionOf(topic); !ok {
		return sh.assignment.Partitions(), nil
	}
	return sh.link.pool.PartitionCount(sh.target.String())
}

// setPartitionCount applies a new partition count of the target. It affects new messages, and also
// the backlog if that was not partitioned before.
func (sh *sharder) setPartitionCount(n int, now time.Time) {
	assignment := sh.assignment
	assignment.SetPartitions(n)
	if sh.fromPartition() {
		// Unconfirmed messages are resent to their old partition, which deduplicates them.
		sh.planner.Load(sh.planner.Plan, sh.link.opts.EdgeID, sh.cloudTopic(n).String())
		return
	}
	to, changed := sh.wantedRange(n)
	repartition := assignment.BeginRepartition(to)
	sh.planner.Retarget(sh.cloudTopic(n).String())
	if repartition {
		log := sh.logger().With("target", sh.target.String(), "partitions", n)
		if to.Pinned {
			log.Info("cloud topic is partitioned; forwarding to this device's partition", "partition", to.First)
		} else {
			log.Info("cloud topic is partitioned; forwarding each partition separately")
		}
		for _, other := range sh.siblings() {
			other.requestStop()
		}
		return
	}
	if changed {
		sh.changeLayout(&to, "the partition count of the cloud topic changed")
	}
	sh.retry.at = now.Add(sh.link.opts.BackoffMin)
}

// wantedRange returns the range for new messages if the target has n partitions, and whether it differs from
// the current one.
func (sh *sharder) wantedRange(n int) (to shard.Range, changed bool) {
	last := sh.assignment.Current().Last()
	to = shard.Range{From: last.From, Lane: last.Lane}
	switch {
	case sh.route.Shared && n > 0:
		to.Partitions, to.Pinned, to.First = 1, true, sh.link.homes.get(&sh.link.opts, sh.target, n).index
	case n == 0 && last.Pinned: // a second shard would write to the same topic, and overtake the backlog
		to = last
	default:
		to.Partitions = sh.affordableWidth(min(n, shard.MaxPartitions), last.Width())
	}
	return to, to != last
}

// applyShared gives new messages to the shard of the home partition after the route has become shared, and to
// all shards after the reverse. A shard keeps its partition and its backlog, so each partition stays in order.
func (sh *sharder) applyShared() {
	n, l := sh.assignment.Partitions(), sh.assignment.Current()
	if n == 0 || l.Last().Pinned == sh.route.Shared || sh.fromPartition() || len(l) >= shard.MaxRanges || sh.now.Before(sh.applyAt) {
		return
	}
	finished := func(f *forwarder) bool { return f.shard != (shard.ID{}) && !l.Uses(f.shard) }
	if slices.ContainsFunc(sh.siblings(), finished) { // it is about to delete its cursor
		return
	}
	if to, _ := sh.wantedRange(n); sh.changeLayout(&to, "the key shared of the route changed") {
		sh.applyAt = sh.now.Add(saveRetryDelay)
	}
}

// endDivision gives new messages to one shard. It is called when the target is known to have no partitions,
// because the layout may be that of an earlier target.
func (sh *sharder) endDivision() {
	if l := sh.assignment.Current(); sh.assignment.Width() > 1 && len(l) < shard.MaxRanges {
		sh.changeLayout(&shard.Range{Lane: l.Last().Lane}, "the cloud topic has no partitions")
	}
}

// affordableWidth returns how many cloud partitions to divide the topic among: the wanted
// number, or the current one if limits.memory has no room for a forwarder for each. Half of
// the room is kept for new topics.
func (sh *sharder) affordableWidth(wanted, current int) int {
	used, limit := sh.link.broker.Memory().Forwarding().Usage()
	if wanted <= current || used+int64(wanted-current)*sh.memoryBytes() <= limit/2 {
		return wanted
	}
	sh.link.opts.Logger.Warn("not enough memory to use all partitions of the cloud topic; raise limits.memory",
		"topic", sh.label(), "target", sh.target.String(), "partitions", wanted, "using", current)
	return current
}

// siblings returns the forwarders of all shards of this topic and route, including this one.
func (sh *sharder) siblings() (all []*forwarder) {
	sh.up.mu.Lock()
	defer sh.up.mu.Unlock()
	for key, other := range sh.up.forwardersByKey {
		if key.cursor == sh.cursorID && key.topic == sh.name {
			all = append(all, other)
		}
	}
	return all
}

// openLiveLane assigns new messages of a live-first route to a new lane if the backlog is at least
// two batches.
func (sh *sharder) openLiveLane() {
	l := sh.assignment.Current()
	if last := l.Last(); sh.route.Order != route.OrderLiveFirst || sh.shard != last.Shard(0) || sh.cursor.topic == nil {
		return
	}
	if n := l.Count(sh.shard, sh.planner.Plan.Next, nextIndex(sh.cursor.topic), 0); n < uint64(2*sh.link.opts.BatchMessages) {
		return
	}
	taken := map[int]bool{}
	for _, other := range sh.siblings() {
		taken[other.shard.Lane] = true
	}
	if lane := sh.assignment.FreeLane(taken); lane >= 0 {
		to := l.Last()
		to.Lane = lane
		sh.changeLayout(&to, "new messages are sent ahead of the backlog")
	}
}

// changeLayout updates the shard assignment in the background, unless an update is in progress. It
// prunes committed ranges and, if to is not nil, appends that range for new messages. The new
// shards get their subscriptions first, so that their messages are retained. The layout is durable
// before any message is sent under it. It reports whether it has started the update.
func (sh *sharder) changeLayout(to *shard.Range, reason string) bool {
	topic, assignment := sh.cursor.topic, sh.assignment
	if topic == nil || !assignment.TryLock() {
		return false
	}
	log := sh.logger()
	sh.link.wg.Go(func() {
		defer func() {
			assignment.Unlock()
			for _, other := range sh.siblings() { // they may be waiting for the layout, or need to retry
				other.mailbox.wake()
			}
		}()
		if to != nil {
			if err := sh.up.assignments.createCursors(topic, sh.key(), *to, edge.Latest); err != nil {
				log.Warn("failed to create shard subscriptions; retrying later", "err", err)
				return
			}
		}
		assignment.Stage(to, nextIndex(topic))
		if !sh.up.assignments.save(sh.key(), assignment) {
			return // the uplink is stopping; the staged messages stay unsent
		}
		assignment.ApplyStaged()
		if to != nil {
			log.Info("shard layout changed: "+reason, "lane", to.Lane, "partitions", to.Partitions, "from", to.From)
		}
		sh.up.requestRescan()
	})
	return true
}

// removeStaleCursors deletes the subscriptions of shards that finished just before the last
// shutdown.
func (sh *sharder) removeStaleCursors() {
	topic, assignment := sh.cursor.topic, sh.assignment
	if sh.shard != (shard.ID{}) || !assignment.TryLock() {
		return
	}
	wanted := map[string]bool{}
	for _, id := range assignment.Shards() {
		wanted[sh.key().subscription(id)] = true
	}
	var stale []string
	for name := range topic.Stats().Subscriptions {
		if strings.HasPrefix(name, route.SubscriptionPrefix+sh.cursorID+"/") && !wanted[name] {
			stale = append(stale, name)
		}
	}
	if len(stale) == 0 {
		assignment.Unlock()
		return
	}
	sh.link.wg.Go(func() {
		defer assignment.Unlock()
		for _, name := range stale {
			sh.removeCursor(topic, name)
		}
	})
}

func (sh *sharder) removeCursor(t *topic.Topic, name string) {
	err := t.Subscriptions().DeleteSystem(sh.link.run, name)
	if err != nil && !errors.Is(err, edge.ErrSubscriptionNotFound) && sh.link.run.Err() == nil {
		sh.link.opts.Logger.Warn("failed to delete an unused shard subscription; it retains messages until the next start",
			"topic", sh.label(), "subscription", name, "err", err)
	}
}

// checkPartitions refreshes the target's partition count in the background when that is due.
func (sh *sharder) checkPartitions(now time.Time) {
	if sh.shard.Partition > 0 || sh.checkAt.IsZero() || now.Before(sh.checkAt) {
		return
	}
	sh.checkAt = now.Add(sh.link.opts.PartitionCheckInterval)
	known := sh.assignment.Partitions()
	if known == 0 {
		sh.checkAt = time.Time{}
		return
	}
	target, consumer := sh.planner.Plan.Target, sh.cursor.consumer
	partial := !sh.fromPartition() && !sh.route.Shared && sh.assignment.Width() < min(known, shard.MaxPartitions) // see affordableWidth
	sh.link.wg.Go(func() {
		if n, err := sh.fetchPartitionCount(target); err == nil && (n != known || partial) {
			sh.mailbox.post(event{kind: partitionsChanged, consumer: consumer, partitions: n})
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
	err := o.Store.ScanValues(assignmentKey, func(key string, value []byte) bool {
		cursor, topic, _ := strings.Cut(strings.TrimPrefix(key, assignmentKey), "/")
		name, err := edge.ParseStoredName(topic)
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

// createCursors creates the missing subscriptions for the shards of a range.
func (a *assignmentStore) createCursors(t *topic.Topic, key topicCursorKey, st shard.Range, at edge.Position) error {
	defer a.u.cursors.Invalidate(key.topic) // an edit may have suspended the other shards
	for k := range st.Width() {
		name := key.subscription(st.Shard(k))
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
		if id := l[i].Shard(0); err == nil && id != (shard.ID{}) && !assignment.Current().Uses(id) {
			// A cursor that is left over from an earlier layout has skipped the backlog.
			if err = t.Subscriptions().DeleteSystem(a.u.run, key.subscription(id)); errors.Is(err, edge.ErrSubscriptionNotFound) {
				err = nil
			}
		}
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
	if assignment.MarkDeleted() {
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

// homePartitionKey is the key prefix in Options.Store for a home partition, in decimal. The cloud topic follows.
const homePartitionKey = "uplink/partition/"

// homePartitions holds the one partition of each cloud topic that the device's shared routes write to. It is
// safe for concurrent use.
type homePartitions struct {
	mu       sync.Mutex
	byTarget map[edge.TopicName]homePartition
}

type homePartition struct {
	index int
	saved bool
}

// get returns the home partition of a target with n > 0 partitions. It chooses one by the edge ID if there is
// none, or if the target no longer has it. The first call for a target reads the store.
func (h *homePartitions) get(o *Options, target edge.TopicName, n int) homePartition {
	h.mu.Lock()
	defer h.mu.Unlock()
	home, ok := h.byTarget[target]
	if !ok {
		wanted := homePartitionKey + target.String()
		// Without the value, the partition is chosen again. Each shard still finishes on its own partition.
		_ = o.Store.ScanValues(wanted, func(key string, value []byte) bool {
			if index, err := strconv.ParseUint(string(value), 10, 31); err == nil && key == wanted {
				home, ok = homePartition{int(index), true}, true
			}
			return !ok
		})
	}
	if !ok || home.index >= n {
		sum := sha256.Sum256([]byte(o.EdgeID))
		home = homePartition{index: int(binary.BigEndian.Uint64(sum[:]) % uint64(n))}
	}
	if h.byTarget == nil {
		h.byTarget = map[edge.TopicName]homePartition{}
	}
	h.byTarget[target] = home
	return home
}

// errSavePartition is a failure of the local store, and says nothing about the cloud.
var errSavePartition = errors.New("failed to save the partition")

// save makes the result of get durable. It blocks on the store unless it already is.
func (h *homePartitions) save(ctx context.Context, o *Options, target edge.TopicName, n int) error {
	home := h.get(o, target, n)
	if home.saved {
		return nil
	}
	if err := o.putValue(ctx, homePartitionKey+target.String(), strconv.AppendInt(nil, int64(home.index), 10)); err != nil {
		return fmt.Errorf("%w for %s: %w", errSavePartition, target, err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byTarget[target] == home {
		h.byTarget[target] = homePartition{home.index, true}
	}
	return nil
}
