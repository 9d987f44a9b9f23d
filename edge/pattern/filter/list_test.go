package filter

import "testing"

func TestListIgnoresOrderAndRepeats(t *testing.T) {
	if single := List("").With("a/#"); single != "a/#" {
		t.Errorf("a single filter is stored as %q", string(single))
	}

	list := List("b").With("a/#").With("b")
	if list != List("a/#").With("b") || list.YAML() != `["a/#", "b"]` {
		t.Errorf("got the list %s", list.YAML())
	}

	for name, want := range map[string]bool{"a": true, "a/x": true, "b": true, "b/x": false, "": false} {
		if got := list.Match(name); got != want {
			t.Errorf("Match(%q) = %t", name, got)
		}
	}
}
