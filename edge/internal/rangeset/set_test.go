package rangeset

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
)

// checkSet compares a set with a map and checks its internal invariants.
func checkSet(t interface{ Fatalf(string, ...any) }, r *Set, want map[edge.Position]bool) {
	var got []edge.Position
	var before *edge.EntryRange
	for _, rng := range r.All() {
		if rng.Len() == 0 {
			t.Fatalf("empty range %v", rng)
		}

		if before != nil && !before.End().Next().Less(rng.Start()) {
			t.Fatalf("range %v overlaps or touches %v", rng, *before)
		}

		before = &rng
		for e := rng.First; e <= rng.Last; e++ {
			got = append(got, edge.Position{Ledger: rng.Ledger, Entry: e})
		}
	}

	if wanted := slices.SortedFunc(maps.Keys(want), edge.Position.Compare); !slices.Equal(got, wanted) {
		t.Fatalf("positions %v, want %v", got, wanted)
	}

	if r.Len() != int64(len(want)) || r.NumRanges() != len(r.All()) {
		t.Fatalf("Len() = %d and NumRanges() = %d, want %d and %d", r.Len(), r.NumRanges(), len(want), len(r.All()))
	}

	for i, b := range r.list.blocks {
		if len(b) == 0 || len(b) > blockLen {
			t.Fatalf("block %d of %d elements", i, len(b))
		}
	}

	if len(want) == 0 && r.list.blocks != nil {
		t.Fatalf("an empty set holds memory")
	}
}

func drawRange(r *rapid.T, entries int64) edge.EntryRange {
	first := rapid.Int64Range(0, entries).Draw(r, "first")

	return edge.EntryRange{
		Ledger: rapid.Int64Range(1, 3).Draw(r, "ledger"),
		First:  first,
		Last:   first + rapid.Int64Range(-1, entries/2).Draw(r, "more"),
	}
}

func TestSetAgainstMap(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var set Set
		want := map[edge.Position]bool{}
		position := func(r *rapid.T) edge.Position { return drawRange(r, 20).Start() }
		removed := func(gone func(edge.Position) bool) {
			maps.DeleteFunc(want, func(p edge.Position, _ bool) bool { return gone(p) })
		}
		r.Repeat(map[string]func(*rapid.T){
			"add": func(r *rapid.T) {
				if p := position(r); set.Add(p) == want[p] {
					r.Fatalf("Add(%v) = %v", p, want[p])
				} else {
					want[p] = true
				}
			},
			"add range": func(r *rapid.T) {
				rng := drawRange(r, 20)
				set.AddRange(rng)

				for e := rng.First; e <= rng.Last; e++ {
					want[edge.Position{Ledger: rng.Ledger, Entry: e}] = true
				}
			},
			"remove": func(r *rapid.T) {
				p := position(r)
				if set.Remove(p) != want[p] {
					r.Fatalf("Remove(%v) = %v", p, !want[p])
				}

				delete(want, p)
			},
			"remove up to": func(r *rapid.T) {
				p := position(r)
				set.RemoveUpTo(p)
				removed(func(q edge.Position) bool { return !p.Less(q) })
			},
			"remove range": func(r *rapid.T) {
				gone := edge.Range{First: position(r), Last: position(r)}
				set.RemoveRange(gone)
				removed(gone.Contains)
			},
			"clear": func(*rapid.T) {
				set.Clear()
				clear(want)
			},
			"": func(r *rapid.T) {
				checkSet(r, &set, want)
				checkQueries(r, &set, want, position(r))
			},
		})
	})
}

