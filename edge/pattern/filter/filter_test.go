package filter

import (
	"slices"
	"strings"
	"testing"
)

// naiveMatch is section 4.7 written as directly as possible.
func naiveMatch(filter, name string) bool {
	f := strings.Split(filter, "/")
	n := strings.Split(name, "/")
	if name[0] == '$' && (f[0] == "+" || f[0] == "#") {
		return false
	}

	if f[len(f)-1] == "#" {
		f = f[:len(f)-1]
		n = n[:min(len(n), len(f))]
	}

	return slices.EqualFunc(f, n, func(f, n string) bool { return f == "+" || f == n })
}

// enumerate returns every valid topic of at most depth of the given levels.
func enumerate(depth int, validate func(string) error, levels ...string) []string {
	all := slices.Clone(levels)
	longest := levels
	for range depth - 1 {
		var next []string
		for _, prefix := range longest {
			for _, level := range levels {
				next = append(next, prefix+"/"+level)
			}
		}

		all = append(all, next...)
		longest = next
	}

	return slices.DeleteFunc(all, func(s string) bool { return validate(s) != nil })
}

func shortFilters() []string { return enumerate(3, ValidateFilter, "", "a", "$a", "+", "#") }

// shortNames has one more level and one more literal than shortFilters, so that it tells them all apart.
func shortNames() []string { return enumerate(4, ValidateName, "", "a", "$a", "ab") }

func TestMatchFollowsTheExamplesOfTheStandard(t *testing.T) {
	for _, c := range []struct {
		filter, name string
		want         bool
	}{
		{"sport/tennis/player1/#", "sport/tennis/player1", true},
		{"sport/tennis/player1/#", "sport/tennis/player1/score/wimbledon", true},
		{"sport/#", "sport", true},
		{"sport/#", "sports", false},
		{"sport/tennis/+", "sport/tennis/player1", true},
		{"sport/tennis/+", "sport/tennis/player1/ranking", false},
		{"sport/+", "sport", false},
		{"sport/+", "sport/", true},
		{"+/+", "/finance", true},
		{"/+", "/finance", true},
		{"+", "/finance", false},
		{"#", "$SYS/monitor/Clients", false},
		{"+/monitor/Clients", "$SYS/monitor/Clients", false},
		{"$SYS/#", "$SYS/monitor/Clients", true},
		{"$SYS/monitor/+", "$SYS/monitor/Clients", true},
		{"ACCOUNTS", "Accounts", false},
	} {
		if got := Match(c.filter, c.name); got != c.want {
			t.Errorf("Match(%q, %q) = %t, want %t", c.filter, c.name, got, c.want)
		}
	}
}

func TestComparisonsAgreeWithTheModelOnAllShortTopics(t *testing.T) {
	filters := shortFilters()
	names := shortNames()
	matched := map[string][]bool{}
	for _, f := range filters {
		for _, name := range names {
			want := naiveMatch(f, name)
			matched[f] = append(matched[f], want)
			if got := Match(f, name); got != want {
				t.Errorf("Match(%q, %q) = %t, want %t", f, name, got, want)
			}

			if want && !strings.HasPrefix(name, Prefix(f)) {
				t.Errorf("Prefix(%q) = %q excludes %q", f, Prefix(f), name)
			}
		}
	}

	for a, inA := range matched {
		for b, inB := range matched {
			overlaps := false
			covers := true
			for i := range names {
				overlaps = overlaps || (inA[i] && inB[i])
				covers = covers && (inA[i] || !inB[i])
			}

			if Overlaps(a, b) != overlaps {
				t.Errorf("Overlaps(%q, %q) = %t", a, b, !overlaps)
			}

			if Covers(a, b) != covers {
				t.Errorf("Covers(%q, %q) = %t", a, b, !covers)
			}
		}
	}
}

