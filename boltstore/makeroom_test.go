package boltstore

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"wayside/boltstore/internal/queue"
	"wayside/edge"
	"wayside/edge/edgetest"
)

// passThrough appends entries of 100 KiB to a log, and trims each at once.
func passThrough(t *testing.T, l edge.Log, n int) {
	t.Helper()

	for i := range n {
		e, err := tryAppend(l, string(randomData(uint64(i), 100<<10)))
		must(t, err)
		must(t, await(l.Roll))
		must(t, await(func(done func(error)) { l.Trim(e.Position.Next(), done) }))
	}
}

// The whole backlog fits into the journal, whose segments the other messages need once the disk is full.
func TestMessagesThatPassThroughAFullDiskReplaceNoBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		disk, fileLimit, journal, volume int64 // MiB
		entries                          int
	}{
		"disk smaller than the journal's reserve": {disk: 128, fileLimit: 256, journal: 160, volume: 64, entries: 140},
		"journal larger than a volume":            {disk: 64, fileLimit: 60, journal: 12, volume: 4, entries: 100},
	} {
		t.Run(name, func(t *testing.T) {
			edgetest.OnSmallDisk(t, c.disk<<20, func(t *testing.T, dir string) {
				o := withPath(testOptions(t), dir)
				o.FileLimit = c.fileLimit << 20
				o.VolumeBytes = c.volume << 20
				o.LedgerBytes = 256 << 10
				o.JournalBytes = c.journal << 20
				o.JournalSegment = 1 << 20

				r := &ringBuffer{t: t}
				r.open(o)
				local := mustOpenLog(t, r.store, "local")
				r.append(c.entries, 100<<10)
				stored := r.entries
				settle(r.t, r.store)

				edgetest.FillDisk(t, dir)
				passThrough(t, local, 200)

				if len(r.entries) != len(stored) {
					t.Fatalf("%d of %d entries are left", len(r.entries), len(stored))
				}

				wantEntries(t, r.log, stored)
			})
		})
	}
}

// runRelease calls a release function as a store does that lacks room. queued runs first, on the committer.
func runRelease(t *testing.T, s *Store, queued func(), release func()) {
	must(t, onCommitter(s, func() error {
		queued()
		s.committer.callRelease(&queue.Batch{}, func(edge.Release) bool { release(); return true }, edge.DropOldest)
		s.committer.reuseReleased()

		return nil
	}))
}

// A cursor can hold the gap that the trim of another log leaves.
func TestReleaseSavesAllCursorsBeforeItsTrims(t *testing.T) {
	t.Parallel()
	s := mustOpen(t, withPath(testOptions(t), t.TempDir()))
	crowded := mustOpenLog(t, s, "crowded")
	origin := mustOpenLog(t, s, "origin")
	letters := mustOpenLog(t, s, "letters")
	e, err := tryAppend(letters, "letter")
	must(t, err)
	must(t, await(letters.Roll))

	state := func() edge.CursorState { return edge.CursorState{} }
	var atTrim map[string]edge.CursorState
	runRelease(t, s, func() {}, func() {
		for i := range 300 {
			crowded.SaveCursor(fmt.Sprint(i), state, nil)
		}

		origin.SaveCursor("gap", state, nil)
		letters.Trim(e.Position.Next(), func(error) { atTrim, _ = origin.Cursors() })
	})

	if _, ok := atTrim["gap"]; !ok {
		t.Errorf("the cursors at the trim were %v, want the one with the gap", atTrim)
	}
}

