package plan

import "cmp"

// Planner decides what leaves next and how. It is pure: the forwarder does what it
// says and tells it what happened. It keeps the rules on which exactly-once rests:
//
//   - A batch leaves only when its bounds are synced, and always with the same ones. If its
//     head was dropped meanwhile the rest goes under the same id: the cloud has it already, or
//     takes it now.
//   - A single leaves only below a synced mark, and what may have left singly always
//     goes singly again.
//   - Batches and singles change places only when nothing is unanswered.
//   - The client closes a batch when it is full and the next message comes, or by a
//     flush. So batches of exactly the full count may follow each other; a shorter
//     one is flushed, and behind a flush nothing is sent until all is answered.
//   - A send that is larger than every earlier one of its session is the only one in flight. The
//     cloud does not announce a topic's size limit, and later sends would overtake a refused one.
type Planner[T any] struct {
	Limits       limits
	ProducerName func(epoch uint64) string    // producer name of an epoch
	Admit        func(bytes, frames int) bool // whether so much may be sent now; nil for always
	Compatible   func(*Item[T]) bool          // whether the open producer can send an item; nil for always
	Plan         Plan
	Window       Window[T]

	cachedName  string // what name has said last: it may be a hash
	cachedEpoch uint64 // of which epoch

	Fingerprint    func(*Item[T]) Fingerprint
	Recovery       Recovery[T]
	largest        sendSize      // of the session's sends
	producer       *ProducerSpec // of the open producer, nil without one
	schemaType     string        // schema type that the session has used
	sendingBatches bool          // what is unanswered are batches, not singles
	OpenBatch      int           // messages in a full batch that waits for the next message
	flushed        bool          // flushed
	DeadLettering  bool          // the head is on its way to the parking topic
	Hold           bool          // nothing new is sent
	Lingering      bool          // an open batch is all that is left: more may come that closes it
	FlushDue       bool          // it was waited for long enough
	Starved        bool          // a planned batch waits for messages of which the core has more
	StarvedUntil   uint64        // its last index
	Dirty          bool          // the plan has to be synced
	Saving         bool          // a sync is under way

	LinkSaturated bool // so many others wait for the link that a batch which stayed open would leave out of its turn
}

// limits are the bounds of sends.
type limits struct {
	batchMessages int    // messages of a batch at most
	batchBytes    int    // aim of a batch
	maxBatchBytes int    // what no batch exceeds
	MaxSingles    int    // singles unanswered at most
	maxInFlight   int    // messages unanswered at most
	watermarkStep uint64 // how far the mark of singles is raised ahead
}

// NewLimits returns the limits for batches of at most batchMessages that aim at batchBytes, in a
// window of the given size.
func NewLimits(batchMessages, batchBytes, windowMessages, windowBytes int) limits {
	return limits{
		batchMessages: batchMessages, batchBytes: batchBytes, maxBatchBytes: min(windowBytes, max(2*batchBytes, 192<<10)),
		MaxSingles: batchMessages, maxInFlight: windowMessages, watermarkStep: uint64(windowMessages),
	}
}

// sendSize measures a send. Its size on the wire depends on all three figures.
type sendSize struct {
	messages, bytes int
	longest         int // bytes of the largest message
}

// grow returns s, raised where a send of items exceeds it.
func grow[T any](s sendSize, items []Item[T]) sendSize {
	s.messages, s.bytes = max(s.messages, len(items)), max(s.bytes, TotalSize(items))
	for i := range items {
		s.longest = max(s.longest, items[i].Size)
	}
	return s
}

type action int

const (
	ActionWait       action = iota // nothing to do until something happens
	ActionOpen                     // open a producer of step.by, ending the present one
	ActionSave                     // sync the plan
	ActionSend                     // hand the next step.n messages to the producer
	ActionFlush                    // close the open batch
	ActionDeadLetter               // park the next item
	ActionCommit                   // let leave what is settled, before what follows is planned
	ActionReadBack                 // read the end of the cloud topic, then call found
)

