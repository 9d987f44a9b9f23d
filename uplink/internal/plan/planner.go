package plan

import "cmp"

// Planner decides what a forwarder sends next, and in which form. It is not safe for concurrent
// use. Exactly-once delivery depends on these rules:
//
//   - A batch is sent only after its bounds are durable, and always with the same bounds. If its
//     first messages were dropped locally, the rest keeps the sequence ID.
//   - A single is sent only below a durable watermark. A message that may have been sent singly is
//     always resent singly.
//   - The form changes between batches and singles only when nothing is in flight.
//   - The client closes a batch when it is full and another message arrives, or on a flush. Full
//     batches may therefore be pipelined. A shorter one is flushed, and nothing follows a flush
//     until all receipts have arrived.
//   - A send that is larger than every earlier send of its producer is the only one in flight. The
//     cloud does not announce a topic's size limit, and later sends would overtake a refused one.
type Planner[T any] struct {
	Limits       Limits
	ProducerName func(epoch uint64) string    // returns the producer name of an epoch
	SharedName   func(epoch uint64) string    // the same for a shared cloud topic, and unique to the process; nil for other topics
	Admit        func(bytes, frames int) bool // reports whether a send of this size is allowed now; nil means always
	Compatible   func(*Item[T]) bool          // reports whether the open producer can send an item; nil means always
	Plan         Plan
	Window       Window[T]

	cachedName   string // caches ProducerName, which may compute a hash
	cachedEpoch  uint64 // the epoch of cachedName
	cachedShared bool   // cachedName is from SharedName

	splitBelow uint64 // the end of the last shared batch that was refused
	splitSize  int    // the most messages in a send that starts below splitBelow

	Fingerprint    func(*Item[T]) Fingerprint
	Recovery       Recovery[T]
	largest        sendSize      // the maximum of the open producer's sends
	producer       *ProducerSpec // the open producer, or nil
	schemaType     string        // the schema type that the open producer has used
	sendingBatches bool          // the sends in flight are batches, not singles
	OpenBatch      int           // messages in a full batch that the client has not closed yet
	flushed        bool          // a flush or a size probe is in flight; nothing may follow it
	DeadLettering  bool          // an item is being written to the dead letter topic
	Hold           bool          // set by the caller to stop new sends
	FlushPending   bool          // only an open batch remains, and a new message may still close it
	FlushDue       bool          // set by the caller when FlushPending has lasted long enough
	Starved        bool          // a planned batch needs messages that are not in the window yet
	StarvedUntil   uint64        // the last index of that batch
	Dirty          bool          // the plan must be saved
	Saving         bool          // a save is in progress

	linkBatchBytes int  // see FitBatchesToLink; 0 while Limits alone apply
	resized        bool // linkBatchBytes has changed since the producer's batch size was chosen

	LinkSaturated bool // flush every batch, because an open one would miss its turn on the shared link

	CaughtUp bool // set by the caller while the window ends with the topic's newest message

	ShortBatches bool // set by the caller to batch messages that do not fill a batch
	MoreExpected bool // the caller sets it with ShortBatches while more messages are about to be added
	AwaitingTail bool // a short batch waits for those messages
}

// Limits bounds the sends of a planner.
type Limits struct {
	batchMessages int    // maximum messages per batch
	batchBytes    int    // target size of a batch
	maxBatchBytes int    // maximum size of a batch
	minGathered   int    // see gathers
	MaxSingles    int    // maximum singles in flight
	maxInFlight   int    // maximum messages in flight
	watermarkStep uint64 // how far ahead the watermark of singles is raised
}

// NewLimits returns the limits for batches of at most batchMessages with a target size of
// batchBytes, in a window of the given size.
func NewLimits(batchMessages, batchBytes, windowMessages, windowBytes int) Limits {
	return Limits{
		batchMessages: batchMessages, batchBytes: batchBytes, maxBatchBytes: min(windowBytes, max(2*batchBytes, 192<<10)),
		MaxSingles: batchMessages, maxInFlight: windowMessages, watermarkStep: uint64(windowMessages), minGathered: minGathered,
	}
}

// sendSize measures a send. Its size on the wire depends on all three figures.
type sendSize struct {
	messages, bytes int
	longest         int // bytes of the largest message
}

// grow returns the field-wise maximum of s and the size of a send of items.
func grow[T any](s sendSize, items []Item[T]) sendSize {
	s.messages, s.bytes = max(s.messages, len(items)), max(s.bytes, TotalSize(items))
	for i := range items {
		s.longest = max(s.longest, items[i].Size)
	}
	return s
}

