package shard

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"wayside/edge"
)

// ID is one of the ways that messages of a topic take to the cloud side by side: a
// lane, and in it those that are for one partition of the target. Each is a forwarder with
// a subscription, a plan and a producer name of its own.
type ID struct{ Lane, Partition int }

// Suffix tells the names of strands apart. The first has none.
func (s ID) Suffix() string {
	if s == (ID{}) {
		return ""
	}
	return "/" + strconv.Itoa(s.Lane) + "." + strconv.Itoa(s.Partition)
}

// Range is a range of a topic's indexes, up to where the next begins, that goes one way.
type Range struct {
	From       uint64
	Lane       int
	Partitions int // by which it is divided, 0 for not
}

// Width is the number of strands.
func (s *Range) Width() int { return max(1, s.Partitions) }

// endless is the end of the last range. No message index reaches it.
const endless = 1 << 62

// Bounds of how a topic is spread.
const (
	MaxPartitions = 64 // of a target that one topic is divided among; further ones stay unused
	maxLanes      = 4
	MaxRanges     = 32

	noLane = maxLanes // the lane of a stretch that is settled
)

// Layout says which strand takes a message: stretches in order, the last without end. It is
// not changed once made.
type Layout []Range

// at is the stretch of an index, nil for one below all, which is settled.
func (w Layout) at(index uint64) *Range {
	for i := len(w) - 1; i >= 0; i-- {
		if index >= w[i].From {
			return &w[i]
		}
	}
	return nil
}

// Owns reports whether a message is a strand's: by its ordering key, its key, or its place.
func (w Layout) Owns(s ID, index uint64, ordering, key []byte) bool {
	st := w.at(index)
	if st == nil || st.Lane != s.Lane {
		return false
	}
	n := uint64(st.Width())
	switch {
	case n == 1:
		return s.Partition == 0
	case len(ordering) > 0:
		key = ordering
	case len(key) == 0:
		return index%n == uint64(s.Partition)
	}
	return uint64(KeyHash(key))%n == uint64(s.Partition)
}

// KeyHash is that by which the official clients choose a partition unless they are told
// otherwise, so that what others publish of a key comes to the same one.
func KeyHash(key []byte) uint32 {
	h := uint32(0)
	for _, b := range key {
		h = 31*h + uint32(b)
	}
	return h & 0x7fffffff
}

// end is where a stretch ends.
func (w Layout) end(i int) uint64 {
	if i+1 < len(w) {
		return w[i+1].From
	}
	return endless
}

// Last is the stretch of what comes.
func (w Layout) Last() Range { return w[len(w)-1] }

// Count counts about how many messages of a range are a strand's.
func (w Layout) Count(s ID, from, to uint64) (n uint64) {
	for i := range w {
		a, b := max(from, w[i].From), min(to, w.end(i))
		if w[i].Lane == s.Lane && s.Partition < w[i].Width() && a < b {
			n += (b - a) / uint64(w[i].Width())
		}
	}
	return n
}

// repartition are the ways when all that is not settled is divided anew: next tells of each lane
// below what everything is.
func (w Layout) repartition(partitions int, next func(lane int) uint64) (divided Layout) {
	for i, st := range w {
		if st.Lane == noLane {
			divided = append(divided, st)
			continue
		}
		cut := min(max(next(st.Lane), st.From), w.end(i))
		if cut > st.From {
			divided = append(divided, st)
		}
		if cut < w.end(i) {
			divided = append(divided, Range{cut, st.Lane, partitions})
		}
	}
	return divided
}

// Uses reports whether a stretch is a strand's.
func (w Layout) Uses(s ID) bool {
	for i := range w {
		if w[i].Lane == s.Lane && s.Partition < w[i].Width() {
			return true
		}
	}
	return false
}

// Assignment is how one topic goes on one route. What may have left is never given to another
// strand: ranges are synced before the first message of them leaves. A strand leaves, and its
// cursor goes, when no range that is synced names it: else the next start would begin it anew.
type Assignment struct {
	mu             sync.Mutex
	target         string // whose partitions were counted
	partitionCount int    // of them, 0 for a target without
	incarnation    string // of the topic, "" as long as it is not known
	layout         Layout
	staged         Layout // decided and not synced
	pendingRange   *Range // the new one in it: what it is to cover waits
	resolvedBelow  uint64 // of every index below somebody was told who takes it
	committed      map[ID]uint64
	repartitionTo  int  // the number of partitions by which it is divided when all strands have left, 0 for not
	locked         bool // somebody is about to change it
	needsPruning   bool // a stretch is settled and still somebody's
	stored         bool // there is a value in the store
}

