package boltstore

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"wayside/boltstore/disktest"
	"wayside/boltstore/internal/backup"
	"wayside/boltstore/internal/format"
	"wayside/edge"
	"wayside/edge/edgetest"
)

// ringBuffer is a log that gives up its oldest entries when the store asks for a drop, as the broker's do.
type ringBuffer struct {
	t       *testing.T
	store   *Store
	log     edge.Log
	entries []edge.Entry // those that have not been dropped; the store's goroutine changes it only during an append
}

// openRingBuffer opens a store with volumes of 4 MiB, and fills a log with a backlog of 12 MiB.
func openRingBuffer(t *testing.T, dir string) *ringBuffer {
	o := withPath(testOptions(t), dir)
	o.FileLimit = 48 << 20
	o.VolumeBytes = 4 << 20
	o.LedgerBytes = 256 << 10
	o.JournalBytes = 1 << 20
	o.JournalSegment = 512 << 10

	r := &ringBuffer{t: t}
	r.open(o)
	r.append(120, 100<<10)
	settle(r.t, r.store)

	if len(r.store.db.Volumes) < 2 || len(spareFiles(t, dir)) != 1 {
		t.Fatalf("got the files %v and %v, want volumes and one spare", dataFiles(t, dir), spareFiles(t, dir))
	}

	return r
}

func (r *ringBuffer) open(o Options) {
	r.store = mustOpen(r.t, o)
	r.log = mustOpenLog(r.t, r.store, "ring", "c")
	r.store.OnShortage(r.release)
}

func (r *ringBuffer) release(level edge.Release) bool {
	if level == edge.TrimAcknowledged || len(r.entries) < 16 {
		return false
	}

	r.entries = r.entries[len(r.entries)/16:]
	r.log.Trim(r.entries[0].Position, func(error) {})

	return true
}

// append fails the test unless the store accepts n entries of size bytes.
func (r *ringBuffer) append(n, size int) {
	r.t.Helper()

	for i := range n {
		e, err := tryAppend(r.log, string(randomData(uint64(len(r.entries)+i), size)))
		must(r.t, err)
		r.entries = append(r.entries, e)
	}
}

// appendOnFullDisk is like append, but another program takes all free space before each entry. It returns the lowest
// number of entries that the log has had.
func (r *ringBuffer) appendOnFullDisk(n, size int) (fewest int) {
	r.t.Helper()
	fewest = len(r.entries)

	for range n {
		edgetest.FillDisk(r.t, r.store.db.Opts.Path)
		r.append(1, size)
		fewest = min(fewest, len(r.entries))
	}

	return fewest
}

func spareFiles(t *testing.T, dir string) []string {
	paths, err := filepath.Glob(filepath.Join(dir, "spare-*"+format.FileSuffix))
	must(t, err)

	return paths
}

func TestStoreWithVolumesRecyclesItsFilesOnAFullDisk(t *testing.T) {
	skipIfShort(t)

	edgetest.OnSmallDisk(t, 64<<20, func(t *testing.T, dir string) {
		r := openRingBuffer(t, dir)
		before := len(r.entries)

		for range 2 {
			if fewest := r.appendOnFullDisk(200, 100<<10); fewest < before*8/10 {
				t.Errorf("a backlog of %d entries has shrunk to %d", before, fewest)
			}

			if r.store.db.Spares.Reuses() < 2 {
				t.Errorf("%d spares were used, want also a former volume", r.store.db.Spares.Reuses())
			}

			must(t, r.store.Close())
			edgetest.FillDisk(t, dir)
			r.open(r.store.db.Opts)
			wantEntries(t, r.log, r.entries)
		}
	})
}

// Such a message is larger than the journal's segments, and no drop gives the journal a larger one.
func TestAppendThatCanNeverFitIsRejectedWithoutEmptyingTheBacklog(t *testing.T) {
	edgetest.OnSmallDisk(t, 64<<20, func(t *testing.T, dir string) {
		r := openRingBuffer(t, dir)
		before := len(r.entries)
		edgetest.FillDisk(t, dir)

		if _, err := tryAppend(r.log, string(randomData(1, 8<<20))); !errors.Is(err, edge.ErrStoreFull) {
			t.Fatalf("got %v, want ErrStoreFull", err)
		}

		must(t, await(r.log.Recover))
		if fewest := r.appendOnFullDisk(20, 100<<10); fewest < before*8/10 {
			t.Errorf("a backlog of %d entries has shrunk to %d", before, fewest)
		}
	})
}

