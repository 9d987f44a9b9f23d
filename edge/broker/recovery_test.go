package broker_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/boltstore"
	"wayside/edge"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

// newBoltKit starts a broker on boltstore with compaction enabled.
func newBoltKit(t *testing.T) *brokertest.Kit {
	return brokertest.NewOn(t, brokertest.OpenBoltStore(t, t.TempDir()), brokertest.WithCompaction)
}

// restartOn stops the broker, calls prepare with its directory, and starts it on the directory that prepare returns.
func restartOn(k *brokertest.Kit, prepare func(dir string) string) {
	k.Helper()
	k.Stop()
	k.Store = brokertest.OpenBoltStore(k.T, prepare(k.Store.(*brokertest.BoltStore).Dir))
	k.Start(brokertest.WithCompaction)
}

// corrupt restarts the broker after overwriting the last byte of every occurrence of text in the files that match
// pattern.
func corrupt(k *brokertest.Kit, pattern, text string) {
	k.Helper()
	restartOn(k, func(dir string) string {
		paths, _ := filepath.Glob(filepath.Join(dir, pattern))
		found := false
		for _, path := range paths {
			b, err := os.ReadFile(path)
			k.Must(err)
			found = found || bytes.Contains(b, []byte(text))
			k.Must(os.WriteFile(path, bytes.ReplaceAll(b, []byte(text), []byte(text[:len(text)-1]+"\xff")), 0o600))
		}

		if !found {
			k.Fatalf("%q is not in %s", text, pattern)
		}

		return dir
	})
}

func wantBodies(k *brokertest.Kit, got []string, want ...string) {
	k.Helper()
	if !slices.Equal(got, want) {
		k.Errorf("got %q, want %q", got, want)
	}
}

// features each set up state and return a function that verifies it.
var features = map[string]func(k *brokertest.Kit) (verify func()){
	"compaction": func(k *brokertest.Kit) func() {
		topic := k.Topic("compacted")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.Put(p, "a=1", "b=1", "a=2")
		k.MustCompact(topic)
		k.Must(topic.Retention().TrimNow(k.Context(), false))

		return func() { wantBodies(k, k.ReadAll(k.Topic("compacted"), brokertest.CompactedReader("r")), "b=1", "a=2") }
	},
	"transactions": func(k *brokertest.Kit) func() {
		topic := k.Topic("txn")
		k.Must(topic.Subscriptions().Create(k.Context(), "s", edge.Earliest))
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		for _, body := range []string{"aborted", "committed"} {
			id := k.Begin(time.Hour, []string{topic.Name().String()})
			k.PublishIn(p, id, body)
			k.MustEnd(id, body == "committed")
		}

		open := k.Begin(time.Hour, []string{topic.Name().String()})
		k.PublishIn(p, open, "open")

		return func() {
			topic := k.Topic("txn")
			c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
			c.Flow(10)
			_ = k.End(open, false) // recovery has aborted it already if its record was lost
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			k.WantOnly(topic, p, in, "committed")
		}
	},
	"delays": func(k *brokertest.Kit) func() {
		topic := k.Topic("delayed")
		k.Must(topic.Subscriptions().Create(k.Context(), "s", edge.Earliest))
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		m := brokertest.Message("later")
		m.Meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli()
		k.Must(brokertest.Recv(k.T, brokertest.Send(p, m)).Err)
		k.Publish(p, "now")

		return func() {
			topic := k.Topic("delayed")
			c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
			c.Flow(10)
			wantBodies(k, in.Await(k.T, 1), "now")
			if st := topic.Stats().Subscriptions["s"]; st.Delayed != 1 || st.Backlog != 2 {
				k.Errorf("%d messages are delayed and the backlog is %d, want 1 and 2", st.Delayed, st.Backlog)
			}
		}
	},
	"partitions": func(k *brokertest.Kit) func() {
		base := k.TopicName("parts")
		k.Must(k.Broker.CreatePartitions(k.Context(), base, 3))

		for i := range 3 {
			p, _ := k.Producer(k.Topic(base.WithPartition(i).String()), edge.ProducerOptions{})
			k.Publish(p, brokertest.Numbers(i, 1)...)
		}

		return func() {
			if n, _ := k.Broker.Catalog().Partitions(base); n != 3 {
				k.Errorf("%d partitions, want 3", n)
			}

			for i := range 3 {
				wantBodies(k, k.ReadAll(k.Topic(base.WithPartition(i).String()), brokertest.CompactedReader("r")),
					brokertest.Numbers(i, 1)...)
			}
		}
	},
}

