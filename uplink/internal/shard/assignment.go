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

// ID identifies one of a topic's parallel senders by its lane and its partition of the cloud topic.
type ID struct{ Lane, Partition int }

// Suffix returns the suffix of the shard's subscription and producer names. It is empty for the
// first shard.
func (s ID) Suffix() string {
	if s == (ID{}) {
		return ""
	}
	return "/" + strconv.Itoa(s.Lane) + "." + strconv.Itoa(s.Partition)
}

// Range assigns the message indexes from From up to the next range to a lane.
type Range struct {
	From       uint64
	Lane       int
	Partitions int // among which its messages are divided; 0 if they are not
}

// Width returns the number of shards that share the range.
func (s *Range) Width() int { return max(1, s.Partitions) }

// endless is the end of the last range. No message index reaches it.
const endless = 1 << 62

// Limits of a layout.
const (
	MaxPartitions = 64 // further partitions of the cloud topic stay unused
	maxLanes      = 4
	MaxRanges     = 32

	noLane = maxLanes // marks a fully committed range
)

// Layout maps messages to shards. Its ranges are in index order, and the last one is unbounded. It
// is immutable.
type Layout []Range

// at returns the range that contains index. It returns nil for an index below all ranges, which is
// committed.
func (w Layout) at(index uint64) *Range {
	for i := len(w) - 1; i >= 0; i-- {
		if index >= w[i].From {
			return &w[i]
		}
	}
	return nil
}

// Owns reports whether a message belongs to shard s. The partition follows from the ordering key,
// or else the key, or else the index.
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

// KeyHash is the hash with which the official clients choose a partition by default, so a key maps
// to the same partition as for other producers.
func KeyHash(key []byte) uint32 {
	h := uint32(0)
	for _, b := range key {
		h = 31*h + uint32(b)
	}
	return h & 0x7fffffff
}

// end returns the exclusive end of range i.
func (w Layout) end(i int) uint64 {
	if i+1 < len(w) {
		return w[i+1].From
	}
	return endless
}

// Last returns the range for new messages.
func (w Layout) Last() Range { return w[len(w)-1] }

// Count estimates how many messages in [from, to) belong to shard s.
func (w Layout) Count(s ID, from, to uint64) (n uint64) {
	for i := range w {
		a, b := max(from, w[i].From), min(to, w.end(i))
		if w[i].Lane == s.Lane && s.Partition < w[i].Width() && a < b {
			n += (b - a) / uint64(w[i].Width())
		}
	}
	return n
}

// repartition returns a layout that divides all uncommitted messages among the given number of
// partitions. next returns the first uncommitted index of a lane.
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

// Uses reports whether shard s has a part in any range.
func (w Layout) Uses(s ID) bool {
	for i := range w {
		if w[i].Lane == s.Lane && s.Partition < w[i].Width() {
			return true
		}
	}
	return false
}

// Assignment holds the layout of one topic on one route. A message that may have been sent never
// changes its shard, so a range is durable before its first message is sent. A shard and its cursor
// are removed only when no durable range uses it; otherwise a restart would recreate it. An
// Assignment is safe for concurrent use.
type Assignment struct {
	mu             sync.Mutex
	target         string // the cloud topic
	partitionCount int    // of target; 0 if it is not partitioned
	incarnation    string // of the local topic; "" until it is known
	layout         Layout
	staged         Layout // the next layout, not yet durable
	pendingRange   *Range // the new range in staged, whose messages must wait
	resolvedBelow  uint64 // Resolve has fixed the shard of every lower index
	committed      map[ID]uint64
	repartitionTo  int  // the requested width, applied when all shards have stopped; 0 for none
	locked         bool // see TryLock
	needsPruning   bool // a fully committed range still has a lane
	stored         bool // the store has a value for it
}

// returns an assignment with a single shard.
func NewAssignment(target string) *Assignment {
	return &Assignment{target: target, layout: Layout{{}}, committed: map[ID]uint64{}}
}