func TestPrefixEndsAtTheFirstWildcard(t *testing.T) {
	for f, want := range map[string]string{"a/b": "a/b", "a/b/#": "a/b", "a/+/c/#": "a/", "#": "", "+/a": ""} {
		if got := Prefix(f); got != want {
			t.Errorf("Prefix(%q) = %q, want %q", f, got, want)
		}
	}
}

func TestValidation(t *testing.T) {
	for _, c := range []struct {
		topic        string
		name, filter bool
	}{
		{"a", true, true},
		{"/", true, true},
		{"a b/ü/\uFEFF\uFFFD\U0001F600", true, true},
		{strings.Repeat("a", MaxLength), true, true},
		{strings.Repeat("a", MaxLength+1), false, false},
		{strings.Repeat("/", MaxLevels-1), true, true},
		{strings.Repeat("/", MaxLevels), false, false},
		{"", false, false},
		{"a\x00", false, false},
		{"a\n", false, false},
		{"a\x7f", false, false},
		{"a\u009f", false, false},
		{"a\uFDD0", false, false},
		{"a\uFFFE", false, false},
		{"a\U0010FFFF", false, false},
		{"a\xed\xa0\x80", false, false}, // a surrogate
		{"a\xc0\x80", false, false},     // an overlong U+0000
		{"#", false, true},
		{"+/a/+/#", false, true},
		{"a#", false, false},
		{"a/#/", false, false},
		{"a/#/b", false, false},
		{"a+", false, false},
		{"a/++", false, false},
		{"$share/g/a/#", false, true},
		{"$share/g//", true, true},
		{"$share/g", true, false},
		{"$share/g/", true, false},
		{"$share//a", true, false},
		{"$share/+/a", false, false},
		{"$share/g#/a", false, false},
		{"$share/g/a#", false, false},
		{"$shared/#", false, true},
	} {
		if err := ValidateName(c.topic); (err == nil) != c.name {
			t.Errorf("ValidateName(%.40q) = %v", c.topic, err)
		}

		if err := ValidateFilter(c.topic); (err == nil) != c.filter {
			t.Errorf("ValidateFilter(%.40q) = %v", c.topic, err)
		}
	}
}

func TestSplitShared(t *testing.T) {
	if group, f, shared := SplitShared("$share/g/a/#"); group != "g" || f != "a/#" || !shared {
		t.Errorf("shared filter: got %q, %q, %t", group, f, shared)
	}

	if group, f, shared := SplitShared("$shared/g/a"); group != "" || f != "$shared/g/a" || shared {
		t.Errorf("plain filter: got %q, %q, %t", group, f, shared)
	}
}

func FuzzFilter(f *testing.F) {
	f.Add("a/+/#", "a/b/+", "a/b/c")
	f.Add("#", "$SYS/#", "$SYS/a")
	f.Add("/#", "+/+", "/")
	f.Fuzz(func(t *testing.T, a, b, name string) {
		if ValidateFilter(a) != nil || ValidateFilter(b) != nil || ValidateName(name) != nil {
			return
		}

		inA := naiveMatch(a, name)
		inB := naiveMatch(b, name)
		var trie Trie[string]
		trie.Add(a, "a")
		trie.Add(b, "b")
		found := trie.AppendMatches(nil, name)
		trie.Remove(a, "a")
		trie.Remove(b, "b")

		switch {
		case Match(a, name) != inA:
			t.Error("Match disagrees with the model")
		case slices.Contains(found, "a") != inA || slices.Contains(found, "b") != inB:
			t.Errorf("the trie found %q", found)
		case !trie.isEmpty():
			t.Error("the trie kept nodes")
		case inA && !strings.HasPrefix(name, Prefix(a)):
			t.Error("Prefix excludes a matching name")
		case inA && inB && !Overlaps(a, b):
			t.Error("Overlaps missed a common name")
		case inB && !inA && Covers(a, b):
			t.Error("Covers missed a name")
		}
	})
}
