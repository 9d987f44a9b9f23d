package uplink

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"wayside/edge"
)

// strand is one of the ways that messages of a topic take to the cloud side by side: a
// lane, and in it those that are for one partition of the target. Each is a forwarder with
// a subscription, a plan and a producer name of its own.
type strand struct{ lane, partition int }

// suffix tells the names of strands apart. The first has none.
func (s strand) suffix() string {
	if s == (strand{}) {
		return ""
	}
	return "/" + strconv.Itoa(s.lane) + "." + strconv.Itoa(s.partition)
}

// stretch is a range of a topic's indexes, up to where the next begins, that goes one way.
type stretch struct {
	from       uint64
	lane       int
	partitions int // by which it is divided, 0 for not
}

// width is the number of strands.
func (s *stretch) width() int { return max(1, s.partitions) }

// endless is the end of the last range. No message index reaches it.
const endless = 1 << 62

// Bounds of how a topic is spread.
const (
	maxPartitions = 64 // of a target that one topic is divided among; further ones stay unused
	maxLanes      = 4
	maxStretches  = 32

	noLane = maxLanes // the lane of a stretch that is settled
)

// ways says which strand takes a message: stretches in order, the last without end. It is
// not changed once made.
type ways []stretch

// at is the stretch of an index, nil for one below all, which is settled.
func (w ways) at(index uint64) *stretch {
	for i := len(w) - 1; i >= 0; i-- {
		if index >= w[i].from {
			return &w[i]
		}
	}
	return nil
}

// takes reports whether a message is a strand's: by its ordering key, its key, or its place.
func (w ways) takes(s strand, index uint64, ordering, key []byte) bool {
	st := w.at(index)
	if st == nil || st.lane != s.lane {
		return false
	}
	n := uint64(st.width())
	switch {
	case n == 1:
		return s.partition == 0
	case len(ordering) > 0:
		key = ordering
	case len(key) == 0:
		return index%n == uint64(s.partition)
	}
	return uint64(keyHash(key))%n == uint64(s.partition)
}

// keyHash is that by which the official clients choose a partition unless they are told
// otherwise, so that what others publish of a key comes to the same one.
func keyHash(key []byte) uint32 {
	h := uint32(0)
	for _, b := range key {
		h = 31*h + uint32(b)
	}
	return h & 0x7fffffff
}

// end is where a stretch ends.
func (w ways) end(i int) uint64 {
	if i+1 < len(w) {
		return w[i+1].from
	}
	return endless
}

// last is the stretch of what comes.
func (w ways) last() stretch { return w[len(w)-1] }

// waiting counts about how many messages of a range are a strand's.
func (w ways) waiting(s strand, from, to uint64) (n uint64) {
	for i := range w {
		a, b := max(from, w[i].from), min(to, w.end(i))
		if w[i].lane == s.lane && s.partition < w[i].width() && a < b {
			n += (b - a) / uint64(w[i].width())
		}
	}
	return n
}

// divided are the ways when all that is not settled is divided anew: next tells of each lane
// below what everything is.
func (w ways) divided(partitions int, next func(lane int) uint64) (divided ways) {
	for i, st := range w {
		if st.lane == noLane {
			divided = append(divided, st)
			continue
		}
		cut := min(max(next(st.lane), st.from), w.end(i))
		if cut > st.from {
			divided = append(divided, st)
		}
		if cut < w.end(i) {
			divided = append(divided, stretch{cut, st.lane, partitions})
		}
	}
	return divided
}

// names reports whether a stretch is a strand's.
func (w ways) names(s strand) bool {
	for i := range w {
		if w[i].lane == s.lane && s.partition < w[i].width() {
			return true
		}
	}
	return false
}

// spread is how one topic goes on one route. What may have left is never given to another
// strand: ranges are synced before the first message of them leaves. A strand leaves, and its
// cursor goes, when no range that is synced names it: else the next start would begin it anew.
type spread struct {
	mu       sync.Mutex
	target   string // whose partitions were counted
	count    int    // of them, 0 for a target without
	birth    string // of the topic, "" as long as it is not known
	ways     ways
	next     ways     // decided and not synced
	pending  *stretch // the new one in it: what it is to cover waits
	asked    uint64   // of every index below somebody was told who takes it
	passed   map[strand]uint64
	turning  int  // the number of partitions by which it is divided when all strands have left, 0 for not
	changing bool // somebody is about to change it
	over     bool // a stretch is settled and still somebody's
	stored   bool // there is a value in the store
}

