package seqlist

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestListBehavesLikeASlice(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		var l List
		var want []Entry
		seq := int64(-50)
		at := int64(0)
		for range 300 {
			point := seq - random.Int64N(2000)
			i := len(slices.DeleteFunc(slices.Clone(want), func(e Entry) bool { return e.Seq >= point }))
			switch random.IntN(8) {
			case 0:
				l.Cut(point)
				want = want[i:]
			case 1:
				moved := want[i:min(i+random.IntN(400), len(want))]
				for j := range moved {
					at++
					moved[j].At = at
				}

				if len(moved) > 0 {
					l.Move(moved)
				}
			case 2:
				var err error
				if l, _, err = Decode(l.Append(nil, seq-3)); err != nil {
					t.Fatal(err)
				}

				want = slices.DeleteFunc(want, func(e Entry) bool { return e.Seq >= seq-3 })
			default:
				widest := 1 + random.Int64N(3)*random.Int64N(100)
				for range random.IntN(100) {
					gap := 1 + random.Int64N(widest)
					seq = seq + gap
					at = at + gap
					want = append(want, Entry{seq, at, 1000})
					l.Add(want[len(want)-1])
				}
			}

			if got := slices.Collect(l.From(math.MinInt64)); !slices.Equal(got, want) {
				t.Fatalf("seed %d: got %v, want %v", seed, got, want)
			}

			n := int64(len(slices.DeleteFunc(slices.Clone(want), func(e Entry) bool {
				return e.Seq < point || e.Seq >= point+700
			})))
			if got := l.Measure(point, point+700); got != (Total{n, n * 1000}) {
				t.Fatalf("seed %d: measured %v, want %d entries", seed, got, n)
			}
		}
	}
}

func TestInterleavedEntriesTakeLessThanTwoBytes(t *testing.T) {
	var l List
	for i := range int64(100_000) {
		l.Add(Entry{2 * i, 2 * i, 200})
	}

	if l.Memory() > 200_000 {
		t.Errorf("100,000 entries take %d bytes", l.Memory())
	}
}
