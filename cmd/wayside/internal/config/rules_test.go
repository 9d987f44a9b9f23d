package config

import (
	"reflect"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/component"
	"wayside/edge/rules"
)

func TestRuleErrorsPointAtTheirCause(t *testing.T) {
	const rule = "rules:\n- name: r\n  from: a\n  to: b\n"
	const cloud = "uplink:\n  url: pulsar://cloud\n  routes: [{from: b, to: shared}]\n"
	for _, c := range []struct{ name, text, want string }{
		{"plain", rule + "  where: value.a > oops\n", "f.yaml:5:20: rules[0].where: "},
		{"single quotes", rule + "  where: 'key == ''é'' && oops'\n", "f.yaml:5:27: rules[0].where: "},
		{"double quotes", rule + `  where: "key == \"a\" && oops"` + "\n", "f.yaml:5:27: rules[0].where: "},
		{"continued line", rule + "  where: value.a > 1 &&\n    oops\n", "f.yaml:6:5: rules[0].where: "},
		{"block", rule + "  select: | # {a\n    {a: 1,\n     b: oops}\n", "f.yaml:7:9: rules[0].select: "},
		{"aggregate", rule + "  window: {every: 1m, of: {w: 2 * oops}}\n", "f.yaml:5:35: rules[0].window.of.w: "},
		{
			"negation taken for a tag",
			rule + "  where: ! value.ok\n",
			"f.yaml:5:10: rules[0].where: a value that starts with ! needs quotes",
		},
		{
			"object without quotes",
			rule + "  select: {a: 1}\n",
			"f.yaml:5:11: rules[0].select: expected an expression, in quotes",
		},
		{
			"unknown setting",
			rule + "  window: {evry: 1m}\n",
			"f.yaml:5:12: rules[0].window.evry: unknown setting, did you mean rules[0].window.every?",
		},
		{"missing key", rule + "  deadband: {change: 1}\n", "f.yaml:5:13: rules[0].deadband: missing of"},
		{"raw without select", rule + "  raw: true\n", "f.yaml:5:8: rules[0].raw: needs select"},
		{"missing target", "rules: [{name: r, from: a}]\n", "f.yaml:1:9: rules[0]: missing to"},
		{
			"duplicate aggregate",
			rule + "  window: {every: 1m, of: {w: value.a, w: value.b}}\n",
			"f.yaml:5:40: rules[0].window.of.w: duplicate key",
		},
		{"duplicate name", rule + "- {name: r, from: c, to: d}\n", "f.yaml:5:10: rules[1].name: "},
		{"loop", rule + "- {name: s, from: b, to: a}\n", "loop"},
		{
			"loop through a downlink",
			rule + cloud + "  downlinks: [{from: shared, to: a}]\n",
			"f.yaml:2:3: rules[0]: the output can return to this rule in a loop through the uplink",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmdtest.ChdirWithConfig(t, c.text)
			_, err := Load("f.yaml", nil, cmdtest.Env())
			if lines := exit.Lines(err); err == nil || len(lines) != 1 || !strings.Contains(lines[0], c.want) {
				t.Errorf("got %q, want %q", lines, c.want)
			}
		})
	}
}

func TestEveryInvalidRuleIsReported(t *testing.T) {
	_, err := Load("", []Override{
		{"--set", "rules", "[{name: a, from: a, to: b, key: oops}, {name: b, from: a, to: c, where: '1 +'}]"},
	}, cmdtest.Env())
	if lines := exit.Lines(err); len(lines) != 2 || !strings.HasPrefix(lines[1], "--set: rules[1].where: ") {
		t.Errorf("got %q", lines)
	}
}

func TestShownRulesLoadUnchanged(t *testing.T) {
	cmdtest.ChdirWithConfig(t, `
uplink: {url: "pulsar://cloud", routes: [{from: b}], downlinks: [{from: other, to: a}]}
rules:
- {name: a, from: a, to: b, where: 'key == "a" && !(value.x??false)', deadband: {of: "value.n??0", change: 0.5}}
- {name: c, from: a, to: c, deadband: {of: text}, select: text, raw: true, retain: false}
- {name: d, from: a, to: d, retain: true}
- name: b
  from: "x/y/*"
  to: "x/z/{1}"
  window: {every: 90s, of: {n: "max(value.a, 1)", one: "1"}, time: value.ts, grace: 0s}
  select: |
    {n: value.count,
     s: 'x'}
`)
	first, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(exit.Lines(err))
	}

	all := component.Find[*rules.Component](first.Components).Rules
	if all[0].Retain != nil || *all[1].Retain || !*all[2].Retain {
		t.Errorf("retain is not unset, false and true in %+v", all)
	}

	var shown strings.Builder
	first.Print(&shown)
	cmdtest.WriteFile(t, "shown.yaml", []byte(shown.String()))
	second, err := Load("shown.yaml", nil, cmdtest.Env())
	if err != nil || !reflect.DeepEqual(rulesOf(&first), rulesOf(&second)) {
		t.Errorf("%v: the rules differ after loading\n%s", err, &shown)
	}
}

func rulesOf(cfg *Loaded) any { return component.Find[*rules.Component](cfg.Components).Rules }