// A directory of an earlier release has volumes, but no spare.
func TestStoreWithoutASpareKeepsItsBacklogOnAFullDiskUntilAppendsNeedRoom(t *testing.T) {
	edgetest.OnSmallDisk(t, 64<<20, func(t *testing.T, dir string) {
		r := openRingBuffer(t, dir)
		stored := r.entries
		must(t, r.store.Close())
		must(t, os.Remove(spareFiles(t, dir)[0]))
		edgetest.FillDisk(t, dir)

		r.open(r.store.db.Opts)
		settle(r.t, r.store)
		wantEntries(t, r.log, stored)

		r.appendOnFullDisk(200, 100<<10)
		wantEntries(t, r.log, r.entries)
	})
}

// A lower quota means smaller segments. The other program would take the space of a former one that was deleted.
func TestLowerLimitOnAFullDiskKeepsTheJournalsFiles(t *testing.T) {
	edgetest.OnSmallDisk(t, 64<<20, func(t *testing.T, dir string) {
		r := openRingBuffer(t, dir)
		before := len(r.entries)
		journalBytes := r.store.db.Capacity.JournalBytes()
		must(t, r.store.Close())

		o := r.store.db.Opts
		o.FileLimit = 40 << 20
		o.JournalBytes = 512 << 10
		o.JournalSegment = 128 << 10
		edgetest.FillDisk(t, dir)
		r.open(o)

		if fewest := r.appendOnFullDisk(100, 100<<10); fewest < before*8/10 {
			t.Errorf("a backlog of %d entries has shrunk to %d", before, fewest)
		}

		settle(r.t, r.store)
		if got := r.store.db.Capacity.JournalBytes(); got < journalBytes-r.store.db.Opts.JournalBytes {
			t.Errorf("the journal's files have shrunk from %d to %d bytes", journalBytes, got)
		}
	})
}

func TestSpareIsDeletedWithTheLastVolumeIfTheDiskHasRoom(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := openRingBuffer(t, dir)

	must(t, await(r.log.Roll))
	must(t, await(func(done func(error)) { r.log.Trim(r.entries[len(r.entries)-1].Position.Next(), done) }))
	settle(r.t, r.store)

	if len(dataFiles(t, dir)) != 1 || len(spareFiles(t, dir)) != 0 {
		t.Errorf("got the files %v and %v, want only a main file", dataFiles(t, dir), spareFiles(t, dir))
	}
}

func TestBackupFailsIfAVolumeIsReusedBeforeItIsCopied(t *testing.T) {
	edgetest.OnSmallDisk(t, 64<<20, func(t *testing.T, dir string) {
		r := openRingBuffer(t, dir)
		files := 0

		err := r.store.Backup(t.Context(), func(name string, _ int64, content io.Reader) error {
			if strings.HasSuffix(name, format.FileSuffix) {
				files++
			}

			if files == 2 { // the first volume, which follows the main file and the journal
				r.appendOnFullDisk(250, 100<<10)
			}

			_, err := io.Copy(io.Discard, content)

			return err
		})
		if !errors.Is(err, backup.ErrReused) {
			t.Errorf("got %v, want %v", err, backup.ErrReused)
		}
	})
}

// TestFaultSequencesAtSpares interrupts each call that changes a spare, and the one after its rename, with a power
// cut and with a write error. The disk is full, and the spare has the pages of a former volume.
func TestFaultSequencesAtSpares(t *testing.T) {
	skipIfShort(t)

	for name, fault := range map[string]disktest.Fault{"power cut": disktest.Kill, "write error": disktest.Fail} {
		t.Run(name, func(t *testing.T) {
			onFaultyDisk(t, func(t *testing.T, host *disktest.Host, dir string) {
				for _, call := range []spareCall{writeToSpare, otherChangeOfSpare, renameOfSpare, afterRenameOfSpare} {
					n := interruptEach(t, host, dir, call, fault)
					t.Logf("%s: %d interrupted", call, n)

					if n == 0 {
						t.Errorf("%s: none was interrupted", call)
					}
				}
			})
		})
	}
}

