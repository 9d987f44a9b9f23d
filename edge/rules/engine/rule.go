package engine

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"time"

	"wayside/edge/pattern/filter"
)

// Defaults and limits of a rule.
const (
	DefaultGrace   = 5 * time.Second // the configuration puts it into Window.Grace
	DefaultMaxKeys = 1000
	MaxKeys        = 10000    // upper limit of Rule.MaxKeys
	MaxState       = 1 << 20  // bytes of key state in one Engine
	MaxPayload     = 64 << 10 // bytes in an input, in its properties, in a computed string and in a result
	MaxKeyLength   = 256      // bytes

	maxWindowFields = 16
	maxFieldName    = 64 // bytes
)

// Rule is the definition of a rule. Its steps run in this order: Where, Key, Deadband or Window,
// Select or Format. Each step is optional. The JSON form is part of a checkpoint.
type Rule struct {
	Name string `json:"name"`

	// From, To and Errors name topics. The engine only keeps them in its checkpoints.
	From   string `json:"from"`
	To     string `json:"to"`
	Errors string `json:"errors,omitempty"`
	// The engine only stores these too.
	MQTT        filter.List `json:"mqtt,omitempty"`         // the MQTT filters of the input
	MQTTSources string      `json:"mqtt_sources,omitempty"` // the topics that store the input, one on each line
	ToMQTT      string      `json:"to_mqtt,omitempty"`      // the MQTT topic of the results

	Where    string    `json:"where,omitempty"` // a condition; other messages are dropped
	Key      string    `json:"key,omitempty"`   // a string or number; default: the message's key
	Deadband *Deadband `json:"deadband,omitempty"`
	Window   *Window   `json:"window,omitempty"`
	Select   string    `json:"select,omitempty"`   // the output; default: the message, or the window's result
	Format   string    `json:"format,omitempty"`   // FormatTimed, or empty
	MaxKeys  int       `json:"max_keys,omitempty"` // keys with state; 0 means DefaultMaxKeys

	Raw    bool  `json:"raw,omitempty"`    // a string that Select gives is the output itself, not encoded as JSON
	Retain *bool `json:"retain,omitempty"` // the MQTT retain flag of the results; nil keeps that of the message
}

// Deadband passes the first message of a key, and then each that differs enough from the last one passed.
type Deadband struct {
	Of        string        `json:"of"`        // a number; any value if Change is 0
	Change    float64       `json:"change"`    // the smallest difference that passes; 0 passes whatever is not equal
	Heartbeat time.Duration `json:"heartbeat"` // after this time any value passes; 0 means never
}

// Window gives one result for each key and period. Periods are aligned to 1970, in UTC. A result has
// the properties of the window's first message.
type Window struct {
	Every time.Duration     `json:"every"` // the period, in whole milliseconds
	Of    map[string]string `json:"of"`    // the numbers to aggregate, by name; a missing one is skipped
	Time  string            `json:"time"`  // a message's time in Unix ms; default: its arrival
	Grace time.Duration     `json:"grace"` // how long a window stays open after its period; 0 means not at all
}

// Error is a mistake in a rule.
type Error struct {
	Rule   int    // index in a list of rules; Compile leaves it 0
	Field  string // configuration key within the rule, such as "where" or "window.of.w"
	Offset int    // characters from the start of the expression, or -1
	Err    error
}

