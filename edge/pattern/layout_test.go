package pattern

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"wayside/edge"
)

func local(name string) edge.TopicName {
	return edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: name}
}

func TestEditedFiltersKeepTheirTopics(t *testing.T) {
	l := Layout{Default: local("mqtt")}
	for _, step := range []struct{ routes, want string }{
		{"tele/#>x", "tele/#=mqtt--tele"},
		{"tele/a/#>y", "tele/a/#=mqtt--tele"},
		{"#>y", "#=mqtt--tele"},
		{"#>y alarm/#>z alarm/#>y", "alarm/#=mqtt--alarm #=mqtt--tele"},
		{"stat/#>z tele/#>y", "stat/#=mqtt--stat tele/#=mqtt--tele (alarm/#)"}, // the same target takes the backlog
		{"", "(stat/#) (tele/#) (alarm/#)"},
		{"tele>x alarm/#>x", "alarm/#=mqtt--alarm tele=mqtt--tele-2 (stat/#) (tele/#)"}, // a kept backlog goes to no other filter
		{"a-partition-1/ü/+>x", "a-partition-1/ü/+=mqtt--a_partition_1._.any (alarm/#) (tele) (stat/#) (tele/#)"},
	} {
		var wanted []Part
		for route := range strings.FieldsSeq(step.routes) {
			f, to, _ := strings.Cut(route, ">")
			wanted = append(wanted, Part{Filter: f, To: to})
		}
		l.Parts = l.AssignParts(l.Parts, wanted)
		var got []string
		for _, p := range l.Parts {
			got = append(got, map[bool]string{true: p.Filter + "=" + p.Topic.Local, false: "(" + p.Filter + ")"}[p.Active])
		}
		if strings.Join(got, " ") != step.want {
			t.Fatalf("%s: got %s, want %s", step.routes, got, step.want)
		}
		if again := l.AssignParts(l.Parts, wanted); !slices.Equal(again, l.Parts) {
			t.Fatalf("%s: a restart changes %v to %v", step.routes, l.Parts, again)
		}
	}
}

func TestPartCountsAsItsWhole(t *testing.T) {
	for _, whole := range []string{"mqtt", "in", "mqtt-2"} {
		l := Layout{Default: local(whole)}
		part := l.AssignParts(nil, []Part{{Filter: "tele/#"}})[0].Topic
		p, _ := Parse("*")
		to, _ := ParseTemplate("{1}.{topic}", &p)
		captured, _ := p.Match(part)
		if got, err := to.Expand("", part, captured); got.Local != whole+"."+whole || part == l.Default {
			t.Errorf("%s expands to %s, %v", part, got, err)
		}
	}
}

func TestRouteForwardsTheTopicsWithinItsFilter(t *testing.T) {
	l := Layout{Default: local("mqtt"), Mappings: []Part{
		{Filter: "a/1", Topic: local("own")}, {Filter: "a/2", Topic: local("mixed")}, {Filter: "b", Topic: local("mixed")}, {Filter: "a/3", Topic: local("mqtt")},
	}}
	l.Parts = l.AssignParts(nil, []Part{{Filter: "a/#"}, {Filter: "a/4/#"}, {Filter: "#"}})
	all := []string{"mqtt", "own", "mixed", "mqtt--a", "mqtt--a.4", "mqtt--all", "other"}
	got := slices.DeleteFunc(all, func(name string) bool { return !l.Within("a/#", local(name)) })
	if fmt.Sprint(got) != "[own mqtt--a mqtt--a.4]" {
		t.Errorf("got %s", got)
	}
}
