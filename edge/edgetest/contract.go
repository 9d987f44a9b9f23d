package edgetest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"wayside/edge"
)

// A Harness creates the stores that the contract tests run on. The tests close them.
type Harness struct {
	// Open returns an empty store that rolls a ledger over after RollAfter entries.
	Open func(t *testing.T) edge.Store
	// Reopen opens the data of a closed store.
	Reopen func(t *testing.T, s edge.Store) edge.Store
	// Fail makes the store's commits fail with err, or succeed again if err is nil.
	Fail func(s edge.Store, err error)
	// RollAfter is the number of entries per ledger.
	RollAfter int
}

// TestStore checks that a store fulfills the contracts of [edge.Store], [edge.Log] and [edge.KV].
func TestStore(t *testing.T, h Harness) {
	for _, c := range []struct {
		name string
		run  func(*testing.T, *fixture)
	}{
		{"AppendKeepsOrderAndContent", testAppend},
		{"BuffersCanBeReused", testBufferReuse},
		{"CallbacksRunInOrder", testBarrier},
		{"LeasesAreReleased", testLeases},
		{"FailedAppendFailsLaterOnes", testFailure},
		{"LongAnnotationFailsAlone", testLongAnnotation},
		{"LazyAppendWaitsForACommit", testLazyAppend},
		{"HiddenLogsAreStoredLikeTopics", testHiddenLogs},
		{"ReadByRanges", testRead},
		{"ReadIsBounded", testReadBounds},
		{"ReadReportsLostRanges", testReadLost},
		{"ScanAndFind", testScan},
		{"LedgersRollAndTrim", testRollTrim},
		{"LedgerTotals", testLedgerTotals},
		{"CursorsAreSaved", testCursors},
		{"CursorCallsActInOrder", testCursorOrder},
		{"CursorStateIsReadAtCommit", testCursorLate},
		{"LargeCursors", testLargeCursor},
		{"SequencesFollowEntries", testSequences},
		{"SequencesAreBounded", testSequenceBound},
		{"PropertiesAndValues", testSmallState},
		{"RecreatedTopicIsANewIncarnation", testRecreate},
		{"LedgersCloseAndOpen", testLedgerClose},
		{"StoreCloseDrains", testStoreClose},
		{"SummariesDescribeTopics", testSummaries},
		{"RandomWalk", testRandomWalk},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := &fixture{T: t, h: h, store: h.Open(t)}
			t.Cleanup(func() { f.check(f.store.Close()) })
			c.run(t, f)
		})
	}
}

// A fixture is a store under test.
type fixture struct {
	*testing.T
	h     Harness
	store edge.Store
}

// callbackTimeout bounds the wait for a completion callback.
const callbackTimeout = 30 * time.Second

func (f *fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) want(err, target error) {
	f.Helper()
	if !errors.Is(err, target) {
		f.Fatalf("error %v, want %v", err, target)
	}
}

func topicName(local string) edge.TopicName {
	return edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: local}
}

func (f *fixture) open(local string, reserved ...string) edge.Log {
	f.Helper()
	l, err := f.store.OpenLog(topicName(local), reserved)
	f.check(err)
	return l
}

func (f *fixture) reopen() {
	f.Helper()
	f.check(f.store.Close())
	f.store = f.h.Reopen(f.T, f.store)
}

// await calls an asynchronous method and waits for its completion callback.
func await(call func(done func(error))) error {
	answered := make(chan error, 1)
	call(func(err error) { answered <- err })

	select {
	case err := <-answered:
		return err
	case <-time.After(callbackTimeout):
		return errors.New("timed out waiting for the callback")
	}
}

// do is like await, but fails the test on an error.
func (f *fixture) do(call func(done func(error))) {
	f.Helper()
	f.check(await(call))
}

// message returns the i'th test message. Consecutive messages differ in size and metadata.
func message(i int) edge.Message {
	return edge.Message{
		Meta: edge.EntryMetadata{
			Producer: fmt.Sprintf("p-%d", i%3), SequenceID: int64(i), HighestSequenceID: int64(i),
			Messages: int32(1 + i%4), Batch: i%4 > 0, PublishTime: 1000 + int64(i), ReceiveTime: 2000 + int64(i),
		},
		Data: fmt.Appendf(nil, "entry %d %*s", i, i%50, ""),
	}
}

// appendAll appends messages and waits until all are stored.
func (f *fixture) appendAll(l edge.Log, messages ...edge.Message) []edge.Entry {
	f.Helper()
	entries := make([]edge.Entry, 0, len(messages))
	errs := make(chan error, len(messages))
	for _, m := range messages {
		l.Append(m, func(e edge.Entry, err error) {
			entries = append(entries, e)
			errs <- err
		})
	}

	for range messages {
		select {
		case err := <-errs:
			f.check(err)
		case <-time.After(callbackTimeout):
			f.Fatal("timed out waiting for an append")
		}
	}

	return entries
}

// fill appends n test messages, starting at number from.
func (f *fixture) fill(l edge.Log, from, n int) []edge.Entry {
	f.Helper()
	messages := make([]edge.Message, n)
	for i := range messages {
		messages[i] = message(from + i)
	}

	return f.appendAll(l, messages...)
}

// all is the range of all positions.
var all = edge.Range{First: edge.Earliest, Last: edge.Latest}

func (f *fixture) readAll(l edge.Log) []edge.Entry {
	f.Helper()
	var entries []edge.Entry
	next := edge.Range{First: l.Ledgers().Start(), Last: edge.Latest}
	for {
		result, err := l.Read([]edge.Range{next}, 100, 1<<20)
		f.check(err)
		if len(result.Lost) > 0 {
			f.Fatalf("lost %v", result.Lost)
		}

		if len(result.Entries) == 0 {
			return entries
		}

		entries = append(entries, result.Entries...)
		next.First = entries[len(entries)-1].Position.Next()
	}
}
