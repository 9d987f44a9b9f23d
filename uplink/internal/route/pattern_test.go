package route

import (
	"strings"
	"testing"
)

// With backtracking, neither check would ever return.
func TestPatternsWithManyStarsAreCheap(t *testing.T) {
	stars := strings.Repeat("*a", 40)
	routes := []Route{{From: stars + "b", To: "{topic}c", DeadLetterTopic: "{topic}d"}}
	table, err := Parse("e", routes, nil)
	if err != nil {
		t.Fatal(err)
	}

	if got := table.InitialSubscriptions(topicName(t, strings.Repeat("a", 2000))); got != nil {
		t.Errorf("reserved subscriptions = %v, want none", got)
	}
}
