package shard

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
)

func randomLayout(rng *rand.Rand) Layout {
	l, from := Layout{}, uint64(0)
	for range 1 + rng.IntN(MaxRanges-1) {
		r := Range{From: from, Lane: rng.IntN(maxLanes), Partitions: rng.IntN(5)}
		if r.Partitions == 1 && rng.IntN(2) == 0 {
			r.Pinned, r.First = true, rng.IntN(4)
		}
		l = append(l, r)
		from += 1 + rng.Uint64N(50)
	}
	return l
}

func TestEachMessageHasOneShard(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		l := randomLayout(rng)
		index := rng.Uint64N(2000)
		key := []byte(strings.Repeat("k", rng.IntN(3)))
		ordering := []byte(strings.Repeat("o", rng.IntN(2)))
		owners := 0
		for lane := range maxLanes {
			for k := range MaxPartitions {
				if l.Owns(ID{lane, k}, index, ordering, key) {
					owners++
				}
			}
		}
		if owners != 1 {
			t.Fatalf("%d shards own index %d of %v, want 1", owners, index, l)
		}
	}
	if (Layout{{From: 10}}).Owns(ID{}, 9, nil, nil) {
		t.Error("an index below all ranges has an owner")
	}
}

// KeyHash matches the default of the Java, Python and C++ producers.
func TestKeyHashMatchesOfficialClients(t *testing.T) {
	for key, want := range map[string]uint32{"": 0, "a": 97, "sensor-17": 470812953, "polygenelubricants": 0, "\x80": 128} {
		if got := KeyHash([]byte(key)); got != want {
			t.Errorf("%q: %d, want %d", key, got, want)
		}
	}
}

// Repartitioning keeps the lanes and leaves committed messages unchanged.
func TestRepartition(t *testing.T) {
	l := Layout{{0, 0, 0, false, 0}, {100, 1, 0, false, 0}, {200, 2, 0, false, 0}}
	got := l.repartition(Range{Partitions: 3}, map[ID]uint64{{}: 120, {Lane: 1}: 130})
	if want := (Layout{{0, 0, 0, false, 0}, {100, 1, 0, false, 0}, {130, 1, 3, false, 0}, {200, 2, 3, false, 0}}); !reflect.DeepEqual(got, want) {
		t.Errorf("%v", got)
	}
}

func TestAssignmentRoundTrip(t *testing.T) {
	rng := rand.New(rand.NewPCG(2, 2))
	for range 200 {
		a := NewAssignment("persistent://a/b/c")
		a.layout, a.partitionCount, a.incarnation = randomLayout(rng), rng.IntN(MaxPartitions+1), "birth"
		got, err := Decode(a.Encode())
		if err != nil || !reflect.DeepEqual(got.layout, a.layout) || got.partitionCount != a.partitionCount || got.incarnation != a.incarnation || got.target != a.target {
			t.Fatalf("%+v, %v", got, err)
		}
	}
}

func FuzzAssignment(f *testing.F) {
	f.Add([]byte("1 birth 3 persistent://a/b/c\n0 0 0\n12 1 3\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		a, err := Decode(b)
		if err != nil {
			return
		}
		again, err := Decode(a.Encode())
		if err != nil || !reflect.DeepEqual(again.layout, a.layout) || !bytes.Equal(again.Encode(), a.Encode()) {
			t.Fatalf("%v: %v, %v", a.layout, again, err)
		}
	})
}

// A new range starts after all resolved indexes, and staging it prunes the committed ranges.
func TestStagedRangeFollowsResolvedIndexes(t *testing.T) {
	a := NewAssignment("t")
	a.Resolve(41)
	a.Stage(&Range{Lane: 1}, 40)
	if _, ok := a.Resolve(42); ok {
		t.Fatal("Resolve succeeded for a range that is not durable")
	}
	if l, ok := a.Resolve(41); !ok || !l.Owns(ID{}, 41, nil, nil) {
		t.Fatal("an index that was already resolved is blocked or has changed its shard")
	}
	a.ApplyStaged()
	l, ok := a.Resolve(42)
	if !ok || l.Owns(ID{}, 42, nil, nil) || !l.Owns(ID{Lane: 1}, 42, nil, nil) || !l.Owns(ID{}, 41, nil, nil) {
		t.Fatal(l)
	}
	a.Commit(ID{}, 42)
	a.Stage(&Range{Lane: 2}, 50)
	a.ApplyStaged()
	if got := a.Current(); !reflect.DeepEqual(got, Layout{{42, 1, 0, false, 0}, {50, 2, 0, false, 0}}) {
		t.Error(got)
	}
	if lane := a.FreeLane(map[int]bool{0: true, 1: true, 2: true}); lane != 0 {
		t.Error("lane", lane)
	}
}

func TestPartitionLayoutKeepsAnyTargetName(t *testing.T) {
	for _, local := range []string{"two words", "two\nlines", `"quoted"`} {
		a := NewAssignment("persistent://a/b/" + local)
		a.incarnation = "birth"
		if got, err := Decode(a.Encode()); err != nil || got.target != a.target {
			t.Errorf("%q: decoded %+v, %v", local, got, err)
		}
	}
}
