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
	"wayside/edge/catalog"
)

// newBoltKit starts a broker on boltstore with compaction enabled.
func newBoltKit(t *testing.T) *kit { return newKitOn(t, openBoltStore(t, t.TempDir()), withCompaction) }

// restartOn stops the broker, calls prepare with its directory, and starts it on the directory that prepare returns.
func (k *kit) restartOn(prepare func(dir string) string) {
	k.Helper()
	k.stop()
	k.store = openBoltStore(k.T, prepare(k.store.(*boltStore).dir))
	k.start(withCompaction)
}

func (k *kit) must(err error) {
	k.Helper()
	if err != nil {
		k.Fatal(err)
	}
}

// corrupt restarts the broker after overwriting the last byte of every occurrence of text in the files that match pattern.
func (k *kit) corrupt(pattern, text string) {
	k.Helper()
	k.restartOn(func(dir string) string {
		paths, _ := filepath.Glob(filepath.Join(dir, pattern))
		found := false
		for _, path := range paths {
			b, err := os.ReadFile(path)
			k.must(err)
			found = found || bytes.Contains(b, []byte(text))
			k.must(os.WriteFile(path, bytes.ReplaceAll(b, []byte(text), []byte(text[:len(text)-1]+"\xff")), 0o600))
		}
		if !found {
			k.Fatalf("%q is not in %s", text, pattern)
		}
		return dir
	})
}

func (k *kit) wantBodies(got []string, want ...string) {
	k.Helper()
	if !slices.Equal(got, want) {
		k.Errorf("got %q, want %q", got, want)
	}
}

// features each set up state and return a function that verifies it.
var features = map[string]func(k *kit) (verify func()){
	"compaction": func(k *kit) func() {
		topic := k.topic("compacted")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.put(p, "a=1", "b=1", "a=2")
		k.mustCompact(topic)
		k.must(topic.Retention().TrimNow(k.Context(), false))
		return func() { k.wantBodies(k.readAll(k.topic("compacted"), compactedReader("r")), "b=1", "a=2") }
	},
	"transactions": func(k *kit) func() {
		topic := k.topic("txn")
		k.must(topic.Subscriptions().Create(k.Context(), "s", edge.Earliest))
		p, _ := k.producer(topic, edge.ProducerOptions{})
		for _, body := range []string{"aborted", "committed"} {
			id := k.begin(time.Hour, []string{topic.Name().String()})
			k.publishIn(p, id, body)
			k.mustEnd(id, body == "committed")
		}
		open := k.begin(time.Hour, []string{topic.Name().String()})
		k.publishIn(p, open, "open")
		return func() {
			topic := k.topic("txn")
			c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
			c.Flow(10)
			_ = k.end(open, false) // recovery has aborted it already if its record was lost
			p, _ := k.producer(topic, edge.ProducerOptions{})
			k.wantOnly(topic, p, in, "committed")
		}
	},
	"delays": func(k *kit) func() {
		topic := k.topic("delayed")
		k.must(topic.Subscriptions().Create(k.Context(), "s", edge.Earliest))
		p, _ := k.producer(topic, edge.ProducerOptions{})
		m := message("later")
		m.Meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli()
		k.must(recv(k.T, send(p, m)).err)
		k.publish(p, "now")
		return func() {
			topic := k.topic("delayed")
			c, in := k.subscribe(topic, subscription("s", edge.Shared))
			c.Flow(10)
			k.wantBodies(in.await(k.T, 1), "now")
			if st := topic.Stats().Subscriptions["s"]; st.Delayed != 1 || st.Backlog != 2 {
				k.Errorf("%d messages are delayed and the backlog is %d, want 1 and 2", st.Delayed, st.Backlog)
			}
		}
	},
	"partitions": func(k *kit) func() {
		base := k.name("parts")
		k.must(k.broker.CreatePartitions(k.Context(), base, 3))
		for i := range 3 {
			p, _ := k.producer(k.topic(base.WithPartition(i).String()), edge.ProducerOptions{})
			k.publish(p, numbers(i, 1)...)
		}
		return func() {
			if n, _ := k.broker.Catalog().Partitions(base); n != 3 {
				k.Errorf("%d partitions, want 3", n)
			}
			for i := range 3 {
				k.wantBodies(k.readAll(k.topic(base.WithPartition(i).String()), compactedReader("r")), numbers(i, 1)...)
			}
		}
	},
}