// Action is what a Step asks the caller to do.
type Action int

// The actions of a Step.
const (
	ActionWait       Action = iota // wait for an event
	ActionOpen                     // close the current producer and open Step.Producer
	ActionSave                     // save the plan with an fsync
	ActionSend                     // pass the next Step.Count messages to the producer
	ActionFlush                    // close the open batch
	ActionDeadLetter               // store DeadLetterItem on the dead letter topic
	ActionCommit                   // call Commit before more is planned
	ActionReadBack                 // read the end of the cloud topic, then call Recovery.OnReadBack
)

// Step is an instruction for the forwarder.
type Step struct {
	Action     Action
	Count      int
	Batch      bool         // ActionSend sends one batch of Count messages rather than singles
	SequenceID uint64       // the sequence ID of the batch
	Flush      bool         // ActionSend closes the batch afterward
	Producer   ProducerSpec // the producer of ActionOpen
}

// Next returns the next step, which the caller must carry out. It reports the results with the On
// methods.
func (p *Planner[T]) Next() Step {
	p.Starved, p.FlushPending, p.AwaitingTail = false, false, false
	if p.Dirty && !p.Saving && p.producer != nil {
		return p.startSave()
	}
	if p.Recovery.skipFound() {
		return Step{Action: ActionCommit}
	}
	switch rest := p.Window.Unsent(); {
	case p.flushed || p.DeadLettering || p.Recovery.reading:
		return Step{}
	case len(rest) == 0 || p.Hold:
		return p.drain()
	case p.Recovery.Needed:
		p.Recovery.reading = true
		return Step{Action: ActionReadBack}
	case rest[0].DeadLetter != "":
		return p.deadLetterNext()
	default:
		return p.forward(&rest[0])
	}
}

// BatchReady reports whether the next send is a batch with a durable plan, which later messages
// cannot change.
func (p *Planner[T]) BatchReady() bool {
	rest := p.Window.Unsent()
	if len(rest) == 0 {
		return false
	}
	s := p.Plan.find(rest[0].First)
	return s != nil && s.batch && s.durableBelow > s.last
}

func (p *Planner[T]) startSave() Step {
	p.Dirty, p.Saving = false, true
	for i := range p.Plan.segments {
		p.Plan.segments[i].savingBelow = p.Plan.segments[i].last + 1
	}
	return Step{Action: ActionSave}
}

// drain waits until nothing is in flight. If only a full, open batch remains, it must be flushed,
// which stalls the pipeline until its receipt. So it first waits, in case the next batch arrives
// and closes it.
func (p *Planner[T]) drain() Step {
	switch {
	case p.OpenBatch == 0 || p.Window.InFlight > p.OpenBatch:
		return Step{}
	case p.Hold || p.FlushDue:
		p.OpenBatch, p.flushed = 0, true
		return Step{Action: ActionFlush}
	case !p.Saving && !p.Dirty:
		p.FlushPending = true
	}
	return Step{}
}

func (p *Planner[T]) deadLetterNext() Step {
	if p.Window.InFlight > 0 {
		return p.drain()
	}
	p.Window.send(1)
	p.DeadLettering = true
	return Step{Action: ActionDeadLetter}
}

// forward returns the next step for a message that is bound for the cloud.
func (p *Planner[T]) forward(it *Item[T]) Step {
	s := p.Plan.find(it.First)
	neverSent := s == nil || !s.batch && it.First >= s.sentBelow
	if neverSent && p.awaitsTail() {
		p.AwaitingTail = p.Window.InFlight == 0
		return p.drain()
	}
	unusedSingles := s != nil && neverSent && !s.producer.Shared
	if unusedSingles && (p.plansShared() || p.hasBacklog() && s.producer.Name == p.CurrentName()) {
		if p.Window.InFlight > 0 {
			return p.drain()
		}
		p.Plan.cut(it.First)
		s = nil
	}
	switch {
	case s == nil && p.Plan.plansAfter(it.First):
		return p.replan(it)
	case s == nil:
		return p.planSegments(it)
	case !p.fits(s, it):
		return p.reopen(s.producer)
	case p.Recovery.shadowed(it.First):
		p.BumpEpoch()
		return p.planSegments(it)
	case s.batch:
		return p.sendBatch(s)
	case p.mustWithhold(it):
		it.DeadLetter = it.Invalid
		return p.deadLetterNext()
	default:
		return p.sendSingles(s)
	}
}

