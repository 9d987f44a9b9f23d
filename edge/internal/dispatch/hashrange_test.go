package dispatch

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

func TestAutoSplitHalvesLargestRange(t *testing.T) {
	var o hashRangeSelector[string]
	check := func(when string, want map[string]edge.HashRange) {
		t.Helper()

		for c, r := range want {
			if got := o.ranges(c); !slices.Equal(got, []edge.HashRange{r}) {
				t.Errorf("%s %s owns %v, want %v", when, c, got, r)
			}

			for _, keyHash := range []int{r.First, (r.First + r.Last) / 2, min(r.Last, 65535)} {
				if got, ok := o.owner(uint16(keyHash)); got != c || !ok {
					t.Errorf("%s: owner(%d) = %s, want %s", when, keyHash, got, c)
				}
			}
		}

		if len(o.owned) != len(want) {
			t.Errorf("%s %v has other owners", when, o.owned)
		}
	}
	join := func(c string) {
		if err := o.addAutoSplit(c); err != nil {
			t.Fatal(err)
		}
	}
	if _, ok := o.owner(7); ok {
		t.Error("the zero selector has an owner")
	}

	join("A")
	check("alone", map[string]edge.HashRange{"A": {First: 0, Last: 65536}})
	join("B")
	check("with B", map[string]edge.HashRange{"B": {First: 0, Last: 32768}, "A": {First: 32769, Last: 65536}})
	join("C")
	check("with C", map[string]edge.HashRange{
		"C": {First: 0, Last: 16384},
		"B": {First: 16385, Last: 32768},
		"A": {First: 32769, Last: 65536},
	})
	o.remove("X")
	o.remove("A")
	check("without A", map[string]edge.HashRange{"C": {First: 0, Last: 16384}, "B": {First: 16385, Last: 65536}})
	o.remove("C")
	check("without C", map[string]edge.HashRange{"B": {First: 0, Last: 65536}})
	o.remove("B")
	check("without consumers", nil)
}

// splitModel is a naive AUTO_SPLIT selector: a map from upper bound to consumer.
type splitModel map[int]int

func (m splitModel) uppers() []int {
	var out []int
	for u := range m {
		out = append(out, u)
	}

	slices.Sort(out)

	return out
}

func (m splitModel) join(c int) {
	if len(m) == 0 {
		m[65536] = c
		return
	}

	lower := 0
	at := 0
	size := 0
	for _, u := range m.uppers() {
		if u-lower > size {
			at = u
			size = u - lower
		}

		lower = u
	}

	m[at-size/2] = c
}

func (m splitModel) leave(c int) {
	uppers := m.uppers()
	for i, u := range uppers {
		if m[u] != c {
			continue
		}

		delete(m, u)
		if u == 65536 && i > 0 {
			m[65536] = m[uppers[i-1]]
			delete(m, uppers[i-1])
		}
	}
}

func TestAutoSplitAgainstModel(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var o hashRangeSelector[int]
		h := splitModel{}
		var in []int
		for i := range rapid.IntRange(1, 60).Draw(r, "steps") {
			if len(in) > 0 && rapid.IntRange(0, 2).Draw(r, "leave") == 0 {
				k := rapid.IntRange(0, len(in)-1).Draw(r, "consumer")
				o.remove(in[k])
				h.leave(in[k])
				in = slices.Delete(in, k, k+1)
			} else {
				if err := o.addAutoSplit(i); err != nil {
					r.Fatal(err)
				}

				h.join(i)
				in = append(in, i)
			}

			keyHash := rapid.Uint16().Draw(r, "slot")
			for _, u := range h.uppers() {
				if int(keyHash) > u {
					continue
				}

				if got, ok := o.owner(keyHash); got != h[u] || !ok {
					r.Fatalf("owner(%d) = %d, want %d: %v", keyHash, got, h[u], o.owned)
				}

				break
			}

			if len(o.owned) != len(in) {
				r.Fatalf("%d consumers, but ranges %v", len(in), o.owned)
			}
		}
	})
}