// spareCall is a kind of system call that concerns a spare.
type spareCall string

const (
	writeToSpare       spareCall = "writes to a spare"
	otherChangeOfSpare spareCall = "other changes of a spare"
	renameOfSpare      spareCall = "renames of a spare"
	afterRenameOfSpare spareCall = "calls after such a rename"
)

// interruptEach runs one sequence for each call of a kind, and returns their number. A reduced run stops at the first.
func interruptEach(t *testing.T, host *disktest.Host, dir string, call spareCall, fault disktest.Fault) (n int) {
	for isReached := true; isReached && !t.Failed() && (n == 0 || !isReduced()); {
		runSequence(t, host, dir, n, func(q *faultSequence) {
			q.recycleFiles(&spareFaults{q: q, call: call, fault: fault, skip: n})
			isReached = q.injected.Load()

			q.cut()
			q.start(nil)
			q.resume()
		})

		n += int(boolToInt(isReached))
	}

	return n
}

// spareFaults injects one fault into a call that concerns a spare.
type spareFaults struct {
	q        *faultSequence
	call     spareCall
	fault    disktest.Fault
	skip     int // the number of such calls that precede the fault
	previous spareCall
}

// classify returns the kind of the next call, or "" if it concerns no spare.
func (f *spareFaults) classify(ev disktest.Event) spareCall {
	_, isSpare := format.ParseSpareName(ev.Name)
	_, becomesSpare := format.ParseSpareName(ev.To)

	switch {
	case f.previous == renameOfSpare:
		return afterRenameOfSpare
	case isSpare && ev.Kind == disktest.Write:
		return writeToSpare
	case isSpare && ev.Kind == disktest.Rename:
		return renameOfSpare
	case isSpare || becomesSpare:
		return otherChangeOfSpare
	}

	return ""
}

func (f *spareFaults) inject(ev disktest.Event) disktest.Fault {
	f.previous = f.classify(ev)
	if f.previous != f.call {
		return disktest.None
	}

	f.skip--
	if f.skip != -1 {
		return disktest.None
	}

	f.q.note("  fault at %v of %s", ev.Kind, ev.Name)
	f.q.injected.Store(true)

	return f.fault
}

// recycleFiles builds a store with volumes, and fills the disk. It then replaces the oldest entries until the store has
// used its spare. It stops at a kill, and a few steps after a write error.
func (q *faultSequence) recycleFiles(faults *spareFaults) {
	const name, backlog, perStep = "t2", 160, 4

	q.start(nil)

	for range backlog / perStep {
		q.check(q.publish(name, perStep))
	}

	synctest.Wait()
	q.close()
	q.copyVolumeToSpare()
	q.start(nil)
	synctest.Wait()
	q.host.Inject(faults.inject)
	ct := q.model.topics[name]

	for steps, afterFault := 0, 0; q.store.db.Spares.Reuses() == 0 && afterFault < 4; steps++ {
		q.setFull(true)
		err := q.publish(name, perStep)
		if err == nil {
			ct.trimmed = ct.entries[len(ct.entries)-backlog].Position
			err = await(func(done func(error)) { q.logs[name].Trim(ct.trimmed, done) })
		}

		synctest.Wait()

		switch {
		case q.injected.Load():
			afterFault++
		case err != nil || steps > 500:
			q.check(errors.Join(err, errors.New("the store has not used its spare")))
		}
	}
}

// copyVolumeToSpare durably replaces the spare of a closed store with a larger one that starts with the oldest volume.
//
// The store uses a spare only if it has more room than the main file, and otherwise rejects appends. The spare must
// therefore have room for the largest flush, which one that is sized for this test's small volumes does not.
func (q *faultSequence) copyVolumeToSpare() {
	dir := q.opts.Path
	pages, err := os.ReadFile(filepath.Join(dir, dataFiles(q.t, dir)[0]))
	q.check(err)
	spare, err := os.OpenFile(spareFiles(q.t, dir)[0], os.O_WRONLY, 0)
	q.check(err)

	content := make([]byte, 2<<20)
	copy(content, pages)
	_, err = spare.WriteAt(content, 0)
	q.check(errors.Join(err, spare.Sync(), spare.Close()))
}
