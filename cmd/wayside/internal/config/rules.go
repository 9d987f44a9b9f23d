package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"gopkg.in/yaml.v3"

	"wayside/edge"
	"wayside/edge/rules"
	"wayside/edge/rules/engine"
	"wayside/uplink"
)

func defaultRule() engine.Rule {
	return engine.Rule{MaxKeys: engine.DefaultMaxKeys, Errors: rules.DefaultErrors}
}

func expressionType() valueType[string] {
	return stringType("an expression, in quotes if it is not a YAML string", required)
}

// ruleFields lists the settings of one rule. rules.Validate checks their ranges.
func ruleFields() []field[*engine.Rule] {
	return []field[*engine.Rule]{
		bind("name", stringType("a name", required), func(r *engine.Rule) *string { return &r.Name }),
		bind("from", stringType("a topic or pattern", required), func(r *engine.Rule) *string { return &r.From }),
		bind("to", stringType("a topic template", required), func(r *engine.Rule) *string { return &r.To }),
		bind("where", expressionType(), func(r *engine.Rule) *string { return &r.Where }),
		bind("key", expressionType(), func(r *engine.Rule) *string { return &r.Key }),
		optionalGroup("deadband", engine.Deadband{}, deadbandFields(), []string{"of", "change"}, func(r *engine.Rule) **engine.Deadband { return &r.Deadband }),
		optionalGroup("window", engine.Window{Grace: engine.DefaultGrace}, windowFields(), []string{"every"}, func(r *engine.Rule) **engine.Window { return &r.Window }),
		bind("select", expressionType(), func(r *engine.Rule) *string { return &r.Select }),
		bind("max_keys", countType(engine.MaxKeys), func(r *engine.Rule) *int { return &r.MaxKeys }),
		bind("errors", stringType("a topic template", required), func(r *engine.Rule) *string { return &r.Errors }),
	}
}

func deadbandFields() []field[*engine.Deadband] {
	return []field[*engine.Deadband]{
		bind("of", expressionType(), func(d *engine.Deadband) *string { return &d.Of }),
		bind("change", numberType(), func(d *engine.Deadband) *float64 { return &d.Change }),
		bind("heartbeat", durationType(0, maxAge), func(d *engine.Deadband) *time.Duration { return &d.Heartbeat }),
	}
}

func windowFields() []field[*engine.Window] {
	return []field[*engine.Window]{
		bind("every", durationType(0, maxAge), func(w *engine.Window) *time.Duration { return &w.Every }),
		{path: "of", tags: []string{"!!map"}, expected: "a mapping of names to expressions", decodeList: readAggregates, get: formatAggregates},
		bind("time", expressionType(), func(w *engine.Window) *string { return &w.Time }),
		bind("grace", durationType(0, maxAge), func(w *engine.Window) *time.Duration { return &w.Grace }),
	}
}

// optionalGroup returns the field for a mapping within a rule, which is nil unless it is set.
func optionalGroup[V any](name string, defaults V, keys []field[*V], mandatory []string, group func(*engine.Rule) **V) field[*engine.Rule] {
	return field[*engine.Rule]{
		path: name, tags: []string{"!!map"}, expected: "a mapping with " + strings.Join(mandatory, " and "),
		decodeList: func(d *decoder, to *engine.Rule, n *yaml.Node, path string) {
			*group(to) = new(defaults)
			readComplete(d, *group(to), n, path, keys, mandatory...)
		},
		get: func(from *engine.Rule) string {
			if *group(from) == nil {
				return ""
			}
			return flowMapping(*group(from), keys)
		},
	}
}

// readComplete decodes a mapping. If that succeeds, it reports the mandatory keys that are missing.
func readComplete[T any](d *decoder, to T, n *yaml.Node, path string, keys []field[T], mandatory ...string) {
	before := len(d.errs)
	if readGroup(d, to, n, path+".", "", keys); len(d.errs) > before {
		return
	}
	for _, name := range mandatory {
		if member(n, name) == nil {
			d.report(n, path, "missing %s", name)
		}
	}
}

// readAggregates reads window.of, whose keys are names of the user's choice.
func readAggregates(d *decoder, to *engine.Window, n *yaml.Node, path string) {
	to.Of = map[string]string{}
	var keys []field[*engine.Window]
	for i := 0; i < len(n.Content); i += 2 {
		name := n.Content[i].Value
		k := bind(name, expressionType(), func(*engine.Window) *string { return nil })
		k.set = func(w *engine.Window, text string) error {
			w.Of[name] = text
			return required(text)
		}
		keys = append(keys, k)
	}
	readGroup(d, to, n, path+".", "", keys)
}

