package kafka

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/boltstore"
	"wayside/edge/broker"
)

// groupConsumer returns a member of group "g" that consumes topic "t" and commits only on request.
func (f *fixture) groupConsumer(opts ...kgo.Opt) *kgo.Client {
	return f.kgo(append(opts, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(20*time.Millisecond), kgo.FetchMaxWait(50*time.Millisecond))...)
}

// expectOffsets polls the records of fillPartition from offset from up to but not including to, and commits them.
func expectOffsets(t *testing.T, cl *kgo.Client, from, to int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()

	for from < to {
		fetches := cl.PollRecords(ctx, to-from)
		wantEqual(t, "poll", ctx.Err(), nil)

		for _, r := range fetches.Records() {
			wantEqual(t, "record", string(r.Value), fmt.Sprint(from))
			from++
		}
	}

	wantEqual(t, "commit", cl.CommitUncommittedOffsets(ctx), nil)
}

func TestConsumersShareAndTakeOverPartitions(t *testing.T) {
	t.Parallel()

	for _, balancer := range []kgo.GroupBalancer{kgo.CooperativeStickyBalancer(), kgo.RangeBalancer()} {
		t.Run(balancer.ProtocolName(), func(t *testing.T) {
			f := serve(t)
			f.createTopic("t", 4)
			member := func() (*kgo.Client, *atomic.Int64) {
				var owned atomic.Int64
				count := func(sign int64) func(context.Context, *kgo.Client, map[string][]int32) {
					return func(_ context.Context, _ *kgo.Client, m map[string][]int32) {
						owned.Add(sign * int64(len(m["t"])))
					}
				}

				return f.groupConsumer(kgo.Balancers(balancer), kgo.OnPartitionsAssigned(count(1)),
					kgo.OnPartitionsRevoked(count(-1))), &owned
			}
			f.fillPartition("t", 3, 0, 2)
			a, ownedByA := member()
			expectOffsets(t, a, 0, 20)
			b, ownedByB := member()
			f.eventually("each owns two partitions", func() bool {
				return ownedByA.Load() == 2 && ownedByB.Load() == 2
			})
			wantEqual(t, "protocol", f.groupStatus("g").Protocol, balancer.ProtocolName())
			a.Close()
			f.eventually("the other owns all", func() bool { return ownedByB.Load() == 4 })
			f.fillPartition("t", 3, 20, 1)
			expectOffsets(t, b, 20, 30)
		})
	}
}

// onDisk runs test with a server on the real store in dir.
func onDisk(t *testing.T, dir string, test func(*fixture)) {
	t.Helper()
	o := boltstore.DefaultOptions()
	o.Path = dir
	store, err := boltstore.Open(o)
	wantEqual(t, "open store", err, nil)
	defer store.Close()

	f := &fixture{t: t}
	f.broker, err = broker.New(store, broker.DefaultOptions())
	wantEqual(t, "start broker", err, nil)
	defer f.broker.Close(context.Background())

	f.server = New(f.broker, DefaultOptions())
	defer f.serving.Wait()
	defer f.server.Close(context.Background())

	f.addr = f.listen(func(l net.Listener) net.Listener { return l })
	test(f)
}

func TestGroupResumesInsideBatchAfterRestartOnDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	onDisk(t, dir, func(f *fixture) {
		f.createTopic("t", 0)
		f.fillPartition("t", 0, 0, 3)
		cl := f.groupConsumer()
		defer cl.Close()

		expectOffsets(t, cl, 0, 15)
		f.dial().commitOffset("other", "t", 27, "note")
	})
	onDisk(t, dir, func(f *fixture) {
		wantEqual(t, "offsets", f.dial().offsets("other"), "t/0=27:note")
		f.fillPartition("t", 0, 30, 1)
		cl := f.groupConsumer()
		defer cl.Close()

		expectOffsets(t, cl, 15, 40)
	})
}
