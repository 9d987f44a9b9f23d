package engine

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"
)

// modelInputs is small enough that input i can carry the number 2^i. The sum of a window then tells
// which inputs it has counted.
const modelInputs = 40

var errCrashed = errors.New("crashed")

// modelTopic is a target with deduplication.
type modelTopic struct{ durable, pending []Output }

func (t *modelTopic) last() int64 {
	if len(t.durable) == 0 {
		return -1
	}

	return t.durable[len(t.durable)-1].Sequence
}

// model drives an engine as a worker does, in a world of random arrivals, timers, clock jumps, clock
// corrections and reloads. Results and rejections become durable independently of each other.
type model struct {
	rng      *rand.Rand
	programs []*Program
	unsaved  string // the kind of event whose checkpoint is not stored, to show that the model can fail
	crashAt  int    // the step of the first crash; more follow at random

	steps, crashes int
	err            error

	// What survives a crash.
	now                 int64
	wantedProgram       *Program
	wantedCorrection    int64
	source              []Message
	withSome            uint64 // the inputs that have the field "maybe"
	results, rejections modelTopic
	checkpoint          []byte
	saved               workerState

	// What does not.
	engine  *Engine
	worker  workerState
	event   string
	crashed bool
}

type workerState struct {
	position   int
	correction int64
}

// step is a moment at which the worker can crash. It reports whether the worker is still alive.
func (m *model) step() bool {
	m.steps++
	mayCrashAgain := m.crashes > 0 && m.crashes < 8
	if m.steps == m.crashAt || (mayCrashAgain && m.rng.IntN(12) == 0) {
		m.crashed = true
	}

	return !m.crashed
}

func (m *model) Emit(out Output) {
	if !m.step() {
		return
	}

	t := &m.results
	if out.Rejected != "" {
		t = &m.rejections
	}

	if out.Sequence <= t.last() {
		m.err = fmt.Errorf("sequence %d was emitted again", out.Sequence)
	}

	if t.pending = append(t.pending, out); m.rng.IntN(3) > 0 {
		m.sync(t, 1+m.rng.IntN(len(t.pending)))
	}
}

func (m *model) sync(t *modelTopic, n int) {
	t.durable = append(t.durable, t.pending[:n]...)
	t.pending = t.pending[n:]
}

func (m *model) Save(checkpoint []byte) error {
	if m.unsaved != "" && m.event == m.unsaved {
		return nil
	}

	for _, t := range []*modelTopic{&m.results, &m.rejections} {
		if m.step() {
			m.sync(t, len(t.pending))
		}
	}

	if m.step() {
		m.checkpoint = checkpoint
		m.saved = m.worker
	}

	if !m.step() {
		return errCrashed
	}

	return nil
}

func (m *model) restart() (err error) {
	m.crashes++
	m.crashed = false
	m.worker = m.saved
	m.results.pending = nil
	m.rejections.pending = nil
	if m.engine, err = Restore(m.checkpoint, m.wantedProgram); err == nil {
		m.engine.Resume(m.results.last(), m.rejections.last(), m)
	}

	return err
}

// changeWorld lets time pass, and may publish a message or ask for another rule or clock correction.
func (m *model) changeWorld() {
	m.now += m.rng.Int64N(2000)
	switch n := m.rng.IntN(40); {
	case n < 16:
		i := len(m.source)
		payload := fmt.Sprintf(`{"id":%d,"bit":%d,"ts":%d}`, m.rng.IntN(4), int64(1)<<i,
			1e9+int64(i)*2000+m.rng.Int64N(5000))
		if n >= 10 {
			payload = fmt.Sprintf(`{"maybe":%d,%s`, int64(1)<<i, payload[1:])
			m.withSome |= 1 << i
		}

		if n < 2 {
			payload = fmt.Sprintf(`{"bit":%d}`, int64(1)<<i) // rejected: it has no key
		}

		m.source = append(m.source, Message{Index: uint64(2 * i), Arrival: m.now, Payload: []byte(payload)})
	case n < 18:
		m.now += m.rng.Int64N(80_000) - 40_000
	case n == 18:
		m.wantedCorrection = m.rng.Int64N(30_000)
	case n == 19:
		m.wantedProgram = m.programs[m.rng.IntN(len(m.programs))]
	}
}

// work makes one call to the engine. The engine must refuse timers and rule changes during a replay.
func (m *model) work() {
	defer func() { m.event = "" }()

	switch n := m.rng.IntN(24); {
	case n < 14:
		m.process()
	case n < 19:
		m.event = "timer"
		m.engine.Advance(m.now+m.worker.correction, m)
	case n < 21 && m.worker.correction != m.wantedCorrection && !m.engine.Replaying():
		m.event = "clock correction"
		m.worker.correction = m.wantedCorrection
		m.Save(m.engine.Checkpoint())
	case n < 23:
		m.event = "rule change"
		m.engine.SetProgram(m.wantedProgram, m)
	default:
		m.Save(m.engine.Checkpoint())
	}
}

