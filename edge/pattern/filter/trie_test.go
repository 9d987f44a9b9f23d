package filter

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
)

func (t *Trie[V]) isEmpty() bool {
	return t.root == node[V]{} && len(t.literals) == 0
}

func TestTrieAgreesWithTheModel(t *testing.T) {
	type entry struct {
		filter string
		value  int
	}
	names := shortNames()
	for _, c := range []struct {
		name    string
		filters []string
		values  int
	}{
		{"many filters", shortFilters(), 2},
		{"many values", []string{"#", "a/+"}, 5 * maxUnindexed},
	} {
		t.Run(c.name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			var trie Trie[int]
			model := map[entry]bool{}
			for step := range 2000 {
				e := entry{c.filters[random.IntN(len(c.filters))], random.IntN(c.values)}
				if growing := step/500%2 == 0; growing == (random.IntN(20) > 0) {
					trie.Add(e.filter, e.value)
					model[e] = true
				} else {
					trie.Remove(e.filter, e.value)
					delete(model, e)
				}

				name := names[random.IntN(len(names))]
				var want []int
				for e := range model {
					if Match(e.filter, name) {
						want = append(want, e.value)
					}
				}

				got := trie.AppendMatches(nil, name)
				slices.Sort(got)
				slices.Sort(want)
				if !slices.Equal(got, want) {
					t.Fatalf("step %d: %q matches %v, want %v", step, name, got, want)
				}
			}

			for e := range model {
				trie.Remove(e.filter, e.value)
			}

			if !trie.isEmpty() {
				t.Errorf("the trie has nodes after all values were removed: %+v", trie)
			}
		})
	}
}

func TestMatchingDoesNotAllocate(t *testing.T) {
	var trie Trie[int]
	for i, f := range shortFilters() {
		trie.Add(f, i)
	}

	found := make([]int, 0, 100)
	allocs := testing.AllocsPerRun(100, func() {
		found = trie.AppendMatches(found[:0], "a/a/a")
		Match("a/+/#", "a/a/a")
	})
	if allocs != 0 || len(found) == 0 {
		t.Errorf("%v allocations for %d matches", allocs, len(found))
	}
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestTrieBytesBoundsTheMemoryUsed(t *testing.T) {
	for name, filter := range map[string]func(i int) string{
		"one level":   func(i int) string { return fmt.Sprint(i) },
		"typical":     func(i int) string { return fmt.Sprintf("%d/sensor/+/state", i) },
		"long level":  func(i int) string { return fmt.Sprintf("%0769d", i) },
		"many levels": func(i int) string { return fmt.Sprint(i, strings.Repeat("/x", 15)) },
		"same filter": func(int) string { return "#" },
	} {
		const n = 1800 // just after a map has grown
		var trie Trie[[2]int]
		var estimate int64
		before := liveHeap()

		for i := range n {
			trie.Add(filter(i), [2]int{i})
			estimate += TrieBytes(filter(i))
		}

		used := liveHeap() - before

		for i := 1; i < n; i++ {
			trie.Remove(filter(i), [2]int{i})
		}

		left := liveHeap() - before
		runtime.KeepAlive(&trie)
		t.Logf("%s: %d bytes per filter, estimated %d", name, used/n, estimate/n)
		if used > estimate || left > used/4 {
			t.Errorf("%s: estimated %d bytes, used %d, and %d with one value left", name, estimate, used, left)
		}
	}
}
