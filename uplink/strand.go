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
func (f *forwarder) physical(partitions int) edge.TopicName {
	if partitions == 0 {
		return f.target
	}
	if _, k := f.name.Partition(); k >= 0 {
		return f.target.WithPartition(k % partitions)
	}
	return f.target.WithPartition(f.strand.Partition % partitions)
}

// fromPartition reports whether the source is a partition of a local topic. Its
// messages are not divided by key: they all go to one cloud partition, in order.
func (f *forwarder) fromPartition() bool {
	_, k := f.name.Partition()
	return k >= 0
}

// partitionOf returns which partition of the route's target a cloud topic is, or
// −1 for the target itself. ok is false for the target of an earlier configuration.
func (f *forwarder) partitionOf(topic string) (k int, ok bool) {
	name, err := edge.ParseTopicName(topic)
	if err != nil || name == f.target {
		return -1, err == nil
	}
	base, k := name.Partition()
	return k, base == f.target
}

// obsolete reports whether a cloud topic that was planned for must not be written
// to, now that the target has n partitions. A producer would create a topic that
// no consumer of the target reads, or would choose the partitions itself.
func (f *forwarder) obsolete(topic string, n int) bool {
	k, ok := f.partitionOf(topic)
	return ok && (k >= n || k < 0 && n > 0)
}

// firstTarget is the cloud topic to plan for after loading a plan. The partition
// count of a local partition's target is not saved, so the plan's own target holds
// until the cloud has been asked.
func (f *forwarder) firstTarget(stored *plan) string {
	if _, ok := f.partitionOf(stored.target); ok && f.fromPartition() && f.spread.Partitions() == 0 {
		return stored.target
	}
	return f.physical(f.spread.Partitions()).String()
}

// subscription is the name of the strand's cursor.
func (f *forwarder) subscription() string { return f.route.UplinkSubscription() + f.strand.Suffix() }

// counted asks the cloud how many partitions the target has: 0 if it is not
// partitioned or does not exist yet. For a topic that is no part of the target it
// returns the known count without asking.
func (f *forwarder) counted(topic string) (int, error) {
	n := f.spread.Partitions()
	if _, ok := f.partitionOf(topic); !ok {
		return n, nil
	}
	count, err := f.up.link.PartitionCount(f.target.String())
	if err != nil {
		return n, err
	}
	return count, nil
}

// recount is told that the target has another number of partitions than was known. What
// comes from now on is divided by that; what is not settled too, if it was not divided yet.
func (f *forwarder) recount(n int, now time.Time) {
	sp := f.spread
	sp.SetPartitions(n)
	if f.fromPartition() {
		// Unconfirmed messages are resent to their old partition, which deduplicates them.
		f.line.load(f.line.plan, f.up.o.EdgeID, f.physical(n).String())
		return
	}
	last := sp.Current().Last()
	width := f.affordableWidth(min(n, shard.MaxPartitions), last.Width())
	turn := sp.BeginRepartition(width)
	f.line.aim(f.physical(n).String())
	if turn {
		f.up.o.Logger.Info("the cloud topic is partitioned: each partition gets a line of its own",
			"topic", f.name.String(), "route", f.route.Name, "target", f.target.String(), "partitions", n)
		for _, other := range f.siblings() {
			other.retire()
		}
		return
	}
	if last.Partitions != width {
		f.alter(&shard.Range{Lane: last.Lane, Partitions: width}, "the cloud topic has another number of partitions")
	}
	f.retryAt = now.Add(f.up.o.BackoffMin)
}

// affordableWidth returns how many cloud partitions to divide the topic among: the wanted
// number, or the current one if limits.memory has no room for a forwarder for each. Half of
// the room is kept for new topics.
func (f *forwarder) affordableWidth(wanted, current int) int {
	used, limit := f.up.broker.Memory().Forwarding().Usage()
	if wanted <= current || used+int64(wanted-current)*f.memoryBytes() <= limit/2 {
		return wanted
	}
	f.up.o.Logger.Warn("not enough memory to use all partitions of the cloud topic; raise limits.memory",
		"topic", f.name.String(), "target", f.target.String(), "partitions", wanted, "using", current)
	return current
}

// onRecounted is told the same while there is a producer.
func (f *forwarder) onRecounted(n int, now time.Time) {
	if f.session != nil && f.physical(n).String() != f.line.plan.target {
		f.endSession()
	}
	f.recount(n, now)
}

// siblings are the forwarders of all strands of a topic on a route, this one too.
func (f *forwarder) siblings() (all []*forwarder) {
	f.up.mu.Lock()
	defer f.up.mu.Unlock()
	for key, other := range f.up.lines {
		if key.route == f.route.Name && key.topic == f.name {
			all = append(all, other)
		}
	}
	return all
}

// divert gives what comes from now on to another lane, if more waits than two batches and
// the route wants new messages first.
func (f *forwarder) divert() {
	w := f.spread.Current()
	if last := w.Last(); f.route.Order != OrderLiveFirst || f.strand != (shard.ID{Lane: last.Lane}) || f.topic == nil {
		return
	}
	if n := w.Count(f.strand, f.line.plan.next, nextIndex(f.topic)); n < uint64(2*f.up.o.BatchMessages) {
		return
	}
	taken := map[int]bool{}
	for _, other := range f.siblings() {
		taken[other.strand.Lane] = true
	}
	if lane := f.spread.FreeLane(taken); lane >= 0 {
		f.alter(&shard.Range{Lane: lane, Partitions: w.Last().Partitions}, "new messages go first")
	}
}