func (m *model) process() {
	if m.worker.position < len(m.source) {
		message := m.source[m.worker.position]
		message.Arrival += m.worker.correction
		m.engine.Process(message, m)
		m.worker.position++
	}
}

func (m *model) run() error {
	m.wantedProgram = m.programs[0]
	m.engine = New(m.wantedProgram)
	m.checkpoint = m.engine.Checkpoint()
	for m.err == nil {
		switch {
		case !m.step():
			m.err = m.restart()
		case len(m.source) < modelInputs:
			m.changeWorld()
			m.work()
		case m.worker.position < modelInputs:
			m.process()
		case m.engine.Replaying():
			return errors.New("the replay did not reach the last stored sequence")
		case m.engine.Flush(m) == nil && m.Save(m.engine.Checkpoint()) == nil:
			return m.verify()
		}
	}

	return m.err
}

// verify checks that each input is in exactly one result or rejection.
func (m *model) verify() error {
	var seen uint64
	for _, out := range append(m.results.durable, m.rejections.durable...) {
		var v struct {
			Bit   uint64 // of an input that was passed or rejected
			Count int    // of a window
			Bits  struct{ Sum uint64 }
			Some  struct{ Sum, Count uint64 }
		}
		if err := json.Unmarshal(out.Payload, &v); err != nil {
			return err
		}

		inputs := v.Bit | v.Bits.Sum
		if seen&inputs != 0 || bits.OnesCount64(v.Bits.Sum) != v.Count {
			return fmt.Errorf("%s counts an input twice", out.Payload)
		}

		if some := v.Bits.Sum & m.withSome; v.Some.Sum != some || int(v.Some.Count) != bits.OnesCount64(some) {
			return fmt.Errorf("%s does not skip exactly the missing values", out.Payload)
		}

		seen |= inputs
	}

	if lost := modelInputs - bits.OnesCount64(seen); lost > 0 {
		return fmt.Errorf("%d inputs were lost", lost)
	}

	return nil
}

// crashEverywhere runs each seed once for every step at which it can crash, until the first failure.
func crashEverywhere(t *testing.T, firstSeed, seeds uint64, unsaved string) error {
	window := func(every time.Duration, clock string) *Window {
		return &Window{
			Every: every,
			Time:  clock,
			Grace: time.Second,
			Of:    map[string]string{"bits": "value.bit", "some": "value.maybe"},
		}
	}
	var programs []*Program
	for _, r := range []Rule{
		{Window: window(10*time.Second, "")},
		{Window: window(10*time.Second, ""), MaxKeys: 2},
		{Window: window(10*time.Second, ""), Select: "value.count == 2 ? nil : value"}, // rejects some results
		{Window: window(7*time.Second, "value.ts"), MaxKeys: 3},
		{Deadband: &Deadband{Of: "value.bit", Change: 1}, MaxKeys: 2}, // passes each input, unless it has seen it
		{Deadband: &Deadband{Of: "text"}, MaxKeys: 2, Select: "text", Raw: true, Retain: new(true)},
	} {
		r.Key = "value.id"
		programs = append(programs, mustCompile(t, r))
	}

	runs := 0
	crashes := 0
	for seed := firstSeed; seed < firstSeed+seeds; seed++ {
		for crashAt := 1; ; crashAt++ {
			m := model{rng: rand.New(rand.NewPCG(seed, 0)), programs: programs, unsaved: unsaved, crashAt: crashAt}
			if err := m.run(); err != nil {
				return fmt.Errorf("seed %d, first crash at step %d: %w", seed, crashAt, err)
			}

			if runs, crashes = runs+1, crashes+m.crashes; m.crashes == 0 {
				break
			}
		}
	}

	t.Logf("%d runs of %d inputs, %d crashes", runs, modelInputs, crashes)

	return nil
}

func TestEachInputCountsOnceAcrossCrashes(t *testing.T) {
	first := uint64(1)
	seeds := uint64(2)
	if os.Getenv("WAYSIDE_RUN") == "full" {
		first, _ = strconv.ParseUint(os.Getenv("WAYSIDE_SEED"), 10, 64)
		seeds = 100
	}

	must(t, crashEverywhere(t, first, seeds, ""))
}

func TestModelFailsIfAnEventIsNotCheckpointed(t *testing.T) {
	for _, event := range []string{"timer", "clock correction", "rule change"} {
		err := crashEverywhere(t, 1, 10, event)
		if err == nil {
			t.Errorf("the model passes without a checkpoint before a %s", event)
		}

		t.Logf("%s: %v", event, err)
	}
}
