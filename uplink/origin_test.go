package uplink

import (
	"strings"
	"testing"
)

// Sequence IDs keep the order of a ledger's entries, and any entry ID has a name and a sequence ID.
func TestOriginSequences(t *testing.T) {
	last := int64(-1)
	for _, entry := range []int64{0, 1, 50_000, 1<<entryBits - 1} {
		for _, index := range []int{0, 1, lastPartIndex} {
			s := origin{entry: entry}.sequence(index)
			if s <= last {
				t.Errorf("entry %d, index %d: sequence ID %d follows %d", entry, index, s, last)
			}
			last = s
		}
	}
	for _, o := range []origin{{entry: -1}, {entry: 1 << entryBits}} {
		if o.sequence(0) < 0 || o.producer("x") == (origin{}).producer("x") {
			t.Errorf("%+v: sequence ID %d of producer %s", o, o.sequence(0), o.producer("x"))
		}
	}
}

// A message has one name however often it comes; other ledgers, spans, partitions, clouds
// and subscriptions have others.
func TestOriginNames(t *testing.T) {
	seen := map[string]string{}
	for what, name := range map[string]string{
		"first":        origin{ledger: 7, publish: 5}.producer(lineOf("pulsar://a:1", "t", "s")),
		"ledger":       origin{ledger: 8, publish: 5}.producer(lineOf("pulsar://a:1", "t", "s")),
		"later":        origin{ledger: 7, publish: originSpan}.producer(lineOf("pulsar://a:1", "t", "s")),
		"partition":    origin{ledger: 7, publish: 5}.producer(lineOf("pulsar://a:1", "t-partition-1", "s")),
		"cloud":        origin{ledger: 7, publish: 5}.producer(lineOf("pulsar://b:1", "t", "s")),
		"subscription": origin{ledger: 7, publish: 5}.producer(lineOf("pulsar://a:1", "t", "r")),
	} {
		if other, ok := seen[name]; ok {
			t.Errorf("%s and %s are both %s", what, other, name)
		}
		seen[name] = what
	}
	if a, b := (origin{ledger: 7, entry: 9, publish: 77}), (origin{ledger: 7, entry: 1, publish: 5}); a.producer("x") != b.producer("x") {
		t.Error("two messages of one ledger and span have two names")
	}
}

func TestOwnNames(t *testing.T) {
	long := strings.Repeat("e", 100)
	for _, c := range []struct {
		edge, name string
		own        bool
	}{
		{"e", producerName("e", "persistent://a/b/c", "b1", "r", 0), true},
		{"edge-1", producerName("edge-1", "persistent://public/default/a-long-name-of-a-topic", "birth-id", "route", 3), true},
		{long, producerName(long, "persistent://a/b/c", "b1", "r", 0), true},
		{"edge-1", producerName("edge-2", "persistent://public/default/a-long-name-of-a-topic", "birth-id", "route", 3), false},
		{"edge", producerName("edge-1", "persistent://public/default/t", "b", "r", 3), false},
		{"edge-1", "edge-1:commands", false},
		{"edge-1", "standalone-1-7", false},
		{"edge-1", "", false},
	} {
		if got := isOwn(c.edge, c.name); got != c.own {
			t.Errorf("%s of %s: %t", c.name, c.edge, got)
		}
	}
}

func TestDownlinksAreChecked(t *testing.T) {
	for _, c := range []struct {
		name  string
		d     []Downlink
		route []Route
		self  string
		want  []string // "" for none
	}{
		{name: "short", d: []Downlink{{From: "a"}}},
		{name: "pattern", d: []Downlink{{From: "a*"}}, want: []string{`downlink a*: from: "a*": one topic, no pattern`}},
		{name: "all at once", d: []Downlink{{}, {From: "a", To: "{x}"}, {From: "b", Start: "now"}, {From: "c", Subscription: "a/{b}"}},
			want: []string{"from is missing", "unknown placeholder {x}", `start: "now"`, "subscription: at most"}},
		{name: "twice", d: []Downlink{{From: "a"}, {From: "public/default/a", To: "b"}}, want: []string{"there are two with subscription wayside.edge-1"}},
		{name: "non-persistent", d: []Downlink{{From: "non-persistent://a/b/c"}, {From: "a", To: "non-persistent://a/b/c"}}, want: []string{"only persistent", "only persistent"}},
		{name: "partition", d: []Downlink{{From: "a", To: "b-partition-1"}}, want: []string{"names a partition"}},
		{name: "both ways", d: []Downlink{{From: "a"}}, route: []Route{{From: "*"}}, want: []string{"which route any sends to persistent://public/default/a again: a loop"}},
		{name: "both ways by other names", d: []Downlink{{From: "x/y/edge-1-a", To: "in-a"}}, route: []Route{{From: "in-*", To: "x/y/{edge}-{1}"}}, want: []string{"a loop"}},
		{name: "elsewhere", d: []Downlink{{From: "a", To: "b"}}, route: []Route{{From: "b", To: "c"}}},
		{name: "home", d: []Downlink{{From: "a"}}, self: "c:1", want: []string{"from this very broker"}},
	} {
		table, err := parseTable("edge-1", c.route, nil, false)
		if err != nil {
			t.Fatal(err)
		}
		err = table.addDownlinks(c.d, c.self != "")
		if err == nil && len(c.want) > 0 || err != nil && len(strings.Split(err.Error(), "\n")) != len(c.want) {
			t.Errorf("%s: %v", c.name, err)
			continue
		}
		for _, want := range c.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v lacks %q", c.name, err, want)
			}
		}
	}
	table, _ := parseTable("edge-1", nil, nil, false)
	if err := table.addDownlinks([]Downlink{{From: "x/y/a", To: "{edge}-{topic}"}}, false); err != nil {
		t.Fatal(err)
	}
	d := table.downlinks[0]
	if d.to.String() != "persistent://public/default/edge-1-a" || d.Subscription != "wayside.edge-1" || d.Start != StartLatest || !table.isParking(d.park) {
		t.Errorf("%+v", d)
	}
}
