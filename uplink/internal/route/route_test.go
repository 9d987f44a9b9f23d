package route

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/uplink/internal/priority"
)

func TestPatterns(t *testing.T) {
	for _, c := range []struct {
		from, topic string
		captured    string // joined by |, "no" for no match
	}{
		{"temperature", "temperature", ""},
		{"temperature", "persistent://public/default/temperature", ""},
		{"temperature", "public/other/temperature", "no"},
		{"temperature", "temperatures", "no"},
		{"temperature", "temperature-partition-3", ""},
		{"persistent://public/default/temperature", "temperature", ""},
		{"sensors/plant-*/t", "sensors/plant-7/t", "7"},
		{"sensors/plant-*/t", "sensors/plant-/t", "no"},
		{"sensors/plant-*/t", "sensors/plant-7/tt", "no"},
		{"sensors/*/*", "sensors/a/b", "a|b"},
		{"*/*/*", "a/b/c", "a|b|c"},
		{"sensors/plant-*-*/t", "sensors/plant-a-b-c/t", "a|b-c"},
		{"a.b/c+d/e", "a.b/c+d/e", "bad"},
		{"a.b/c/e", "axb/c/e", "no"},
		{"in-*", "in-a-partition-0", "a"},
	} {
		p, err := pattern.Parse(c.from)
		if err != nil {
			if c.captured != "bad" {
				t.Errorf("%s: %v", c.from, err)
			}

			continue
		}

		got, ok := p.Match(topicName(t, c.topic))
		if s := strings.Join(got, "|"); ok != (c.captured != "no") || (ok && s != c.captured) {
			t.Errorf("%s on %s: %q, %t", c.from, c.topic, s, ok)
		}
	}
}

func TestTargets(t *testing.T) {
	for _, c := range []struct{ from, to, topic, want string }{
		{"a", "", "a", "persistent://public/default/a"},
		{"a", "{edge}-{topic}", "a", "persistent://public/default/edge-1-a"},
		{"x/plant-*/t", "cloud/{namespace}/{edge}.{1}.{topic}", "x/plant-7/t", "persistent://cloud/plant-7/edge-1.7.t"},
		{"*/*/*", "{1}/{2}/{3}", "a/b/c", "persistent://a/b/c"},
		{"a", "persistent://cloud/n/all", "a-partition-3", "persistent://cloud/n/all"},
		{"a", "{tenant}/{namespace}/{topic}", "a-partition-0", "persistent://public/default/a"},
	} {
		table, err := Parse("edge-1", []Route{{From: c.from, To: c.to}}, nil)
		if err != nil {
			t.Errorf("%s to %s: %v", c.from, c.to, err)
			continue
		}

		to, _, err := table.Resolve(table.Routes[0], topicName(t, c.topic))
		if err != nil || to.String() != c.want {
			t.Errorf("%s: %v, %v; want %s", c.to, to, err, c.want)
		}
	}
}

func TestRouteValidation(t *testing.T) {
	for _, c := range []struct {
		name   string
		routes []Route
		want   []string
	}{
		{
			"target without a namespace",
			[]Route{{From: "a", To: "acme/{edge}"}},
			[]string{`"acme/{edge}" is neither topic nor`},
		},
		{"bad source", []Route{{From: "a/b"}}, []string{`"a/b" is neither topic nor`}},
		{
			"non-persistent source",
			[]Route{{From: "non-persistent://a/b/c"}},
			[]string{"only persistent topics can be used"},
		},
		{
			"non-persistent target",
			[]Route{{From: "a", To: "non-persistent://a/b/c"}},
			[]string{"only persistent topics can be used"},
		},
		{"unknown placeholder", []Route{{From: "a", To: "{tpoic}"}}, []string{"unknown placeholder {tpoic}"}},
		{"capture out of range", []Route{{From: "a-*", To: "{2}"}}, []string{"{2}: the pattern has 1 wildcards"}},
		{"open brace", []Route{{From: "a", To: "b{topic"}}, []string{"{ without }"}},
		{"closing brace", []Route{{From: "a", To: "b}"}}, []string{"} without {"}},
		{"target of two parts", []Route{{From: "a", To: "b/{topic}"}}, []string{"to: "}},
		{
			"subscription without acknowledged",
			[]Route{{From: "a", Subscription: "w"}},
			[]string{"subscription requires forward: acknowledged"},
		},
		{
			"missing subscription",
			[]Route{{From: "a", Forward: ForwardAcknowledged}},
			[]string{"subscription is missing"},
		},
		{
			"reserved subscription",
			[]Route{{From: "a", Forward: ForwardAcknowledged, Subscription: "wayside.uplink.x"}},
			[]string{"reserved for the uplink"},
		},
		{"duplicate name", []Route{{From: "a"}, {From: "a", To: "b"}}, []string{"route a: duplicate name"}},
		{"bad dead letter topic", []Route{{From: "a", DeadLetterTopic: "{x}"}}, []string{"dead_letter_topic: "}},
		{"slash in the name", []Route{{From: "a", Name: "a/b"}}, []string{"name: "}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := Parse("edge-1", c.routes, nil)
			for _, want := range c.want {
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("error = %v, want it to contain %q", err, want)
				}
			}
		})
	}
}

