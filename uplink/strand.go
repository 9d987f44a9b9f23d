package uplink

import (
	"errors"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/internal/shard"
)

// physical is the topic that a strand writes to, of a target with so many partitions.
func (sh *sharder) physical(partitions int) edge.TopicName {
	if partitions == 0 {
		return sh.f.target
	}
	if _, k := sh.f.name.Partition(); k >= 0 {
		return sh.f.target.WithPartition(k % partitions)
	}
	return sh.f.target.WithPartition(sh.strand.Partition % partitions)
}

// fromPartition reports whether the source is a partition of a local topic. Its
// messages are not divided by key: they all go to one cloud partition, in order.
func (sh *sharder) fromPartition() bool {
	_, k := sh.f.name.Partition()
	return k >= 0
}

// partitionOf returns which partition of the route's target a cloud topic is, or
// −1 for the target itself. ok is false for the target of an earlier configuration.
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
func (sh *sharder) firstTarget(stored *plan) string {
	if _, ok := sh.partitionOf(stored.target); ok && sh.fromPartition() && sh.spread.Partitions() == 0 {
		return stored.target
	}
	return sh.physical(sh.spread.Partitions()).String()
}

// subscription is the name of the strand's cursor.
func (f *forwarder) subscription() string {
	return f.route.UplinkSubscription() + f.sharder.strand.Suffix()
}

// counted asks the cloud how many partitions the target has: 0 if it is not
// partitioned or does not exist yet. For a topic that is no part of the target it
// returns the known count without asking.
func (sh *sharder) counted(topic string) (int, error) {
	n := sh.spread.Partitions()
	if _, ok := sh.partitionOf(topic); !ok {
		return n, nil
	}
	count, err := sh.f.up.link.PartitionCount(sh.f.target.String())
	if err != nil {
		return n, err
	}
	return count, nil
}

// recount is told that the target has another number of partitions than was known. What
// comes from now on is divided by that; what is not settled too, if it was not divided yet.
func (sh *sharder) recount(n int, now time.Time) {
	sp := sh.spread
	sp.SetPartitions(n)
	if sh.fromPartition() {
		// Unconfirmed messages are resent to their old partition, which deduplicates them.
		sh.f.line.load(sh.f.line.plan, sh.f.up.o.EdgeID, sh.physical(n).String())
		return
	}
	last := sp.Current().Last()
	width := sh.affordableWidth(min(n, shard.MaxPartitions), last.Width())
	turn := sp.BeginRepartition(width)
	sh.f.line.aim(sh.physical(n).String())
	if turn {
		sh.f.up.o.Logger.Info("the cloud topic is partitioned: each partition gets a line of its own",
			"topic", sh.f.name.String(), "route", sh.f.route.Name, "target", sh.f.target.String(), "partitions", n)
		for _, other := range sh.siblings() {
			other.retire()
		}
		return
	}
	if last.Partitions != width {
		sh.alter(&shard.Range{Lane: last.Lane, Partitions: width}, "the cloud topic has another number of partitions")
	}
	sh.f.retryAt = now.Add(sh.f.up.o.BackoffMin)
}

// affordableWidth returns how many cloud partitions to divide the topic among: the wanted
// number, or the current one if limits.memory has no room for a forwarder for each. Half of
// the room is kept for new topics.
func (sh *sharder) affordableWidth(wanted, current int) int {
	used, limit := sh.f.up.broker.Memory().Forwarding().Usage()
	if wanted <= current || used+int64(wanted-current)*sh.f.memoryBytes() <= limit/2 {
		return wanted
	}
	sh.f.up.o.Logger.Warn("not enough memory to use all partitions of the cloud topic; raise limits.memory",
		"topic", sh.f.name.String(), "target", sh.f.target.String(), "partitions", wanted, "using", current)
	return current
}

// onRecounted is told the same while there is a producer.
func (sh *sharder) onRecounted(n int, now time.Time) {
	if sh.f.sender.session != nil && sh.physical(n).String() != sh.f.line.plan.target {
		sh.f.sender.endSession()
	}
	sh.recount(n, now)
}

// siblings are the forwarders of all strands of a topic on a route, this one too.
func (sh *sharder) siblings() (all []*forwarder) {
	sh.f.up.mu.Lock()
	defer sh.f.up.mu.Unlock()
	for key, other := range sh.f.up.lines {
		if key.route == sh.f.route.Name && key.topic == sh.f.name {
			all = append(all, other)
		}
	}
	return all
}

// divert gives what comes from now on to another lane, if more waits than two batches and
// the route wants new messages first.
func (sh *sharder) divert() {
	w := sh.spread.Current()
	if last := w.Last(); sh.f.route.Order != OrderLiveFirst || sh.strand != (shard.ID{Lane: last.Lane}) || sh.f.topic == nil {
		return
	}
	if n := w.Count(sh.strand, sh.f.line.plan.next, nextIndex(sh.f.topic)); n < uint64(2*sh.f.up.o.BatchMessages) {
		return
	}
	taken := map[int]bool{}
	for _, other := range sh.siblings() {
		taken[other.sharder.strand.Lane] = true
	}
	if lane := sh.spread.FreeLane(taken); lane >= 0 {
		sh.alter(&shard.Range{Lane: lane, Partitions: w.Last().Partitions}, "new messages go first")
	}
}