// Shards returns the shards that the layout uses, always including the first. It returns nil during
// repartitioning.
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

// SetIncarnation records the topic's incarnation ID. It resets the layout if the topic was
// recreated, but not if it was restored from a backup.
func (s *Assignment) SetIncarnation(birth string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.incarnation != "" && s.incarnation != birth && !edge.SameLineage(birth, s.incarnation) {
		s.layout, s.staged, s.pendingRange, s.resolvedBelow, s.needsPruning = Layout{{}}, nil, nil, 0, false
		clear(s.committed)
	}
	s.incarnation = birth
}

// Resolve returns the layout and fixes it for the indexes up to last. It returns false if last is
// in a range that is not durable yet.
func (s *Assignment) Resolve(last uint64) (Layout, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pendingRange != nil && last >= s.pendingRange.From {
		return nil, false
	}
	s.resolvedBelow = max(s.resolvedBelow, last+1)
	return s.layout, true
}

// Commit records that a shard has committed all its messages below next.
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

// rangeCommitted reports whether all shards of range i have passed its end. That never holds for
// the last range.
func (s *Assignment) rangeCommitted(i int) bool {
	st := &s.layout[i]
	for k := range st.Width() {
		if s.committed[ID{st.Lane, k}] < s.layout.end(i) {
			return false
		}
	}
	return true
}

// Current returns the current layout.
func (s *Assignment) Current() Layout {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.layout
}

// TryLock reserves the right to change the layout until Unlock. It returns false if another change
// is in progress.
func (s *Assignment) TryLock() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked || s.repartitionTo > 0 {
		return false
	}
	s.locked = true
	return true
}

// ends a change that TryLock started.
func (s *Assignment) Unlock() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locked = false
}

// Prunable reports whether a fully committed range still has a lane.
func (s *Assignment) Prunable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.needsPruning
}

// Stage prepares the next layout by pruning committed ranges. If to is not nil, it is appended as a
// new range that starts after every resolved index, and not before next.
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

// ApplyStaged makes the staged layout current. The caller must have made it durable.
func (s *Assignment) ApplyStaged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.layout, s.stored = s.staged, true
	s.staged, s.pendingRange = nil, nil
}

// pruned returns the layout with committed ranges removed from its start and marked with noLane
// elsewhere.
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

// FreeLane returns a lane that has no uncommitted range and is not taken, or -1. Lane 0 never
// counts as taken.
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

// Encode returns the stored form, with the staged layout if there is one. The first line holds the
// version, incarnation ID, partition count and target. Each further line holds one range, in
// decimal.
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

// Decode parses the result of Encode.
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
		err = fmt.Errorf("%d is not between 0 and %d", n, most)
	}
	return n, err
}

// SetTarget records the cloud topic. A change resets the partition count.
func (s *Assignment) SetTarget(target string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.target != target {
		s.target, s.partitionCount = target, 0
	}
}

// Partitions returns the last known number of partitions of the cloud topic.
func (s *Assignment) Partitions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.partitionCount
}

// Width returns the number of shards that share new messages.
func (s *Assignment) Width() int {
	last := s.Current().Last()
	return last.Width()
}

// FinishRepartition ends repartitioning and installs w, which must be durable. A nil w keeps the
// current layout.
func (s *Assignment) FinishRepartition(w Layout) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w != nil {
		s.layout, s.stored = w, true
	}
	s.repartitionTo = 0
}

// Unsharded reports whether the first shard owns all messages.
func (s *Assignment) Unsharded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.layout) == 1 && s.layout[0].Lane == 0 && s.layout[0].Width() == 1 && s.repartitionTo == 0
}

// reports whether repartitioning has begun and not finished.
func (s *Assignment) Repartitioning() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.repartitionTo > 0
}

// CountAtLeastOne is like Count, but counts at least one message for each range of s that overlaps
// [from, to).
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
