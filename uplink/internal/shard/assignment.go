package shard

import (
	"errors"
	"fmt"
	"math"
	"slices"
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
func (id ID) Suffix() string {
	if id == (ID{}) {
		return ""
	}
	return "/" + strconv.Itoa(id.Lane) + "." + strconv.Itoa(id.Partition)
}

// Range assigns the message indexes from From up to the next range to a lane.
type Range struct {
	From       uint64
	Lane       int
	Partitions int  // the partitions among which its messages are divided; 0 if they are not
	Pinned     bool // the range is of a shared route: Partitions is 1, and that partition is First
	First      int  // its lowest partition; 0 unless it is pinned
}

// Shard returns the k-th shard of the range, for 0 <= k < Width.
func (r *Range) Shard(k int) ID { return ID{r.Lane, r.First + k} }

// Has reports whether shard id has a part in the range.
func (r *Range) Has(id ID) bool {
	return r.Lane == id.Lane && id.Partition >= r.First && id.Partition < r.First+r.Width()
}

// Width returns the number of shards that share the range.
func (r *Range) Width() int { return max(1, r.Partitions) }

// unbounded is the end of the last range. No message index reaches it.
const unbounded = 1 << 62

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
func (l Layout) at(index uint64) *Range {
	for i := len(l) - 1; i >= 0; i-- {
		if index >= l[i].From {
			return &l[i]
		}
	}
	return nil
}

// Owns reports whether a message belongs to shard id. The partition follows from the ordering key,
// or else the key, or else the index.
func (l Layout) Owns(id ID, index uint64, ordering, key []byte) bool {
	r := l.at(index)
	if r == nil || !r.Has(id) {
		return false
	}
	n := uint64(r.Width())
	switch {
	case n == 1:
		return true
	case len(ordering) > 0:
		key = ordering
	case len(key) == 0:
		return index%n == uint64(id.Partition)
	}
	return uint64(KeyHash(key))%n == uint64(id.Partition)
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
func (l Layout) end(i int) uint64 {
	if i+1 < len(l) {
		return l[i+1].From
	}
	return unbounded
}

// Last returns the range for new messages.
func (l Layout) Last() Range { return l[len(l)-1] }

// Count estimates how many messages in [from, to) belong to shard id. Each range of the shard that
// overlaps them counts for no less than floor.
func (l Layout) Count(id ID, from, to, floor uint64) (n uint64) {
	for i := range l {
		a, b := max(from, l[i].From), min(to, l.end(i))
		if l[i].Has(id) && a < b {
			n += max(floor, (b-a)/uint64(l[i].Width()))
		}
	}
	return n
}

// repartition returns a layout that divides all uncommitted messages among the partitions of
// to. committed holds the first uncommitted index of each shard.
func (l Layout) repartition(to Range, committed map[ID]uint64) (divided Layout) {
	for i, r := range l {
		if r.Lane == noLane {
			divided = append(divided, r)
			continue
		}
		cut := min(max(committed[r.Shard(0)], r.From), l.end(i))
		if cut > r.From {
			divided = append(divided, r)
		}
		if cut < l.end(i) {
			to.From, to.Lane = cut, r.Lane
			if r.Pinned && to.Shard(0) == (ID{}) { // the first shard always runs, and has skipped these messages
				to.Lane = 1
			}
			divided = append(divided, to)
		}
	}
	return divided
}

// Uses reports whether shard id has a part in any range.
func (l Layout) Uses(id ID) bool {
	return slices.ContainsFunc(l, func(r Range) bool { return r.Has(id) })
}

// Assignment holds the layout of one topic on one route. A message that may have been sent never
// changes its shard, so a range is durable before its first message is sent. A shard and its cursor
// are removed only when no durable range uses it; otherwise a restart would recreate it. An
// Assignment is safe for concurrent use.
type Assignment struct {
	mu             sync.Mutex
	target         string // the cloud topic
	partitionCount int    // the partitions of target; 0 if it is not partitioned
	incarnation    string // the ID of the local topic; "" until it is known
	layout         Layout
	staged         Layout // the next layout, not yet durable
	pendingRange   *Range // the new range in staged, whose messages must wait
	resolvedBelow  uint64 // Resolve has fixed the shard of every lower index
	committed      map[ID]uint64
	repartitionTo  *Range // the requested partitions, applied when all shards have stopped; nil for none
	locked         bool   // see TryLock
	needsPruning   bool   // a fully committed range still has a lane
	stored         bool   // the store has a value for it
}

// NewAssignment returns an assignment with a single shard.
func NewAssignment(target string) *Assignment {
	return &Assignment{target: target, layout: Layout{{}}, committed: map[ID]uint64{}}
}

// Shards returns the shards that the layout uses, always including the first. It returns nil during
// repartitioning.
func (a *Assignment) Shards() []ID {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.repartitionTo != nil {
		return nil
	}
	all := []ID{{}}
	for i := range a.layout {
		for k := range a.layout[i].Width() {
			id := a.layout[i].Shard(k)
			if id.Lane != noLane && !slices.Contains(all, id) {
				all = append(all, id)
			}
		}
	}
	return all
}

// SetIncarnation records the topic's incarnation ID. It resets the layout if the topic was
// recreated, but not if it was restored from a backup.
func (a *Assignment) SetIncarnation(incarnation string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.incarnation != "" && a.incarnation != incarnation && !edge.SameLineage(incarnation, a.incarnation) {
		a.layout, a.staged, a.pendingRange, a.resolvedBelow, a.needsPruning = Layout{{}}, nil, nil, 0, false
		clear(a.committed)
	}
	a.incarnation = incarnation
}

// Resolve returns the layout and fixes it for the indexes up to last. It returns false if last is
// in a range that is not durable yet.
func (a *Assignment) Resolve(last uint64) (Layout, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.pendingRange != nil && last >= a.pendingRange.From {
		return nil, false
	}
	a.resolvedBelow = max(a.resolvedBelow, last+1)
	return a.layout, true
}

// Commit records that a shard has committed all its messages below next.
func (a *Assignment) Commit(id ID, next uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	was := a.committed[id]
	if next <= was {
		return
	}
	a.committed[id] = next
	for i := range a.layout[:len(a.layout)-1] {
		if end := a.layout.end(i); a.layout[i].Lane == id.Lane && was < end && end <= next {
			a.needsPruning = a.needsPruning || a.rangeCommitted(i)
		}
	}
}

// rangeCommitted reports whether all shards of range i have passed its end. That never holds for
// the last range.
func (a *Assignment) rangeCommitted(i int) bool {
	r := &a.layout[i]
	for k := range r.Width() {
		if a.committed[r.Shard(k)] < a.layout.end(i) {
			return false
		}
	}
	return true
}

// Predecessors returns the shards of other partitions that write to the same cloud topic as shard id, and may
// have uncommitted messages in a range before that of index. There are none unless the target has fewer
// partitions than the layout was made for, or their number is not known yet.
func (a *Assignment) Predecessors(id ID, index uint64) (all []ID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := max(a.partitionCount, 1)
	for i := 0; a.layout.end(i) <= index; i++ {
		r := &a.layout[i]
		for k := range r.Width() {
			other := r.Shard(k)
			sameTopic := other.Partition != id.Partition && other.Partition%n == id.Partition%n
			if sameTopic && r.Lane != noLane && a.committed[other] < a.layout.end(i) {
				all = append(all, other)
			}
		}
	}
	return all
}

// Current returns the current layout.
func (a *Assignment) Current() Layout {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.layout
}

// TryLock reserves the right to change the layout until Unlock. It returns false if another change
// is in progress.
func (a *Assignment) TryLock() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.locked || a.repartitionTo != nil {
		return false
	}
	a.locked = true
	return true
}

// Unlock ends a change that TryLock started.
func (a *Assignment) Unlock() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.locked = false
}

