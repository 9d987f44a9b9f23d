package kvlog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture is a table on a MemStore. The model test and the crash tests of package boltstore cover
// the real store.
type fixture struct {
	*Table
	t       *testing.T
	store   *edgetest.MemStore
	account *memory.Account
	logged  bytes.Buffer
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, store: edgetest.NewMemStore(), account: memory.NewLimiter(1 << 20).Objects()}
	f.open()
	t.Cleanup(func() {
		f.store.Release()
		f.store.Fail(nil)
		f.must(errors.Join(f.Close(context.Background()), f.store.Close()))
		if used := f.account.Used(); used != 0 {
			t.Errorf("%d bytes are still charged", used)
		}
	})

	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) open() {
	f.t.Helper()
	var err error
	f.Table, err = Open(f.store, "test", Options{
		Account: f.account,
		Logger:  slog.New(slog.NewTextHandler(&f.logged, nil)),
	})
	f.must(err)
}

func (f *fixture) reopen() {
	f.t.Helper()
	f.must(f.Close(f.t.Context()))
	f.open()
}

func (f *fixture) flush() error { return async.Wait(f.t.Context(), f.Flush) }

// set applies changes of the form "key=value", or "key" for a deletion.
func (f *fixture) set(changes ...string) {
	for _, c := range changes {
		if key, value, put := strings.Cut(c, "="); put {
			f.Put(key, []byte(value))
		} else {
			f.Delete(key)
		}
	}
}

// want checks the table's whole content, given as "key=value" in key order.
func (f *fixture) want(want ...string) {
	f.t.Helper()
	var got []string
	f.Keys("", func(key string, _ int) bool {
		value, ok, err := f.Get(key)
		if f.must(err); ok {
			got = append(got, key+"="+string(value))
		}

		return true
	})
	if !slices.Equal(got, want) {
		f.t.Fatalf("table holds %.20q, want %.20q", got, want)
	}
}

// wantLog checks the records in the log, given as for set.
func (f *fixture) wantLog(want ...string) {
	f.t.Helper()
	result, err := f.log.Read([]edge.Range{{First: edge.Earliest, Last: edge.Latest}}, 100, 1<<20)
	f.must(err)
	var got []string
	for _, e := range result.Entries {
		key, value, _ := record(e.Data).parse()
		if record(e.Data).isTombstone() {
			got = append(got, string(key))
		} else {
			got = append(got, string(key)+"="+string(value))
		}
	}

	if !slices.Equal(got, want) {
		f.t.Fatalf("log holds %.20q, want %.20q", got, want)
	}
}

func (f *fixture) awaitCompaction() {
	f.t.Helper()

	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		f.mu.Lock()
		running := f.compaction.running
		f.mu.Unlock()
		if !running {
			return
		}
	}

	f.t.Fatal("the compaction does not end")
}

func (f *fixture) damage(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.store.Damage(edge.TableLogName("test"), f.index.find(key).position)
}

func TestFlushWritesTheLastChangeOfEachKeyInOrder(t *testing.T) {
	f := newFixture(t)
	f.set("old=1")
	f.must(f.flush())
	f.set("b=1", "a=1", "old", "brief=1", "=", "b=2", "brief", "unknown")
	f.wantLog("old=1")
	f.want("=", "a=1", "b=2")
	f.must(f.flush())
	f.wantLog("old=1", "a=1", "old", "=", "b=2")
	f.reopen()
	f.want("=", "a=1", "b=2")
}

func TestPutCopiesTheValue(t *testing.T) {
	f := newFixture(t)
	value := []byte("1")
	f.Put("a", value)
	value[0] = '2'
	f.want("a=1")
}

func TestKeysStartsAtFromAndAllowsChanges(t *testing.T) {
	f := newFixture(t)
	f.set("a=1", "b=22", "c=1", "d=4444", "e=1")
	f.must(f.flush())
	var got []string
	f.Keys("b", func(key string, size int) bool {
		got = append(got, fmt.Sprint(key, size))
		f.set(key, "c")
		return key != "d"
	})
	if want := []string{"b2", "d4"}; !slices.Equal(got, want) {
		t.Errorf("visited %q, want %q", got, want)
	}

	f.want("a=1", "e=1")
}

