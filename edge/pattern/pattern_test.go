package pattern

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

func TestPatternCapturesLikeLazyRegexp(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		from := rapid.StringMatching(`[a*]{1,2}/[a*]{1,2}/[aé*]{1,5}`).Draw(t, "pattern")
		topic := rapid.StringMatching(`a{1,2}/a{1,2}/[aé*]{1,7}`).Draw(t, "topic")
		p, err := Parse(from)
		if err != nil {
			t.Fatal(err)
		}

		name, err := edge.ParseTopicName(topic)
		if err != nil {
			t.Fatal(err)
		}

		want := regexp.MustCompile("^" + strings.ReplaceAll(from, "*", "([^/]+?)") + "$").FindStringSubmatch(topic)
		if got, ok := p.Match(name); ok != (want != nil) || (ok && !slices.Equal(got, want[1:])) {
			t.Fatalf("captures = %q, %t; regexp finds %q", got, ok, want)
		}
	})
}

func TestGlobsOverlapOnlyIfEveryPartDoes(t *testing.T) {
	for _, c := range []struct {
		a, b Glob
		want bool
	}{
		{"*/raw/*", "*/summary/*", false},
		{"*/raw/*", "plant/*/pump", true},
		{"t/n/*-raw", "t/n/*-1m", false},
		{"t/n/raw-*", "t/n/*-1m", true},
	} {
		if got := c.a.Overlaps(c.b); got != c.want || c.b.Overlaps(c.a) != c.want {
			t.Errorf("%s overlaps %s = %t, want %t in both directions", c.a, c.b, got, c.want)
		}
	}
}

func TestGlobsOverlap(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"a", "a", true},
		{"a", "b", false},
		{"*", "x", true},
		{"a*", "a", false},
		{"a*", "*b", true},
		{"a*c", "ab*", true},
		{"a*c", "b*", false},
		{"a/*/c", "a/b/c", true},
		{"a/*/c", "a/b/d", false},
		{"*-copy", "x", false},
	} {
		if got := globsOverlap(c.a, c.b); got != c.want || globsOverlap(c.b, c.a) != got {
			t.Errorf("%s and %s: %t", c.a, c.b, got)
		}
	}
}