// mustWithhold reports whether an item is invalid and the cloud has not stored its send. A stored send
// is repeated as it was planned, and the cloud drops it.
func (p *Planner[T]) mustWithhold(it *Item[T]) bool {
	return it.Invalid != "" && p.sequenceID(it.First) > p.Recovery.highest
}

// dissolveBatch gives up the batch s, which the cloud has not stored, so that its invalid member is dead-lettered.
func (p *Planner[T]) dissolveBatch(it *Item[T], s *segment) Step {
	if p.Window.InFlight > 0 {
		return p.drain()
	}
	it.DeadLetter = it.Invalid
	if s.producer.Shared {
		p.BumpEpoch() // as in onSharedRejected
	} else {
		p.unbatch(s)
	}
	return p.saveNow()
}

// replan handles a message that lies between two segments: a read-back had found it, and the one after a
// restart was inconclusive. Segments must be in index order, so the later ones are given up and counted.
func (p *Planner[T]) replan(it *Item[T]) Step {
	if p.Window.InFlight > 0 {
		return p.drain()
	}
	p.Plan.uncertainBelow = max(p.Plan.uncertainBelow, p.Recovery.unconfirmedEnd())
	p.BumpEpoch()
	return p.planSegments(it)
}

// CurrentName returns the producer name for new segments.
func (p *Planner[T]) CurrentName() string {
	if shared := p.plansShared(); p.cachedName == "" || p.cachedEpoch != p.Plan.Epoch || p.cachedShared != shared {
		name := p.ProducerName
		if shared {
			name = p.SharedName
		}
		p.cachedName, p.cachedEpoch, p.cachedShared = name(p.Plan.Epoch), p.Plan.Epoch, shared
	}
	return p.cachedName
}

// fits reports whether the open producer can send the item as part of s.
func (p *Planner[T]) fits(s *segment, it *Item[T]) bool {
	return p.producer != nil && p.producer.Name == s.producer.Name && p.producer.Topic == s.producer.Topic &&
		(!s.batch || s.producer.BatchSize <= p.producer.BatchSize || s.last-s.first < uint64(p.producer.BatchSize)) &&
		(it.SchemaType == "" || p.schemaType == "" || it.SchemaType == p.schemaType) && (p.Compatible == nil || p.Compatible(it))
}

// reopen requests a new producer once nothing is in flight.
func (p *Planner[T]) reopen(spec ProducerSpec) Step {
	if p.Window.InFlight > 0 {
		return p.drain()
	}
	return Step{Action: ActionOpen, Producer: spec}
}

// sendBatch sends a planned batch. After a restart, it waits until all its messages are in the
// window.
func (p *Planner[T]) sendBatch(s *segment) Step {
	if s.durableBelow <= s.last {
		return Step{} // its save is in progress; a preceding full batch stays open
	}
	if p.Window.InFlight > 0 && !p.sendingBatches {
		return Step{}
	}
	n, complete := p.members(s)
	if !complete {
		p.Starved, p.StarvedUntil = p.Window.InFlight == 0, s.last
		return p.drain()
	}
	for i := range n {
		if it := &p.Window.Unsent()[i]; p.mustWithhold(it) {
			return p.dissolveBatch(it, s)
		}
	}
	largest := grow(p.largest, p.Window.Unsent()[:n])
	probe := largest != p.largest
	needsEmptyLink := probe || p.Window.InFlight+n > p.Limits.maxInFlight
	if needsEmptyLink && p.Window.InFlight > 0 || !p.admitNext(n, 1) {
		return p.drain()
	}
	p.largest = largest
	short := n < p.producer.BatchSize || p.LinkSaturated || probe || s.producer.Shared
	p.Window.send(n)
	p.sendingBatches, p.flushed, p.OpenBatch, p.FlushDue = true, short, n, false
	if short {
		p.OpenBatch = 0
	}
	p.schemaType = cmp.Or(p.Window.items[p.Window.sent-1].SchemaType, p.schemaType)
	return Step{Action: ActionSend, Count: n, Batch: true, SequenceID: s.first, Flush: short}
}

// planBatches adds batch segments for unplanned messages, and reports whether it added any.
func (p *Planner[T]) planBatches() bool {
	if p.producer.BatchSize > p.Limits.batchMessages { // it was opened for segments planned with other settings
		return false
	}
	segments := p.cutBatches(*p.producer)
	p.Plan.segments = append(p.Plan.segments, segments...)
	return len(segments) > 0
}

// admitNext reports whether the next n messages may be sent.
func (p *Planner[T]) admitNext(n, frames int) bool {
	return p.Admit == nil || p.Admit(TotalSize(p.Window.Unsent()[:n]), frames)
}

