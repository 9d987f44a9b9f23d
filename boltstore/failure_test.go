package boltstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// TestFailedSync lets a commit fail in the two ways that a sync can: the pages got
// lost, or the whole transaction is in the file and only the confirmation failed.
// Either way it counts as not done, reads go on, and the store comes back by itself.
func TestFailedSync(t *testing.T) {
	for _, c := range []struct {
		name   string
		commit func(tx *bbolt.Tx) error
		cause  error
	}{
		{"nothing is in the file", func(tx *bbolt.Tx) error { return errors.Join(syscall.EIO, tx.Rollback()) }, syscall.EIO},
		{"all is in the file", func(tx *bbolt.Tx) error { return errors.Join(syscall.EIO, tx.Commit()) }, syscall.EIO},
		{"a panic on the way", func(*bbolt.Tx) error { panic("no page") }, edge.ErrCorrupt},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testFailedSync(t, c.commit, c.cause) })
		})
	}
}

func testFailedSync(t *testing.T, commit func(tx *bbolt.Tx) error, cause error) {
	var broken atomic.Bool
	o := testOptions(t)
	o.hooks.commit = func(tx *bbolt.Tx) error {
		if broken.Load() {
			return commit(tx)
		}
		return tx.Commit()
	}
	s := mustOpen(t, o)
	l, other := mustOpenLog(t, s, "a", "c"), mustOpenLog(t, s, "b")
	first := mustAppend(t, l, "one", "two")
	broken.Store(true)
	if err := await(func(done func(error)) { l.SetProperties([]byte("lost"), done) }); !errors.Is(err, edge.ErrStorage) || !errors.Is(err, cause) {
		t.Fatalf("commit on a broken disk: %v", err)
	}
	broken.Store(false)
	for _, l := range []edge.Log{l, other} {
		if _, err := tryAppend(l, "refused"); !errors.Is(err, edge.ErrStorage) {
			t.Fatalf("append before the repair: %v", err)
		}
	}
	if s.Stats().Failed == nil {
		t.Fatal("the store says that all is well")
	}
	wantTexts(t, l, "one", "two")
	state := func() edge.CursorState { return edge.CursorState{MarkDelete: first[0].Position} }
	l.SaveCursor("c", state, nil)

	time.Sleep(minRepairBackoff + 2*o.SaveInterval) // fake time
	if err := s.Stats().Failed; err != nil {
		t.Fatalf("not repaired: %v", err)
	}
	if value, err := l.Properties(); err != nil || value != nil {
		t.Fatalf("the failed commit has left properties %q: %v", value, err)
	}
	if c, err := l.Cursors(); err != nil || c["c"].MarkDelete != first[0].Position {
		t.Fatalf("a cursor saved while the store was broken is %v, %v", c, err)
	}
	if _, err := tryAppend(l, "behind"); !errors.Is(err, edge.ErrLogFailed) {
		t.Fatalf("append before Recover: %v", err)
	}
	for _, l := range []edge.Log{l, other} {
		if err := await(l.Recover); err != nil {
			t.Fatal(err)
		}
	}
	e := mustAppend(t, l, "three")[0]
	if e.Position != first[1].Position.Next() || e.Index != first[1].Index+1 {
		t.Fatalf("appended at %v with index %d behind %v", e.Position, e.Index, first[1].Position)
	}
	wantTexts(t, l, "one", "two", "three")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = mustOpen(t, o)
	if r := s.Stats().RecoveryNotes; len(r) > 0 {
		t.Fatalf("remarks %v", r)
	}
	wantTexts(t, mustOpenLog(t, s, "a"), "one", "two", "three")
	wantTexts(t, mustOpenLog(t, s, "b"))
}