func NewAssignment(target string) *Assignment {
	return &Assignment{target: target, layout: Layout{{}}, committed: map[ID]uint64{}}
}

// Shards are all that have a stretch, and the first in any case; none while it is divided
// anew.
func (s *Assignment) Shards() []ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.repartitionTo > 0 {
		return nil
	}
	all := []ID{{}}
	seen := map[ID]bool{{}: true}
	for i := range s.layout {
		for k := range s.layout[i].Width() {
			at := ID{s.layout[i].Lane, k}
			if !seen[at] && at.Lane != noLane {
				seen[at] = true
				all = append(all, at)
			}
		}
	}
	return all
}

// SetIncarnation is told of which birth the topic is: of another one nothing is known, unless it goes on
// from there.
func (s *Assignment) SetIncarnation(birth string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.incarnation != "" && s.incarnation != birth && !edge.SameLineage(birth, s.incarnation) {
		s.layout, s.staged, s.pendingRange, s.resolvedBelow, s.needsPruning = Layout{{}}, nil, nil, 0, false
		clear(s.committed)
	}
	s.incarnation = birth
}

// Resolve says who takes what up to an index, or false when that waits.
func (s *Assignment) Resolve(last uint64) (Layout, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pendingRange != nil && last >= s.pendingRange.From {
		return nil, false
	}
	s.resolvedBelow = max(s.resolvedBelow, last+1)
	return s.layout, true
}

// Commit notes that everything of a strand's is settled below an index.
func (s *Assignment) Commit(at ID, next uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.committed[at]
	if next <= was {
		return
	}
	s.committed[at] = next
	for i := range s.layout[:len(s.layout)-1] {
		if end := s.layout.end(i); s.layout[i].Lane == at.Lane && was < end && end <= next {
			s.needsPruning = s.needsPruning || s.rangeCommitted(i)
		}
	}
}

// rangeCommitted reports whether all strands of a stretch have passed it. The last one has no end.
func (s *Assignment) rangeCommitted(i int) bool {
	st := &s.layout[i]
	for k := range st.Width() {
		if s.committed[ID{st.Lane, k}] < s.layout.end(i) {
			return false
		}
	}
	return true
}

// Current is how it stands.
func (s *Assignment) Current() Layout {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.layout
}

// TryLock lets nobody else change it until release. It returns false if somebody does.
func (s *Assignment) TryLock() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked || s.repartitionTo > 0 {
		return false
	}
	s.locked = true
	return true
}

func (s *Assignment) Unlock() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locked = false
}

// Prunable reports whether a stretch is settled that is still somebody's.
func (s *Assignment) Prunable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.needsPruning
}

// Stage begins a stretch, if there is one to begin, behind everything that was asked for and
// what there is, and makes what is settled nobody's.
func (s *Assignment) Stage(to *Range, next uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.staged, s.needsPruning = s.pruned(), false
	if to == nil {
		return
	}
	to.From = max(s.resolvedBelow, next)
	s.pendingRange = to
	if n := len(s.staged); s.staged[n-1].From == to.From {
		s.staged = s.staged[:n-1]
	}
	s.staged = append(s.staged, *to)
}

// ApplyStaged is told that this is synced.
func (s *Assignment) ApplyStaged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.layout, s.stored = s.staged, true
	s.staged, s.pendingRange = nil, nil
}

// pruned are the ways where what is settled is nobody's, and left out at the beginning.
func (s *Assignment) pruned() (kept Layout) {
	for i, st := range s.layout {
		n := len(kept)
		switch {
		case st.Lane != noLane && !s.rangeCommitted(i):
			kept = append(kept, st)
		case n > 0 && kept[n-1].Lane != noLane:
			kept = append(kept, Range{From: st.From, Lane: noLane})
		}
	}
	return kept
}

// FreeLane is a lane that has nothing to do any more, but for those that are taken; −1 for none.
func (s *Assignment) FreeLane(taken map[int]bool) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	for lane := range maxLanes {
		free := !taken[lane] || lane == 0
		for i, st := range s.layout {
			free = free && (st.Lane != lane || s.rangeCommitted(i))
		}
		if free && len(s.layout) < MaxRanges {
			return lane
		}
	}
	return -1
}

// Encode is the stored form: version, birth, number of partitions and target on the first
// line, then a stretch on each, in decimal.
func (s *Assignment) Encode() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.layout
	if s.staged != nil {
		w = s.staged
	}
	return encodeAssignment(s.incarnation, s.partitionCount, s.target, w)
}