func TestInitialSubscriptions(t *testing.T) {
	table, err := Parse("e", []Route{
		{From: "*/*/*"},
		{From: "sensors/*/t", Name: "second", To: "other", DeadLetterTopic: "sensors/{1}/aside"},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	for topic, want := range map[string][]string{
		"sensors/a/t":                    {"wayside.uplink.any.any.any", "wayside.uplink.second"},
		"sensors/a/t-partition-1":        {"wayside.uplink.any.any.any", "wayside.uplink.second"},
		"other/a/t":                      {"wayside.uplink.any.any.any"},
		"sensors/a/aside":                {"wayside.dlq"},
		"any/ns/wayside.dlq":             {"wayside.dlq"},
		"non-persistent://sensors/a/t":   nil,
		"persistent://sensors/b/t-x-t-t": {"wayside.uplink.any.any.any"},
	} {
		if got := table.InitialSubscriptions(topicName(t, topic)); !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", topic, got, want)
		}
	}
}

func topicName(t *testing.T, s string) edge.TopicName {
	t.Helper()
	n, err := edge.ParseTopicName(s)
	if err != nil {
		t.Fatal(err)
	}

	return n
}

func TestDownlinkValidation(t *testing.T) {
	for _, c := range []struct {
		name  string
		d     []Downlink
		route []Route
		want  []string // one fragment per error
	}{
		{name: "short", d: []Downlink{{From: "a"}}},
		{
			name: "pattern",
			d:    []Downlink{{From: "a*"}},
			want: []string{`downlink a*: from: "a*" must be a single topic, not a pattern`},
		},
		{name: "all at once", d: []Downlink{{From: "a", To: "{x}"}, {From: "c", Subscription: "a/{b}"}},
			want: []string{"unknown placeholder {x}", "subscription: at most"}},
		{
			name: "twice",
			d:    []Downlink{{From: "a"}, {From: "public/default/a", To: "b"}},
			want: []string{"duplicate subscription wayside.edge-1"},
		},
		{
			name: "non-persistent",
			d:    []Downlink{{From: "non-persistent://a/b/c"}, {From: "a", To: "non-persistent://a/b/c"}},
			want: []string{"from: \"non-persistent", "to: \"non-persistent"},
		},
		{name: "partition", d: []Downlink{{From: "a", To: "b-partition-1"}}, want: []string{"names a partition"}},
		{name: "both ways", d: []Downlink{{From: "a"}}, route: []Route{{From: "*"}}},
		{
			name:  "both ways by other names",
			d:     []Downlink{{From: "x/y/edge-1-a", To: "in-a"}},
			route: []Route{{From: "in-*", To: "x/y/{edge}-{1}"}},
		},
		{
			name: "MQTT filter",
			d:    []Downlink{{From: "#"}, {From: "a/+/b"}},
			want: []string{`"#" must name one topic`, `"a/+/b" must name one topic`},
		},
		{
			name: "placeholder",
			d:    []Downlink{{From: "a-{edge}"}, {From: "{topic}"}},
			want: []string{"placeholder other than {edge}"},
		},
		{
			name: "two copies",
			d:    []Downlink{{From: "a"}, {From: "a", Subscription: "s"}},
			want: []string{"store each message twice"},
		},
		{name: "elsewhere", d: []Downlink{{From: "a", To: "b"}}, route: []Route{{From: "b", To: "c"}}},
	} {
		table, err := Parse("edge-1", c.route, nil)
		if err != nil {
			t.Fatal(err)
		}

		err = table.addDownlinks(c.d)
		if (err == nil && len(c.want) > 0) || (err != nil && len(strings.Split(err.Error(), "\n")) != len(c.want)) {
			t.Errorf("%s: %v", c.name, err)
			continue
		}

		for _, want := range c.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error = %v, want it to contain %q", c.name, err, want)
			}
		}
	}

	table, _ := Parse("edge-1", nil, nil)
	if err := table.addDownlinks([]Downlink{{From: "x/y/a", To: "{edge}-{topic}"}}); err != nil {
		t.Fatal(err)
	}

	d := table.Downlinks[0]
	if d.Target.String() != "persistent://public/default/edge-1-a" || d.Subscription != "wayside.edge-1" ||
		d.Start != StartLatest || !table.IsDeadLetterTopic(d.DeadLetterTopic) {
		t.Errorf("%+v", d)
	}
}

func tableOf(t *testing.T, routes ...Route) *Table {
	t.Helper()
	table, err := Parse("edge-1", routes, nil)
	if err != nil {
		t.Fatal(err)
	}

	return table
}