func TestAutoSplitRunsOutOfRanges(t *testing.T) {
	var o hashRangeSelector[int]
	for keyHash := range hashRangeSize + 1 {
		o.owned = append(o.owned, ownedRange[int]{edge.HashRange{First: keyHash, Last: keyHash}, keyHash})
	}

	if err := o.addAutoSplit(-1); !errors.Is(err, edge.ErrHashRangeConflict) {
		t.Errorf("splitting ranges of size 1: got %v, want ErrHashRangeConflict", err)
	}

	o.remove(7)
	if err := o.addAutoSplit(-1); err != nil {
		t.Errorf("splitting a range of size 2: %v", err)
	}

	if got := o.ranges(-1); !slices.Equal(got, []edge.HashRange{{First: 7, Last: 7}}) {
		t.Errorf("the new consumer owns %v, want [{7 7}]", got)
	}
}

func TestStickyRanges(t *testing.T) {
	var o hashRangeSelector[string]
	for _, step := range []struct {
		consumer string
		ranges   []edge.HashRange
		text     string // of the error
		holder   string
	}{
		{"A", nil, "Ranges for KeyShared policy must not be empty.", ""},
		{
			"A", []edge.HashRange{{First: 0, Last: 9}, {First: 10, Last: 5}},
			"Fixed hash range start > end for range: [10,5]", "",
		},
		// one consumer's ranges may overlap
		{"A", []edge.HashRange{{First: 10, Last: 20}, {First: 100, Last: 100}, {First: 15, Last: 30}}, "", ""},
		{"B", []edge.HashRange{{First: 0, Last: 5}, {First: 30, Last: 40}}, "Range conflict with consumer A", "A"},
		{"B", []edge.HashRange{{First: 25, Last: 26}}, "Range conflict with consumer A", "A"},
		{"B", []edge.HashRange{{First: 0, Last: 65535}}, "Range conflict with consumer A", "A"},
		{"B", []edge.HashRange{{First: 0, Last: 9}, {First: 31, Last: 99}}, "", ""},
		{"C", []edge.HashRange{{First: 99, Last: 99}}, "Range conflict with consumer B", "B"},
		{"C", []edge.HashRange{{First: 60000, Last: 70000}}, "", ""},
		{"D", []edge.HashRange{{First: -5, Last: -1}, {First: 101, Last: 101}}, "", ""},
	} {
		err := o.addSticky(step.consumer, step.ranges)
		if step.text == "" {
			if err != nil {
				t.Errorf("addSticky(%s, %v) = %v, want nil", step.consumer, step.ranges, err)
			}

			continue
		}

		if !errors.Is(err, edge.ErrHashRangeConflict) || err.Error() != step.text {
			t.Errorf("addSticky(%s, %v) = %v, want %q", step.consumer, step.ranges, err, step.text)
		}

		var conflict *rangeConflict[string]
		if errors.As(err, &conflict) != (step.holder != "") || (conflict != nil && conflict.holder != step.holder) {
			t.Errorf("addSticky(%s, %v): unexpected conflict %v", step.consumer, step.ranges, conflict)
		}
	}

	owners := func(want string) {
		t.Helper()
		got := ""
		for _, keyHash := range []uint16{0, 9, 10, 20, 30, 31, 99, 100, 101, 102, 59999, 60000, 65535} {
			c, ok := o.owner(keyHash)
			if !ok {
				c = "-"
			}

			got += c
		}

		if got != want {
			t.Errorf("owners %s, want %s", got, want)
		}
	}
	owners("BBAAABBAD--CC")
	if got, want := fmt.Sprint(o.ranges("A")), "[{10 30} {100 100}]"; got != want {
		t.Errorf("A owns %s, want %s", got, want)
	}

	o.remove("A")
	owners("BB---BB-D--CC")
	if err := o.addSticky("E", []edge.HashRange{{First: 10, Last: 30}}); err != nil {
		t.Errorf("adding a released range: %v", err)
	}

	owners("BBEEEBB-D--CC")
}

func TestStickyRangesAreBounded(t *testing.T) {
	var o hashRangeSelector[int]
	var many []edge.HashRange

	for i := range 300_000 {
		many = append(many, edge.HashRange{First: i % 70_000, Last: i%70_000 + i%2})
	}

	if err := o.addSticky(1, many); err != nil || len(o.owned) > hashRangeSize {
		t.Errorf("%d ranges kept, %v", len(o.owned), err)
	}
}
