package engine

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
)

// The properties that a rejected message gets.
const (
	RuleProperty  = "wayside.rule"
	ErrorProperty = "wayside.error"
)

// ordinalBits is the room in a sequence for the outputs between two inputs: at most one for each open
// window and one for the input.
const ordinalBits = 16

// ErrReplaying is returned for an event that is not an input while [Engine.Replaying] is true. The
// engine is unchanged.
var ErrReplaying = errors.New("the rule is replaying its input after a restart")

// Message is an input. The engine does not change or retain Payload and Properties.
type Message struct {
	Topic      string
	Key        string
	Payload    []byte
	Properties map[string]string
	Arrival    int64  // Unix ms; must be the same in a replay
	EventTime  int64  // Unix ms, or 0
	Index      uint64 // position among the messages of the source, below 2^47; may have gaps
	Unreadable string // if not empty, why Payload cannot be used, such as "encrypted"
	Opaque     bool   // if Unreadable is set, Key, Properties and EventTime cannot be used either
	DeliverAt  int64  // Unix ms, or 0

	// Class is UTF-8 text that stands for the attributes which a result must inherit, such as "stay local".
	// Messages of different classes never share a window or a deadband.
	Class string

	// Delay is the ms between the arrival of the reading from which another rule has derived the message, and Arrival.
	// It must be the same in a replay.
	Delay int64
	// Origin is opaque. The output of a window has that of its first message.
	Origin string
	// UnverifiedTime reports that the message's time is from this broker's clock, which NTP has not confirmed.
	UnverifiedTime bool
}

// readingArrival returns the time that periods, heartbeats and expressions see. Only deadlines count from m.Arrival.
func (m *Message) readingArrival() int64 { return m.Arrival - m.Delay }

func (m *Message) checkPayload() error {
	switch {
	case m.Unreadable != "":
		return errors.New(m.Unreadable)
	case len(m.Payload) > MaxPayload:
		return fmt.Errorf("the payload is larger than %d KiB", MaxPayload>>10)
	}

	return nil
}

func (m *Message) checkProperties() error {
	if propertiesSize(m.Properties) > MaxPayload {
		return fmt.Errorf("the properties are larger than %d KiB", MaxPayload>>10)
	}

	return nil
}

// Output is a result for the rule's target, or a rejected message for its error topic. Payload and
// Properties may be those of the Message being processed.
type Output struct {
	Sequence   int64  // increases over all outputs of an engine
	Rejected   string // the reason; empty for a result
	At         int64  // Unix ms: the arrival that caused the output, or the window's deadline
	Key        string
	Payload    []byte
	Properties map[string]string // those of a rejection include RuleProperty and ErrorProperty
	EventTime  int64             // Unix ms, or 0; for a window its start
	DeliverAt  int64             // Unix ms, or 0; for a window the latest of its messages
	Class      string
	Origin     string
	Retain     *bool // the MQTT retain flag that the rule sets for a result, or nil
	Window     bool  // the output stems from a window, not from the Message being processed
}

// Sink receives what an engine must have stored. Its methods may block, and must not change the engine.
type Sink interface {
	// Emit takes an output. Results must be stored in order, and so must rejections. One call of the
	// engine can emit an output for each key, so Emit should write in batches. After a failure it must
	// discard all outputs, and Save must fail.
	Emit(Output)

	// Save waits until all emitted outputs are durable. It then stores checkpoint durably, in one write
	// with the position after the last input. It may keep the slice. If it fails, the engine returns
	// the error and must be replaced by one restored from the stored checkpoint.
	Save(checkpoint []byte) error
}

// Engine is the state of one rule on one source. It is not safe for concurrent use.
type Engine struct {
	// These fields are checkpointed.
	program *Program
	keys    table
	next    int64  // sequence of the next output
	clock   int64  // the latest arrival since the clock last jumped back
	topic   string // the topic of the latest input
	closing int64  // a checkpointed event closes the windows due by this time; or noEvent

	lastResult, lastRejection int64 // the sequences that the targets had at Resume
	evictions                 int64

	scope *scope // reused for each message; nil before the first
}