func newSpread(target string) *spread {
	return &spread{target: target, ways: ways{{}}, passed: map[strand]uint64{}}
}

// strands are all that have a stretch, and the first in any case; none while it is divided
// anew.
func (s *spread) strands() []strand {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.turning > 0 {
		return nil
	}
	all := []strand{{}}
	seen := map[strand]bool{{}: true}
	for i := range s.ways {
		for k := range s.ways[i].width() {
			at := strand{s.ways[i].lane, k}
			if !seen[at] && at.lane != noLane {
				seen[at] = true
				all = append(all, at)
			}
		}
	}
	return all
}

// born is told of which birth the topic is: of another one nothing is known, unless it goes on
// from there.
func (s *spread) born(birth string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.birth != "" && s.birth != birth && !edge.SameLineage(birth, s.birth) {
		s.ways, s.next, s.pending, s.asked, s.over = ways{{}}, nil, nil, 0, false
		clear(s.passed)
	}
	s.birth = birth
}

// reach says who takes what up to an index, or false when that waits.
func (s *spread) reach(last uint64) (ways, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != nil && last >= s.pending.from {
		return nil, false
	}
	s.asked = max(s.asked, last+1)
	return s.ways, true
}

// pass notes that everything of a strand's is settled below an index.
func (s *spread) pass(at strand, next uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.passed[at]
	if next <= was {
		return
	}
	s.passed[at] = next
	for i := range s.ways[:len(s.ways)-1] {
		if end := s.ways.end(i); s.ways[i].lane == at.lane && was < end && end <= next {
			s.over = s.over || s.settled(i)
		}
	}
}

// settled reports whether all strands of a stretch have passed it. The last one has no end.
func (s *spread) settled(i int) bool {
	st := &s.ways[i]
	for k := range st.width() {
		if s.passed[strand{st.lane, k}] < s.ways.end(i) {
			return false
		}
	}
	return true
}

// current is how it stands.
func (s *spread) current() ways {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ways
}

// seize lets nobody else change it until release. It returns false if somebody does.
func (s *spread) seize() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changing || s.turning > 0 {
		return false
	}
	s.changing = true
	return true
}

func (s *spread) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changing = false
}

// untidy reports whether a stretch is settled that is still somebody's.
func (s *spread) untidy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.over
}

// decide begins a stretch, if there is one to begin, behind everything that was asked for and
// what there is, and makes what is settled nobody's.
func (s *spread) decide(to *stretch, next uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next, s.over = s.tidied(), false
	if to == nil {
		return
	}
	to.from = max(s.asked, next)
	s.pending = to
	if n := len(s.next); s.next[n-1].from == to.from {
		s.next = s.next[:n-1]
	}
	s.next = append(s.next, *to)
}

// conclude is told that this is synced.
func (s *spread) conclude() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ways, s.stored = s.next, true
	s.next, s.pending = nil, nil
}

// tidied are the ways where what is settled is nobody's, and left out at the beginning.
func (s *spread) tidied() (kept ways) {
	for i, st := range s.ways {
		n := len(kept)
		switch {
		case st.lane != noLane && !s.settled(i):
			kept = append(kept, st)
		case n > 0 && kept[n-1].lane != noLane:
			kept = append(kept, stretch{from: st.from, lane: noLane})
		}
	}
	return kept
}

// freeLane is a lane that has nothing to do any more, but for those that are taken; −1 for none.
func (s *spread) freeLane(taken map[int]bool) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	for lane := range maxLanes {
		free := !taken[lane] || lane == 0
		for i, st := range s.ways {
			free = free && (st.lane != lane || s.settled(i))
		}
		if free && len(s.ways) < maxStretches {
			return lane
		}
	}
	return -1
}

// encode is the stored form: version, birth, number of partitions and target on the first
// line, then a stretch on each, in decimal.
func (s *spread) encode() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.ways
	if s.next != nil {
		w = s.next
	}
	return encodeSpread(s.birth, s.count, s.target, w)
}