func encodeAssignment(birth string, count int, target string, w Layout) []byte {
	if strings.ContainsFunc(target, unicode.IsSpace) {
		target = strconv.Quote(target)
	}
	b := fmt.Appendf(nil, "1 %s %d %s\n", birth, count, target)
	for _, st := range w {
		b = fmt.Appendf(b, "%d %d %d\n", st.From, st.Lane, st.Partitions)
	}
	return b
}

// Decode reads it. What is not of that form is an error.
func Decode(b []byte) (*Assignment, error) {
	head, rest, _ := strings.Cut(string(b), "\n")
	words := strings.SplitN(head, " ", 4)
	if len(words) != 4 || words[0] != "1" {
		return nil, fmt.Errorf("malformed: %q", head)
	}
	if target, err := strconv.Unquote(words[3]); err == nil && strings.ContainsFunc(target, unicode.IsSpace) {
		words[3] = target
	}
	s := NewAssignment(words[3])
	s.incarnation, s.stored, s.layout = words[1], true, nil
	var err error
	if s.partitionCount, err = parseBounded(words[2], math.MaxInt32); err != nil {
		return nil, err
	}
	for line := range strings.Lines(rest) {
		var st Range
		words := strings.Fields(line)
		if len(words) != 3 || len(s.layout) == MaxRanges {
			return nil, fmt.Errorf("malformed: %q", line)
		}
		if st.From, err = strconv.ParseUint(words[0], 10, 62); err != nil {
			return nil, err
		}
		if st.Lane, err = parseBounded(words[1], noLane); err != nil {
			return nil, err
		}
		if st.Partitions, err = parseBounded(words[2], MaxPartitions); err != nil {
			return nil, err
		}
		if n := len(s.layout); n > 0 && s.layout[n-1].From >= st.From {
			return nil, fmt.Errorf("malformed: %q out of order", line)
		}
		s.layout = append(s.layout, st)
	}
	if len(s.layout) == 0 {
		return nil, fmt.Errorf("malformed: no ranges")
	}
	return s, nil
}

func parseBounded(word string, most int) (int, error) {
	n, err := strconv.Atoi(word)
	if err == nil && (n < 0 || n > most) {
		err = fmt.Errorf("%d: 0 to %d are possible", n, most)
	}
	return n, err
}

// SetTarget is told of the target: of another one the partitions are not known.
func (s *Assignment) SetTarget(target string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.target != target {
		s.target, s.partitionCount = target, 0
	}
}

// Partitions is how many the target has, as far as is known.
func (s *Assignment) Partitions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.partitionCount
}

// Width is the number of strands that share new messages.
func (s *Assignment) Width() int {
	last := s.Current().Last()
	return last.Width()
}

// FinishRepartition takes the new ways over; nil keeps those there were.
func (s *Assignment) FinishRepartition(w Layout) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w != nil {
		s.layout, s.stored = w, true
	}
	s.repartitionTo = 0
}

// Unsharded reports whether one strand takes all.
func (s *Assignment) Unsharded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.layout) == 1 && s.layout[0].Lane == 0 && s.layout[0].Width() == 1 && s.repartitionTo == 0
}

func (s *Assignment) Repartitioning() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.repartitionTo > 0
}

// CountAtLeastOne is how many messages of a range are a strand's: of one that is divided about so many,
// and one at least.
func (w Layout) CountAtLeastOne(s ID, from, to uint64) (n uint64) {
	for i := range w {
		a, b := max(from, w[i].From), min(to, w.end(i))
		if w[i].Lane == s.Lane && s.Partition < w[i].Width() && a < b {
			n += max(1, (b-a)/uint64(w[i].Width()))
		}
	}
	return n
}

// SetPartitions records how many partitions the target has.
func (s *Assignment) SetPartitions(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.partitionCount = n
}

// BeginRepartition requests that an undivided topic be divided among width partitions once all
// its shards have stopped. It reports whether this call made the request.
func (s *Assignment) BeginRepartition(width int) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.layout.Last().Partitions == 0 && width > 1 && !s.locked {
		first = s.repartitionTo == 0
		s.repartitionTo = width
	}
	return first
}

// Repartitioned returns the layout that BeginRepartition asked for, and its stored form.
func (s *Assignment) Repartitioned() (Layout, []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.layout.repartition(s.repartitionTo, func(lane int) uint64 { return s.committed[ID{Lane: lane}] })
	return w, encodeAssignment(s.incarnation, s.partitionCount, s.target, w)
}

// Remaining estimates how many of a shard's messages below end are not committed.
func (s *Assignment) Remaining(at ID, end uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.layout.Count(at, s.committed[at], end)
}

// MarkDeleted reports whether the store has a value for s, which the caller must delete.
func (s *Assignment) MarkDeleted() (stored bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	stored, s.stored = s.stored, false
	return stored
}