func TestOverlappingFlushesShareACommitAndReportInOrder(t *testing.T) {
	f := newFixture(t)
	f.store.Hold()
	var order []int
	for i := range 100 {
		if i%3 == 1 {
			f.set(fmt.Sprint("a=", i))
		}

		f.Flush(func(err error) {
			if f.Stats(); err == nil { // Stats would deadlock under the table's lock
				order = append(order, i)
			}
		})
	}

	f.want("a=97")
	done := make(chan error, 1)
	f.Flush(func(err error) { done <- err })
	before := f.store.Stats().Commits
	f.store.Release()
	f.must(<-done)
	if n := f.store.Stats().Commits - before; n != 1 || len(order) != 100 || !slices.IsSorted(order) {
		t.Errorf("%d commits, callbacks %v; want 1 commit and 100 callbacks in order", n, order)
	}
}

func TestDeleteOfAKeyInFlightWritesATombstone(t *testing.T) {
	f := newFixture(t)
	f.store.Hold()
	f.set("a=1")
	f.Flush(nil)
	f.set("a")
	f.store.Release()
	f.reopen()
	f.want()
}

func TestFailedFlushKeepsChangesInOrder(t *testing.T) {
	f := newFixture(t)
	f.store.Hold()
	f.store.Fail(edge.ErrStoreFull)
	errs := make(chan error, 2)
	f.set("c=1", "b=1")
	f.Flush(func(err error) { errs <- err })
	f.set("a=1")
	f.Flush(func(err error) { errs <- err })
	f.set("b=2")
	f.store.Release()

	for range 2 {
		if err := <-errs; !errors.Is(err, edge.ErrStoreFull) {
			t.Fatalf("got %v, want ErrStoreFull", err)
		}
	}

	f.want("a=1", "b=2", "c=1")
	f.store.Fail(nil)
	f.must(f.flush())
	f.wantLog("c=1", "a=1", "b=2")
}

func TestCompactionKeepsDurableValuesAndWritesNoPendingChange(t *testing.T) {
	f := newFixture(t)
	f.set("changed=1", "deleted=1", "gone=1", "kept=1", "large="+strings.Repeat("x", minGarbage))
	f.must(f.flush())
	f.store.Hold()
	f.set("large", "gone")
	done := make(chan error, 1)
	f.Flush(func(err error) { done <- err })
	f.set("changed=2", "deleted", "new=1")
	f.store.Release()
	f.must(<-done)
	f.awaitCompaction()
	f.wantLog("changed=1", "deleted=1", "kept=1")
	f.want("changed=2", "kept=1", "new=1")
	f.reopen()
	f.want("changed=2", "kept=1", "new=1")
}

func TestCompactionWaitsUntilGarbageExceedsLiveData(t *testing.T) {
	f := newFixture(t)
	large := strings.Repeat("x", minGarbage)
	for _, change := range []string{"a=" + large, "b=" + large, "c=" + large, "a=" + large, "a=" + large} {
		f.set(change)
		f.must(f.flush())
	}

	f.awaitCompaction()
	if entries, _, _ := f.log.Ledgers().Totals(); entries != 5 {
		t.Fatalf("the log has %d records, want 5", entries)
	}

	f.set("b")
	f.must(f.flush())
	f.awaitCompaction()
	f.wantLog("a="+large, "c="+large)
}

func TestLargestKeyAndValueSurviveCompaction(t *testing.T) {
	f := newFixture(t)
	change := strings.Repeat("k", 66<<10) + "=" + strings.Repeat("v", 6<<20)
	for range 3 {
		f.set(change)
		f.must(f.flush())
	}

	f.awaitCompaction()
	f.reopen()
	f.wantLog(change)
	f.want(change)
}