func encodeSpread(birth string, count int, target string, w ways) []byte {
	if strings.ContainsFunc(target, unicode.IsSpace) {
		target = strconv.Quote(target)
	}
	b := fmt.Appendf(nil, "1 %s %d %s\n", birth, count, target)
	for _, st := range w {
		b = fmt.Appendf(b, "%d %d %d\n", st.from, st.lane, st.partitions)
	}
	return b
}

// decodeSpread reads it. What is not of that form is an error.
func decodeSpread(b []byte) (*spread, error) {
	head, rest, _ := strings.Cut(string(b), "\n")
	words := strings.SplitN(head, " ", 4)
	if len(words) != 4 || words[0] != "1" {
		return nil, fmt.Errorf("malformed: %q", head)
	}
	if target, err := strconv.Unquote(words[3]); err == nil && strings.ContainsFunc(target, unicode.IsSpace) {
		words[3] = target
	}
	s := newSpread(words[3])
	s.birth, s.stored, s.ways = words[1], true, nil
	var err error
	if s.count, err = bounded(words[2], math.MaxInt32); err != nil {
		return nil, err
	}
	for line := range strings.Lines(rest) {
		var st stretch
		words := strings.Fields(line)
		if len(words) != 3 || len(s.ways) == maxStretches {
			return nil, fmt.Errorf("malformed: %q", line)
		}
		if st.from, err = strconv.ParseUint(words[0], 10, 62); err != nil {
			return nil, err
		}
		if st.lane, err = bounded(words[1], noLane); err != nil {
			return nil, err
		}
		if st.partitions, err = bounded(words[2], maxPartitions); err != nil {
			return nil, err
		}
		if n := len(s.ways); n > 0 && s.ways[n-1].from >= st.from {
			return nil, fmt.Errorf("malformed: %q out of order", line)
		}
		s.ways = append(s.ways, st)
	}
	if len(s.ways) == 0 {
		return nil, fmt.Errorf("malformed: no ranges")
	}
	return s, nil
}

func bounded(word string, most int) (int, error) {
	n, err := strconv.Atoi(word)
	if err == nil && (n < 0 || n > most) {
		err = fmt.Errorf("%d: 0 to %d are possible", n, most)
	}
	return n, err
}

// aim is told of the target: of another one the partitions are not known.
func (s *spread) aim(target string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.target != target {
		s.target, s.count = target, 0
	}
}

// partitions is how many the target has, as far as is known.
func (s *spread) partitions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.count
}

// width is the number of strands that share new messages.
func (s *spread) width() int {
	last := s.current().last()
	return last.width()
}

// turned takes the new ways over; nil keeps those there were.
func (s *spread) turned(w ways) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w != nil {
		s.ways, s.stored = w, true
	}
	s.turning = 0
}

// simple reports whether one strand takes all.
func (s *spread) simple() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.ways) == 1 && s.ways[0].lane == 0 && s.ways[0].width() == 1 && s.turning == 0
}

func (s *spread) isTurning() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.turning > 0
}

// share is how many messages of a range are a strand's: of one that is divided about so many,
// and one at least.
func (w ways) share(s strand, from, to uint64) (n uint64) {
	for i := range w {
		a, b := max(from, w[i].from), min(to, w.end(i))
		if w[i].lane == s.lane && s.partition < w[i].width() && a < b {
			n += max(1, (b-a)/uint64(w[i].width()))
		}
	}
	return n
}

// setPartitions records how many partitions the target has.
func (s *spread) setPartitions(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count = n
}

// beginRepartition requests that an undivided topic be divided among width partitions once all
// its shards have stopped. It reports whether this call made the request.
func (s *spread) beginRepartition(width int) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ways.last().partitions == 0 && width > 1 && !s.changing {
		first = s.turning == 0
		s.turning = width
	}
	return first
}

// repartitioned returns the layout that beginRepartition asked for, and its stored form.
func (s *spread) repartitioned() (ways, []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.ways.divided(s.turning, func(lane int) uint64 { return s.passed[strand{lane: lane}] })
	return w, encodeSpread(s.birth, s.count, s.target, w)
}

// remaining estimates how many of a shard's messages below end are not committed.
func (s *spread) remaining(at strand, end uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ways.waiting(at, s.passed[at], end)
}

// markDeleted reports whether the store has a value for s, which the caller must delete.
func (s *spread) markDeleted() (stored bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	stored, s.stored = s.stored, false
	return stored
}
