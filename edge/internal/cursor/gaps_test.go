package cursor

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"wayside/edge"
)

// The model is a set of message indexes. The invariants are:
//
//   - Every dropped message that was not forwarded is in a gap, with its first reason.
//   - No other message is, unless the list has been full.
//   - The gaps are ascending and disjoint, and survive encoding.
func TestGapListAgainstModel(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 3))
		var l GapList
		why := map[uint64]edge.DropReason{}
		inFlight := map[uint64]bool{}
		mark := uint64(0)
		delivered := uint64(0)
		full := false
		for range 60 {
			switch rng.IntN(6) {
			case 0, 1: // the consumer receives messages
				mark = max(mark, delivered)
				delivered = mark + uint64(rng.IntN(10))
			case 2: // the consumer forwards them
				next := delivered
				for i := range next {
					if inFlight[i] {
						delete(inFlight, i)
						delete(why, i)
					}
				}

				l.MarkForwarded(next)
				mark = max(mark, next)
			case 3: // the consumer disconnects
				l.AbandonInFlight()
				clear(inFlight)
				delivered = mark
			case 4: // an undelivered message is unreadable
				i := max(mark, delivered) + uint64(rng.IntN(5))
				if _, known := why[i]; !known {
					l.Add(edge.Gap{First: i, Last: i, Reason: edge.DropDamage})
					why[i] = edge.DropDamage
				}
			case 5:
				g := edge.Gap{First: mark, Last: mark + uint64(rng.IntN(12)), Reason: edge.DropFull}
				inFlightEnd := min(max(delivered, g.First), g.Last+1)
				for i := g.First; i <= g.Last; i++ {
					if _, known := why[i]; !known {
						why[i] = g.Reason
						inFlight[i] = i < inFlightEnd
					}
				}

				l.AddInFlight(g, delivered, 0)
				mark = g.Last + 1
				delivered = max(delivered, mark)
			}

			if full = full || len(l) == maxGaps; len(l) > maxGaps {
				t.Fatalf("seed %d: %d gaps", seed, len(l))
			}
		}

		_, again := decodeGaps(l.encodeInto(nil))
		l.AbandonInFlight()
		l.Report()
		if len(l) > 0 && !reflect.DeepEqual(l, again) {
			t.Fatalf("seed %d: %+v was decoded as %+v", seed, l, again)
		}

		got := map[uint64]edge.DropReason{}
		for i, g := range l {
			if (i > 0 && g.First <= l[i-1].Last) || g.First > g.Last {
				t.Fatalf("seed %d: gaps are not ascending and disjoint: %+v", seed, l)
			}

			for at := g.First; at <= g.Last; at++ {
				got[at] = g.Reason
			}
		}

		for i, reason := range why {
			if have, ok := got[i]; !ok || (have != reason && !full) {
				t.Fatalf("seed %d: message %d was dropped (%v), but has no such gap in %+v", seed, i, reason, l)
			}
		}

		if !full && len(got) != len(why) {
			t.Fatalf("seed %d: gaps cover %d messages, want %d: %+v", seed, len(got), len(why), l)
		}
	}
}

func TestGapListRewindAndRemove(t *testing.T) {
	l := GapList{{Gap: edge.Gap{First: 10, Last: 19, Bytes: 100}}, {Gap: edge.Gap{First: 30, Last: 39, Bytes: 100}}}
	for next, want := range map[uint64]GapList{
		5: {}, 10: {}, 15: {{Gap: edge.Gap{First: 10, Last: 14, Bytes: 50}}}, 20: {l[0]}, 30: {l[0]}, 40: l,
	} {
		got := slices.Clone(l)
		if got.Rewind(next); !slices.Equal(got, want) {
			t.Errorf("after Rewind(%d): %+v", next, got)
		}
	}

	got := slices.Clone(l)
	if got.Remove(l[0].Gap); !slices.Equal(got, l[1:]) {
		t.Errorf("after removing the first gap: %+v", got)
	}
}

func TestMergedGapsCountOnlyTheDroppedMessages(t *testing.T) {
	var l GapList
	drop := func(index uint64) { l.Add(edge.Gap{First: index, Last: index}) }

	for i := range uint64(100) {
		drop(10 + 3*i)
	}

	drop(0)   // before the first gap
	drop(200) // between two merged ones

	var sums [edge.NumDropReasons]int64
	_, l = decodeGaps(l.encodeInto(nil))
	l.Count(&sums)
	if got := sums[edge.DropFull]; got != 102 {
		t.Errorf("%d messages count as dropped, want 102", got)
	}
}

// fullGapList returns a list of maxGaps gaps of one message each. The last has the index 150.
func fullGapList() (l GapList) {
	for i := range uint64(maxGaps) {
		l.Add(edge.Gap{First: 10 * i, Last: 10 * i})
	}

	return l
}

func TestMergedGapMarksItsMessagesInFlightAsUnsure(t *testing.T) {
	l := fullGapList()
	l.AddInFlight(edge.Gap{First: 200, Last: 299}, 212, 0)
	l.MarkForwarded(212)

	want := edge.Gap{First: 150, Last: 299, Kept: 49, UnsureEnd: 212}
	if got := l.Report(); len(got) != maxGaps || got[maxGaps-1] != want {
		t.Errorf("got %+v, want the last to be %+v", got, want)
	}
}

func TestRestOfAReportedGapCountsOnlyItsDroppedMessages(t *testing.T) {
	l := fullGapList()
	reported := l.Report()[maxGaps-1]
	l.Add(edge.Gap{First: 200, Last: 209})
	l.Remove(reported)

	if got := l[maxGaps-1]; got.Last != 209 || got.Messages() != 10 {
		t.Errorf("got %+v, want 10 messages up to 209", got)
	}
}

func TestFullGapListKeepsTheGapThatIsBeingReported(t *testing.T) {
	l := fullGapList()
	sent := l.Report()[0]
	l.Add(edge.Gap{First: 1, Last: 4})

	if l[0].Gap != sent || l.Messages() != maxGaps+4 {
		t.Errorf("got %+v, want it to begin with %+v and to have %d messages", l, sent, maxGaps+4)
	}
}
