package uplink

import (
	"fmt"
	"strings"
	"testing"

	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

func TestPartitionOfALocalPartitionIsItsNumberModuloTheCount(t *testing.T) {
	t.Parallel()

	for partitions, want := range map[uint32][]string{
		0: {"out-a", "out-a", "out-a"},
		1: {"out-a-partition-0", "out-a-partition-0", "out-a-partition-0"},
		2: {"out-a-partition-0", "out-a-partition-1", "out-a-partition-0"},
		5: {"out-a-partition-0", "out-a-partition-1", "out-a-partition-2"},
	} {
		fx := newFixture(t, nil)
		fx.cloud.set(func() { fx.cloud.partitions = partitions })

		for k, target := range want {
			fx.publish(fmt.Sprint("in-a-partition-", k), k, k+1)
			fx.awaitDrained(fmt.Sprint("in-a-partition-", k))
			if got := texts(fx.cloud.frames(t, target, 0)); !strings.HasSuffix(got, fmt.Sprint(k)) {
				t.Errorf("%d partitions: %s has %q, want the message of partition %d", partitions, target, got, k)
			}
		}
	}
}

// A topic keeps its partition when the count grows. It moves with its backlog when the partition is gone
// or the route has another target.
func TestTopicStaysOnOnePartitionWhileThatExists(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.cloud.set(func() { fx.cloud.partitions = 16 })
	fx.publish("in-a", 0, 5)
	fx.awaitDrained("in-a")
	home := fx.cloud.usedTopics()
	await := fx.cloud.answer(t, answerNothing)
	fx.publish("in-a", 5, 10)
	await()
	fx.restartWithoutReceipts(fx.up.opts, func() { fx.cloud.partitions = 23 })
	fx.publish("in-a", 10, 15)
	fx.expect(home, 15)

	fx.disconnectIdle("in-a")
	fx.cloud.set(func() { fx.cloud.partitions = 1; clear(fx.cloud.topics) })
	fx.publish("in-a", 15, 20)
	fx.expectRange("out-a-partition-0", 15, 20)

	fx.awaitDrained("in-a")
	fx.pause()
	fx.publish("in-a", 20, 25)
	fx.edit(false, Route{From: "in-*", To: "second"})
	fx.resume()
	fx.expectRange("second-partition-0", 20, 25)
	if got := fx.cloud.usedTopics(); got != "out-a-partition-0 second-partition-0" || home == "out-a-partition-0" {
		t.Errorf("the device wrote to %s, and then to %s", home, got)
	}
}

func TestSendInDoubtIsNotRepeatedOnANewPartition(t *testing.T) {
	t.Parallel()
	const in = "in-a-partition-2"
	fx := newFixture(t, patient)
	fx.cloud.set(func() { fx.cloud.partitions = 2 })
	await := fx.cloud.answer(t, answerNothing)
	fx.batch(in, 0, 3)
	await()
	fx.cloud.set(func() { fx.cloud.partitions = 4 })
	fx.cloud.reconnect()
	fx.disconnectIdle(in)
	fx.batch(in, 3, 6)
	fx.expectRange("out-a-partition-2", 3, 6)
	fx.expect("out-a-partition-0", 3)
}

func TestSendInDoubtOnAPartitionThatIsGoneIsRepeatedAndCounted(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.cloud.set(func() { fx.cloud.partitions = 4 })
	await := fx.cloud.answer(t, answerNothing)
	fx.batch("in-a", 0, 3)
	await()
	fx.cloud.set(func() { fx.cloud.partitions = 0; clear(fx.cloud.topics) })
	fx.cloud.reconnect()
	fx.expect("out-a", 3)
	if s := fx.awaitDrained("in-a"); s.Repeated != 3 || fx.cloud.usedTopics() != "out-a" {
		t.Errorf("%d repeated, and the cloud has %s", s.Repeated, fx.cloud.usedTopics())
	}
}

func TestRecreatedTargetIsNoticedAtReconnect(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		before, after uint32
		want          string
	}{
		{0, 1, "out-a-partition-0"},
		{0, 3, "out-a-partition-2"},
		{4, 0, "out-a"},
		{4, 2, "out-a-partition-0"},
		{3, 4, "out-a-partition-2"},
	} {
		t.Run(fmt.Sprint(c.before, " to ", c.after), func(t *testing.T) {
			t.Parallel()
			const in = "in-a-partition-2"
			fx := newFixture(t, patient)
			fx.cloud.set(func() { fx.cloud.partitions = c.before })
			fx.publish(in, 0, 1)
			fx.disconnectIdle(in)
			fx.cloud.set(func() {
				fx.cloud.partitions = c.after
				clear(fx.cloud.topics)
			})
			fx.publish(in, 0, 5)
			fx.awaitDrained(in)
			fx.expect(c.want, 5)
		})
	}
}

// Each partition drains independently, across bursts and disconnects. A partition that is missing
// in the cloud reports its backlog and blocks no other.
func TestPartitionsDrainIndependently(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) { o.MaxBatchBytes = 700 })
	fx.cloud.set(func() {
		fx.cloud.partitions = 4
		fx.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			return pulsarpb.ServerError_TopicNotFound, strings.HasSuffix(topic, "out-a-partition-3")
		}
	})
	in := func(i int) string { return fmt.Sprint("in-a-partition-", i) }
	out := func(i int) string { return fmt.Sprint("out-a-partition-", i) }
	const burst = 600

	for i := range 4 {
		fx.publish(in(i), 0, 10)
	}

	for n := 10; n < burst; n += 118 {
		fx.publish(in(2), n, n+118)
		if n == 128 || n == 364 {
			fx.cloud.disconnect()
		}
	}

	for i, want := range []int{10, 10, burst} {
		fx.expect(out(i), want)
		fx.awaitDrained(in(i))
	}

	if s := fx.status(in(3), inState(api.Refused)); s.Backlog != 10 {
		t.Errorf("status of the missing partition: %+v", s)
	}

	fx.cloud.set(func() { fx.cloud.refuse = nil })
	fx.expect(out(3), 10)
	fx.awaitDrained(in(3))
}