// Unchanged identifies the topics that an edit does not affect.
func TestUnchangedTopics(t *testing.T) {
	a := Route{Name: "a", From: "a-*"}
	b := Route{Name: "b", From: "b-*"}
	c := Route{Name: "c", From: "c-*"}
	with := func(r Route, change func(*Route)) Route {
		change(&r)
		return r
	}
	before := tableOf(t, a, b)
	for _, x := range []struct {
		name           string
		routes         []Route
		keepsA, keepsB bool
	}{
		{"identical", []Route{a, b}, true, true},
		{"reordered", []Route{b, a}, true, true},
		{"explicit default", []Route{with(a, func(r *Route) { r.To = defaultTarget }), b}, true, true},
		{"added", []Route{a, b, c}, true, true},
		{"removed", []Route{b}, false, true},
		{"renamed", []Route{a, with(b, func(r *Route) { r.Name = "x" })}, true, false},
		{"target", []Route{with(a, func(r *Route) { r.To = "x" }), b}, false, true},
		{"compression", []Route{a, with(b, func(r *Route) { r.Compression = CompressionLZ4 })}, true, false},
		{"key prefix", []Route{a, with(b, func(r *Route) { r.KeyPrefix = "{edge}/" })}, true, false},
		{"provenance", []Route{a, with(b, func(r *Route) { r.Provenance = ProvenanceFull })}, true, false},
		{"forward", []Route{a, with(b, func(r *Route) {
			r.Forward = ForwardAcknowledged
			r.Subscription = "s"
		})}, true, false},
		{"dead letter topic", []Route{a, with(b, func(r *Route) { r.DeadLetterTopic = "p" })}, true, false},
		{"compression", []Route{a, with(b, func(r *Route) { r.Compression = CompressionLZ4 })}, true, false},
		{"rate limit only", []Route{with(a, func(r *Route) { r.RateLimit = 9 }), b}, true, true},
		{"topic no longer matches", []Route{with(a, func(r *Route) { r.From = "x-*" }), b}, false, true},
		{
			"topic became a dead letter topic",
			[]Route{a, with(b, func(r *Route) { r.DeadLetterTopic = "a-1" })}, false, false,
		},
		{"none", nil, false, false},
	} {
		after := tableOf(t, x.routes...)
		for route, want := range map[string]bool{"a": x.keepsA, "b": x.keepsB} {
			name, err := edge.ParseTopicName(route + "-1")
			if err != nil {
				t.Fatal(err)
			}

			if got := after.Unchanged(before.Lookup(route), name); got != want {
				t.Errorf("%s: Unchanged(%v) = %v", x.name, name, got)
			}
		}
	}
}

func TestRoutesThatCannotWorkAreRefused(t *testing.T) {
	for want, routes := range map[string][]Route{
		"MQTT wildcards": {
			{From: "#"},
			{From: "+"},
			{From: "sensors/#"},
			{From: "home/+/temp"},
			{From: "public/default/#"},
			{From: "room-+"},
		},
		"unknown placeholder": {{From: "{topic}"}, {From: "a", To: "{device}"}},
		"only wildcard": {
			{From: ".*"},
			{From: "room-.*"},
			{From: "a,b"},
			{From: "t?"},
			{From: "^a$"},
			{From: "t[0-9]"},
			{Name: "n", From: "a "},
		},
		"names a partition": {{From: "t-partition-0"}, {From: "t-partition-*"}},
		"dead-letter topic": {{From: "wayside.dlq"}, {From: "a", DeadLetterTopic: "a"}},
		"must name one topic": {
			{From: "*", To: "*"},
			{From: "*", To: "out-$1"},
			{From: "a", To: "#"},
			{From: "a", To: "${edge}"},
		},
	} {
		for _, r := range routes {
			if _, err := Parse("edge-1", []Route{r}, nil); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%+v: got %v, want %q", r, err, want)
			}
		}
	}

	table := tableOf(t, Route{From: "{edge}-*"}, Route{From: "a+b"}, Route{From: "plant.*"})
	for _, topic := range []string{"edge-1-x", "a+b", "plant.x"} {
		if len(table.Match(topicName(t, topic))) != 1 {
			t.Errorf("%s has no route", topic)
		}
	}
}

func TestHighRouteTakesATopicFromAnEarlierRouteWithItsTarget(t *testing.T) {
	table, err := Parse("pi", []Route{
		{From: "*", To: "{topic}"},
		{From: "alarms", To: "alarms", Priority: priority.High},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	alarms, _ := edge.ParseTopicName("alarms")
	if got := table.Match(alarms); len(got) != 1 || !got[0].High() {
		t.Errorf("routes = %+v, want only the high one", got)
	}
}

func TestQueueSettingsCoverEveryFieldThatAffectsSending(t *testing.T) {
	// These select the messages or the queue, follow from another field, or are not valid with MQTT.
	exempt := []string{"Name", "From", "MQTT", "Layout", "Except", "To", "Forward", "Subscription", "Schema"}

	for field := range reflect.TypeFor[Route]().Fields() {
		if slices.Contains(exempt, field.Name) {
			continue
		}

		var unchanged, changed Rule

		switch value := reflect.ValueOf(&changed.Route).Elem().FieldByIndex(field.Index); {
		case value.CanInt():
			value.SetInt(1)
		case value.Kind() == reflect.Bool:
			value.SetBool(true)
		default:
			value.SetString("changed")
		}

		if slices.Equal(changed.queueSettings(), unchanged.queueSettings()) {
			t.Errorf("routes of one queue may differ in %s", field.Name)
		}
	}
}
