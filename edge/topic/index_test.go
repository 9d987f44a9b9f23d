package topic_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/topic"
)

func indexBounds(k *brokertest.Kit, t *topic.Topic) topic.IndexBounds {
	k.Helper()
	b, err := t.Index().Bounds(k.Context())
	if err != nil {
		k.Fatal(err)
	}

	return b
}

// readIndex returns the bodies of the readable entries from an index on, and the store's count of lost ones.
func readIndex(k *brokertest.Kit, t *topic.Topic, from uint64) (bodies []string, lost int64) {
	k.Helper()
	err := t.Index().Read(k.Context(), from, indexBounds(k, t).Readable, func(e *edge.Entry) bool {
		bodies = append(bodies, string(e.Data))
		return true
	})
	if err != nil {
		k.Fatal(err)
	}

	return bodies, k.Store.Stats().Damage.Entries
}

// publishBatches publishes entries of the given numbers of messages, with the bodies "0", "1" and so on.
func publishBatches(k *brokertest.Kit, t *topic.Topic, sizes ...int32) (receipts []edge.Receipt) {
	k.Helper()
	p, _ := k.Producer(t, edge.ProducerOptions{})
	defer p.Close(nil)

	var results []<-chan brokertest.PublishResult
	for i, body := range brokertest.Numbers(0, len(sizes)) {
		m := brokertest.Message(body)
		m.Meta.Messages = sizes[i]
		m.Meta.Batch = true
		results = append(results, brokertest.Send(p, m))
	}

	for _, ch := range results {
		r := brokertest.Recv(k.T, ch)
		if r.Err != nil {
			k.Fatal(r.Err)
		}

		receipts = append(receipts, r.Receipt)
	}

	return receipts
}

func unevenSizes(n int) []int32 {
	random := rand.New(rand.NewPCG(1, 2))
	sizes := make([]int32, n)
	for i := range sizes {
		sizes[i] = 1 << random.IntN(9)
	}

	return sizes
}

func countReads(k *brokertest.Kit) *atomic.Int64 {
	var n atomic.Int64
	k.Hooks.Read.Store(new(func([]edge.Range) error { n.Add(1); return nil }))
	return &n
}

func TestIndexesAndPositionsCorrespond(t *testing.T) {
	const n = 2*edgetest.MemRollAfter + 50
	for name, sizes := range map[string][]int32{"uneven": unevenSizes(n), "unbatched": slices.Repeat([]int32{1}, n)} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, nil)
			receipts := publishBatches(k, k.Topic("t"), sizes...)
			k.Restart(nil)
			x := k.Topic("t").Index()
			reads := countReads(k)
			for _, i := range append(rand.Perm(n)[:100], 0, edgetest.MemRollAfter-1, edgetest.MemRollAfter, n-1) {
				r := receipts[i]
				index := r.Index + uint64(rand.Int32N(sizes[i]))
				reads.Store(0)
				if p, err := x.Position(t.Context(), index); p != r.Position || err != nil || reads.Load() > 22 {
					t.Fatalf("Position(%d) = %v, %v after %d reads, want %v", index, p, err, reads.Load(), r.Position)
				}

				r = receipts[n-1-i]
				if index, err := x.After(t.Context(), r.Position.Before()); index != r.Index || err != nil {
					t.Fatalf("After(%v) = %d, %v, want %d", r.Position.Before(), index, err, r.Index)
				}
			}

			last := receipts[n-1]
			end := last.Index + uint64(sizes[n-1])
			if p, _ := x.Position(t.Context(), end); p != last.Position.Next() {
				t.Errorf("Position of the end = %v, want %v", p, last.Position.Next())
			}

			if got, want := indexBounds(k, k.Topic("t")), (topic.IndexBounds{Readable: end, Stored: end}); got != want {
				t.Errorf("bounds = %+v, want %+v", got, want)
			}

			got, _ := readIndex(k, k.Topic("t"), receipts[8].Index-1)
			if !slices.Equal(got, brokertest.Numbers(7, n-7)) {
				t.Errorf("read %d entries from the end of entry 7, want the %d from that entry on", len(got), n-7)
			}
		})
	}
}