// TestFeaturesSurviveRecovery checks every feature after every kind of store recovery.
func TestFeaturesSurviveRecovery(t *testing.T) {
	for name, event := range map[string]func(k *brokertest.Kit){
		"shutdown": func(k *brokertest.Kit) { k.Restart(brokertest.WithCompaction) },
		"restore of a live backup": func(k *brokertest.Kit) {
			target := filepath.Join(k.TempDir(), "backup")
			source := func(sink boltstore.BackupSink) error {
				return k.Store.(*brokertest.BoltStore).Backup(k.Context(), sink)
			}
			k.Must(boltstore.Restore(target, time.Now(), source, boltstore.RestoreHooks{}))
			restartOn(k, func(string) string { return target })
		},
		"damaged bbolt meta page": func(k *brokertest.Kit) {
			restartOn(k, func(dir string) string {
				f, err := os.OpenFile(filepath.Join(dir, "wayside-000001.db"), os.O_RDWR, 0)
				k.Must(err)
				_, err = f.WriteAt(make([]byte, 4096), 0)
				k.Must(errors.Join(err, f.Close()))

				return dir
			})
		},
		"corrupt topic properties":   func(k *brokertest.Kit) { corrupt(k, "*.db", `{"created":`) },
		"corrupt transaction record": func(k *brokertest.Kit) { corrupt(k, "*.db", `{"timeout":`) },
		"corrupt compaction cursor": func(k *brokertest.Kit) {
			corrupt(k, "*", "\x01compacted {" /* after its length */)
		},
		"corrupt partition count": func(k *brokertest.Kit) { corrupt(k, "*.db", "default/parts\x003") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := newBoltKit(t)
			verify := map[string]func(){}
			for feature, setUp := range features {
				verify[feature] = setUp(k)
			}

			event(k)
			k.Restart(brokertest.WithCompaction) // repairs must be durable

			for feature, check := range verify {
				t.Log(feature)
				check()
			}
		})
	}
}

// TestShutdownDuringCompactionSwitch stops the broker while the commit that switches to the
// new compacted ledger is in flight.
func TestShutdownDuringCompactionSwitch(t *testing.T) {
	k := newBoltKit(t)
	features["compaction"](k)
	topic := k.Topic("compacted")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Put(p, "c=1")
	saving := make(chan struct{})
	hold := sync.OnceValue(func() error {
		k.Store.Hold()
		close(saving)
		return nil
	})
	k.Hooks.Save.Store(&hold)
	k.Must(topic.Compact())
	brokertest.Recv(t, saving)
	closed := make(chan error, 1)
	go func() { closed <- k.Broker.Close(context.Background()) }()
	brokertest.Eventually(t, "the compaction is canceled", func() bool { return !topic.Compaction().Running })
	k.Store.Release()
	k.Must(brokertest.Recv(t, closed))
	k.Restart(brokertest.WithCompaction)
	c, in := k.Subscribe(k.Topic("compacted"), brokertest.CompactedReader("r"))
	c.Flow(10)
	brokertest.Eventually(t, "the last message is delivered", func() bool {
		return slices.Contains(in.Bodies(), "c=1")
	})
	wantBodies(k, in.Bodies(), "b=1", "a=2", "c=1")
}

// TestCorruptPolicyRetainsEverything corrupts both copies of a retention policy.
func TestCorruptPolicyRetainsEverything(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newBoltKit(t)
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
			p.Retention = &catalog.Retention{Minutes: 60, MiB: -1}
		})
		p, _ := k.Producer(k.Topic("retained"), edge.ProducerOptions{})
		k.Publish(p, "one")
		corrupt(k, "*.db", "retentionTimeInMinutes")
		if !slices.ContainsFunc(k.Broker.Health(), func(p edge.Problem) bool { return p.Code == "metadata_lost" }) {
			t.Errorf("health is %v", k.Broker.Health())
		}

		k.Must(k.Topic("retained").Retention().TrimNow(t.Context(), false))
		if n := k.Topic("retained").Stats().Entries; n != 1 {
			t.Errorf("%d entries are left, want 1", n)
		}
	})
}