func formatAggregates(w *engine.Window) string {
	var members []string
	for _, name := range slices.Sorted(maps.Keys(w.Of)) {
		members = append(members, yamlString(name)+": "+yamlString(w.Of[name]))
	}
	return "{" + strings.Join(members, ", ") + "}"
}

// readRules reads and compiles the rules. It validates each alone, so that every invalid rule is
// reported, and then all together to detect duplicate names and loops.
func readRules(d *decoder, to *Config, n *yaml.Node, path string) {
	to.Rules = nil
	start := len(d.errs)
	for i, item := range n.Content {
		rule, prefix := defaultRule(), fmt.Sprintf("%s[%d]", path, i)
		before := len(d.errs)
		readComplete(d, &rule, item, prefix, ruleFields(), "name", "from", "to")
		if len(d.errs) == before {
			d.reportRule(item, prefix, rules.Validate([]engine.Rule{rule}))
		}
		d.origins[prefix] = d.position(item)
		to.Rules = append(to.Rules, rule)
	}
	if len(d.errs) > start {
		return
	}
	err := rules.Validate(to.Rules)
	if e, ok := errors.AsType[*engine.Error](err); ok && e.Rule >= 0 && e.Rule < len(n.Content) {
		n, path = n.Content[e.Rule], fmt.Sprintf("%s[%d]", path, e.Rule)
	}
	d.reportRule(n, path, err)
}

// reportRule reports err, unless it is nil, as close to its cause within the rule n as possible.
func (d *decoder) reportRule(n *yaml.Node, path string, err error) {
	e, ok := errors.AsType[*engine.Error](err)
	if !ok {
		if err != nil {
			d.report(n, path, "%v", err)
		}
		return
	}
	for _, name := range strings.SplitN(e.Field, ".", 3) { // a name in window.of may contain dots
		if value := member(n, name); value != nil {
			n = value
		}
	}
	if e.Field != "" {
		path = join(path, e.Field)
	}
	d.errs = append(d.errs, FieldError{d.positionIn(n, e.Offset), path, e.Err.Error()})
}

// checkRuleReturns reports a loop that leads through rules and the uplink.
func (l *Loaded) checkRuleReturns(report func(path, format string, args ...any)) {
	if len(l.Rules) == 0 || len(l.Uplink.Routes) == 0 {
		return
	}
	o := UplinkOptions(&l.Config, cmp.Or(l.Edge.ID, "edge"))
	err := rules.CheckReturns(l.Rules, uplink.DownlinkTargets(o), func(topic edge.TopicName) []edge.TopicName { return uplink.ReturnsTo(o, topic) })
	if e, ok := errors.AsType[*engine.Error](err); ok {
		report(fmt.Sprintf("rules[%d]", e.Rule), "%v", e.Err)
	}
}

// member returns the value of a key in a mapping, or nil.
func member(n *yaml.Node, name string) *yaml.Node {
	for i := 0; n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
		if n.Content[i].Value == name {
			return n.Content[i+1]
		}
	}
	return nil
}

// positionIn returns the position of the character with the given index in the value of the scalar
// n, or that of n if it is unknown.
//
// The parser keeps no positions within a value. But quoting, indentation and folding only add
// characters and change white space, so the other characters appear in the file in the same order.
func (d *decoder) positionIn(n *yaml.Node, offset int) Position {
	at := d.position(n)
	if at.line == 0 || at.line > len(d.lines) || offset < 0 || n.Value == "" {
		return at
	}
	value := []rune(n.Value)
	wanted := slices.DeleteFunc(value[:min(offset+1, len(value))], unicode.IsSpace)
	line, skip := n.Line, n.Column-1
	switch {
	case n.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0: // the value starts below the | or >
		line, skip = line+1, 0
	case n.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) != 0:
		skip++
	}
	for ; line <= len(d.lines) && len(wanted) > 0; line, skip = line+1, 0 {
		for i, r := range []rune(d.lines[line-1]) {
			if i < skip || r != wanted[0] {
				continue
			}
			if wanted = wanted[1:]; len(wanted) == 0 {
				return Position{d.source, line, i + 1}
			}
		}
	}
	return at
}

// startsWithTag reports whether the scalar n is written with a leading "!". YAML takes that for a
// tag and removes it, which would silently negate the condition "! value.ok".
func (d *decoder) startsWithTag(n *yaml.Node) bool {
	if n.Kind != yaml.ScalarNode || n.Line == 0 || n.Line > len(d.lines) {
		return false
	}
	line := []rune(d.lines[n.Line-1])
	text := string(line[min(n.Column-1, len(line)):])
	return strings.HasPrefix(text, "!") && !strings.HasPrefix(text, "!!")
}