const (
	noEvent   = math.MinInt64
	endOfTime = math.MaxInt64
)

// New returns an engine without state. Store its checkpoint before the first input, so that a replay
// uses the same rule.
func New(p *Program) *Engine {
	return &Engine{program: p, closing: noEvent, lastResult: -1, lastRejection: -1}
}

// Resume must be the first call that changes a restored engine. It takes the last sequences that the
// target and the error topic of e.Program() have stored, or -1 for none; outputs up to these are
// dropped from now on. It then completes the event that the checkpoint announced, if any.
func (e *Engine) Resume(lastResult, lastRejection int64, sink Sink) {
	e.lastResult = lastResult
	e.lastRejection = lastRejection
	e.completeEvent(sink)
}

// Replaying reports whether a target has stored an output that the engine has not reached again.
func (e *Engine) Replaying() bool { return e.next <= max(e.lastResult, e.lastRejection) }

// SkipReplay ends a replay that cannot finish because the source has dropped the inputs. Call it only
// when the source has no more messages. It does nothing if the engine is not replaying.
func (e *Engine) SkipReplay(sink Sink) error {
	if !e.Replaying() {
		return nil
	}

	e.next = max(e.lastResult, e.lastRejection) + 1

	return sink.Save(e.Checkpoint())
}

// Process closes the windows that are due at m's arrival, and applies the rule to m. If m cannot be
// evaluated, it is emitted as a rejection and changes no key's state. Process never calls sink.Save.
func (e *Engine) Process(m Message, sink Sink) {
	e.next = max(e.next, int64(m.Index)<<ordinalBits)
	e.topic = m.Topic
	if e.jumpedBack(m.Arrival) {
		e.clock = m.Arrival
		e.closeDue(endOfTime, sink)
	}

	e.clock = max(e.clock, m.Arrival)
	e.closeDue(m.Arrival, sink)
	if err := e.apply(m, sink); err != nil {
		e.emit(m, false, err, sink)
	}
}

// apply runs the steps of the rule. It changes nothing if it returns an error.
func (e *Engine) apply(m Message, sink Sink) error {
	p := e.program
	if e.scope == nil {
		e.scope = newScope(m)
	}

	s := e.scope
	s.Message = m
	s.reads = p.reads
	defer s.reset()

	if p.where != nil {
		if pass, err := evaluate(s, p.where, as[bool]); !pass {
			return err
		}
	}

	if p.rule.Format == FormatTimed {
		return e.applyTimed(s, sink)
	}

	if err := cmp.Or(m.checkPayload(), m.checkProperties()); err != nil {
		return err
	}

	if err := p.applyKey(s); err != nil {
		return err
	}

	switch {
	case len(s.Key) > MaxKeyLength:
		return fmt.Errorf("the key is longer than %d bytes", MaxKeyLength)
	case p.rule.Window != nil:
		return e.applyWindow(s, sink)
	case p.rule.Deadband != nil:
		return e.applyDeadband(s, sink)
	}

	result, err := p.reshape(s)
	if err == nil {
		e.emit(result, false, nil, sink)
	}

	return err
}

// applyKey gives s the key that the rule computes, if it does.
func (p *Program) applyKey(s *scope) (err error) {
	if p.key != nil {
		s.Key, err = evaluate(s, p.key, asKey)
		delete(s.env, "key") // later steps see the new key
	}

	return err
}