func (e *Error) Error() string { return e.Field + ": " + e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// Program is a compiled rule. It is immutable, and engines on different goroutines may share it.
type Program struct {
	rule Rule

	// The expressions are nil if the rule does not have them.
	where, key, deadband, time, output *expression

	fieldNames []string      // the keys of Window.Of, sorted
	fields     []*expression // has the order of fieldNames
	temporary  int           // most strings or lists that one of the expressions builds
	reads      members       // the part of a payload that the expressions can read
}

// Compile checks and compiles r. The caller must not change r's Deadband or Window afterward. The
// error is an *[Error].
func Compile(r Rule) (*Program, error) {
	if err := checkSettings(r); err != nil {
		return nil, err
	}

	p := &Program{rule: r}
	var first error
	compile := func(field, source string, want ...reflect.Kind) *expression {
		if source == "" || first != nil {
			return nil
		}

		// The statistics of a name without values are nil, which must not cost the others their result.
		passNil := field == "select" && r.Window != nil
		x, err := compileExpression(field, source, want, passNil)
		first = err
		if err == nil {
			p.temporary = max(p.temporary, x.temporary)
		}

		return x
	}
	p.where = compile("where", r.Where, reflect.Bool)
	p.key = compile("key", r.Key, reflect.String, reflect.Float64)
	if d := r.Deadband; d != nil && d.Change == 0 {
		p.deadband = compile("deadband.of", d.Of)
	} else if d != nil {
		p.deadband = compile("deadband.of", d.Of, reflect.Float64)
	}

	if r.Window != nil {
		p.time = compile("window.time", r.Window.Time, reflect.Float64)
		p.fieldNames = slices.Sorted(maps.Keys(r.Window.Of))
		for _, name := range p.fieldNames {
			p.fields = append(p.fields, compile("window.of."+name, r.Window.Of[name], reflect.Float64))
		}
	}

	p.output = compile("select", r.Select)
	if first != nil {
		return nil, first
	}

	p.collectReads()

	return p, nil
}

// collectReads sets p.reads. The select of a window reads its statistics, not a payload.
func (p *Program) collectReads() {
	onPayload := append([]*expression{p.where, p.key, p.deadband, p.time}, p.fields...)
	if p.rule.Window == nil {
		onPayload = append(onPayload, p.output)
	}

	p.reads = members{}
	for _, x := range onPayload {
		if x == nil {
			continue
		}

		for _, path := range x.paths {
			p.reads = p.reads.with(path)
		}
	}
}

// checkSettings checks everything but the content of expressions.
func checkSettings(r Rule) error {
	fail := func(field, format string, args ...any) error {
		return &Error{Field: field, Offset: -1, Err: fmt.Errorf(format, args...)}
	}
	d := r.Deadband
	w := r.Window
	switch {
	case r.MaxKeys < 0 || r.MaxKeys > MaxKeys:
		return fail("max_keys", "must be between 1 and %d, got %d", MaxKeys, r.MaxKeys)
	case r.Format != "" && r.Format != FormatTimed:
		return fail("format", "must be %s, got %q", FormatTimed, r.Format)
	case r.Format != "" && r.Select != "":
		return fail("format", "cannot be combined with select; remove one")
	case r.Format != "" && (d != nil || w != nil):
		return fail("format", "cannot be combined with deadband or window; chain two rules instead")
	case r.Raw && r.Select == "":
		return fail("raw", "needs select; without it, a message passes unchanged")
	case d != nil && w != nil:
		return fail("window", "cannot be combined with deadband; chain two rules instead")
	case d != nil && d.Of == "":
		return fail("deadband.of",
			"is required: the value to watch, such as value.temperature, or text for the whole payload")
	case d != nil && (!isFinite(d.Change) || d.Change < 0):
		return fail("deadband.change", "must be a positive number, or 0 for any change, got %v", d.Change)
	case d != nil && d.Heartbeat != 0 && d.Heartbeat < time.Millisecond:
		return fail("deadband.heartbeat", "must be at least 1ms, got %v", d.Heartbeat)
	case w == nil:
		return nil
	case w.Every <= 0 || w.Every%time.Millisecond != 0:
		return fail("window.every", "must be a positive duration in whole milliseconds, such as 1m, got %v", w.Every)
	case w.Grace < 0:
		return fail("window.grace", "must not be negative, got %v", w.Grace)
	case len(w.Of) > maxWindowFields:
		return fail("window.of", "has %d fields; the limit is %d", len(w.Of), maxWindowFields)
	}

	for _, name := range slices.Sorted(maps.Keys(w.Of)) {
		switch field := "window.of." + name; {
		case name == "start" || name == "end" || name == "count":
			return fail(field, "every result already has %q; choose another name", name)
		case name == "" || len(name) > maxFieldName:
			return fail(field, "the name must have between 1 and %d bytes", maxFieldName)
		case w.Of[name] == "":
			return fail(field, "needs a number to aggregate, such as value.temperature")
		}
	}

	return nil
}

// Rule returns the definition of p. The caller must not change its Deadband or Window.
func (p *Program) Rule() Rule { return p.rule }

// WritesTime reports whether the key or the payload of a result can hold a time from the clock of the arrivals.
func (p *Program) WritesTime() bool {
	if p.rule.Format == FormatTimed {
		return true
	}

	hasArrivalPeriods := p.rule.Window != nil && p.time == nil
	if hasArrivalPeriods && (p.output == nil || p.output.boundUses > 0) {
		return true
	}

	return p.key.readsClock() || p.output.readsClock() || slices.ContainsFunc(p.fields, (*expression).readsClock)
}

// numbersPerKey returns the length of keyState.numbers, without the counts of missing values.
func (p *Program) numbersPerKey() int {
	switch d := p.rule.Deadband; {
	case d == nil:
		return len(p.fields) * statsPerField
	case d.Change == 0:
		return digestNumbers
	}

	return 1
}

func (p *Program) maxKeys() int { return cmp.Or(p.rule.MaxKeys, DefaultMaxKeys) }

// Equal reports whether r and o are the same definition.
func (r Rule) Equal(o Rule) bool {
	if !r.SameState(o) {
		return false
	}

	r.Deadband = o.Deadband
	r.Window = o.Window

	return reflect.DeepEqual(r, o)
}

// SameState reports whether key state means the same under both rules.
func (r Rule) SameState(o Rule) bool {
	if r.Key != o.Key || !reflect.DeepEqual(r.Deadband, o.Deadband) {
		return false
	}

	a := r.Window
	b := o.Window
	if a == nil || b == nil {
		return a == b
	}

	return a.Every == b.Every && a.Time == b.Time && a.Grace == b.Grace && maps.Equal(a.Of, b.Of)
}

var errNotFinite = errors.New("the result is NaN or infinite")

func isFinite(x float64) bool { return !math.IsNaN(x) && !math.IsInf(x, 0) }
