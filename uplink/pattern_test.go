package uplink

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

// A star in a topic's name is an ordinary character. Read as a wildcard it
// would make the topic pass for the dead-letter topic, which is not forwarded.
func TestTopicNamesAreNotPatterns(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Routes = []Route{{From: "*"}} })
	for _, name := range []string{"*", "wayside.*", strings.Repeat("*", 60) + "x"} {
		r.publish(name, 0, 3)
		r.expect(name, 3)
	}
}

// With backtracking, neither check would ever return.
func TestPatternsWithManyStarsAreCheap(t *testing.T) {
	stars := strings.Repeat("*a", 40)
	routes := []Route{{From: stars + "b", To: "{topic}c", DeadLetterTopic: "{topic}d"}}
	table, err := parseTable("e", routes, nil, true)
	if err != nil {
		t.Fatal(err)
	}
	if got := table.reserved(topicName(t, strings.Repeat("a", 2000))); got != nil {
		t.Errorf("reserved subscriptions = %v, want none", got)
	}
}

func TestPatternCapturesLikeLazyRegexp(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		from := rapid.StringMatching(`[a*]{1,2}/[a*]{1,2}/[aé*]{1,5}`).Draw(t, "pattern")
		topic := rapid.StringMatching(`a{1,2}/a{1,2}/[aé*]{1,7}`).Draw(t, "topic")
		p, err := parsePattern(from)
		if err != nil {
			t.Fatal(err)
		}
		name, err := edge.ParseTopicName(topic)
		if err != nil {
			t.Fatal(err)
		}
		want := regexp.MustCompile("^" + strings.ReplaceAll(from, "*", "([^/]+?)") + "$").FindStringSubmatch(topic)
		if got, ok := p.captures(name); ok != (want != nil) || ok && !slices.Equal(got, want[1:]) {
			t.Fatalf("captures = %q, %t; regexp finds %q", got, ok, want)
		}
	})
}
