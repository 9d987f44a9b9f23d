package uplink

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

func randomWays(rng *rand.Rand) ways {
	w, from := ways{}, uint64(0)
	for range 1 + rng.IntN(maxStretches-1) {
		w = append(w, stretch{from, rng.IntN(maxLanes), rng.IntN(5)})
		from += 1 + rng.Uint64N(50)
	}
	return w
}

// Each message is exactly one strand's, whatever it is routed by.
func TestEachMessageHasOneStrand(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		w := randomWays(rng)
		index := rng.Uint64N(2000)
		key := []byte(strings.Repeat("k", rng.IntN(3)))
		ordering := []byte(strings.Repeat("o", rng.IntN(2)))
		takers := 0
		for lane := range maxLanes {
			for k := range maxPartitions {
				if w.takes(strand{lane, k}, index, ordering, key) {
					takers++
				}
			}
		}
		if takers != 1 {
			t.Fatalf("%d strands take %d of %v", takers, index, w)
		}
	}
	if (ways{{from: 10}}).takes(strand{}, 9, nil, nil) {
		t.Error("what is settled is taken")
	}
}

// The partition of a key is that which Java, Python and C++ producers choose by default.
func TestKeysGoWhereOthersPutThem(t *testing.T) {
	for key, want := range map[string]uint32{"": 0, "a": 97, "sensor-17": 470812953, "polygenelubricants": 0, "\x80": 128} {
		if got := keyHash([]byte(key)); got != want {
			t.Errorf("%q: %d, want %d", key, got, want)
		}
	}
}

// Dividing leaves what is settled as it is and keeps the lanes.
func TestDividing(t *testing.T) {
	w := ways{{0, 0, 0}, {100, 1, 0}, {200, 2, 0}}
	got := w.divided(3, func(lane int) uint64 { return []uint64{120, 130, 0}[lane] })
	if want := (ways{{0, 0, 0}, {100, 1, 0}, {130, 1, 3}, {200, 2, 3}}); !reflect.DeepEqual(got, want) {
		t.Errorf("%v", got)
	}
}

func TestSpreadsSurvive(t *testing.T) {
	rng := rand.New(rand.NewPCG(2, 2))
	for range 200 {
		s := newSpread("persistent://a/b/c")
		s.ways, s.count, s.birth = randomWays(rng), rng.IntN(maxPartitions+1), "birth"
		got, err := decodeSpread(s.encode())
		if err != nil || !reflect.DeepEqual(got.ways, s.ways) || got.count != s.count || got.birth != s.birth || got.target != s.target {
			t.Fatalf("%+v, %v", got, err)
		}
	}
}

func FuzzSpread(f *testing.F) {
	f.Add([]byte("1 birth 3 persistent://a/b/c\n0 0 0\n12 1 3\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decodeSpread(b)
		if err != nil {
			return
		}
		again, err := decodeSpread(s.encode())
		if err != nil || !reflect.DeepEqual(again.ways, s.ways) || !bytes.Equal(again.encode(), s.encode()) {
			t.Fatalf("%v: %v, %v", s.ways, again, err)
		}
	})
}

// Ranges that everybody has passed are left out when a new one begins; nothing that was
// asked for changes hands.
func TestDecisionsLieBehindWhatWasAskedFor(t *testing.T) {
	s := newSpread("t")
	s.reach(41)
	s.decide(&stretch{lane: 1}, 40)
	if _, ok := s.reach(42); ok {
		t.Fatal("what is decided and not synced is told")
	}
	if w, ok := s.reach(41); !ok || !w.takes(strand{}, 41, nil, nil) {
		t.Fatal("what was asked for waits")
	}
	s.conclude()
	w, ok := s.reach(42)
	if !ok || w.takes(strand{}, 42, nil, nil) || !w.takes(strand{lane: 1}, 42, nil, nil) || !w.takes(strand{}, 41, nil, nil) {
		t.Fatal(w)
	}
	s.pass(strand{}, 42)
	s.decide(&stretch{lane: 2}, 50)
	s.conclude()
	if got := s.current(); !reflect.DeepEqual(got, ways{{42, 1, 0}, {50, 2, 0}}) {
		t.Error(got)
	}
	if lane := s.freeLane(map[int]bool{0: true, 1: true, 2: true}); lane != 0 {
		t.Error("lane", lane)
	}
}