func TestReleaseCanOpenALogAndSaveAValueWhileAppendsWait(t *testing.T) {
	t.Parallel()
	s := mustOpen(t, withPath(testOptions(t), t.TempDir()))
	busy := mustOpenLog(t, s, "busy")
	closed := mustOpenLog(t, s, "closed")
	name := closed.(*topicLog).Topic.Name
	must(t, await(closed.Close))

	var order []string // only the committer appends to it
	note := func(what string) func(error) {
		return func(err error) { order = append(order, fmt.Sprint(what, " ", err)) }
	}

	var openErr error
	runRelease(t, s, func() {
		busy.Append(edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: []byte("waits")},
			func(_ edge.Entry, err error) { note("append")(err) })
		s.PutValue("ordinary", []byte("1"), note("value"))
	}, func() {
		_, openErr = s.OpenLog(name, nil)
		_ = await(func(done func(error)) {
			s.PutValueAhead("gap", []byte("1"), func(err error) { note("gap")(err); done(err) })
		})
	})
	must(t, openErr)
	must(t, await(s.Pulse))

	if got, want := fmt.Sprint(order), "[gap <nil> append <nil> value <nil>]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// The broker cannot drop from a topic that it is unloading until the log is closed.
func TestReleaseCanReopenALogThatIsBeingClosed(t *testing.T) {
	t.Parallel()

	for _, inWaitingBatch := range []bool{false, true} {
		s := mustOpen(t, withPath(testOptions(t), t.TempDir()))
		busy := mustOpenLog(t, s, "busy")
		idle := mustOpenLog(t, s, "idle", "c")
		state := edge.CursorState{MarkDelete: mustAppend(t, idle, "backlog")[0].Position}
		idleClosed := make(chan error, 1)
		busyClosed := make(chan error, 1)
		appended := make(chan error, 1)

		var cursors map[string]edge.CursorState
		var err error
		release := func(edge.Release) bool {
			var l edge.Log
			if err = <-idleClosed; err == nil {
				l, err = s.OpenLog(topicName("idle"), nil)
			}

			if err == nil {
				cursors, err = l.Cursors()
			}

			return true
		}

		must(t, onCommitter(s, func() error {
			busy.Append(edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: []byte("waits")},
				func(_ edge.Entry, err error) { appended <- err })
			busy.Close(func(err error) { busyClosed <- err })
			idle.SaveCursor("c", func() edge.CursorState { return state }, nil)
			idle.Close(func(err error) { idleClosed <- err })

			var waiting queue.Batch
			if inWaitingBatch {
				waiting = s.queue.Take(time.Hour)
				s.committer.commitOps(queue.Batch{Cursors: waiting.Cursors})
				waiting.Cursors = nil
			}

			s.committer.callRelease(&waiting, release, edge.DropOldest)
			if len(appended)+len(busyClosed) > 0 {
				t.Error("the append, or the closing behind it, has not waited")
			}

			s.committer.commitOps(waiting)

			return nil
		}))
		must(t, errors.Join(err, <-appended, <-busyClosed))

		if got := cursors["c"].MarkDelete; got != state.MarkDelete {
			t.Errorf("the reopened log has its cursor at %v, want %v", got, state.MarkDelete)
		}

		wantTexts(t, mustOpenLog(t, s, "busy"), "waits")
	}
}

// A crash can follow the rotation at once, and another program can fill the disk before the next start.
func TestVolumeHasItsSpareFromItsRotation(t *testing.T) {
	t.Parallel()

	for _, entries := range []int{60, 100} {
		o := withPath(testOptions(t), t.TempDir())
		o.FileLimit = 128 << 20
		o.VolumeBytes = 4 << 20
		o.LedgerBytes = 256 << 10
		o.JournalBytes = 12 << 20
		o.JournalSegment = 1 << 20

		r := &ringBuffer{t: t, store: mustOpen(t, o)}
		r.log = mustOpenLog(t, r.store, "ring", "c")
		r.append(entries, 100<<10)

		var volume, spare int64
		must(t, onCommitter(r.store, func() error {
			r.store.OnShortage(r.release)
			err := r.store.jobs.Checkpointer.FlushAll()
			volume = r.store.db.Table.Files.LargestVolume()
			spare = r.store.db.Spares.Largest()

			return err
		}))

		if volume == 0 || spare < volume {
			t.Errorf("%d entries: the largest volume has %d bytes, and the spare %d", entries, volume, spare)
		}
	}
}
