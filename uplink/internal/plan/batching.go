package plan

// hasBacklog reports whether enough messages are unsent to justify saving a plan for a batch.
func (p *Planner[T]) hasBacklog() bool {
	full := p.fullBatchSize()
	if full < 2 {
		return false
	}
	rest := p.Window.Unsent()
	return p.worthBatching(rest, p.batchableCount(rest, full), full) || p.gathers()
}

// minGathered is the fewest messages per round trip at which a topic without a backlog sends batches.
// Each batch costs a save of the plan.
const minGathered = 8

// gathers reports whether the topic is so busy that new messages should wait for the receipts of those
// in flight, and then be sent as one batch. That saves bytes and CPU time, for a delay of about one
// round trip. It does not apply to a backlog, where a short batch would stall the pipeline.
func (p *Planner[T]) gathers() bool {
	all := p.Window.All()
	return p.CaughtUp && len(all) >= p.Limits.minGathered && p.batchableCount(all, len(all)) == len(all)
}

// minShortBatch is the fewest messages that form a short batch when others follow that cannot join
// it. A short batch takes a round trip by itself, whereas singles are pipelined.
const minShortBatch = 4

// allowsShortBatch reports whether messages that do not fill a batch may form one now.
func (p *Planner[T]) allowsShortBatch() bool { return p.ShortBatches && !p.MoreExpected }

// skipsCloud reports whether an item must not be sent: it is a dead letter, or the cloud has it.
func (p *Planner[T]) skipsCloud(it *Item[T]) bool {
	return it.DeadLetter != "" || p.Recovery.InCloud(it)
}

// worthBatching reports whether the first n of the remaining items should form a batch. Two
// BatchOfOne items are enough, because as singles only one of them can be in flight.
func (p *Planner[T]) worthBatching(rest []Item[T], n, full int) bool {
	if p.allowsShortBatch() && (n >= minShortBatch || n == len(rest)) {
		return true
	}
	return n >= full || n > 1 && (rest[0].BatchOfOne || TotalSize(rest[:n]) >= p.targetBatchBytes())
}

// awaitsTail reports whether the unsent messages are the start of a batch whose remaining messages
// are about to be added. The caller reads those only while a producer is open.
func (p *Planner[T]) awaitsTail() bool {
	if !p.ShortBatches || !p.MoreExpected || p.producer == nil {
		return false
	}
	rest, full := p.Window.Unsent(), p.fullBatchSize()
	return len(rest) < full && p.batchableCount(rest, full) == len(rest)
}

// TotalSize returns the sum of the sizes of items.
func TotalSize[T any](items []Item[T]) int {
	bytes := 0
	for i := range items {
		bytes += items[i].Size
	}
	return bytes
}

// fullBatchSize returns how many unsent messages of average size reach the target size of a batch.
func (p *Planner[T]) fullBatchSize() int {
	rest := p.Window.Unsent()
	if len(rest) == 0 {
		return p.Limits.batchMessages
	}
	average := max((p.Window.Bytes-p.Window.SentBytes)/len(rest), 1)
	return min(max(p.targetBatchBytes()/average, 1), p.Limits.batchMessages)
}

// FitBatchesToLink limits new batches to about the given bytes, if that is less than their target size.
// Planned batches keep their bounds. Small changes are ignored, because each costs a new producer.
func (p *Planner[T]) FitBatchesToLink(bytes int) {
	current := p.targetBatchBytes()
	switch {
	case bytes >= p.Limits.batchBytes && p.linkBatchBytes > 0:
		p.linkBatchBytes, p.resized = 0, true
	case bytes < current*2/3, bytes > current*3/2 && p.linkBatchBytes > 0:
		p.linkBatchBytes, p.resized = bytes, true
	}
}

func (p *Planner[T]) targetBatchBytes() int {
	if p.linkBatchBytes > 0 {
		return min(p.linkBatchBytes, p.Limits.batchBytes)
	}
	return p.Limits.batchBytes
}

// outgrewProducer reports whether the link's rate has changed so much that a backlog needs a producer with
// the wanted batch size. Only batches of exactly the producer's size are pipelined.
func (p *Planner[T]) outgrewProducer(want int) bool {
	if !p.resized || !p.hasBacklog() {
		return false
	}
	have := p.producer.BatchSize
	p.resized = 3*have > 4*want || 3*want > 4*have
	return p.resized
}

// maxBatchesAhead is how many batches are planned at once while the link limits their size. Its rate may change.
const maxBatchesAhead = 8

// similarBatchSize reports whether a producer's batch size is close enough to the wanted one.
// Reopening costs several round trips, but a mismatch yields batches that are too small or cannot
// be pipelined.
func similarBatchSize(have, want int) bool {
	return have == want || want <= 4*have && have <= 4*want && have > 1
}

// maxPlannedBatches is the number of segments at which batch planning stops. A large window of
// short batches would otherwise yield a plan that Decode rejects.
const maxPlannedBatches = maxSegments / 4

// cutBatches divides the unplanned messages into batches. It stops at the first batch that is not
// worthwhile; those messages wait for more, or are sent singly.
func (p *Planner[T]) cutBatches(spec ProducerSpec) []segment {
	var batches []segment
	full := min(p.fullBatchSize(), spec.BatchSize)
	for rest := p.unplanned(); len(rest) > 0 && len(p.Plan.segments)+len(batches) < maxPlannedBatches; {
		n := p.batchableCount(rest, spec.BatchSize)
		takesWindow := n == len(p.Window.All()) && p.gathers()
		if !takesWindow && !p.worthBatching(rest, n, full) {
			break
		}
		batches = append(batches, segment{first: rest[0].First, last: rest[n-1].Last, batch: true, producer: spec})
		rest = rest[n:]
		if p.linkBatchBytes > 0 && len(batches) == maxBatchesAhead {
			break
		}
	}
	return batches
}

// unplanned returns the unsent items after the last segment.
func (p *Planner[T]) unplanned() []Item[T] {
	rest := p.Window.Unsent()
	n := len(p.Plan.segments)
	if n == 0 {
		return rest
	}
	return rest[countUpTo(rest, p.Plan.segments[n-1].last):]
}

// batchableCount returns how many leading items, at most count, can share a batch.
func (p *Planner[T]) batchableCount(rest []Item[T], count int) int {
	n, bytes, most := 0, 0, p.Limits.maxBatchBytes
	if p.linkBatchBytes > 0 {
		most = min(most, 2*p.linkBatchBytes)
	}
	for n < len(rest) && n < count {
		it := &rest[n]
		bytes += it.Size
		joins := !it.Unbatchable && !p.skipsCloud(it) && it.BatchKey == rest[0].BatchKey
		if !joins || n > 0 && bytes > most {
			break
		}
		n++
	}
	return n
}