// alter changes how the topic is spread, in the background, unless somebody does. What is
// settled is nobody's then. With to, what comes from now on goes that way: its strands get their
// subscriptions before, so that nothing is trimmed that they have not seen, and it is synced
// before the first message leaves by it.
func (sh *sharder) alter(to *shard.Range, why string) {
	topic, sp := sh.f.topic, sh.spread
	if topic == nil || !sp.TryLock() {
		return
	}
	log := sh.f.up.o.Logger.With("topic", sh.f.name.String(), "route", sh.f.route.Name)
	sh.f.up.wg.Go(func() {
		defer func() {
			sp.Unlock()
			for _, other := range sh.siblings() { // what they wait for may have come, or is to be tried again
				sh.f.up.start(other, other.inbox.rouse())
			}
		}()
		if to != nil {
			if err := sh.f.up.assignments.subscribeStrands(topic, sh.f.route, *to, edge.Latest); err != nil {
				log.Warn("a topic cannot be spread, trying again later", "error", err)
				return
			}
		}
		sp.Stage(to, nextIndex(topic))
		if !sh.f.up.assignments.keepSpread(sh.f.key(), sp) {
			return // at the end of the uplink: what it was to cover still waits
		}
		sp.ApplyStaged()
		if to != nil {
			log.Info("what comes goes another way from now on: "+why, "lane", to.Lane, "partitions", to.Partitions, "from", to.From)
		}
		sh.f.up.lookAgain()
	})
}

func (f *forwarder) key() line { return line{route: f.route.Name, topic: f.name} }

// surplus reports whether the strand has nothing to do any more, nor ever will.
func (sh *sharder) surplus() bool {
	return sh.strand != (shard.ID{}) && sh.f.seat != nil && sh.f.line.window.empty() && len(sh.f.reader.packed)+len(sh.f.assembler.chunks) == 0 && !sh.spread.Current().Uses(sh.strand)
}

// tidy removes cursors that no strand has: of lanes that were done when the program ended.
func (sh *sharder) tidy() {
	topic, sp := sh.f.topic, sh.spread
	if sh.strand != (shard.ID{}) || !sp.TryLock() {
		return
	}
	wanted := map[string]bool{}
	for _, s := range sp.Shards() {
		wanted[sh.f.route.UplinkSubscription()+s.Suffix()] = true
	}
	var spare []string
	for name := range topic.Stats().Subscriptions {
		if strings.HasPrefix(name, sh.f.route.UplinkSubscription()+"/") && !wanted[name] {
			spare = append(spare, name)
		}
	}
	if len(spare) == 0 {
		sp.Unlock()
		return
	}
	sh.f.up.wg.Go(func() {
		defer sp.Unlock()
		for _, name := range spare {
			sh.removeCursor(topic, name)
		}
	})
}

func (sh *sharder) removeCursor(t *topic.Topic, name string) {
	err := t.DropReserved(sh.f.up.run, name)
	if err != nil && !errors.Is(err, edge.ErrSubscriptionNotFound) && sh.f.up.run.Err() == nil {
		sh.f.up.o.Logger.Warn("a cursor that is not needed any more cannot be removed: it holds what is stored until the next start",
			"topic", sh.f.name.String(), "subscription", name, "error", err)
	}
}

// ours leaves out what other strands take.
func (r *reader) ours(w shard.Layout, items []item) []item {
	if len(w) == 1 && w[0].Lane == r.f.sharder.strand.Lane && w[0].Width() == 1 {
		return items
	}
	kept := items[:0]
	for i := range items {
		if it := &items[i]; w.Owns(r.f.sharder.strand, it.first, it.msg.ordering, it.msg.key) {
			kept = append(kept, *it)
		}
	}
	return kept
}

// Of entries that are others' the core is told a little later, or each would cost a write.
const (
	skipSpan = time.Second
	skipMost = 256
)

// skip notes that an entry has nothing for this strand.
func (f *forwarder) skip(now time.Time) {
	if f.skipped++; f.skipAt.IsZero() {
		f.skipAt = now.Add(skipSpan)
	}
}

// tellSkipped reports whether it is time to tell of them.
func (f *forwarder) tellSkipped() bool {
	return f.upTo != nil && (f.skipped >= skipMost || f.sharder.spread.Unsharded() || !f.skipAt.IsZero() && !f.looked.Before(f.skipAt))
}

// windowBytes bounds what is sent and not confirmed. What waited leaves room on the link for
// what comes.
func (se *sender) windowBytes() int {
	if se.f.route.Order == OrderLiveFirst && se.f.sharder.spread.Current().Last().Lane != se.f.sharder.strand.Lane {
		return se.f.up.o.WindowBytes / 4
	}
	return se.breadth.Scale(se.f.up.o.WindowBytes)
}

// recountSometimes looks whether the target has got more partitions.
func (sh *sharder) recountSometimes(now time.Time) {
	if sh.f.sender.session == nil || sh.strand.Partition > 0 || sh.recountAt.IsZero() || now.Before(sh.recountAt) || sh.f.sender.opening {
		return
	}
	sh.recountAt = now.Add(sh.f.up.o.PartitionCheckInterval)
	known := sh.spread.Partitions()
	if known == 0 {
		sh.recountAt = time.Time{}
		return
	}
	target, seat := sh.f.line.plan.target, sh.f.seat
	partial := !sh.fromPartition() && sh.spread.Width() < min(known, shard.MaxPartitions) // see affordableWidth
	sh.f.up.wg.Go(func() {
		if n, err := sh.counted(target); err == nil && (n != known || partial) {
			sh.f.post(event{what: recounted, consumer: seat, partitions: n})
		}
	})
}