func TestCorruptRecordIsReportedOnce(t *testing.T) {
	for name, find := range map[string]func(*fixture){
		"by Get":  func(f *fixture) { f.want("a=1", "c=1") },
		"by Open": (*fixture).reopen,
		"by a compaction": func(f *fixture) {
			for _, change := range []string{"large=" + strings.Repeat("x", minGarbage), "large"} {
				f.set(change)
				f.must(f.flush())
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.set("a=1", "b=1", "c=1")
			f.must(f.flush())
			f.damage("b")
			find(f)
			f.must(f.flush())
			f.awaitCompaction()
			if st := f.Stats(); st.Lost != 1 || st.Keys != 2 || strings.Count(f.logged.String(), "level=ERROR") != 1 {
				t.Errorf("got %+v and log %q, want one lost record", st, f.logged.String())
			}

			f.must(f.flush())
			f.awaitCompaction()
			f.reopen()
			f.want("a=1", "c=1")
			if lost := f.Stats().Lost; lost != 0 {
				t.Errorf("%d records lost after reopening", lost)
			}
		})
	}
}

func TestMalformedRecordsAreRejected(t *testing.T) {
	for _, r := range []string{
		"", "\x01", "\x03\x00", "\x01\x02a", "\x01\x80", "\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
	} {
		if _, _, ok := record(r).parse(); ok {
			t.Errorf("record %q was accepted", r)
		}
	}
}

func TestClosedTableRejectsReadsAndFlushes(t *testing.T) {
	f := newFixture(t)
	f.must(f.Close(t.Context()))
	f.set("a=1")
	if _, _, err := f.Get("a"); !errors.Is(err, edge.ErrClosed) {
		t.Errorf("Get: got %v, want ErrClosed", err)
	}

	if err := f.flush(); !errors.Is(err, edge.ErrClosed) {
		t.Errorf("Flush: got %v, want ErrClosed", err)
	}
}

func TestMemoryChargeCoversTheIndex(t *testing.T) {
	const keys = 20_000
	f := newFixture(t)
	var want int64
	for i := range keys { // ascending keys leave the tree's nodes half full
		key := fmt.Sprintf("plant/line/sensor/%08d", i)
		f.Put(key, nil)
		want += KeyBytes(key)
	}

	if st := f.Stats(); st.DirtyBytes == 0 || f.account.Used() != want+st.DirtyBytes {
		t.Errorf("got %+v with %d bytes charged, want %d for the index", st, f.account.Used(), want)
	}

	f.must(f.flush())
	if st := f.Stats(); st.DirtyBytes != 0 || f.account.Used() != want {
		t.Errorf("got %+v with %d bytes charged, want %d", st, f.account.Used(), want)
	}

	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&m)

		return int64(m.HeapAlloc)
	}
	f.must(f.Close(t.Context()))
	f.Table = nil
	before := heap()
	f.open()
	used := heap() - before
	t.Logf("%d bytes for each key, %d charged", used/keys, want/keys)
	if used > want*5/4 {
		t.Errorf("the index uses %d bytes, but %d are charged", used, want)
	}
}

func TestDeferredValueIsWrittenOnlyAfterItsRelease(t *testing.T) {
	f := newFixture(t)
	f.PutDeferred("a", []byte("1"))
	before := f.Stats().DeferredBytes
	growth := f.DeferredGrowth("a", 2) + f.DeferredGrowth("b", 1)
	f.PutDeferred("a", []byte("22"))
	f.PutDeferred("b", []byte("1"))
	if got := f.Stats().DeferredBytes; got != before+growth || f.account.Used() < got {
		t.Errorf("%d bytes are deferred and %d charged, want %d", got, f.account.Used(), before+growth)
	}

	f.Delete("b")
	f.must(f.flush())
	f.want("a=22")
	f.wantLog()
	f.ReleaseDeferred()
	f.must(f.flush())
	f.PutDeferred("a", []byte("3"))
	f.reopen()
	f.wantLog("a=22", "a=3")
}

func TestDeferredValueDoesNotHideAChangeFromFlush(t *testing.T) {
	f := newFixture(t)
	f.store.Hold()
	f.store.Fail(edge.ErrStoreFull)
	failed := make(chan error)
	f.set("failed=1")
	f.Flush(func(error) { close(failed) })
	f.set("pending=1")
	f.PutDeferred("failed", []byte("2"))
	f.PutDeferred("pending", []byte("2"))
	f.store.Release()
	<-failed
	f.store.Fail(nil)
	f.must(f.flush())
	f.wantLog("pending=2", "failed=2")
}