func (e *Engine) applyDeadband(s *scope, sink Sink) error {
	d := e.program.rule.Deadband
	x, err := evaluate(s, e.program.deadband, d.watch)
	if err != nil {
		return err
	}

	id := stateID(s.Key, s.Class)
	k := e.keys.get(id)
	if k != nil && (slices.Equal(x, k.numbers) || math.Abs(x[0]-k.numbers[0]) < d.Change) {
		// A clock that jumped back must not suspend the heartbeat.
		elapsed := max(s.readingArrival()-k.time, k.time-s.readingArrival())
		if d.Heartbeat == 0 || elapsed < d.Heartbeat.Milliseconds() {
			e.keys.touch(k)
			return nil
		}
	}

	result, err := e.program.reshape(s)
	if err != nil {
		return err
	}

	if k == nil {
		k = &keyState{key: strings.Clone(id), numbers: x}
		e.keys.add(k)
	}

	k.numbers = x
	e.keys.update(k, s.readingArrival())
	e.emit(result, false, nil, sink)
	e.evict(sink)

	return nil
}

// digestNumbers is the length of the digest of a value. Each number has 48 bits of it.
const digestNumbers = 3

// watch returns what the deadband remembers of v: the number, or a digest if it tests for equality.
func (d *Deadband) watch(v any) ([]float64, error) {
	if d.Change > 0 {
		x, err := asNumber(v)
		return []float64{x}, err
	}

	_, isString := v.(string)
	data, err := encodeResult(v, true) // JSON cannot hold a binary payload
	digest := sha256.Sum256(data)
	if isString { // "1" differs from 1
		digest[0]++
	}

	numbers := make([]float64, digestNumbers)
	for i := range numbers {
		numbers[i] = float64(binary.BigEndian.Uint64(digest[8*i:]) >> 16)
	}

	return numbers, err
}

// encodeResult returns v, which must not be nil, as JSON. With raw, a string is returned as it is.
func encodeResult(v any, raw bool) ([]byte, error) {
	text, isString := v.(string)
	switch {
	case v == nil:
		return nil, wrongType("a value", v)
	case !raw || !isString:
		return encodeJSON(v)
	case len(text) > MaxPayload:
		return nil, errTooLarge
	}

	return []byte(text), nil
}

// reshape returns the message of s with the payload that select gives. On error the payload is unchanged.
func (p *Program) reshape(s *scope) (Message, error) {
	m := s.Message
	if p.output == nil {
		return m, nil
	}

	payload, err := evaluate(s, p.output, func(v any) ([]byte, error) { return encodeResult(v, p.rule.Raw) })
	if err == nil {
		m.Payload = payload
	}

	return m, err
}

// evict removes the least recently used keys until the state is within its limits.
func (e *Engine) evict(sink Sink) {
	for e.keys.len() > e.program.maxKeys() || e.keys.bytes > MaxState {
		e.evictions++
		e.closeKey(e.keys.oldest(), e.clock, sink)
	}
}

// emit gives m the next sequence, and emits it unless its topic has it already. It is a rejection if
// reason is not nil.
func (e *Engine) emit(m Message, window bool, reason error, sink Sink) {
	out := Output{
		Sequence: e.next, At: m.Arrival, Key: m.Key, Payload: m.Payload, Properties: m.Properties,
		EventTime: m.EventTime, DeliverAt: m.DeliverAt, Class: m.Class, Origin: m.Origin, Window: window,
	}
	e.next++
	stored := e.lastResult
	if reason == nil {
		out.Retain = e.program.rule.Retain
	} else {
		stored = e.lastRejection
		out.Rejected = strings.ToValidUTF8(reason.Error(), "?")
		out.Properties = make(map[string]string, len(m.Properties)+2)
		maps.Copy(out.Properties, m.Properties)
		out.Properties[RuleProperty] = e.program.rule.Name
		out.Properties[ErrorProperty] = out.Rejected
	}

	if out.Sequence > stored {
		sink.Emit(out)
	}
}

// NextDeadline returns the time in Unix ms at which the next window is due, if one is open.
func (e *Engine) NextDeadline() (deadline int64, ok bool) {
	if e.program.rule.Window == nil || e.keys.len() == 0 {
		return 0, false
	}

	return e.keys.earliest().time, true
}

