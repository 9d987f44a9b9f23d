package route

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

// With backtracking, neither check would ever return.
func TestPatternsWithManyStarsAreCheap(t *testing.T) {
	stars := strings.Repeat("*a", 40)
	routes := []Route{{From: stars + "b", To: "{topic}c", DeadLetterTopic: "{topic}d"}}
	table, err := Parse("e", routes, nil, true)
	if err != nil {
		t.Fatal(err)
	}
	if got := table.InitialSubscriptions(topicName(t, strings.Repeat("a", 2000))); got != nil {
		t.Errorf("reserved subscriptions = %v, want none", got)
	}
}

func TestPatternCapturesLikeLazyRegexp(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		from := rapid.StringMatching(`[a*]{1,2}/[a*]{1,2}/[aé*]{1,5}`).Draw(t, "pattern")
		topic := rapid.StringMatching(`a{1,2}/a{1,2}/[aé*]{1,7}`).Draw(t, "topic")
		p, err := ParsePattern(from)
		if err != nil {
			t.Fatal(err)
		}
		name, err := edge.ParseTopicName(topic)
		if err != nil {
			t.Fatal(err)
		}
		want := regexp.MustCompile("^" + strings.ReplaceAll(from, "*", "([^/]+?)") + "$").FindStringSubmatch(topic)
		if got, ok := p.Match(name); ok != (want != nil) || ok && !slices.Equal(got, want[1:]) {
			t.Fatalf("captures = %q, %t; regexp finds %q", got, ok, want)
		}
	})
}