// TestRepairIsRetriedWithBackoff keeps the disk broken for some repairs.
func TestRepairIsRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := testOptions(t)
		var fails atomic.Bool
		var tries atomic.Int64
		o.hooks.commit = func(tx *bbolt.Tx) error {
			if fails.Swap(false) {
				return errors.Join(syscall.EIO, tx.Commit())
			}
			return tx.Commit()
		}
		o.hooks.reopen = func() error {
			if tries.Add(1) < 4 {
				return syscall.EIO
			}
			return nil
		}
		s := mustOpen(t, o)
		l := mustOpenLog(t, s, "a")
		mustAppend(t, l, "one")
		fails.Store(true)
		if err := await(func(done func(error)) { s.PutValue("key", []byte("value"), done) }); err == nil {
			t.Fatal("no error")
		}
		cause := s.Stats().Failed.Error()
		for want := int64(1); want < 4; want++ {
			time.Sleep(minRepairBackoff << (want - 1)) // fake time
			synctest.Wait()
			if s.Stats().Failed == nil || tries.Load() != want {
				t.Fatalf("try %d: %v", tries.Load(), s.Stats().Failed)
			}
			if got := s.Stats().Failed.Error(); got != cause {
				t.Errorf("after try %d the failure is %q, want %q", want, got, cause)
			}
			wantTexts(t, l, "one")
		}
		time.Sleep(minRepairBackoff << 3)
		synctest.Wait()
		if err := errors.Join(s.Stats().Failed, await(l.Recover)); err != nil {
			t.Fatal(err)
		}
		mustAppend(t, l, "two")
		wantTexts(t, l, "one", "two")
	})
}

// TestDiskFull refuses appends while the disk has no space, goes on with all else,
// and takes appends again by itself once it has.
func TestDiskFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		o := testOptions(t)
		o.hooks.grow = func(f *os.File, to int64) error {
			if full.Load() {
				return syscall.ENOSPC
			}
			return f.Truncate(to)
		}
		s := mustOpen(t, o)
		l := mustOpenLog(t, s, "a", "c")
		mustAppend(t, l, "one")
		full.Store(true)
		stored := 1
		var err error
		for ; err == nil; stored++ {
			_, err = tryAppend(l, string(make([]byte, 200<<10)))
		}
		if !errors.Is(err, edge.ErrStoreFull) {
			t.Fatalf("append on a full disk: %v", err)
		}
		stored--
		for i := range 50 {
			at := l.Ledgers().End()
			at.Entry -= int64(i)
			save := func() edge.CursorState { return edge.CursorState{MarkDelete: at} }
			err := errors.Join(await(func(done func(error)) { l.SaveCursor("c", save, done) }), await(l.Roll))
			if err != nil {
				t.Fatalf("cursor on a full disk: %v", err)
			}
		}
		if s.Stats().Failed != nil {
			t.Fatal("a full disk is taken for a broken one")
		}
		if n := len(readAllEntries(t, l)); n != stored {
			t.Fatalf("%d entries, %d were confirmed", n, stored)
		}
		full.Store(false)
		time.Sleep(2 * fullBackoff)
		if err := await(l.Recover); err != nil {
			t.Fatal(err)
		}
		mustAppend(t, l, "again")
		if n := len(readAllEntries(t, l)); n != stored+1 {
			t.Fatalf("%d entries, want %d", n, stored+1)
		}
	})
}

// What is written to a file that has lost its name would be confirmed and gone at the
// next start.
func TestRemovedFileConfirmsNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	o := DefaultOptions()
	o.Path = dir
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	l := mustOpenLog(t, s, "removed", "c")
	mustAppend(t, l, "a", "b")
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := tryAppend(l, "c"); err == nil || !strings.Contains(err.Error(), "was removed") {
			t.Fatalf("an append to a removed file: %v", err)
		}
		if err := await(l.Recover); err != nil {
			t.Fatal(err)
		}
	}
	if err := await(func(done func(error)) { s.PutValue("k", []byte("v"), done) }); err == nil {
		t.Error("a value was saved in a removed file")
	}
	if got := s.Stats().Failed; got == nil || !strings.Contains(got.Error(), "was removed") {
		t.Errorf("stats say %v", got)
	}
	if got := texts(t, l); len(got) != 2 {
		t.Errorf("%q can be read", got)
	}
	if err := s.Close(); err != nil {
		t.Logf("close: %v", err)
	}
}

// A sync of the journal that fails refuses changes until the store goes on in another
// segment; what had failed is not there, then and after a start.
func TestJournalSyncFails(t *testing.T) { synctest.Test(t, testJournalSyncFails) }

