package rules

import (
	"errors"
	"strings"
	"testing"

	"wayside/edge/pattern/filter"
	"wayside/edge/rules/engine"
)

func TestValidateNamesTheRuleAndField(t *testing.T) {
	t.Parallel()
	type rules = []engine.Rule
	ok := engine.Rule{Name: "ok", From: "x", To: "y"}

	for name, c := range map[string]struct {
		rules       rules
		field, text string // of the error in the last rule or, for a loop, the first
	}{
		"chain": {
			rules: rules{{Name: "a", From: "*-raw", To: "{1}-mid"}, {Name: "b", From: "*-mid", To: "{1}-out"}},
		},
		"another namespace":      {rules: rules{{Name: "a", From: "*/raw/*", To: "{tenant}/summary/{topic}"}}},
		"reading rejections":     {rules: rules{ok, {Name: "a", From: "wayside.rejected", To: "b", Errors: "c"}}},
		"duplicate name":         {rules{ok, ok}, "name", "another rule"},
		"slash in name":          {rules{{Name: "a/b", From: "a", To: "b"}}, "name", "slashes"},
		"non-persistent":         {rules{{Name: "a", From: "non-persistent://t/n/a", To: "b"}}, "from", "persistent"},
		"reserved pattern":       {rules{{Name: "a", From: "wayside.*", To: "b"}}, "from", "never matches"},
		"partition as source":    {rules{{Name: "a", From: "a-partition-0", To: "b"}}, "from", "partition"},
		"partition as target":    {rules{{Name: "a", From: "a", To: "a-partition-0"}}, "to", "partition"},
		"missing capture":        {rules{{Name: "a", From: "a", To: "b", Errors: "{1}"}}, "errors", "wildcards"},
		"device ID":              {rules{{Name: "a", From: "a", To: "{edge}"}}, "to", "cloud"},
		"expression":             {rules{ok, {Name: "a", From: "a", To: "b", Where: "1 +"}}, "where", ""},
		"loop through a pattern": {rules{{Name: "a", From: "*", To: "{topic}-1m"}}, "to", "loop (a -> a)"},
		"loop of two":            {rules{{Name: "a", From: "y", To: "x"}, ok}, "to", "loop (a -> ok -> a)"},
		"loop through errors": {
			rules{ok, {Name: "a", From: "y", To: "z", Errors: "x"}}, "to", "loop (ok -> a -> ok)",
		},
		"loop by default errors": {rules{{Name: "a", From: "wayside.rejected", To: "b"}}, "errors", "loop"},
	} {
		err := Validate(c.rules)
		if c.field == "" {
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}

			continue
		}

		index := len(c.rules) - 1
		if strings.HasPrefix(name, "loop") {
			index = 0
		}

		e, found := errors.AsType[*engine.Error](err)
		if !found || e.Rule != index || e.Field != c.field || !strings.Contains(e.Error(), c.text) {
			t.Errorf("%s: got %v, want %q in field %s of rule %d", name, err, c.text, c.field, index)
		}
	}
}

func TestResultNamesFollowTheFilter(t *testing.T) {
	t.Parallel()

	for _, c := range []struct{ mqtt, key, toMQTT, want string }{
		{"home/+/celsius", "", "{key}/fahrenheit", "home/+/celsius/fahrenheit"},
		{"home/+/celsius", "", "{key}-avg", "home/+/celsius-avg"},
		{"+/a/+", "", "x{key}y", "+/a/+"},
		{"home/#", "", "out/{key}/avg", "out/home/#"},
		{"home/a/#", "", "{key}-avg", "home/#"},
		{"home/+", "value.id", "out/{key}/avg", "out/#"},
		{"", "", "out/x{key}", "out/#"},
		{"home/#", "", "relay", "relay"},
		{"home/#", "", "", ""},
	} {
		got := resultNames(&engine.Rule{MQTT: filter.List(c.mqtt), Key: c.key, ToMQTT: c.toMQTT})
		if got.String() != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
