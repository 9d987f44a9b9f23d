package uplink

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/internal/shard"
	"wayside/wire/pulsarpb"
)

// keyed stores messages with keys of their own, one in three without.
func (r *fixture) keyed(topic string, from, to int) {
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
func (r *fixture) expectPartitions(topic string, partitions, n int) {
	r.t.Helper()
	held := func() (all [][]fakeMessage, sum int) {
		for k := range partitions {
			var one []fakeMessage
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
func withSpread(r *fixture, change func(*Options)) func(*Options) {
	return func(o *Options) {
		o.Store = r.store
		o.PartitionCheckInterval = 30 * time.Millisecond
		if change != nil {
			change(o)
		}
	}
}

func newSpreadRig(t *testing.T, change func(*Options)) (*fixture, func() Options) {
	r := newFixture(t, nil)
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
		if want := int(shard.KeyHash([]byte(key)) % 3); k != want {
			t.Errorf("%s was on partition %d, is %d for others", key, k, want)
		}
	}
	if len(r.cloud.topics) != 5 {
		t.Errorf("%d topics in the cloud", len(r.cloud.topics))
	}
}

func (r *fixture) sum(topic string) int { return int(nextIndex(r.topic(topic))) }

// partitionsOfKeys tells where each key is.
func (r *fixture) partitionsOfKeys(partitions int) map[string]int {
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

func liveOf(r *fixture, from int) (n int) {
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
