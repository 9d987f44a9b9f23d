package uplink

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"wayside/uplink/internal/shard"
)

// sourceTopic is the name of local partition k of in-a, which has n partitions.
func sourceTopic(n, k int) string {
	if n == 0 {
		return "in-a"
	}
	return fmt.Sprint("in-a-partition-", k)
}

// publishToPartitions publishes the numbers from to to−1 round-robin on the n partitions of in-a.
func (r *fixture) publishToPartitions(n, from, to int) {
	r.t.Helper()
	for i := from; i < to; i++ {
		r.keyed(sourceTopic(n, i%max(n, 1)), i, i+1)
	}
}

// expectOnce waits until the cloud has the numbers below total, each once, and
// returns the local names of the topics that hold them.
func (r *fixture) expectOnce(total int) (topics []string) {
	r.t.Helper()
	var seen map[string]int
	r.cloud.until(r.t, fmt.Sprint(total, " different messages"), func() bool {
		seen, topics = map[string]int{}, nil
		for _, name := range slices.Sorted(maps.Keys(r.cloud.topics)) {
			topics = append(topics, strings.TrimPrefix(name, "persistent://public/default/"))
			for _, payload := range strings.Fields(texts(r.cloud.topics[name].frames)) {
				seen[payload]++
			}
		}
		return len(seen) >= total
	})
	for payload, n := range seen {
		if n != 1 {
			r.t.Fatalf("message %s arrived %d times", payload, n)
		}
	}
	return topics
}

// wantExisting fails unless all topics are part of out-a with n partitions.
func wantExisting(t *testing.T, topics []string, n int) {
	t.Helper()
	for _, topic := range topics {
		base, k := mustName(t, topic).Partition()
		if base.Local != "out-a" || k >= n || k < 0 && n > 0 {
			t.Errorf("messages went to %s, but out-a has %d partitions", topic, n)
		}
	}
}

func TestEveryCombinationOfPartitionCounts(t *testing.T) {
	for _, local := range []int{0, 1, 3} {
		for _, cloud := range []int{0, 1, 2, 3, 5, shard.MaxPartitions + 6} {
			t.Run(fmt.Sprintf("%d to %d", local, cloud), func(t *testing.T) {
				t.Parallel()
				r, options := newSpreadRig(t, nil)
				r.cloud.set(func() { r.cloud.partitions = uint32(cloud) })
				r.publishToPartitions(local, 0, 30)
				r.expectOnce(30)
				r.restart(options())
				r.publishToPartitions(local, 30, 60)
				topics := r.expectOnce(60)
				wantExisting(t, topics, cloud)
				if local > 0 && len(topics) != max(1, min(local, cloud)) {
					t.Errorf("messages went to %v", topics)
				}
			})
		}
	}
}

// Messages that the cloud stored without a receipt are not sent to another
// partition when the partition count has grown in the meantime.
func TestPartitionCountGrowsWhileSendsAreUnconfirmed(t *testing.T) {
	for _, c := range []struct{ local, before, after int }{{0, 1, 3}, {3, 1, 3}, {3, 2, 4}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			r, _ := newSpreadRig(t, nil)
			r.cloud.set(func() {
				r.cloud.partitions = uint32(c.before)
				r.cloud.judge = func(*fakeSend) fakeAnswer { return answerNothing }
			})
			unconfirmed := max(c.local, 1) // a producer's first send is the only one in flight
			r.publishToPartitions(c.local, 0, unconfirmed)
			r.expectOnce(unconfirmed)
			r.cloud.set(func() { r.cloud.partitions, r.cloud.judge = uint32(c.after), nil })
			r.cloud.cut()
			for total := unconfirmed; !slices.Contains(r.expectOnce(total), "out-a-partition-2"); total += 300 {
				if total > 10_000 {
					t.Fatal("the new partition is not used")
				}
				r.publishToPartitions(c.local, total, total+300)
			}
		})
	}
}

// A cloud topic that is created again with fewer partitions gets no messages
// on partitions that it no longer has.
func TestCloudTopicIsRecreatedWithFewerPartitions(t *testing.T) {
	for _, c := range []struct{ local, after int }{{0, 0}, {0, 2}, {3, 0}, {3, 2}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			r, options := newSpreadRig(t, nil)
			r.cloud.set(func() { r.cloud.partitions = 4 })
			r.publishToPartitions(c.local, 0, 30)
			r.expectOnce(30)
			for k := range max(c.local, 1) {
				r.settled(sourceTopic(c.local, k))
			}
			r.cloud.set(func() { r.cloud.partitions = uint32(c.after); clear(r.cloud.topics) })
			if c.after == 0 {
				r.restart(options())
			}
			r.cloud.cut()
			r.publishToPartitions(c.local, 30, 60)
			wantExisting(t, r.expectOnce(30), c.after)
		})
	}
}