// Prunable reports whether a fully committed range still has a lane.
func (a *Assignment) Prunable() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.needsPruning
}

// Stage prepares the next layout by pruning committed ranges. If to is not nil, it is appended as a
// new range that starts after every resolved index, and not before next.
func (a *Assignment) Stage(to *Range, next uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.staged, a.needsPruning = a.pruned(), false
	if to == nil {
		return
	}
	to.From = max(a.resolvedBelow, next)
	a.pendingRange = to
	if n := len(a.staged); a.staged[n-1].From == to.From {
		a.staged = a.staged[:n-1]
	}
	a.staged = append(a.staged, *to)
}

// ApplyStaged makes the staged layout current. The caller must have made it durable.
func (a *Assignment) ApplyStaged() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.layout, a.stored = a.staged, true
	a.staged, a.pendingRange = nil, nil
	a.checkPruning()
}

// checkPruning notices ranges of a new layout that are committed already, which no later Commit would report.
func (a *Assignment) checkPruning() {
	a.needsPruning = a.needsPruning || !slices.Equal(a.pruned(), a.layout)
}

// pruned returns the layout with committed ranges removed from its start and marked with noLane
// elsewhere.
func (a *Assignment) pruned() (kept Layout) {
	for i, r := range a.layout {
		n := len(kept)
		switch {
		case r.Lane != noLane && !a.rangeCommitted(i):
			kept = append(kept, r)
		case n > 0 && kept[n-1].Lane != noLane:
			kept = append(kept, Range{From: r.From, Lane: noLane})
		}
	}
	return kept
}

// FreeLane returns a lane that has no uncommitted range and is not taken, or -1. Lane 0 never
// counts as taken.
func (a *Assignment) FreeLane(taken map[int]bool) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	for lane := range maxLanes {
		free := !taken[lane] || lane == 0
		for i, r := range a.layout {
			free = free && (r.Lane != lane || a.rangeCommitted(i))
		}
		if free && len(a.layout) < MaxRanges {
			return lane
		}
	}
	return -1
}

