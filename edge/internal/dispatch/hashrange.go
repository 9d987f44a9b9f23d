package dispatch

import (
	"cmp"
	"fmt"
	"slices"
	"sort"

	"wayside/edge"
)

// hashRangeSize is the number of hash slots of Key_Shared (protocol 3.8).
const hashRangeSize = 65536

// hashRangeSelector tells which consumer owns which of Key_Shared's slots. Consumers either
// all split or all stick; a consumer that is in already must not come again. The
// zero value has no owners. The subscription's lock guards it.
type hashRangeSelector[C comparable] struct {
	sticky bool
	owned  []ownedRange[C] // ascending, apart from each other; after a split without gaps
}

type ownedRange[C comparable] struct {
	edge.HashRange
	owner C
}

// rangeError is a refused wish for slots, in the reference's own sentence.
type rangeError string

// Error is that sentence.
func (e rangeError) Error() string { return string(e) }

// Unwrap gives the sentinel.
func (e rangeError) Unwrap() error { return edge.ErrHashRangeConflict }

// rangeConflict says who owns slots that another consumer wants for itself.
type rangeConflict[C comparable] struct{ holder C }

// Error is the reference's sentence, with the consumer as it prints itself.
func (e *rangeConflict[C]) Error() string {
	return fmt.Sprintf("Range conflict with consumer %v", e.holder)
}

// Unwrap gives the sentinel.
func (e *rangeConflict[C]) Unwrap() error { return edge.ErrHashRangeConflict }

// addAutoSplit gives c the lower half of the biggest range, of equal ones the lowest
// (AUTO_SPLIT by range halving). It fails with ErrHashRangeConflict if none can be halved.
func (o *hashRangeSelector[C]) addAutoSplit(c C) error {
	o.sticky = false
	if len(o.owned) == 0 {
		o.owned = []ownedRange[C]{{edge.HashRange{First: 0, Last: hashRangeSize}, c}}
		return nil
	}
	biggest, size, lower := 0, 0, 0
	for i, r := range o.owned {
		// Slot 0, which no key has, does not count: ranges are (lower, upper].
		if n := r.Last - lower; n > size {
			biggest, size = i, n
		}
		lower = r.Last
	}
	if size <= 1 {
		return rangeError("No range is left to be split.")
	}
	r := &o.owned[biggest]
	half := ownedRange[C]{edge.HashRange{First: r.First, Last: r.Last - size/2}, c}
	r.First = half.Last + 1
	o.owned = slices.Insert(o.owned, biggest, half)
	return nil
}

// addSticky gives c exactly the ranges that it asks for (STICKY), or nothing. The error
// wraps ErrHashRangeConflict; it is a rangeConflict if another consumer owns some of them.
func (o *hashRangeSelector[C]) addSticky(c C, ranges []edge.HashRange) error {
	if len(ranges) == 0 {
		return rangeError("Ranges for KeyShared policy must not be empty.")
	}
	for _, r := range ranges {
		if r.First > r.Last {
			return rangeError(fmt.Sprintf("Fixed hash range start > end for range: [%d,%d]", r.First, r.Last))
		}
		if i := o.search(r.First); i < len(o.owned) && o.owned[i].First <= r.Last {
			return &rangeConflict[C]{o.owned[i].owner}
		}
	}
	o.sticky = true
	for _, r := range union(ranges) {
		o.owned = append(o.owned, ownedRange[C]{r, c})
	}
	slices.SortFunc(o.owned, func(a, b ownedRange[C]) int { return cmp.Compare(a.First, b.First) })
	return nil
}

// union returns what the ranges cover of the slots, ascending and apart from each
// other; so a consumer's ranges are bounded, however many it names.
func union(ranges []edge.HashRange) []edge.HashRange {
	sorted := slices.Clone(ranges)
	slices.SortFunc(sorted, func(a, b edge.HashRange) int { return cmp.Compare(a.First, b.First) })
	out := sorted[:0]
	for _, r := range sorted {
		r.First, r.Last = max(r.First, 0), min(r.Last, hashRangeSize)
		switch n := len(out); {
		case r.First > r.Last:
		case n > 0 && r.First <= out[n-1].Last:
			out[n-1].Last = max(out[n-1].Last, r.Last)
		default:
			out = append(out, r)
		}
	}
	return out
}

// remove takes c out. After a split the next higher neighbour takes its range over,
// or of the highest range the next lower one; ranges that were asked for stay free.
func (o *hashRangeSelector[C]) remove(c C) {
	kept := o.owned[:0]
	first := 0
	for _, r := range o.owned {
		if r.owner == c {
			continue
		}
		if !o.sticky {
			r.First, first = first, r.Last+1
		}
		kept = append(kept, r)
	}
	clear(o.owned[len(kept):])
	o.owned = kept
	if n := len(kept); n > 0 && !o.sticky {
		kept[n-1].Last = hashRangeSize
	}
}

// owner returns the consumer that owns a slot, or false if nobody does.
func (o *hashRangeSelector[C]) owner(keyHash uint16) (C, bool) {
	i := o.search(int(keyHash))
	if i == len(o.owned) || o.owned[i].First > int(keyHash) {
		var none C
		return none, false
	}
	return o.owned[i].owner, true
}

// search returns the index of the first range that ends at the slot or behind.
func (o *hashRangeSelector[C]) search(keyHash int) int {
	return sort.Search(len(o.owned), func(i int) bool { return o.owned[i].Last >= keyHash })
}

// ranges returns what c owns, ascending.
func (o *hashRangeSelector[C]) ranges(c C) []edge.HashRange {
	var out []edge.HashRange
	for _, r := range o.owned {
		if r.owner == c {
			out = append(out, r.HashRange)
		}
	}
	return out
}