// TestFeaturesSurviveRecovery checks every feature after every kind of store recovery.
func TestFeaturesSurviveRecovery(t *testing.T) {
	for name, event := range map[string]func(k *kit){
		"shutdown": func(k *kit) { k.restart(withCompaction) },
		"restore of a live backup": func(k *kit) {
			target := filepath.Join(k.TempDir(), "backup")
			source := func(sink boltstore.BackupSink) error { return k.store.(*boltStore).Backup(k.Context(), sink) }
			k.must(boltstore.Restore(target, time.Now(), source, boltstore.RestoreHooks{}))
			k.restartOn(func(string) string { return target })
		},
		"damaged bbolt meta page": func(k *kit) {
			k.restartOn(func(dir string) string {
				f, err := os.OpenFile(filepath.Join(dir, "wayside-000001.db"), os.O_RDWR, 0)
				k.must(err)
				_, err = f.WriteAt(make([]byte, 4096), 0)
				k.must(errors.Join(err, f.Close()))
				return dir
			})
		},
		"corrupt topic properties":   func(k *kit) { k.corrupt("*.db", `{"created":`) },
		"corrupt transaction record": func(k *kit) { k.corrupt("*.db", `{"timeout":`) },
		"corrupt compaction cursor":  func(k *kit) { k.corrupt("*", "\x01compacted {" /* after its length */) },
		"corrupt partition count":    func(k *kit) { k.corrupt("*.db", "default/parts\x003") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := newBoltKit(t)
			verify := map[string]func(){}
			for feature, setUp := range features {
				verify[feature] = setUp(k)
			}
			event(k)
			k.restart(withCompaction) // repairs must be durable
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
	topic := k.topic("compacted")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.put(p, "c=1")
	saving := make(chan struct{})
	hold := sync.OnceValue(func() error {
		k.store.Hold()
		close(saving)
		return nil
	})
	k.hooks.save.Store(&hold)
	k.must(topic.Compact())
	recv(t, saving)
	closed := make(chan error, 1)
	go func() { closed <- k.broker.Close(context.Background()) }()
	eventually(t, "the compaction is canceled", func() bool { return !topic.Compaction().Running })
	k.store.Release()
	k.must(recv(t, closed))
	k.restart(withCompaction)
	c, in := k.subscribe(k.topic("compacted"), compactedReader("r"))
	c.Flow(10)
	eventually(t, "the last message is delivered", func() bool { return slices.Contains(in.bodies(), "c=1") })
	k.wantBodies(in.bodies(), "b=1", "a=2", "c=1")
}

// TestCorruptPolicyRetainsEverything corrupts both copies of a retention policy.
func TestCorruptPolicyRetainsEverything(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newBoltKit(t)
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: 60, MiB: -1} })
		p, _ := k.producer(k.topic("retained"), edge.ProducerOptions{})
		k.publish(p, "one")
		k.corrupt("*.db", "retentionTimeInMinutes")
		if !slices.ContainsFunc(k.broker.Health(), func(p edge.Problem) bool { return p.Code == "metadata_lost" }) {
			t.Errorf("health is %v", k.broker.Health())
		}
		k.must(k.topic("retained").Retention().TrimNow(t.Context(), false))
		if n := k.topic("retained").Stats().Entries; n != 1 {
			t.Errorf("%d entries are left, want 1", n)
		}
	})
}

func TestInactiveTopicIsKeptForItsRetentionTime(t *testing.T) {
	k := newKit(t, nil)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
		p.Retention = &catalog.Retention{Minutes: 60, MiB: -1}
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 2, Delete: true}
	})
	p, _ := k.producer(k.topic("t"), edge.ProducerOptions{})
	k.publish(p, numbers(0, 10)...)
	k.restart(nil)
	for _, minutes := range []time.Duration{0, 1, 59, 61} {
		k.broker.RunMaintenance(minutes * time.Minute)
		if got, want := k.broker.Exists(k.name("t")), minutes < 60; got != want {
			t.Fatalf("after %d minutes: exists = %v, want %v", minutes, got, want)
		}
	}
}

// TestDeleteWithoutForceSparesLatePublishes publishes to the first partition after the
// deletion has checked it.
func TestDeleteWithoutForceSparesLatePublishes(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	base := k.name("parts")
	k.must(k.broker.CreatePartitions(t.Context(), base, 2))
	first := k.topic("parts-partition-0")
	k.must(first.Subscriptions().Create(t.Context(), "up", edge.Earliest))
	k.must(k.broker.Unload(t.Context(), base.WithPartition(1)))
	opening, published := make(chan struct{}), make(chan struct{})
	pause := func(edge.TopicName) { close(opening); <-published }
	k.hooks.open.Store(&pause)
	deleted := make(chan error, 1)
	go func() { deleted <- k.broker.DeletePartitions(t.Context(), base, false) }()
	recv(t, opening)
	k.hooks.open.Store(nil)
	p, _ := k.producer(first, edge.ProducerOptions{})
	k.publish(p, "late")
	close(published)
	if err := recv(t, deleted); !errors.Is(err, edge.ErrTopicInUse) {
		t.Errorf("delete: %v, want ErrTopicInUse", err)
	}
	if n, _ := k.broker.Catalog().Partitions(base); n != 2 || len(k.broker.Names(defaultNamespace)) != 2 {
		t.Fatalf("%d partitions and topics %v are left", n, k.broker.Names(defaultNamespace))
	}
	k.publish(p, "later")
}