// Encode returns the stored form, with the staged layout if there is one. The first line holds the
// version, incarnation ID, partition count and target. Each further line holds one range, in
// decimal: From, Lane, Partitions and, if it is pinned, First.
func (a *Assignment) Encode() []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := a.layout
	if a.staged != nil {
		l = a.staged
	}
	return encodeAssignment(a.incarnation, a.partitionCount, a.target, l)
}

func encodeAssignment(incarnation string, count int, target string, l Layout) []byte {
	if strings.ContainsFunc(target, unicode.IsSpace) {
		target = strconv.Quote(target)
	}
	b := fmt.Appendf(nil, "1 %s %d %s\n", incarnation, count, target)
	for _, r := range l {
		b = fmt.Appendf(b, "%d %d %d", r.From, r.Lane, r.Partitions)
		if r.Pinned {
			b = fmt.Appendf(b, " %d", r.First)
		}
		b = append(b, '\n')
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
	a := NewAssignment(words[3])
	a.incarnation, a.stored, a.layout = words[1], true, nil
	var err error
	if a.partitionCount, err = parseBounded(words[2], math.MaxInt32); err != nil {
		return nil, err
	}
	for line := range strings.Lines(rest) {
		var r Range
		fields := strings.Fields(line)
		if r.Pinned = len(fields) == 4 && fields[2] == "1"; r.Pinned {
			if r.First, err = parseBounded(fields[3], math.MaxInt32-1); err != nil {
				return nil, err
			}
			fields = fields[:3]
		}
		if len(fields) != 3 || len(a.layout) == MaxRanges {
			return nil, fmt.Errorf("malformed: %q", line)
		}
		if r.From, err = strconv.ParseUint(fields[0], 10, 62); err != nil {
			return nil, err
		}
		if r.Lane, err = parseBounded(fields[1], noLane); err != nil {
			return nil, err
		}
		if r.Partitions, err = parseBounded(fields[2], MaxPartitions); err != nil {
			return nil, err
		}
		if n := len(a.layout); n > 0 && a.layout[n-1].From >= r.From {
			return nil, fmt.Errorf("malformed: %q out of order", line)
		}
		a.layout = append(a.layout, r)
	}
	if len(a.layout) == 0 {
		return nil, errors.New("malformed: no ranges")
	}
	return a, nil
}

func parseBounded(s string, limit int) (int, error) {
	n, err := strconv.Atoi(s)
	if err == nil && (n < 0 || n > limit) {
		err = fmt.Errorf("%d is not between 0 and %d", n, limit)
	}
	return n, err
}

// SetTarget records the cloud topic. A change resets the partition count.
func (a *Assignment) SetTarget(target string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.target != target {
		a.target, a.partitionCount = target, 0
	}
}

// Partitions returns the last known number of partitions of the cloud topic.
func (a *Assignment) Partitions() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.partitionCount
}

// Width returns the number of shards that share new messages.
func (a *Assignment) Width() int {
	last := a.Current().Last()
	return last.Width()
}

// FinishRepartition ends repartitioning and installs l, which must be durable. A nil l keeps the
// current layout.
func (a *Assignment) FinishRepartition(l Layout) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if l != nil {
		a.layout, a.stored = l, true
		a.checkPruning()
	}
	a.repartitionTo = nil
}

// Unsharded reports whether the first shard owns all messages.
func (a *Assignment) Unsharded() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.layout) == 1 && a.layout[0].Has(ID{}) && a.layout[0].Width() == 1 && a.repartitionTo == nil
}

// Repartitioning reports whether repartitioning has begun and not finished.
func (a *Assignment) Repartitioning() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.repartitionTo != nil
}

// SetPartitions records how many partitions the target has.
func (a *Assignment) SetPartitions(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.partitionCount = n
}

// BeginRepartition requests that the backlog move to the partitions of to, once all shards have stopped. It does so
// only for an undivided topic, or for one whose pinned partition changes. It reports whether this call made the request.
func (a *Assignment) BeginRepartition(to Range) (first bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	open, last := a.pruned(), a.layout.Last()
	undivided := last.Partitions == 0 && !slices.ContainsFunc(open, func(r Range) bool { return r.Partitions > 0 })
	divides := undivided && (to.Partitions > 1 || to.Pinned)
	moves := len(open) == 1 && last.Pinned && to.Pinned && last.First != to.First
	if (divides || moves) && !a.locked {
		first = a.repartitionTo == nil
		a.repartitionTo = &to
	}
	return first
}

// Repartitioned returns the layout that BeginRepartition asked for, and its stored form.
func (a *Assignment) Repartitioned() (Layout, []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := a.layout.repartition(*a.repartitionTo, a.committed)
	return l, encodeAssignment(a.incarnation, a.partitionCount, a.target, l)
}

// Remaining estimates how many of a shard's messages below end are not committed.
func (a *Assignment) Remaining(id ID, end uint64) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.layout.Count(id, a.committed[id], end, 0)
}

// MarkDeleted reports whether the store has a value for a, which the caller must delete.
func (a *Assignment) MarkDeleted() (stored bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	stored, a.stored = a.stored, false
	return stored
}