func checkQueries(r *rapid.T, set *Set, want map[edge.Position]bool, p edge.Position) {
	sorted := slices.SortedFunc(maps.Keys(want), edge.Position.Compare)
	if set.Contains(p) != want[p] {
		r.Fatalf("Contains(%v) = %v", p, !want[p])
	}

	from := slices.Collect(set.From(p))
	all := set.All()
	if want := all[len(all)-len(from):]; !slices.Equal(from, want) {
		r.Fatalf("From(%v) = %v of %v", p, from, all)
	}

	startsLate := len(from) < len(all) && !all[len(all)-len(from)-1].End().Less(p)
	startsEarly := len(from) > 0 && from[0].End().Less(p)
	if startsLate || startsEarly {
		r.Fatalf("From(%v) = %v of %v", p, from, all)
	}

	limit := rapid.IntRange(0, 12).Draw(r, "limit")
	var picked []edge.Position
	for _, g := range set.Head(limit) {
		for q := g.First; g.Contains(q); q = q.Next() {
			picked = append(picked, q)
		}
	}

	if want := sorted[:min(limit, len(sorted))]; !slices.Equal(picked, want) {
		r.Fatalf("Head(%d) = %v, want %v", limit, picked, want)
	}
}

// Thousands of ranges make the blocks split, merge and shrink.
func TestSetWithManyBlocks(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	var set Set
	want := map[edge.Position]bool{}
	position := func() edge.Position { return edge.Position{Ledger: 1 + rnd.Int64N(2), Entry: rnd.Int64N(6000)} }
	steps := []func(){
		func() { p := position(); set.Add(p); want[p] = true },
		func() { p := position(); set.Remove(p); delete(want, p) },
	}

	for round := range 8 {
		for range 8000 {
			more := rnd.IntN(10) < 7 // grow in even rounds, shrink in odd ones
			steps[(round+map[bool]int{true: 0, false: 1}[more])%2]()
		}

		checkSet(t, &set, want)
		if round == 6 && len(set.list.blocks) < 4 {
			t.Fatalf("%d ranges in %d blocks, want at least 4 blocks", set.NumRanges(), len(set.list.blocks))
		}

		p := edge.Position{Ledger: 1, Entry: int64(round) * 100}
		set.RemoveUpTo(p)
		maps.DeleteFunc(want, func(q edge.Position, _ bool) bool { return !p.Less(q) })
		checkSet(t, &set, want)
	}

	for p := range want {
		set.Remove(p)
	}

	checkSet(t, &set, nil)
}

func TestSetFreesMemory(t *testing.T) {
	var set Set
	const n = 100_000
	for i := range int64(n) {
		set.Add(edge.Position{Ledger: 1, Entry: 2 * i})
	}

	for i := range int64(n) {
		if i%1000 != 0 {
			set.Remove(edge.Position{Ledger: 1, Entry: 2 * i})
		}
	}

	room := 0
	for _, b := range set.list.blocks {
		room += cap(b)
	}

	if set.NumRanges() != n/1000 || room > 20*set.NumRanges() {
		t.Fatalf("%d ranges use a capacity of %d", set.NumRanges(), room)
	}
}

func BenchmarkSetAppend(b *testing.B) {
	var set Set
	for i := range int64(b.N) {
		set.Add(edge.Position{Ledger: 1, Entry: 2 * i}) // each is a separate range
		if set.NumRanges() == 200_000 {
			set.Clear()
		}
	}
}

// Each operation removes a random position from a range of 200,000, which fragments it into up to
// 67,000 ranges.
func BenchmarkSetRemoveRandom(b *testing.B) {
	const n = 200_000
	order := rand.New(rand.NewPCG(1, 2)).Perm(n)
	var set Set
	for i := range b.N {
		if i%n == 0 {
			set.Clear()
			set.AddRange(edge.EntryRange{Ledger: 1, First: 0, Last: n - 1})
		}

		set.Remove(edge.Position{Ledger: 1, Entry: int64(order[i%n])})
	}
}

func BenchmarkSetAddRandom(b *testing.B) {
	const n = 200_000
	order := rand.New(rand.NewPCG(1, 2)).Perm(n)
	var set Set
	for i := range b.N {
		if i%n == 0 {
			set.Clear()
		}

		set.Add(edge.Position{Ledger: 1, Entry: int64(order[i%n])})
	}
}

func BenchmarkSetContains(b *testing.B) {
	var set Set
	const maxHoles = 10_000
	for i := range int64(maxHoles) {
		set.Add(edge.Position{Ledger: 1, Entry: 2 * i})
	}

	i := int64(0)
	for b.Loop() {
		set.Contains(edge.Position{Ledger: 1, Entry: i * 7919 % (2 * maxHoles)})
		i++
	}
}