func testJournalSyncFails(t *testing.T) {
	o := testOptions(t)
	var broken atomic.Bool
	o.hooks.sync = func(f *os.File) error {
		if broken.Load() {
			return syscall.EIO
		}
		return f.Sync()
	}
	s := mustOpen(t, o)
	l := mustOpenLog(t, s, "a", "c")
	mustAppend(t, l, "one")
	broken.Store(true)
	if _, err := tryAppend(l, "lost"); !errors.Is(err, edge.ErrStorage) || !errors.Is(err, syscall.EIO) {
		t.Fatalf("append on a broken disk: %v", err)
	}
	if s.Stats().Failed == nil {
		t.Error("the store says that all is well")
	}
	wantTexts(t, l, "one")
	broken.Store(false)
	time.Sleep(2 * minRepairBackoff) // fake time
	if err := s.Stats().Failed; err != nil {
		t.Fatalf("not repaired: %v", err)
	}
	if err := await(l.Recover); err != nil {
		t.Fatal(err)
	}
	mustAppend(t, l, "two")
	wantTexts(t, l, "one", "two")
	s = reopened(t, s, o)
	wantTexts(t, mustOpenLog(t, s, "a"), "one", "two")
}

// A store whose main file fails for a while tries again in pauses. One that did not would
// keep this clock from going on.
func TestFailedCheckpointBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		var tries atomic.Int64
		o := testOptions(t)
		o.hooks.commit = func(tx *bbolt.Tx) error {
			if broken.Load() {
				tries.Add(1)
				return errors.Join(syscall.EIO, tx.Rollback())
			}
			return tx.Commit()
		}
		s := mustOpen(t, o)
		l := mustOpenLog(t, s, "a", "c")
		mustAppend(t, l, "one")
		broken.Store(true)
		time.Sleep(checkpointInterval + 30*time.Second)
		if n := tries.Load(); n == 0 || n > 40 {
			t.Errorf("%d tries in half a minute", n)
		}
		broken.Store(false)
		time.Sleep(2 * maxRepairBackoff)
		if err := s.Stats().Failed; err != nil {
			t.Error(err)
		}
		mustAppend(t, l, "two")
		wantTexts(t, l, "one", "two")
	})
}

// A topic whose bucket is lost comes back from its record and the journal.
func TestTopicWithoutBucketIsRestored(t *testing.T) {
	o := testOptions(t)
	s := mustOpen(t, o)
	for _, name := range []string{"a", "b"} {
		mustAppend(t, mustOpenLog(t, s, name, "c"), numbered(0, 20)...)
	}
	o.Path = copyDir(t, o.Path)
	editMain(t, o, func(tx *bbolt.Tx) error { return tx.Bucket(format.BucketTopics).DeleteBucket(format.NumberKey(1)) })
	s = mustOpen(t, o)
	if st := s.Stats(); len(st.RecoveryNotes) != 1 || st.Damage.Messages != 0 {
		t.Errorf("remarks %q, damage %+v", st.RecoveryNotes, st.Damage)
	}
	for _, name := range []string{"a", "b"} {
		l := mustOpenLog(t, s, name)
		wantTexts(t, l, numbered(0, 20)...)
		if cursors, err := l.Cursors(); err != nil || len(cursors) != 1 {
			t.Errorf("cursors of %s are %v: %v", name, cursors, err)
		}
	}
}

// A rotten place in the journal costs what lies there and is named; the rest is served.
func TestCorruptJournalRecordIsSkipped(t *testing.T) {
	o := testOptions(t)
	o.JournalBytes = 4 << 20
	s := mustOpen(t, o)
	l := mustOpenLog(t, s, "a", "c")
	mustAppend(t, l, numbered(0, 100)...)
	s.opts.hooks.failBatch.Store(new(error)) // the clean end must not save what the test is about
	path := filepath.Join(o.Path, "journal-000001.seg")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	copied := copyDir(t, o.Path)
	b[8000] ^= 1
	o.Path, o.hooks.failBatch = copied, new(atomic.Pointer[error])
	if err := os.WriteFile(filepath.Join(o.Path, filepath.Base(path)), b, 0o600); err != nil {
		t.Fatal(err)
	}
	damaged := mustOpen(t, o)
	if st := damaged.Stats(); len(st.RecoveryNotes) != 1 || !strings.Contains(st.RecoveryNotes[0], "the journal has lost commits") {
		t.Errorf("remarks %q", st.RecoveryNotes)
	}
	d := mustOpenLog(t, damaged, "a")
	batch, err := d.Read([]edge.Range{{First: d.Ledgers().Start(), Last: edge.Latest}}, 1000, 1<<20)
	if err != nil || len(batch.Entries) != 99 || len(batch.Lost) != 1 {
		t.Errorf("%d entries, lost %v: %v", len(batch.Entries), batch.Lost, err)
	}
	s.opts.hooks.failBatch.Store(nil)
	mustAppend(t, d, "behind")
}