func TestInactiveTopicIsKeptForItsRetentionTime(t *testing.T) {
	k := brokertest.New(t, nil)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.Retention = &catalog.Retention{Minutes: 60, MiB: -1}
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 2, Delete: true}
	})
	p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{})
	k.Publish(p, brokertest.Numbers(0, 10)...)
	k.Restart(nil)

	for _, minutes := range []time.Duration{0, 1, 59, 61} {
		k.Broker.RunMaintenance(minutes * time.Minute)
		if got, want := k.Broker.Exists(k.TopicName("t")), minutes < 60; got != want {
			t.Fatalf("after %d minutes: exists = %v, want %v", minutes, got, want)
		}
	}
}

// TestDeleteWithoutForceSparesLatePublishes publishes to the first partition after the
// deletion has checked it.
func TestDeleteWithoutForceSparesLatePublishes(t *testing.T) {
	k := brokertest.New(t, brokertest.WithSystemSubscriptions)
	base := k.TopicName("parts")
	k.Must(k.Broker.CreatePartitions(t.Context(), base, 2))
	first := k.Topic("parts-partition-0")
	k.Must(first.Subscriptions().Create(t.Context(), "up", edge.Earliest))
	k.Must(k.Broker.Unload(t.Context(), base.WithPartition(1)))
	opening := make(chan struct{})
	published := make(chan struct{})
	pause := func(edge.TopicName) { close(opening); <-published }
	k.Hooks.Open.Store(&pause)
	deleted := make(chan error, 1)
	go func() { deleted <- k.Broker.DeletePartitions(t.Context(), base, false) }()
	brokertest.Recv(t, opening)
	k.Hooks.Open.Store(nil)
	p, _ := k.Producer(first, edge.ProducerOptions{})
	k.Publish(p, "late")
	close(published)
	if err := brokertest.Recv(t, deleted); !errors.Is(err, edge.ErrTopicInUse) {
		t.Errorf("delete: %v, want ErrTopicInUse", err)
	}

	if n, _ := k.Broker.Catalog().Partitions(base); n != 2 || len(k.Broker.Names(brokertest.DefaultNamespace)) != 2 {
		t.Fatalf("%d partitions and topics %v are left", n, k.Broker.Names(brokertest.DefaultNamespace))
	}

	k.Publish(p, "later")
}

// The topic may have an unforwarded backlog, which cannot be checked without opening it.
func TestDeleteWithoutForceKeepsTopicThatFailsToOpen(t *testing.T) {
	k := brokertest.New(t, brokertest.WithSystemSubscriptions)
	k.Must(k.Topic("t").Subscriptions().Create(t.Context(), "up", edge.Earliest))
	p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{})
	k.Publish(p, "one")
	k.Restart(brokertest.WithSystemSubscriptions)
	fail := func() error { return errors.New("input/output error") }
	k.Hooks.Scan.Store(&fail)
	if err := k.Broker.Delete(t.Context(), k.TopicName("t"), false); err == nil || !k.Broker.Exists(k.TopicName("t")) {
		t.Fatalf("the topic was deleted: %v", err)
	}

	k.Must(k.Broker.Delete(t.Context(), k.TopicName("t"), true))
}

