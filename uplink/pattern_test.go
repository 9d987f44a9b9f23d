package uplink

import (
	"strings"
	"testing"
)

// A star in a topic's name is an ordinary character. Read as a wildcard it
// would make the topic pass for the dead-letter topic, which is not forwarded.
func TestTopicNamesAreNotPatterns(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.Routes = []Route{{From: "*"}} })
	for _, name := range []string{"*", "wayside.*", strings.Repeat("*", 60) + "x"} {
		r.publish(name, 0, 3)
		r.expect(name, 3)
	}
}
