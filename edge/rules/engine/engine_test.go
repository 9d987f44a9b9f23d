package engine

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// The examples of docs/guides/rules.md.
var (
	hot   = Rule{Name: "hot", Where: "value.f > 190", Key: "value.id", Select: "{c: round((value.f - 32) / 1.8, 1)}"}
	level = Rule{
		Name:     "level",
		Key:      "value.id",
		Deadband: &Deadband{Of: "value.cm", Change: 5, Heartbeat: 15 * time.Minute},
	}
	power = Rule{
		Name: "power", Key: "value.id",
		Window: &Window{
			Every: time.Minute,
			Grace: DefaultGrace,
			Of:    map[string]string{"w": "value.volts * value.amps"},
		},
		Select: "{t: value.start, n: value.count, avg: value.w.avg, max: value.w.max}",
	}
)

var (
	changes = Rule{Deadband: &Deadband{Of: "text", Heartbeat: time.Minute}}
	probes  = Rule{
		Window: &Window{Every: time.Minute, Of: map[string]string{"a": "value.a", "b": "value.b"}},
		Select: "[value.count, value.a.count, round(value.a.avg), value.b.count, round(value.b.avg)]",
	}
)

// counting returns a rule that gives [start in seconds, count] for each key and minute.
func counting(change func(*Rule)) Rule {
	r := Rule{
		Key:    "value.id",
		Window: &Window{Every: time.Minute, Grace: DefaultGrace},
		Select: "[value.start / 1000, value.count]",
	}
	if change != nil {
		change(&r)
	}

	return r
}

func mustCompile(t testing.TB, r Rule) *Program {
	t.Helper()
	p, err := Compile(r)
	if err != nil {
		t.Fatal(err)
	}

	return p
}

// parse reads "SECONDS PAYLOAD".
func parse(line string) Message {
	seconds, payload, _ := strings.Cut(line, " ")
	n, _ := strconv.ParseInt(seconds, 10, 64)
	return Message{Arrival: n * 1000, Payload: []byte(payload)}
}

// recorder is a Sink that keeps everything.
type recorder struct {
	outputs    []Output
	lines      []string // outputs and "save", since the last expect
	checkpoint []byte
	err        error // for Save to return
}

func (r *recorder) Emit(out Output) {
	line := fmt.Sprintf("%d %s %s", out.At/1000, out.Key, out.Payload)
	if out.Rejected != "" {
		line = fmt.Sprintf("%d rejected: %s", out.At/1000, out.Rejected)
	}

	r.outputs = append(r.outputs, out)
	r.lines = append(r.lines, line)
}

func (r *recorder) Save(checkpoint []byte) error {
	r.checkpoint = checkpoint
	r.lines = append(r.lines, "save")
	return r.err
}

func (r *recorder) feed(e *Engine, lines ...string) {
	for _, line := range lines {
		e.Process(parse(line), r)
	}
}