// TestPolicyChangeOutlivesItsCaller cancels a change during its commit and starts another.
func TestPolicyChangeOutlivesItsCaller(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	k.Store.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	err := k.Broker.UpdatePolicies(ctx, brokertest.DefaultNamespace, func(p *catalog.Policies) error {
		p.Deduplication = new(true)
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("first change: %v", err)
	}

	second := make(chan error, 1)
	var started atomic.Bool
	go func() {
		second <- k.Broker.UpdatePolicies(t.Context(), brokertest.DefaultNamespace, func(p *catalog.Policies) error {
			p.TTL = new(int64(60))
			started.Store(true)
			return nil
		})
	}()
	brokertest.Eventually(t, "the second change waits for the first or overtakes it", func() bool {
		return started.Load() || blockedOnMutexIn("(*Catalog).UpdatePolicies")
	})
	k.Store.Release()
	k.Must(brokertest.Recv(t, second))
	if !topic.Stats().Deduplication || k.Broker.Catalog().Effective(topic.Name()).TTL == nil {
		t.Errorf("a change is not in force: %+v", k.Broker.Catalog().Effective(topic.Name()))
	}
}

// blockedOnMutexIn reports whether a goroutine waits for a mutex with the named function on its stack.
func blockedOnMutexIn(function string) bool {
	var dump strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&dump, 2) // a Builder does not fail
	for stack := range strings.SplitSeq(dump.String(), "\n\n") {
		if strings.Contains(stack, "[sync.Mutex.Lock") && strings.Contains(stack, "."+function+"(") {
			return true
		}
	}

	return false
}

// TestCorruptValuesAreReplacedOnAFullDisk starts a broker that cannot store the replacements.
func TestCorruptValuesAreReplacedOnAFullDisk(t *testing.T) {
	k := brokertest.NewOn(t, brokertest.NewMemStore(), nil)
	k.Must(k.Broker.CreatePartitions(t.Context(), k.TopicName("parts"), 3))
	id := k.Begin(time.Hour, []string{k.Topic("txn").Name().String()})
	p, _ := k.Producer(k.Topic("txn"), edge.ProducerOptions{})
	k.PublishIn(p, id, "uncommitted")
	k.Stop()
	k.Store = k.Store.Reopen()
	corrupt := []string{
		"catalog/tenant/public",
		"catalog/policies/" + brokertest.DefaultNamespace,
		"catalog/partitions/" + k.TopicName("parts").String(),
	}
	k.Must(k.Store.ScanValues("txn/open/", func(key string, _ []byte) bool {
		corrupt = append(corrupt, key)
		return true
	}))

	for _, key := range corrupt { // a store skips corrupt values
		done := make(chan error, 1)
		k.Store.PutValue(key, nil, func(err error) { done <- err })
		k.Must(brokertest.Recv(t, done))
	}

	k.Hooks.Stats.Store(new(func(st *edge.StoreStats) { st.Damage.Values = corrupt }))
	k.Store.Fail(edge.ErrStoreFull)
	k.Start(nil)
	k.Store.Fail(nil)
	if n, _ := k.Broker.Catalog().Partitions(k.TopicName("parts")); n != 3 || !k.Hooks.Retains(k.TopicName("txn")) {
		t.Errorf("%d partitions, messages retained: %v; want 3 and true", n, k.Hooks.Retains(k.TopicName("txn")))
	}

	topic := k.Topic("txn")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(10)
	p, _ = k.Producer(topic, edge.ProducerOptions{})
	k.WantOnly(topic, p, in)
}

// TestForcedDeleteRecordsGapOfUnloadedPartition unloads one partition while the deletion loads another.
func TestForcedDeleteRecordsGapOfUnloadedPartition(t *testing.T) {
	k := brokertest.New(t, brokertest.WithGapTracking)
	base := k.TopicName("parts")
	k.Must(k.Broker.CreatePartitions(t.Context(), base, 2))
	first := k.Topic("parts-partition-0")
	k.Must(first.Subscriptions().Create(t.Context(), "up", edge.Earliest))
	p, _ := k.Producer(first, edge.ProducerOptions{})
	k.Publish(p, "one")
	k.Must(k.Broker.Unload(t.Context(), base.WithPartition(1)))
	k.Hooks.Open.Store(new(func(edge.TopicName) {
		k.Hooks.Open.Store(nil)
		if err := k.Broker.Unload(t.Context(), first.Name()); err != nil {
			t.Error(err)
		}
	}))
	k.Must(k.Broker.DeletePartitions(t.Context(), base, true))
	if left, err := k.Broker.OrphanedGaps(); err != nil || len(left) != 1 || left[0].Topic != first.Name().String() {
		t.Errorf("gaps are %+v, %v; want one of the first partition", left, err)
	}
}
