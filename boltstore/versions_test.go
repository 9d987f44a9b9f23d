package boltstore

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// stateVersion is what something small is to become: a cursor, a topic's properties, a
// value. Its number says what it holds; later ones have higher numbers, over all lives
// of the child.
type stateVersion struct {
	n    uint64
	at   edge.Position // of a cursor
	gone bool
}

// stateVersions are those of one thing that may be found after a crash: the last that was
// confirmed, and all that were asked for since.
type stateVersions struct{ asked []stateVersion }

func (v *stateVersions) ask(x stateVersion) { v.asked = append(v.asked, x) }

// confirm says that n, or a later one, is durable.
func (v *stateVersions) confirm(n uint64) {
	i := slices.IndexFunc(v.asked, func(x stateVersion) bool { return x.n == n })
	v.asked = v.asked[max(i, 0):]
}

// found takes what was found as the one that counts from now on.
func (v *stateVersions) found(n uint64, gone bool) (stateVersion, error) {
	for _, x := range v.asked {
		if x.gone == gone && (gone || x.n == n) {
			v.asked = []stateVersion{x}
			return x, nil
		}
	}
	return stateVersion{}, fmt.Errorf("version %d (gone: %t) is none of those since the last confirmed: %v", n, gone, v.asked)
}

func (v *stateVersions) clone() *stateVersions { return &stateVersions{slices.Clone(v.asked)} }

func cloneVersions(all map[string]*stateVersions) map[string]*stateVersions {
	all = maps.Clone(all)
	for k, v := range all {
		all[k] = v.clone()
	}
	return all
}

// crashCursors are the cursors that the child works on, the first made with the topic.
var crashCursors = []string{"c", "d"}

// crashState is a version of a cursor. Few are so large that they lie in pages.
func crashState(of string, x stateVersion) edge.CursorState {
	s := edge.CursorState{MarkDelete: x.at}
	if x.n == 0 {
		return s // as it was made
	}
	s.Properties = map[string]string{"of": of, "v": strconv.FormatUint(x.n, 10)}
	r := rand.New(rand.NewPCG(x.n, 1))
	runs := r.IntN(6)
	if r.IntN(40) == 0 {
		runs = 1500
	}
	at := x.at.Entry
	for range runs {
		at += 2 + r.Int64N(9)
		s.IndividuallyAcked = append(s.IndividuallyAcked, edge.EntryRange{Ledger: x.at.Ledger, First: at, Last: at + r.Int64N(3)})
		at = s.IndividuallyAcked[len(s.IndividuallyAcked)-1].Last
	}
	for range r.IntN(4) {
		at += 2
		s.Delivered = append(s.Delivered, edge.EntryRange{Ledger: x.at.Ledger, First: at, Last: at})
		p := edge.Position{Ledger: x.at.Ledger, Entry: at}
		s.AckSets = append(s.AckSets, edge.BatchAckSet{Position: p, Words: []uint64{r.Uint64() | 1}})
		s.RedeliveryCounts = append(s.RedeliveryCounts, edge.RedeliveryCount{Position: p, Count: 1 + r.Uint32N(5)})
	}
	return s
}

// sameState compares states.
func sameState(a, b edge.CursorState) bool {
	return a.MarkDelete == b.MarkDelete && maps.Equal(a.Properties, b.Properties) &&
		slices.Equal(a.IndividuallyAcked, b.IndividuallyAcked) && slices.Equal(a.RedeliveryCounts, b.RedeliveryCounts) &&
		slices.Equal(a.Delivered, b.Delivered) &&
		slices.EqualFunc(a.AckSets, b.AckSets, func(x, y edge.BatchAckSet) bool {
			return x.Position == y.Position && slices.Equal(x.Words, y.Words)
		})
}

// crashVersion reads the number of a cursor's version.
func crashVersion(s *edge.CursorState) uint64 {
	n, _ := strconv.ParseUint(s.Properties["v"], 10, 64)
	return n
}

// crashValue is a version of a value, or of a topic's properties. Some lie in a bucket of
// their own.
func crashValue(of string, n uint64) []byte {
	return fmt.Appendf(nil, "%s %d %*s", of, n, int(n%5)*format.MaxInlineValue/2, "")
}

// crashValueVersion reads the number of a value's version, 0 if it is none of of's.
func crashValueVersion(of string, value []byte) uint64 {
	rest, ok := strings.CutPrefix(string(value), of+" ")
	digits, _, _ := strings.Cut(rest, " ")
	n, err := strconv.ParseUint(digits, 10, 64)
	if !ok || err != nil || string(crashValue(of, n)) != string(value) {
		return 0
	}
	return n
}