func (r *recorder) expect(t *testing.T, want ...string) {
	t.Helper()
	if !slices.Equal(r.lines, want) {
		t.Fatalf("got:\n%s\nwant:\n%s", strings.Join(r.lines, "\n"), strings.Join(want, "\n"))
	}

	r.lines = nil
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// simulate runs a script with one input on each line, and expects the outputs that follow "=>".
func simulate(t *testing.T, rule Rule, script string) {
	t.Helper()
	var messages []Message
	var want []string
	for line := range strings.Lines(script) {
		input, output, hasOutput := strings.Cut(line, "=>")
		if input = strings.TrimSpace(input); input != "" {
			messages = append(messages, parse(input))
		}

		if hasOutput {
			want = append(want, strings.TrimSpace(output))
		}
	}

	var r recorder
	Simulate(mustCompile(t, rule), slices.Values(messages), r.Emit)
	r.expect(t, want...)
}

func TestDocumentedFilter(t *testing.T) {
	simulate(t, hot, `
		0 {"id":"a","f":180}
		1 {"id":"a","f":203.5}  => 1 a {"c":95.3}
		2 {"id":"b"}            => 2 rejected: where: invalid operation: <nil> > float64 (1:9)
		3 oops                  => 3 rejected: not JSON`)
}

func TestDocumentedDeadband(t *testing.T) {
	simulate(t, level, `
		0 {"id":"a","cm":100}    => 0 a {"id":"a","cm":100}
		10 {"id":"a","cm":103}
		20 {"id":"b","cm":103}   => 20 b {"id":"b","cm":103}
		30 {"id":"a","cm":105}   => 30 a {"id":"a","cm":105}
		40 {"id":"a","cm":101}
		930 {"id":"a","cm":104}  => 930 a {"id":"a","cm":104}`)
}

func TestDocumentedWindow(t *testing.T) {
	simulate(t, power, `
		10 {"id":"a","volts":230,"amps":1}
		20 {"id":"b","volts":230,"amps":4}
		50 {"id":"a","volts":230,"amps":2}
		61 {"id":"a","volts":220,"amps":1}  => 61 a {"avg":345,"max":460,"n":2,"t":0}
		                                    => 65 b {"avg":920,"max":920,"n":1,"t":0}
		                                    => 125 a {"avg":220,"max":220,"n":1,"t":60000}`)
}

func TestWindowResultHasAllStatistics(t *testing.T) {
	simulate(t, Rule{Key: "'k'", Window: &Window{Every: time.Minute, Of: map[string]string{"x": "value"}}}, `
		1700000001 -1
		1700000002 -7
		1700000003 -4
		=> 1700000040 k {"count":3,"end":1700000040000,"start":1699999980000,"x":{"avg":-4,"count":3,"last":-4,"max":-1,"min":-7,"sum":-12}}`)
}

func TestLaterArrivalClosesWindowsInOrderOfDeadlineAndKey(t *testing.T) {
	simulate(t, counting(func(r *Rule) { r.Window.Time = "value.t * 1000" }), `
		0 {"id":"c","t":0}
		0 {"id":"b","t":0}
		0 {"id":"z","t":30}
		70 oops              => 35 z [0,1]
		                     => 65 b [0,1]
		                     => 65 c [0,1]
		                     => 70 rejected: not JSON`)
}

func TestWrongSensorClockAffectsOnlyItsKey(t *testing.T) {
	simulate(t, counting(func(r *Rule) { r.Window.Time = "value.t * 1000" }), `
		0 {"id":"a","t":60}
		1 {"id":"b","t":6e9}
		2 {"id":"a","t":61}
		3 {"id":"a","t":59}  => 3 a [60,2]
		4 {"id":"a","t":64}  => 4 a [0,1]
		5 {"id":"a","t":-1}  => 5 rejected: window.time: expected milliseconds since 1970, got -1000
		                     => 65 a [60,1]
		                     => 66 b [6000000000,1]`)
}

func TestClockThatJumpsBackClosesWindows(t *testing.T) {
	simulate(t, counting(nil), `
		600 {"id":"a"}
		590 {"id":"b"}
		500 {"id":"c"}  => 500 b [540,1]
		                => 500 a [600,1]
		                => 545 c [480,1]`)

	var r recorder
	e := New(mustCompile(t, counting(nil)))
	r.feed(e, `600 {"id":"a"}`)
	must(t, e.Advance(500_000, &r))
	r.expect(t, "save", "600 a [600,1]")
}

func TestHeartbeatSurvivesClockThatJumpsBack(t *testing.T) {
	simulate(t, level, `
		5000 {"id":"a","cm":1}  => 5000 a {"id":"a","cm":1}
		10 {"id":"a","cm":2}    => 10 a {"id":"a","cm":2}
		20 {"id":"a","cm":3}`)
}

func TestRejectedMessageChangesNoState(t *testing.T) {
	simulate(t, counting(func(r *Rule) { r.Window.Of = map[string]string{"x": "value.x"} }), `
		59 {"id":"a","x":1e308}
		59 {"id":"a","x":1e308}  => 59 rejected: window.of.x: the sum would be infinite
		61 {"id":"a","x":"1"}    => 61 rejected: window.of.x: expected a number, got a string
		                         => 65 a [0,1]`)
	simulate(t, Rule{Key: "'k'", Deadband: &Deadband{Of: "value.x", Change: 5}, Select: "value.y"}, `
		0 {"x":0,"y":1}  => 0 k 1
		1 {"x":9}        => 1 rejected: select: expected a value, got nil (a missing field?)
		2 {"x":9,"y":2}  => 2 k 2`)
}

func TestLeastRecentlyUsedKeyIsEvicted(t *testing.T) {
	simulate(t, counting(func(r *Rule) { r.MaxKeys = 2 }), `
		1 {"id":"a"}
		2 {"id":"b"}
		3 {"id":"a"}
		4 {"id":"c"}  => 4 b [0,1]
		              => 65 a [0,2]
		              => 65 c [0,1]`)
	simulate(t, Rule{Key: "value", Deadband: &Deadband{Of: "0", Change: 1}, MaxKeys: 2}, `
		1 1  => 1 1 1
		2 2  => 2 2 2
		3 1
		4 3  => 4 3 3
		5 1
		6 2  => 6 2 2`)
}

func TestOutputsKeepPropertiesAndEventTime(t *testing.T) {
	properties := map[string]string{"site": "north", "raw": "\xff"}
	rejection := func(reason string) map[string]string {
		return map[string]string{"site": "north", "raw": "\xff", RuleProperty: "r", ErrorProperty: reason}
	}
	window := &Window{Every: time.Minute}
	for _, c := range []struct {
		rule         Rule
		key, payload string
		eventTime    int64
		properties   map[string]string
	}{
		{Rule{}, "k", "binary\xff", 7, properties},
		{
			Rule{Where: "key == 'k'", Key: "'new'", Select: "[key, topic, arrival, event_time]"}, "new",
			`["new","t",61000,7]`, 7, properties,
		},
		{Rule{Key: "'new'", Select: "value"}, "k", "binary\xff", 7, rejection("not JSON")},
		{
			Rule{Window: window, Select: "[key, topic, properties.site, value.count]"}, "k",
			`["k","t","north",1]`, 60000, properties,
		},
		{
			Rule{Window: window, Select: "value.count / 0"}, "k", `{"count":1,"end":120000,"start":60000}`, 60000,
			rejection("select: the result is NaN or infinite"),
		},
	} {
		var r recorder
		c.rule.Name = "r"
		m := Message{
			Topic:      "t",
			Key:        "k",
			Payload:    []byte("binary\xff"),
			Properties: properties,
			Arrival:    61000,
			EventTime:  7,
		}
		Simulate(mustCompile(t, c.rule), slices.Values([]Message{m}), r.Emit)
		out := r.outputs[0]
		if out.Key != c.key || string(out.Payload) != c.payload || out.EventTime != c.eventTime ||
			!maps.Equal(out.Properties, c.properties) {
			t.Errorf("select %q gave %q, event time %d, properties %q",
				c.rule.Select, r.lines, out.EventTime, out.Properties)
		}
	}

	if len(properties) != 2 {
		t.Errorf("the input's properties were changed to %q", properties)
	}
}

func TestMessagesBeyondLimitsAreRejected(t *testing.T) {
	var r recorder
	e := New(mustCompile(t, Rule{}))
	e.Process(Message{Unreadable: "encrypted"}, &r)
	e.Process(Message{Payload: make([]byte, MaxPayload+1)}, &r)
	e.Process(Message{Properties: map[string]string{"p": strings.Repeat("x", MaxPayload)}}, &r)
	e.Process(Message{Key: strings.Repeat("k", MaxKeyLength+1)}, &r)
	r.expect(t, "0 rejected: encrypted", "0 rejected: the payload is larger than 64 KiB",
		"0 rejected: the properties are larger than 64 KiB", "0 rejected: the key is longer than 256 bytes")
	e.Process(Message{Key: strings.Repeat("k", MaxKeyLength), Payload: make([]byte, MaxPayload)}, &r)
	if reason := r.outputs[4].Rejected; reason != "" {
		t.Errorf("a message at the limits was rejected: %s", reason)
	}
}

func TestTimerIsSavedBeforeItsOutputs(t *testing.T) {
	var r recorder
	e := New(mustCompile(t, counting(nil)))
	r.feed(e, `1 {"id":"a"}`)
	if deadline, ok := e.NextDeadline(); deadline != 65_000 || !ok {
		t.Fatalf("NextDeadline() = %d, %t", deadline, ok)
	}

	must(t, e.Advance(64_999, &r))
	r.expect(t)

	r.err = errors.New("disk failure")
	if err := e.Advance(65_000, &r); !errors.Is(err, r.err) {
		t.Fatalf("Advance returned %v", err)
	}

	r.expect(t, "save")

	e, err := Restore(r.checkpoint, nil)
	must(t, err)
	e.Resume(-1, -1, &r)
	r.expect(t, "65 a [0,1]")
}

func TestReplayDropsWhatEachTopicHasStored(t *testing.T) {
	var r recorder
	e := New(mustCompile(t, Rule{Key: "value"}))
	e.Resume(3<<ordinalBits, 0, &r) // the rejection of input 2 was lost, although a later result was stored

	for i, line := range []string{"0 oops", "1 1", "2 oops", "3 3", "4 4"} {
		if got, want := e.Replaying(), i <= 3; got != want {
			t.Fatalf("before input %d, Replaying() = %t", i, got)
		}

		m := parse(line)
		m.Index = uint64(i)
		e.Process(m, &r)
	}

	r.expect(t, "2 rejected: not JSON", "4 4 4")
}

func TestEventsAreRefusedDuringReplay(t *testing.T) {
	for _, last := range [][2]int64{{1 << 40, -1}, {-1, 1 << 40}} {
		var r recorder
		e := New(mustCompile(t, counting(nil)))
		e.Resume(last[0], last[1], &r)
		r.feed(e, `1 {"id":"a"}`)

		for i, err := range []error{e.Advance(1e6, &r), e.Flush(&r), e.SetProgram(mustCompile(t, hot), &r)} {
			if !errors.Is(err, ErrReplaying) {
				t.Errorf("event %d returned %v", i, err)
			}
		}

		r.expect(t)

		must(t, e.SkipReplay(&r))
		must(t, e.Advance(1e6, &r))
		r.expect(t, "save", "save", "65 a [0,1]")
		if got := r.outputs[0].Sequence; got != 1<<40+1 {
			t.Errorf("the sequence after a skipped replay is %d", got)
		}
	}
}

func TestChangedRuleKeepsStateOnlyIfItMeansTheSame(t *testing.T) {
	var r recorder
	e := New(mustCompile(t, counting(nil)))
	r.feed(e, `1 {"id":"a"}`)
	must(t, e.SetProgram(mustCompile(t, counting(func(r *Rule) { r.Window.Of = map[string]string{} })), &r))
	r.expect(t)
	must(t, e.SetProgram(mustCompile(t, counting(func(r *Rule) {
		r.Where = "true"
		r.Select = "value.count"
	})), &r))
	r.feed(e, `2 {"id":"a"}`)
	r.expect(t, "save")
	must(t, e.SetProgram(mustCompile(t, level), &r))
	r.expect(t, "save", "2 a 2", "save")

	r.feed(e, `3 {"id":"a","cm":1}`)
	must(t, e.SetProgram(mustCompile(t, counting(nil)), &r))
	must(t, e.Flush(&r))
	r.expect(t, `3 a {"id":"a","cm":1}`, "save")
}

func TestMissingValueIsSkippedForItsOwnName(t *testing.T) {
	simulate(t, probes, `
		1 {"a":10,"b":null}
		2 {"a":20,"b":4}
		3 {"b":8}
		4 {"a":null}         => 4 rejected: window.of.a: expected a number, got nil (a missing field?)
		5 {"a":1,"b":"x"}    => 5 rejected: window.of.b: expected a number, got a string
		61 {"a":5}           => 60  [3,2,15,2,6]
		                     => 120  [1,1,5,0,null]`)

	whole := probes
	whole.Select = "value.b"
	simulate(t, whole, `
		1 {"a":1}
		2 {"a":1,"b":7}
		3 {"a":1}
		61 {"a":1}       => 60  {"avg":7,"count":1,"last":7,"max":7,"min":7,"sum":7}
		                 => 120  {"avg":null,"count":0,"last":null,"max":null,"min":null,"sum":0}`)
}

func TestComputationWithAMissingValueIsSkipped(t *testing.T) {
	for _, b := range []string{
		"(value.b - 32) / 1.8", "2 * value.b", "-value.b", "value.b % 2", "value.b.c", "value.b[0]",
		"float(value.b)", "round(value.b, 1)",
	} {
		r := probes
		r.Window = &Window{Every: time.Minute, Of: map[string]string{"a": "value.a", "b": b}}
		simulate(t, r, `1 {"a":5} => 60  [1,1,5,0,null]`)
	}
}

func TestDeadbandWithoutChangeTestsEquality(t *testing.T) {
	simulate(t, changes, `
		0 open       => 0  open
		1 open
		2 closed     => 2  closed
		3 open       => 3  open
		63 open      => 63  open
		64 `+"\xff\x01 => 64  \xff\x01\n65 \xff\x01")
	simulate(t, Rule{Deadband: &Deadband{Of: "value.s"}, Select: "value.s"}, `
		0 {"s":"1","n":1}       => 0  "1"
		1 {"s":"1","n":2}
		2 {"s":1}               => 2  1
		3 {"s":1.0}
		4 {"s":{"a":1,"b":2}}   => 4  {"a":1,"b":2}
		5 {"s":{"b":2, "a":1}}
		6 {}                    => 6 rejected: deadband.of: expected a value, got nil (a missing field?)`)
}

func TestEqualityStateIsSmallAndSurvivesARestart(t *testing.T) {
	e := New(mustCompile(t, changes))
	frame := strings.Repeat("x", MaxPayload)
	var r recorder
	r.feed(e, "0 "+frame)
	e, err := Restore(e.Checkpoint(), nil)
	must(t, err)
	r.feed(e, "1 "+frame)
	if len(r.outputs) != 1 || e.Size() > 256 {
		t.Errorf("%d messages passed, and the state has %d bytes", len(r.outputs), e.Size())
	}
}

func TestRawResultHasNoQuotes(t *testing.T) {
	simulate(t, Rule{Select: `value < 55 ? "on" : value`, Raw: true}, `
		0 50  => 0  on
		1 60  => 1  60`)
}

func TestChangeOfRawOrRetainKeepsTheState(t *testing.T) {
	rule := changes
	e := New(mustCompile(t, rule))
	var r recorder
	r.feed(e, "0 on")
	rule.Select = "upper(text)"
	rule.Raw = true
	for _, retain := range []bool{false, false, true} {
		rule.Retain = &retain
		must(t, e.SetProgram(mustCompile(t, rule), &r))
	}

	r.feed(e, "1 on", "2 off")
	r.expect(t, "0  on", "save", "save", "2  OFF")
}

func TestTimestampReadsRFC3339(t *testing.T) {
	simulate(t, Rule{Select: "timestamp(text)"}, `
		0 2026-01-01T10:00:10Z            => 0  1767261610000
		1 2026-01-01T11:00:10.2509+01:00  => 1  1767261610250
		2 2026-01-01 10:00:10z            => 2  1767261610000
		3 2026-01-01T10:00:10             => 3 rejected: select: timestamp: "2026-01-01T10:00:10" is not an RFC 3339 time with a zone, such as 2026-01-01T10:00:10Z (1:1)`)
}