// Advance closes the windows that are due at now, in Unix ms on the clock of the arrivals, or all
// windows if that clock has jumped back by more than a period. Call it only when every message that
// arrived before now has been processed. It saves one checkpoint if it closes anything, so calls should
// be spaced to spare flash storage. It returns ErrReplaying or the error of sink.Save.
func (e *Engine) Advance(now int64, sink Sink) error {
	if e.jumpedBack(now) {
		now = endOfTime
	}

	return e.closeByEvent(now, sink)
}

// Flush closes all windows early, as for a rule that is removed. The outputs are not yet durable when
// it returns. It returns ErrReplaying or the error of sink.Save.
func (e *Engine) Flush(sink Sink) error { return e.closeByEvent(endOfTime, sink) }

// closeByEvent announces the event in a checkpoint, and then closes the windows that are due by until.
func (e *Engine) closeByEvent(until int64, sink Sink) error {
	if e.Replaying() {
		return ErrReplaying
	}

	if deadline, ok := e.NextDeadline(); !ok || deadline > until {
		return nil
	}

	e.closing = until
	if err := sink.Save(e.Checkpoint()); err != nil {
		return err
	}

	e.completeEvent(sink)

	return nil
}

func (e *Engine) completeEvent(sink Sink) {
	if e.closing != noEvent {
		e.closeDue(e.closing, sink)
		e.closing = noEvent
	}
}

// SetProgram changes the rule. The state is kept if Key, Deadband and Window are the same; otherwise
// open windows close early. All its outputs belong to the old rule's topics, and are durable when it
// returns. It does nothing for an equal rule. It returns ErrReplaying or the error of sink.Save.
func (e *Engine) SetProgram(p *Program, sink Sink) error {
	if e.program.rule.Equal(p.rule) {
		e.program = p
		return nil
	}

	if e.Replaying() {
		return ErrReplaying
	}

	if !e.program.rule.SameState(p.rule) {
		if err := e.Flush(sink); err != nil {
			return err
		}

		e.keys = table{}
	}

	e.program = p

	return sink.Save(e.Checkpoint())
}

// Program returns the current program. After Restore it is the one in the checkpoint.
func (e *Engine) Program() *Program { return e.program }

// Keys returns the number of keys with state.
func (e *Engine) Keys() int { return e.keys.len() }

// Evictions returns the number of keys evicted since New or Restore.
func (e *Engine) Evictions() int64 { return e.evictions }

// Size returns an upper estimate of the bytes of heap that the state holds.
func (e *Engine) Size() int { return e.keys.size() }

// WorkingMemory returns an estimate of the bytes that Process needs for m in addition to Size, including
// the growth of the state. Decoded JSON can be 80 times as large as its text.
func (e *Engine) WorkingMemory(m Message) int {
	size := min(len(m.Payload), MaxPayload) + min(propertiesSize(m.Properties), MaxPayload)
	return 4<<10 + 80*size + e.program.temporary*min(32*size, 2*MaxPayload)
}

// propertiesSize includes an overhead for each property, which limits their number.
func propertiesSize(properties map[string]string) (size int) {
	for name, value := range properties {
		size += len(name) + len(value) + 16
	}

	return size
}

// Simulate runs p on messages with a new engine, and then lets time pass until every window has closed.
// It ignores Message.Index.
func Simulate(p *Program, messages iter.Seq[Message], emit func(Output)) {
	e := New(p)
	sink := volatileSink(emit)
	for m := range messages {
		m.Index = 0 // the sequences are then a plain counter
		e.Process(m, sink)
	}

	e.closeDue(endOfTime-1, sink)
}

// volatileSink is a Sink that stores no checkpoints.
type volatileSink func(Output)

func (s volatileSink) Emit(out Output) { s(out) }
func (volatileSink) Save([]byte) error { return nil }