// members counts the unsent messages of a segment, and reports whether the window reaches its end.
func (p *Planner[T]) members(s *segment) (n int, complete bool) {
	rest := p.Window.Unsent()
	n = countUpTo(rest, s.last)
	return n, n < len(rest) || n > 0 && rest[n-1].Last == s.last
}

// sendSingles sends messages below the durable watermark.
func (p *Planner[T]) sendSingles(s *segment) Step {
	if p.Window.InFlight > 0 && p.sendingBatches {
		return p.drain()
	}
	n := p.sendableSingles(s)
	if n > 1 && !p.admitNext(n, n) {
		n = 1
	}
	if n == 0 || n == 1 && !p.admitNext(1, 1) {
		return Step{}
	}
	last := &p.Window.Unsent()[n-1]
	s.sentBelow = max(s.sentBelow, last.Last+1)
	extensible := s == &p.Plan.segments[len(p.Plan.segments)-1] && s.producer.Name == p.CurrentName() && !s.producer.Shared
	if extensible && s.last-last.Last < p.Limits.watermarkStep/2 {
		s.last += p.Limits.watermarkStep
		p.Dirty = true
	}
	p.Window.send(n)
	p.sendingBatches = false
	p.schemaType = cmp.Or(last.SchemaType, p.schemaType)
	// A message with a schema must be sent as a batch of one, or its schema version is lost. That
	// batch has to be flushed.
	p.flushed = last.BatchOfOne || last.Size > p.largest.longest
	p.largest = grow(p.largest, p.Window.items[p.Window.sent-1:p.Window.sent])
	return Step{Action: ActionSend, Count: n, Flush: last.BatchOfOne}
}

// sendableSingles counts the singles that may be sent now: below the watermark and within
// MaxSingles. A BatchOfOne item or a size probe is a step by itself.
func (p *Planner[T]) sendableSingles(s *segment) int {
	n := 0
	for rest := p.Window.Unsent(); n < len(rest); {
		it := &rest[n]
		sendable := it.First < s.durableBelow && !p.skipsCloud(it) && !p.mustWithhold(it) && p.fits(s, it)
		if !sendable || p.Window.InFlight+n >= p.Limits.MaxSingles {
			break
		}
		mayStartBatch := n > 0 && it.First >= s.sentBelow && p.allowsShortBatch()
		if mayStartBatch && p.batchableCount(rest[n:], minShortBatch) == minShortBatch {
			break // a batch starts here
		}
		if probe := it.Size > p.largest.longest; probe || it.BatchOfOne {
			if n == 0 && (!probe || p.Window.InFlight == 0) {
				n = 1
			}
			break
		}
		n++
	}
	return n
}

// planSegments creates segments for unplanned messages.
func (p *Planner[T]) planSegments(it *Item[T]) Step {
	if p.plansShared() {
		return p.planShared()
	}
	spec := ProducerSpec{Name: p.CurrentName(), Topic: p.Plan.Target, BatchSize: p.fullBatchSize()}
	isOpen := p.producer != nil && p.producer.Name == spec.Name && p.producer.Topic == spec.Topic
	if !isOpen || p.producer.BatchSize > p.Limits.batchMessages || p.outgrewProducer(spec.BatchSize) {
		return p.reopen(spec)
	}
	if p.hasBacklog() && (p.Window.InFlight == 0 || p.sendingBatches) {
		if p.Window.InFlight == 0 && !similarBatchSize(p.producer.BatchSize, spec.BatchSize) {
			return p.reopen(spec)
		}
		if p.planBatches() {
			return p.saveNow()
		}
	}
	if p.Window.InFlight > 0 && p.sendingBatches {
		return p.drain()
	}
	p.raiseWatermark(it.First, *p.producer)
	return p.saveNow()
}

func (p *Planner[T]) saveNow() Step {
	p.Dirty = true
	if p.Saving {
		return Step{} // the next save follows the one in progress
	}
	return p.startSave()
}

// raiseWatermark plans singles from index first on. They may be sent once the plan is durable.
func (p *Planner[T]) raiseWatermark(first uint64, spec ProducerSpec) {
	last := first + p.Limits.watermarkStep - 1
	if n := len(p.Plan.segments); n > 0 {
		if s := &p.Plan.segments[n-1]; !s.batch && s.producer == spec {
			s.last = last
			return
		}
	}
	p.Plan.segments = append(p.Plan.segments, segment{first: first, last: last, producer: spec, sentBelow: first})
}