// keyed stores messages with keys of their own, one in three without.
func (r *rig) keyed(topic string, from, to int) {
	r.t.Helper()
	for i := from; i < to; i++ {
		m := &pulsarpb.MessageMetadata{}
		if i%3 > 0 {
			m.PartitionKey = proto.String(keyOf(i))
		}
		r.put(topic, m, edge.EntryMetadata{}, []byte(fmt.Sprint(i)))
	}
}

func keyOf(i int) string { return fmt.Sprint("key-", i%7) }

// expectPartitions waits until the partitions hold the numbers below n, each once, those of
// a key in one of them, and all in order.
func (r *rig) expectPartitions(topic string, partitions, n int) {
	r.t.Helper()
	held := func() (all [][]stubMessage, sum int) {
		for k := range partitions {
			var one []stubMessage
			if t := r.cloud.topics[fmt.Sprintf("persistent://public/default/%s-partition-%d", topic, k)]; t != nil {
				for _, f := range t.frames {
					one = append(one, f.messages...)
				}
			}
			all, sum = append(all, one), sum+len(one)
		}
		return all, sum
	}
	r.cloud.until(r.t, fmt.Sprint(n, " messages on the partitions"), func() bool { _, sum := held(); return sum >= n })
	r.cloud.mu.Lock()
	defer r.cloud.mu.Unlock()
	all, _ := held()
	seen := map[int]bool{}
	for k, one := range all {
		last := -1
		for _, m := range one {
			var i int
			fmt.Sscan(m.payload, &i)
			if seen[i] || i <= last {
				r.t.Fatalf("%d comes twice or late on partition %d", i, k)
			}
			seen[i], last = true, i
		}
	}
	if len(seen) != n {
		r.t.Fatalf("%d of %d messages", len(seen), n)
	}
}

// withSpread has a store's values, so that ways survive.
func withSpread(r *rig, change func(*Options)) func(*Options) {
	return func(o *Options) {
		o.Store = r.store
		o.PartitionCheckInterval = 30 * time.Millisecond
		if change != nil {
			change(o)
		}
	}
}

func newSpreadRig(t *testing.T, change func(*Options)) (*rig, func() Options) {
	r := newRig(t, nil)
	options := func() Options {
		o := testOptions(r.cloud.url(), Route{From: "in-*", To: "out-{1}"})
		withSpread(r, change)(&o)
		return o
	}
	r.stop()
	r.store = r.store.Reopen()
	r.start(options())
	return r, options
}

// A partitioned target: what waited and what comes is divided by key, over restarts, cuts
// and more partitions.
func TestPartitionedTarget(t *testing.T) {
	r, options := newSpreadRig(t, nil)
	r.cloud.set(func() { r.cloud.partitions = 3 })
	r.keyed("in-a", 0, 200)
	r.expectPartitions("out-a", 3, 200)
	if s := r.settled("in-a"); s.Sent != 200 || s.Shards != 3 || s.Conflicts != 0 {
		t.Errorf("%+v", s)
	}
	for i := range 3 {
		r.stop()
		r.store = r.store.Reopen()
		r.start(options())
		r.keyed("in-a", 200+100*i, 300+100*i)
		r.cloud.cut()
	}
	r.expectPartitions("out-a", 3, 500)
	before := r.partitionsOfKeys(3)
	r.cloud.set(func() { r.cloud.partitions = 5 })
	r.status("in-a", func(s TopicStatus) bool { r.keyed("in-a", r.sum("in-a"), r.sum("in-a")+1); return s.Shards == 5 })
	n := r.sum("in-a")
	r.keyed("in-a", n, n+200)
	r.expectPartitions("out-a", 5, n+200)
	r.settled("in-a")
	for key, k := range before {
		if want := int(keyHash([]byte(key)) % 3); k != want {
			t.Errorf("%s was on partition %d, is %d for others", key, k, want)
		}
	}
	if len(r.cloud.topics) != 5 {
		t.Errorf("%d topics in the cloud", len(r.cloud.topics))
	}
}