// The topic may have an unforwarded backlog, which cannot be checked without opening it.
func TestDeleteWithoutForceKeepsTopicThatFailsToOpen(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	k.must(k.topic("t").Subscriptions().Create(t.Context(), "up", edge.Earliest))
	p, _ := k.producer(k.topic("t"), edge.ProducerOptions{})
	k.publish(p, "one")
	k.restart(withSystemSubscriptions)
	fail := func() error { return errors.New("input/output error") }
	k.hooks.scan.Store(&fail)
	if err := k.broker.Delete(t.Context(), k.name("t"), false); err == nil || !k.broker.Exists(k.name("t")) {
		t.Fatalf("the topic was deleted: %v", err)
	}
	k.must(k.broker.Delete(t.Context(), k.name("t"), true))
}

// TestPolicyChangeOutlivesItsCaller cancels a change during its commit and starts another.
func TestPolicyChangeOutlivesItsCaller(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("t")
	k.store.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	err := k.broker.UpdatePolicies(ctx, defaultNamespace, func(p *catalog.Policies) error {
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
		second <- k.broker.UpdatePolicies(t.Context(), defaultNamespace, func(p *catalog.Policies) error {
			p.TTL = new(int64(60))
			started.Store(true)
			return nil
		})
	}()
	eventually(t, "the second change waits for the first or overtakes it", func() bool {
		return started.Load() || blockedOnMutexIn("(*Catalog).UpdatePolicies")
	})
	k.store.Release()
	k.must(recv(t, second))
	if !topic.Stats().Deduplication || k.broker.Catalog().Effective(topic.Name()).TTL == nil {
		t.Errorf("a change is not in force: %+v", k.broker.Catalog().Effective(topic.Name()))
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
	k := newKitOn(t, newMemStore(), nil)
	k.must(k.broker.CreatePartitions(t.Context(), k.name("parts"), 3))
	id := k.begin(time.Hour, []string{k.topic("txn").Name().String()})
	p, _ := k.producer(k.topic("txn"), edge.ProducerOptions{})
	k.publishIn(p, id, "uncommitted")
	k.stop()
	k.store = k.store.reopen()
	corrupt := []string{"catalog/tenant/public", "catalog/policies/" + defaultNamespace, "catalog/partitions/" + k.name("parts").String()}
	k.must(k.store.ScanValues("txn/open/", func(key string, _ []byte) bool { corrupt = append(corrupt, key); return true }))
	for _, key := range corrupt { // a store skips corrupt values
		done := make(chan error, 1)
		k.store.PutValue(key, nil, func(err error) { done <- err })
		k.must(recv(t, done))
	}
	k.hooks.stats.Store(new(func(st *edge.StoreStats) { st.Damage.Values = corrupt }))
	k.store.Fail(edge.ErrStoreFull)
	k.start(nil)
	k.store.Fail(nil)
	if n, _ := k.broker.Catalog().Partitions(k.name("parts")); n != 3 || !k.hooks.retains(k.name("txn")) {
		t.Errorf("%d partitions, messages retained: %v; want 3 and true", n, k.hooks.retains(k.name("txn")))
	}
	topic := k.topic("txn")
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(10)
	p, _ = k.producer(topic, edge.ProducerOptions{})
	k.wantOnly(topic, p, in)
}

// TestForcedDeleteRecordsGapOfUnloadedPartition unloads one partition while the deletion loads another.
func TestForcedDeleteRecordsGapOfUnloadedPartition(t *testing.T) {
	k := newKit(t, withGapTracking)
	base := k.name("parts")
	k.must(k.broker.CreatePartitions(t.Context(), base, 2))
	first := k.topic("parts-partition-0")
	k.must(first.Subscriptions().Create(t.Context(), "up", edge.Earliest))
	p, _ := k.producer(first, edge.ProducerOptions{})
	k.publish(p, "one")
	k.must(k.broker.Unload(t.Context(), base.WithPartition(1)))
	k.hooks.open.Store(new(func(edge.TopicName) {
		k.hooks.open.Store(nil)
		if err := k.broker.Unload(t.Context(), first.Name()); err != nil {
			t.Error(err)
		}
	}))
	k.must(k.broker.DeletePartitions(t.Context(), base, true))
	if left, err := k.broker.OrphanedGaps(); err != nil || len(left) != 1 || left[0].Topic != first.Name().String() {
		t.Errorf("gaps are %+v, %v; want one of the first partition", left, err)
	}
}