func TestSequentialIndexReadsNeedNoSearch(t *testing.T) {
	k := brokertest.New(t, nil)
	tp := k.Topic("t")
	publishBatches(k, tp, unevenSizes(50)...)
	reads := countReads(k)
	end := indexBounds(k, tp).Readable

	for next := uint64(0); next < end; {
		err := tp.Index().Read(t.Context(), next, end, func(e *edge.Entry) bool {
			next = e.LastIndex() + 1
			return false
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	if reads.Load() != 50 {
		t.Errorf("50 entries took %d reads, want one each", reads.Load())
	}
}

func TestWatchedTopicsSignalAndCacheNewEntries(t *testing.T) {
	k := brokertest.New(t, nil)
	wake := make(chan struct{}, 1)
	topics := []*topic.Topic{k.Topic("a"), k.Topic("b")}
	for _, tp := range topics {
		if err := tp.Index().Watch(wake, nil); err != nil {
			t.Fatal(err)
		}
	}

	reads := countReads(k)
	for _, tp := range topics {
		publishBatches(k, tp, 3)
		brokertest.Recv(t, wake)
		if got, _ := readIndex(k, tp, 1); !slices.Equal(got, []string{"0"}) || reads.Load() > 0 {
			t.Fatalf("read %q with %d reads of the store, want the entry from the cache", got, reads.Load())
		}
	}

	if err := k.Broker.Delete(t.Context(), k.TopicName("a"), false); err != nil {
		t.Fatal(err)
	}

	brokertest.Recv(t, wake)
	if _, err := topics[0].Index().Bounds(t.Context()); !errors.Is(err, edge.ErrUnloaded) {
		t.Errorf("Bounds of a deleted topic: %v, want ErrUnloaded", err)
	}
}

func TestIndexReadStopsAtOpenTransactionsAndSkipsAbortedOnes(t *testing.T) {
	k := brokertest.New(t, nil)
	tp := k.Topic("t")
	publishBatches(k, tp, 5, 2)
	p, _ := k.Producer(tp, edge.ProducerOptions{})
	names := []string{tp.Name().String()}
	aborted := k.Begin(time.Minute, names)
	committed := k.Begin(time.Minute, names)
	k.PublishIn(p, aborted, "aborted")
	k.PublishIn(p, committed, "committed")
	if got, want := indexBounds(k, tp), (topic.IndexBounds{Readable: 7, Stored: 9}); got != want {
		t.Fatalf("bounds = %+v, want %+v", got, want)
	}

	if got, _ := readIndex(k, tp, 0); !slices.Equal(got, []string{"0", "1"}) {
		t.Fatalf("read %q while the transactions are open", got)
	}

	wake := make(chan struct{}, 1)
	if err := tp.Index().Watch(wake, nil); err != nil {
		t.Fatal(err)
	}

	k.MustEnd(aborted, false)
	k.MustEnd(committed, true)

	for brokertest.Recv(t, wake); indexBounds(k, tp).Readable < 11; {
		brokertest.Recv(t, wake)
	}

	if got, lost := readIndex(k, tp, 5); !slices.Equal(got, []string{"1", "committed"}) || lost != 0 {
		t.Errorf("read %q and lost %d, want neither markers nor aborted entries", got, lost)
	}
}

func TestIndexReadSkipsLostEntries(t *testing.T) {
	k := brokertest.New(t, nil)
	tp := k.Topic("t")
	receipts := publishBatches(k, tp, slices.Repeat([]int32{3}, 8)...)
	for _, i := range []int{3, 4, 7} {
		k.Store.Damage(tp.Name(), receipts[i].Position)
	}

	for from := range uint64(24) {
		want := slices.DeleteFunc(brokertest.Numbers(0, 8)[from/3:], func(s string) bool {
			return s == "3" || s == "4" || s == "7"
		})
		if got, lost := readIndex(k, tp, from); !slices.Equal(got, want) || lost == 0 || (from == 0 && lost != 3) {
			t.Errorf("from %d: read %q and lost %d, want %q", from, got, lost, want)
		}
	}
}

// A closed log reports its entries as lost. The reader must not skip them.
func TestIndexReadFailsIfTheTopicIsDeletedMeanwhile(t *testing.T) {
	k := brokertest.New(t, nil)
	tp := k.Topic("t")
	publishBatches(k, tp, 1, 1)
	k.Hooks.Read.Store(new(func([]edge.Range) error { return k.Broker.Delete(t.Context(), tp.Name(), false) }))
	err := tp.Index().Read(t.Context(), 0, 2, func(*edge.Entry) bool { return true })
	if !errors.Is(err, edge.ErrUnloaded) {
		t.Errorf("Read: %v, want ErrUnloaded", err)
	}
}

func TestTopicWithoutSubscriptionsKeepsItsNewestData(t *testing.T) {
	const ledger = edgetest.MemRollAfter
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 2 * ledger * 100 })
	tp := k.Topic("t")
	p, _ := k.Producer(tp, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(3*ledger, brokertest.HundredBytes)...)
	k.Broker.RunMaintenance(0)
	brokertest.Barrier(t, k, tp)
	got := indexBounds(k, tp)
	want := (topic.IndexBounds{First: ledger, Readable: 3 * ledger, Stored: 3 * ledger})
	if got != want {
		t.Fatalf("bounds = %+v, want %+v", got, want)
	}

	if got, lost := readIndex(k, tp, ledger); len(got) != 2*ledger || lost != 0 {
		t.Errorf("read %d entries and lost %d, want %d and 0", len(got), lost, 2*ledger)
	}

	if got := tp.Index().EstimateBytes(2*ledger-5, 2*ledger+5); got != 1000 {
		t.Errorf("EstimateBytes of 10 messages = %d, want 1000", got)
	}

	if err := tp.Index().Read(t.Context(), ledger-1, 3*ledger, nil); !errors.Is(err, edge.ErrMessageNotFound) {
		t.Errorf("Read of a trimmed message: %v, want ErrMessageNotFound", err)
	}
}

func TestWatchedTopicIsNeitherUnloadedNorDeletedAsInactive(t *testing.T) {
	k := brokertest.New(t, nil)
	k.SetPolicies("public/default", func(p *catalog.Policies) {
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 60, Delete: true}
	})
	tp := k.Topic("t")
	wake := make(chan struct{}, 1)
	if err := tp.Index().Watch(wake, nil); err != nil {
		t.Fatal(err)
	}

	k.Broker.RunMaintenance(0)
	k.Broker.RunMaintenance(time.Hour)
	indexBounds(k, tp) // fails if the topic was closed
	tp.Index().Unwatch(wake)
	k.Broker.RunMaintenance(2 * time.Hour)
	if k.Broker.Exists(tp.Name()) {
		t.Error("the topic still exists an hour after its reader left")
	}
}