func (r *rig) sum(topic string) int { return int(nextIndex(r.topic(topic))) }

// partitionsOfKeys tells where each key is.
func (r *rig) partitionsOfKeys(partitions int) map[string]int {
	r.cloud.mu.Lock()
	defer r.cloud.mu.Unlock()
	where := map[string]int{}
	for k := range partitions {
		for _, f := range r.cloud.topics[fmt.Sprint("persistent://public/default/out-a-partition-", k)].frames {
			for _, m := range f.messages {
				if m.key != "" {
					where[m.key] = k
				}
			}
		}
	}
	return where
}

// With lanes live-first, what comes after an outage does not wait for what came during it,
// and what waited comes once and in order all the same. The lane goes when it is done.
func TestLiveFirst(t *testing.T) {
	const waited = 900
	r, options := newSpreadRig(t, func(o *Options) {
		o.Routes[0].Order, o.WindowMessages, o.BatchMessages, o.WindowBytes = OrderLiveFirst, 100, 10, 16<<10
		o.BatchBytes = 4 << 10
	})
	r.cloud.set(func() { r.cloud.deny = "not now" })
	r.keyed("in-a", 0, waited)
	r.up.SetRateLimit(60 << 10)
	r.cloud.set(func() { r.cloud.deny = "" })
	r.status("in-a", func(s TopicStatus) bool { return s.Shards == 2 })
	from := r.sum("in-a")
	r.keyed("in-a", from, from+20)
	r.stop() // amid the drain
	r.store = r.store.Reopen()
	o := options()
	o.RateLimit = 60 << 10
	r.start(o)
	r.keyed("in-a", from+20, from+40)
	r.cloud.until(t, "the new messages", func() bool { return liveOf(r, from) == 40 })
	if n := r.status("in-a", func(TopicStatus) bool { return true }).Backlog; n == 0 {
		t.Error("the new ones came last")
	}
	r.up.SetRateLimit(0)
	frames := r.cloud.frames(t, "out-a", from+40)
	seen, last := map[string]bool{}, map[string]int{} // by lane: there may be a third
	for _, f := range frames {
		for _, m := range f.messages {
			var i int
			fmt.Sscan(m.payload, &i)
			lane := m.properties["wayside.lane"]
			if before, ok := last[lane]; seen[m.payload] || ok && i <= before {
				t.Fatalf("%d comes twice (%t) or late on lane %s", i, seen[m.payload], lane)
			}
			seen[m.payload], last[lane] = true, i
		}
	}
	r.settled("in-a")
	// The next outage: the lane that is free takes what comes then.
	r.cloud.set(func() { r.cloud.deny = "again" })
	r.cloud.cut()
	n := r.sum("in-a")
	r.keyed("in-a", n, n+waited)
	r.cloud.set(func() { r.cloud.deny = "" })
	r.keyed("in-a", n+waited, n+waited+10)
	r.cloud.frames(t, "out-a", n+waited+10)
	r.settled("in-a")
	r.status("in-a", func(s TopicStatus) bool { return s.Shards <= 2 })
	if subs := len(r.topic("in-a").Stats().Subscriptions); subs > 2 {
		t.Errorf("%d cursors", subs)
	}
	// A lane that was done is not begun anew.
	r.stop()
	r.store = r.store.Reopen()
	r.start(options())
	n = r.sum("in-a")
	r.keyed("in-a", n, n+10)
	r.cloud.frames(t, "out-a", n+10)
	if s := r.settled("in-a"); s.Conflicts != 0 || s.Sent != 10 {
		t.Errorf("%+v behind a restart", s)
	}
}

func liveOf(r *rig, from int) (n int) {
	if t := r.cloud.topics["persistent://public/default/out-a"]; t != nil {
		for _, f := range t.frames {
			for _, m := range f.messages {
				var i int
				fmt.Sscan(m.payload, &i)
				if i >= from {
					n++
				}
			}
		}
	}
	return n
}