// What the journal has lost may have brought entries to any topic: none goes on in the
// ledger that it had, so that no position is given out twice.
func TestPositionsAreNotReusedAfterJournalLoss(t *testing.T) {
	o := testOptions(t)
	o.JournalBytes = 4 << 20
	s := mustOpen(t, o)
	a, b := mustOpenLog(t, s, "a"), mustOpenLog(t, s, "b")
	mustAppend(t, b, "first of b")
	lost := mustAppend(t, b, "lost of b")[0]
	mustAppend(t, a, "behind it")
	incarnation := b.IncarnationID()
	o.Path = copyDir(t, o.Path) // as a crash would leave it
	edit(t, filepath.Join(o.Path, "journal-000001.seg"), func(file []byte) []byte {
		file[bytes.Index(file, []byte("lost of b"))] ^= 1
		return file
	})
	s = mustOpen(t, o)
	if st := s.Stats(); len(st.RecoveryNotes) != 1 {
		t.Errorf("remarks %q", st.RecoveryNotes)
	}
	wantTexts(t, mustOpenLog(t, s, "a"), "behind it")
	b = mustOpenLog(t, s, "b")
	if e := mustAppend(t, b, "new")[0]; e.Position == lost.Position || b.IncarnationID() == incarnation {
		t.Errorf("%v again, birth id %s was %s", e.Position, b.IncarnationID(), incarnation)
	}
	batch, err := b.Read([]edge.Range{{First: edge.Earliest, Last: edge.Latest}}, 10, 1<<20)
	if err != nil || len(batch.Entries) != 2 || len(batch.Lost) != 1 || batch.Lost[0].First != lost.Position {
		t.Errorf("%d entries, lost %v: %v", len(batch.Entries), batch.Lost, err)
	}
}

func TestDamageToTheLastCommitIsReported(t *testing.T) {
	o := testOptions(t)
	mustAppend(t, mustOpenLog(t, mustOpen(t, o), "a"), "first", "last"+strings.Repeat("x", 2000))
	for _, torn := range []bool{false, true} {
		crashed := o
		crashed.Path = copyDir(t, o.Path)
		edit(t, filepath.Join(crashed.Path, "journal-000001.seg"), func(b []byte) []byte {
			if at := bytes.Index(b, []byte("lastx"))/512*512 + 512; torn {
				clear(b[at : at+512])
			} else {
				b[at] ^= 1
			}
			return b
		})
		s := mustOpen(t, crashed)
		if st := s.Stats(); st.Damage.TornCommit != torn || st.Damage.Uncounted == torn || (len(st.RecoveryNotes) == 0) != torn {
			t.Errorf("torn %t: remarks %q, damage %+v", torn, st.RecoveryNotes, st.Damage)
		}
		must(t, s.Close())
		if st := mustOpen(t, crashed).Stats(); st.Damage.TornCommit || st.Damage.Uncounted || len(st.RecoveryNotes) > 0 {
			t.Errorf("torn %t: the second start reports %q, %+v", torn, st.RecoveryNotes, st.Damage)
		}
	}
}

// A pulse writes nothing, waits behind a disk that does not answer, and tells what only a restart
// ends.
func TestPulse(t *testing.T) {
	o := crashOptions(t.TempDir())
	release := make(chan struct{})
	held := make(chan struct{})
	o.hooks.commit = func(tx *bbolt.Tx) error {
		if held != nil {
			close(held)
			held = nil
			<-release
		}
		return tx.Commit()
	}
	s := mustOpen(t, o)
	hanging := held
	syncs := s.Stats().Syncs
	if err := await(s.Pulse); err != nil || s.Stats().Syncs != syncs {
		t.Fatalf("a pulse took %d syncs: %v", s.Stats().Syncs-syncs, err)
	}
	s.PutValue("k", []byte("v"), func(error) {})
	<-hanging
	answer := make(chan error, 1)
	s.Pulse(func(err error) { answer <- err })
	select {
	case err := <-answer:
		t.Fatalf("a pulse while the disk does not answer: %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	close(release)
	if err := <-answer; err != nil {
		t.Fatal(err)
	}

	if err := os.Remove(s.main.Path); err != nil {
		t.Fatal(err)
	}
	if err := await(func(done func(error)) { s.PutValue("k", []byte("w"), done) }); !errors.Is(err, edge.ErrStorage) {
		t.Fatalf("a removed file takes a value: %v", err)
	}
	if err := await(s.Pulse); err == nil {
		t.Error("the pulse of a store that needs a restart has no error")
	}
}