// Step is what the forwarder is to do.
type Step struct {
	Action     action
	Count      int
	Batch      bool         // of send: one batch of n; else n singles
	SequenceID uint64       // of the batch
	Flush      bool         // of send: close the batch behind it
	Producer   ProducerSpec // of open
}

// Next decides. A step counts as done, except that save waits for saved, open for
// opened, and park for parked.
func (p *Planner[T]) Next() Step {
	p.Starved, p.Lingering = false, false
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

// BatchReady reports whether a batch is next whose plan is synced: nothing that comes behind it changes what is done with it.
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

// drain waits until nothing is unanswered. A full batch that is all that is left has
// to be flushed, after which nothing may follow until its receipt; so it is given a
// moment in which the next batch may come and close it.
func (p *Planner[T]) drain() Step {
	switch {
	case p.OpenBatch == 0 || p.Window.InFlight > p.OpenBatch:
		return Step{}
	case p.Hold || p.FlushDue:
		p.OpenBatch, p.flushed = 0, true
		return Step{Action: ActionFlush}
	case !p.Saving && !p.Dirty:
		p.Lingering = true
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

// forward deals with a message that goes to the cloud.
func (p *Planner[T]) forward(it *Item[T]) Step {
	s := p.Plan.find(it.First)
	if s != nil && !s.batch && it.First >= s.sentBelow && p.hasBacklog() && s.producer.Name == p.CurrentName() {
		if p.Window.InFlight > 0 {
			return p.drain()
		}
		p.Plan.cut(it.First)
		s = nil
	}
	switch {
	case s == nil:
		return p.planSegments(it)
	case !p.fits(s, it):
		return p.reopen(s.producer)
	case p.Recovery.shadowed(it.First):
		p.BumpEpoch()
		return p.planSegments(it)
	case s.batch:
		return p.sendBatch(s)
	default:
		return p.sendSingles(s)
	}
}

// CurrentName is the producer name that new segments have.
func (p *Planner[T]) CurrentName() string {
	if p.cachedName == "" || p.cachedEpoch != p.Plan.Epoch {
		p.cachedName, p.cachedEpoch = p.ProducerName(p.Plan.Epoch), p.Plan.Epoch
	}
	return p.cachedName
}

// fits reports whether the session can send a segment.
func (p *Planner[T]) fits(s *segment, it *Item[T]) bool {
	return p.producer != nil && p.producer.Name == s.producer.Name && p.producer.Topic == s.producer.Topic &&
		(!s.batch || s.producer.BatchSize <= p.producer.BatchSize || s.last-s.first < uint64(p.producer.BatchSize)) &&
		(it.SchemaType == "" || p.schemaType == "" || it.SchemaType == p.schemaType) && (p.Compatible == nil || p.Compatible(it))
}

// reopen asks for another producer once nothing is unanswered.
func (p *Planner[T]) reopen(by ProducerSpec) Step {
	if p.Window.InFlight > 0 {
		return p.drain()
	}
	return Step{Action: ActionOpen, Producer: by}
}

// sendBatch sends a planned batch. Its messages may not all be there yet after a
// restart; then there is nothing to do until they are.
func (p *Planner[T]) sendBatch(s *segment) Step {
	if s.durableBelow <= s.last {
		return Step{} // its save is under way; a full batch before it stays open
	}
	if p.Window.InFlight > 0 && !p.sendingBatches {
		return Step{}
	}
	n, complete := p.members(s)
	if !complete {
		p.Starved, p.StarvedUntil = p.Window.InFlight == 0, s.last
		return p.drain()
	}
	largest := grow(p.largest, p.Window.Unsent()[:n])
	probe := largest != p.largest
	if p.Window.InFlight > 0 && (probe || p.Window.InFlight+n > p.Limits.maxInFlight) || !p.admitNext(n, 1) {
		return p.drain()
	}
	p.largest = largest
	short := n < p.producer.BatchSize || p.LinkSaturated || probe
	p.Window.send(n)
	p.sendingBatches, p.flushed, p.OpenBatch, p.FlushDue = true, short, n, false
	if short {
		p.OpenBatch = 0
	}
	p.schemaType = cmp.Or(p.Window.items[p.Window.sent-1].SchemaType, p.schemaType)
	return Step{Action: ActionSend, Count: n, Batch: true, SequenceID: s.first, Flush: short}
}

// planBatches adds segments for what has none yet, and reports whether that was worth any.
func (p *Planner[T]) planBatches() bool {
	if p.producer.BatchSize > p.Limits.batchMessages { // it is there for what was planned under other settings
		return false
	}
	segments := p.cutBatches(*p.producer)
	p.Plan.segments = append(p.Plan.segments, segments...)
	return len(segments) > 0
}

// admitNext asks whether the next n messages may be sent.
func (p *Planner[T]) admitNext(n, frames int) bool {
	return p.Admit == nil || p.Admit(TotalSize(p.Window.Unsent()[:n]), frames)
}

// members counts the unsent messages of a segment, and reports whether its end is there.
func (p *Planner[T]) members(s *segment) (n int, complete bool) {
	rest := p.Window.Unsent()
	n = countUpTo(rest, s.last)
	return n, n < len(rest) || n > 0 && rest[n-1].Last == s.last
}

// sendSingles sends what lies below the synced mark.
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
	if s == &p.Plan.segments[len(p.Plan.segments)-1] && s.producer.Name == p.CurrentName() && s.last-last.Last < p.Limits.watermarkStep/2 {
		s.last += p.Limits.watermarkStep
		p.Dirty = true
	}
	p.Window.send(n)
	p.sendingBatches = false
	p.schemaType = cmp.Or(last.SchemaType, p.schemaType)
	// A message with a schema needs a batch of one, or its version is lost; then the
	// batch has to be closed.
	p.flushed = last.BatchOfOne || last.Size > p.largest.longest
	p.largest = grow(p.largest, p.Window.items[p.Window.sent-1:p.Window.sent])
	return Step{Action: ActionSend, Count: n, Flush: last.BatchOfOne}
}

// sendableSingles counts the singles that may be sent now: below the mark, within the bound, and
// of those with a schema one, alone.
func (p *Planner[T]) sendableSingles(s *segment) int {
	n := 0
	for rest := p.Window.Unsent(); n < len(rest); {
		it := &rest[n]
		if it.First >= s.durableBelow || it.DeadLetter != "" || p.Recovery.InCloud(it) || !p.fits(s, it) || p.Window.InFlight+n >= p.Limits.MaxSingles {
			break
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

// planSegments lays out segments for messages that have none yet.
func (p *Planner[T]) planSegments(it *Item[T]) Step {
	by := ProducerSpec{p.CurrentName(), p.Plan.Target, p.fullBatchSize()}
	if p.producer == nil || p.producer.Name != by.Name || p.producer.Topic != by.Topic || p.producer.BatchSize > p.Limits.batchMessages {
		return p.reopen(by)
	}
	if p.hasBacklog() && (p.Window.InFlight == 0 || p.sendingBatches) {
		if p.Window.InFlight == 0 && !similarBatchSize(p.producer.BatchSize, by.BatchSize) {
			return p.reopen(by)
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
		return Step{} // it follows
	}
	return p.startSave()
}

// raiseWatermark lets singles leave from an index on, once it is synced.
func (p *Planner[T]) raiseWatermark(first uint64, by ProducerSpec) {
	last := first + p.Limits.watermarkStep - 1
	if n := len(p.Plan.segments); n > 0 {
		if s := &p.Plan.segments[n-1]; !s.batch && s.producer == by {
			s.last = last
			return
		}
	}
	p.Plan.segments = append(p.Plan.segments, segment{first: first, last: last, producer: by, sentBelow: first})
}
