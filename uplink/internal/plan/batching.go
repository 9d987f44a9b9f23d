package plan

// hasBacklog reports whether so much waits that a batch is worth its plan.
func (p *Planner[T]) hasBacklog() bool {
	full := p.fullBatchSize()
	if full < 2 {
		return false
	}
	rest := p.Window.Unsent()
	return p.worthBatching(rest[:p.batchableCount(rest, full)], full)
}

// worthBatching reports whether messages make a batch. Those with a schema go one at a time
// when they go singly, so two of them do.
func (p *Planner[T]) worthBatching(items []Item[T], full int) bool {
	n := len(items)
	return n >= full || n > 1 && (items[0].BatchOfOne || TotalSize(items) >= p.Limits.batchBytes)
}

func TotalSize[T any](items []Item[T]) int {
	bytes := 0
	for i := range items {
		bytes += items[i].Size
	}
	return bytes
}

// fullBatchSize is how many messages make a full batch: as many of those that wait as fit
// the aim on average.
func (p *Planner[T]) fullBatchSize() int {
	rest := p.Window.Unsent()
	if len(rest) == 0 {
		return p.Limits.batchMessages
	}
	average := max((p.Window.Bytes-p.Window.SentBytes)/len(rest), 1)
	return min(max(p.Limits.batchBytes/average, 1), p.Limits.batchMessages)
}

// similarBatchSize reports whether a producer's full count still suits. Another one costs some round
// trips, an unsuitable one batches that are too small, or too short to follow each other.
func similarBatchSize(have, want int) bool {
	return have == want || want <= 4*have && have <= 4*want && have > 1
}

// maxPlannedBatches bounds the segments behind which a batch is planned: a wide window of short ones would give a plan that
// cannot be read again.
const maxPlannedBatches = maxSegments / 4

// cutBatches cuts the messages that have no segment into batches, up to the first that
// would not be worth it: those wait for more to come, or go singly.
func (p *Planner[T]) cutBatches(by ProducerSpec) []segment {
	var made []segment
	full := min(p.fullBatchSize(), by.BatchSize)
	for rest := p.unplanned(); len(rest) > 0 && len(p.Plan.segments)+len(made) < maxPlannedBatches; {
		n := p.batchableCount(rest, by.BatchSize)
		if !p.worthBatching(rest[:n], full) {
			break
		}
		made = append(made, segment{first: rest[0].First, last: rest[n-1].Last, batch: true, producer: by})
		rest = rest[n:]
	}
	return made
}

// unplanned are the unsent items behind the last segment.
func (p *Planner[T]) unplanned() []Item[T] {
	rest := p.Window.Unsent()
	n := len(p.Plan.segments)
	if n == 0 {
		return rest
	}
	return rest[countUpTo(rest, p.Plan.segments[n-1].last):]
}

// batchableCount counts the messages that can share a batch, from the first on.
func (p *Planner[T]) batchableCount(rest []Item[T], count int) int {
	n, bytes := 0, 0
	for n < len(rest) && n < count {
		it := &rest[n]
		bytes += it.Size
		if it.Unbatchable || it.DeadLetter != "" || p.Recovery.InCloud(it) || it.BatchKey != rest[0].BatchKey || n > 0 && bytes > p.Limits.maxBatchBytes {
			break
		}
		n++
	}
	return n
}
