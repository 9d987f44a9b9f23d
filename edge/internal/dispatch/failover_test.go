package dispatch

import (
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// The cases give the full Murmur3 hash and its value modulo 65536.
func TestRingHash(t *testing.T) {
	for _, c := range []struct {
		key  string
		hash uint32
		slot uint32
	}{
		{"", 0, 0},
		{"a", 0x3c2569b2, 27058},
		{"key-1", 0x98b115a0, 5536},
		{"NONE_KEY", 0x9e15bea3, 48803},
		{"order-42", 0x4b11a18e, 41358},
	} {
		if got := ringHash([]byte(c.key)); got != c.hash&0x7fffffff || got%65536 != c.slot {
			t.Errorf("ringHash(%q) = %x, slot %d", c.key, got, got%65536)
		}
	}
}

// The expected consumers were observed on Pulsar 4.0.7 with raw, Go and Java clients.
func TestChooseActiveMatchesPulsar(t *testing.T) {
	raw := "persistent://public/default/failover-plain"
	goClient := "persistent://public/default/go-failover"
	for _, c := range []struct {
		topic     string
		partition int
		names     []string // in order of joining; P has priority 1
		want      string
	}{
		{raw, -1, []string{"B"}, "B"},
		{raw, -1, []string{"B", "A"}, "A"},
		{raw, -1, []string{"B", "A", "C"}, "C"},
		{raw, -1, []string{"B", "A", "C", "P"}, "C"},
		{raw, -1, []string{"A", "C", "P"}, "C"},
		{raw, -1, []string{"P"}, "P"},
		{goClient, -1, []string{"one", "two"}, "one"},
		{goClient, -1, []string{"two"}, "two"},
		{"t-partition-1", 1, []string{"B"}, "B"},
		{"t-partition-1", 1, []string{"B", "A"}, "B"},
		{"t-partition-1", 1, []string{"B", "A", "C", "P"}, "B"},
		{"t-partition-1", 1, []string{"A", "C", "P"}, "C"},
		{"t-partition-1", 1, []string{"C", "P"}, "C"},
		{"t-partition-0", 0, []string{"one", "two"}, "one"},
		{"t-partition-1", 1, []string{"one", "two"}, "two"},
		{"t-partition-7", 7, []string{"c", "a", "b"}, "b"},
	} {
		var candidates []candidate
		for i, name := range c.names {
			s := candidate{name: name, joinOrder: uint64(i)}
			if name == "P" {
				s.priority = 1
			}

			candidates = append(candidates, s)
		}

		if got := chooseActive(c.topic, c.partition, candidates); candidates[got].name != c.want {
			t.Errorf("%s of %v: %s, want %s", c.topic, c.names, candidates[got].name, c.want)
		}
	}
}

func TestChooseActiveWithEqualNames(t *testing.T) {
	if got := chooseActive("t", -1, nil); got != -1 {
		t.Errorf("without candidates: got %d, want -1", got)
	}

	sameName := []candidate{{name: "same", joinOrder: 5}, {name: "same", joinOrder: 3}, {name: "same", joinOrder: 4}}
	if got := chooseActive("t", -1, sameName); got != 0 {
		t.Errorf("got %d, want 0, the last to join", got)
	}

	for partition, want := range []int{1, 2, 0, 1} {
		if got := chooseActive("t", partition, sameName); got != want {
			t.Errorf("partition %d: %d, want %d", partition, got, want)
		}
	}
}

// The chosen consumer has the best priority and does not depend on the order of the candidates. On
// a non-partitioned topic it stays active when another consumer leaves.
func TestChooseActiveIsStable(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var candidates []candidate
		for i := range rapid.IntRange(2, 8).Draw(r, "candidates") {
			candidates = append(candidates, candidate{
				priority:  rapid.IntRange(0, 2).Draw(r, "priority"),
				name:      rapid.StringMatching(`[a-c]{1,3}`).Draw(r, "name") + string(rune('0'+i)),
				joinOrder: uint64(i),
				ring:      &ringDistance{},
			})
		}

		partition := rapid.IntRange(-1, 5).Draw(r, "partition")
		chosen := chooseActive("topic", partition, candidates)
		for _, s := range candidates {
			if s.priority < candidates[chosen].priority {
				r.Fatalf("%v chosen of %v", candidates[chosen], candidates)
			}
		}

		order := rapid.Permutation(candidates).Draw(r, "order")
		if again := chooseActive("topic", partition, order); order[again] != candidates[chosen] {
			r.Fatalf("%v, in another order %v", candidates[chosen], order[again])
		}

		leaver := rapid.IntRange(0, len(order)-1).Draw(r, "leaver")
		if partition >= 0 || order[leaver] == candidates[chosen] {
			return
		}

		remaining := append(order[:leaver:leaver], order[leaver+1:]...)
		if again := chooseActive("topic", -1, remaining); remaining[again] != candidates[chosen] {
			r.Fatalf("%v, after another left %v", candidates[chosen], remaining[again])
		}
	})
}

func TestRingDistanceIsCached(t *testing.T) {
	var candidates, fresh []candidate
	for i := range 100 {
		s := candidate{name: strings.Repeat("n", 2000) + strconv.Itoa(i), joinOrder: uint64(i)}
		fresh = append(fresh, s)
		s.ring = &ringDistance{}
		candidates = append(candidates, s)
	}

	if got, want := chooseActive("t", -1, candidates), chooseActive("t", -1, fresh); got != want {
		t.Errorf("%d is chosen, want %d", got, want)
	}

	if n := testing.AllocsPerRun(10, func() { chooseActive("t", -1, candidates) }); n > 20 {
		t.Errorf("choosing again takes %v allocations", n)
	}

	if got, want := chooseActive("t", -1, candidates), chooseActive("t", -1, fresh); got != want {
		t.Errorf("%d is chosen the second time, want %d", got, want)
	}
}