// alter changes how the topic is spread, in the background, unless somebody does. What is
// settled is nobody's then. With to, what comes from now on goes that way: its strands get their
// subscriptions before, so that nothing is trimmed that they have not seen, and it is synced
// before the first message leaves by it.
func (f *forwarder) alter(to *shard.Range, why string) {
	topic, sp := f.topic, f.spread
	if topic == nil || !sp.TryLock() {
		return
	}
	log := f.up.o.Logger.With("topic", f.name.String(), "route", f.route.Name)
	f.up.wg.Go(func() {
		defer func() {
			sp.Unlock()
			for _, other := range f.siblings() { // what they wait for may have come, or is to be tried again
				f.up.start(other, other.inbox.rouse())
			}
		}()
		if to != nil {
			if err := f.up.subscribeStrands(topic, f.route, *to, edge.Latest); err != nil {
				log.Warn("a topic cannot be spread, trying again later", "error", err)
				return
			}
		}
		sp.Stage(to, nextIndex(topic))
		if !f.up.keepSpread(f.key(), sp) {
			return // at the end of the uplink: what it was to cover still waits
		}
		sp.ApplyStaged()
		if to != nil {
			log.Info("what comes goes another way from now on: "+why, "lane", to.Lane, "partitions", to.Partitions, "from", to.From)
		}
		f.up.lookAgain()
	})
}

func (f *forwarder) key() line { return line{route: f.route.Name, topic: f.name} }

// surplus reports whether the strand has nothing to do any more, nor ever will.
func (f *forwarder) surplus() bool {
	return f.strand != (shard.ID{}) && f.seat != nil && f.line.window.empty() && len(f.packed)+len(f.chunks) == 0 && !f.spread.Current().Uses(f.strand)
}

// tidy removes cursors that no strand has: of lanes that were done when the program ended.
func (f *forwarder) tidy() {
	topic, sp := f.topic, f.spread
	if f.strand != (shard.ID{}) || !sp.TryLock() {
		return
	}
	wanted := map[string]bool{}
	for _, s := range sp.Shards() {
		wanted[f.route.UplinkSubscription()+s.Suffix()] = true
	}
	var spare []string
	for name := range topic.Stats().Subscriptions {
		if strings.HasPrefix(name, f.route.UplinkSubscription()+"/") && !wanted[name] {
			spare = append(spare, name)
		}
	}
	if len(spare) == 0 {
		sp.Unlock()
		return
	}
	f.up.wg.Go(func() {
		defer sp.Unlock()
		for _, name := range spare {
			f.removeCursor(topic, name)
		}
	})
}

func (f *forwarder) removeCursor(t *topic.Topic, name string) {
	err := t.DropReserved(f.up.run, name)
	if err != nil && !errors.Is(err, edge.ErrSubscriptionNotFound) && f.up.run.Err() == nil {
		f.up.o.Logger.Warn("a cursor that is not needed any more cannot be removed: it holds what is stored until the next start",
			"topic", f.name.String(), "subscription", name, "error", err)
	}
}

// ours leaves out what other strands take.
func (f *forwarder) ours(w shard.Layout, items []item) []item {
	if len(w) == 1 && w[0].Lane == f.strand.Lane && w[0].Width() == 1 {
		return items
	}
	kept := items[:0]
	for i := range items {
		if it := &items[i]; w.Owns(f.strand, it.first, it.msg.ordering, it.msg.key) {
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
	return f.upTo != nil && (f.skipped >= skipMost || f.spread.Unsharded() || !f.skipAt.IsZero() && !f.looked.Before(f.skipAt))
}

// windowBytes bounds what is sent and not confirmed. What waited leaves room on the link for
// what comes.
func (f *forwarder) windowBytes() int {
	if f.route.Order == OrderLiveFirst && f.spread.Current().Last().Lane != f.strand.Lane {
		return f.up.o.WindowBytes / 4
	}
	return f.breadth.Scale(f.up.o.WindowBytes)
}

// recountSometimes looks whether the target has got more partitions.
func (f *forwarder) recountSometimes(now time.Time) {
	if f.session == nil || f.strand.Partition > 0 || f.recountAt.IsZero() || now.Before(f.recountAt) || f.opening {
		return
	}
	f.recountAt = now.Add(f.up.o.PartitionCheckInterval)
	known := f.spread.Partitions()
	if known == 0 {
		f.recountAt = time.Time{}
		return
	}
	target, seat := f.line.plan.target, f.seat
	partial := !f.fromPartition() && f.spread.Width() < min(known, shard.MaxPartitions) // see affordableWidth
	f.up.wg.Go(func() {
		if n, err := f.counted(target); err == nil && (n != known || partial) {
			f.post(event{what: recounted, consumer: seat, partitions: n})
		}
	})
}
