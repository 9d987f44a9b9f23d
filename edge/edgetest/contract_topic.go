package edgetest

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"wayside/edge"
)

func testRollTrim(t *testing.T, f *fixture) {
	l := f.open("roll")
	first := l.Ledgers().Open.Ledger
	f.do(l.Roll)
	if got := l.Ledgers(); got.Len() != 1 || got.Open.Ledger != first {
		t.Fatalf("an empty ledger was rolled: %+v", got)
	}

	n := 3*f.h.RollAfter + 1
	e := f.fill(l, 0, n)
	ledgers := l.Ledgers()
	if ledgers.Len() != 4 || ledgers.Open.Entries() != 1 {
		t.Fatalf("%d entries in %d ledgers, the last with %d", n, ledgers.Len(), ledgers.Open.Entries())
	}

	for i := range ledgers.Len() - 1 {
		if !ledgers.At(i).End().Less(ledgers.At(i + 1).End()) {
			t.Fatalf("ledgers out of order: %+v", ledgers)
		}
	}

	trim := func(p edge.Position) { f.do(func(done func(error)) { l.Trim(p, done) }) }
	trim(e[f.h.RollAfter-1].Position) // the position itself is kept, and so is its ledger
	if got := l.Ledgers().Len(); got != 4 {
		t.Fatalf("%d ledgers after a trim inside the first", got)
	}

	trim(e[2*f.h.RollAfter].Position)
	if got := l.Ledgers(); got.Len() != 2 || got.At(0).End() != e[3*f.h.RollAfter-1].Position {
		t.Fatalf("after trim %+v", got)
	}

	trim(edge.Latest)
	if got := l.Ledgers(); got.Len() != 1 || got.Open != ledgers.Open {
		t.Fatalf("Trim changed the open ledger to %+v, want %+v", got.Open, ledgers.Open)
	}

	f.do(l.Roll)
	trim(edge.Latest)
	empty := l.Ledgers()
	if empty.Len() != 1 || empty.Open.Entries() != 0 || !ledgers.Open.End().Less(empty.Open.Start()) {
		t.Fatalf("after all was trimmed %+v", empty)
	}

	f.reopen()
	l = f.open("roll")
	if got := l.Ledgers(); !reflect.DeepEqual(got.Open, empty.Open) {
		t.Fatalf("after reopening %+v, was %+v", got.Open, empty.Open)
	}

	last := e[n-1]
	if next := f.fill(l, n, 1)[0]; next.Index != last.LastIndex()+1 || !last.Position.Less(next.Position) {
		t.Fatalf("entry after %v with index %d is %v with %d", last.Position, last.Index, next.Position, next.Index)
	}
}

func testLedgerTotals(t *testing.T, f *fixture) {
	l := f.open("spans")
	n := f.h.RollAfter + f.h.RollAfter/2
	e := f.fill(l, 0, n)
	for range 2 {
		ledgers := l.Ledgers()
		var messages, size int64

		for i := range e {
			messages += int64(e[i].Meta.Messages)
			size += int64(len(e[i].Data))
		}

		if entries, m, bytes := ledgers.Totals(); entries != int64(n) || m != messages || bytes != size {
			t.Fatalf("totals %d %d %d, want %d %d %d", entries, m, bytes, n, messages, size)
		}

		if ledgers.End() != e[n-1].Position || ledgers.Open.LastTime != e[n-1].Meta.PublishTime ||
			ledgers.Closed[0].LastTime != e[f.h.RollAfter-1].Meta.PublishTime {
			t.Fatalf("ends %+v", ledgers)
		}

		if got := ledgers.EntriesBetween(e[10].Position, e[n-1].Position); got != int64(n-11) {
			t.Fatalf("%d entries after entry 10, want %d", got, n-11)
		}

		f.reopen()
		l = f.open("spans")
	}
}

func testSequences(t *testing.T, f *fixture) {
	l := f.open("sequences")
	send := func(meta edge.EntryMetadata, sequenced, generated bool) {
		f.appendAll(l, edge.Message{Meta: meta, Data: []byte("x"), Sequenced: sequenced, Generated: generated})
	}
	send(edge.EntryMetadata{Producer: "a", SequenceID: 5, HighestSequenceID: 9, Messages: 5}, true, false)
	send(edge.EntryMetadata{Producer: "a", SequenceID: 7, HighestSequenceID: 7, Messages: 1}, true, false)
	send(edge.EntryMetadata{Producer: "unheard", SequenceID: 5, HighestSequenceID: 5, Messages: 1}, false, false)
	send(edge.EntryMetadata{Producer: "", SequenceID: 5, HighestSequenceID: 5, Messages: 1}, true, false)
	send(edge.EntryMetadata{Producer: "gen", SequenceID: 0, HighestSequenceID: 0, Messages: 1}, true, true)
	send(edge.EntryMetadata{Producer: "chunks", SequenceID: 3, HighestSequenceID: 3, Messages: 1}, true, false)
	send(edge.EntryMetadata{
		Producer:          "chunks",
		SequenceID:        4,
		HighestSequenceID: 4,
		Messages:          1,
		Chunk:             edge.Chunk{UUID: "u", ID: 0, Total: 3},
	}, true, false)
	send(edge.EntryMetadata{
		Producer:          "chunks",
		SequenceID:        4,
		HighestSequenceID: 4,
		Messages:          1,
		Chunk:             edge.Chunk{UUID: "u", ID: 1, Total: 3},
	}, true, false)
	send(edge.EntryMetadata{
		Producer:          "done",
		SequenceID:        4,
		HighestSequenceID: 4,
		Messages:          1,
		Chunk:             edge.Chunk{UUID: "u", ID: 2, Total: 3},
	}, true, false)
	want := map[string]edge.SequenceState{
		"a": {Highest: 9}, "gen": {Highest: 0, Generated: true},
		"chunks": {Highest: 3, ChunkUUID: "u", ChunkID: 1}, "done": {Highest: 4},
	}
	expect := func() {
		t.Helper()
		got, err := l.Sequences()
		f.check(err)

		for name, s := range got {
			s.Idle = 0
			got[name] = s
		}

		if !reflect.DeepEqual(got, want) {
			t.Fatalf("sequences %+v, want %+v", got, want)
		}
	}
	expect()
	f.do(l.Roll)
	f.do(func(done func(error)) { l.Trim(edge.Latest, done) })
	f.reopen()
	l = f.open("sequences")
	expect()
	f.do(func(done func(error)) { l.DropSequences([]string{"a", "nobody"}, done) })
	delete(want, "a")
	expect()
	f.do(func(done func(error)) { l.DropSequences(nil, done) })
	clear(want)
	expect()
	send(edge.EntryMetadata{Producer: "a", SequenceID: 1, HighestSequenceID: 1, Messages: 1}, true, false)
	want["a"] = edge.SequenceState{Highest: 1}
	expect()
}

func testSequenceBound(t *testing.T, f *fixture) {
	l := f.open("many")
	n := edge.MaxSequences + 500
	messages := make([]edge.Message, n)

	for i := range messages {
		messages[i] = edge.Message{
			Meta: edge.EntryMetadata{Producer: fmt.Sprint("p", i), Messages: 1}, Data: []byte("x"),
			Sequenced: true, Generated: i < 1000,
		}
	}

	messages[0].Meta.Producer = edge.MQTTProducer // the oldest, and marked as generated
	for len(messages) > 0 {
		step := min(700, len(messages))
		f.appendAll(l, messages[:step]...)
		messages = messages[step:]
	}

	got, err := l.Sequences()
	f.check(err)
	if len(got) > edge.MaxSequences || len(got) < edge.MaxSequences-500 {
		t.Fatalf("%d names are kept", len(got))
	}

	if _, ok := got[edge.MQTTProducer]; !ok {
		t.Fatal("the broker's own producer was evicted")
	}

	named := 0
	for _, s := range got {
		if !s.Generated {
			named++
		}
	}

	if named != n-1000 {
		t.Fatalf("kept %d of %d user-provided names; generated names must be evicted first", named, n-1000)
	}
}

func testSmallState(t *testing.T, f *fixture) {
	l := f.open("small")
	if p, err := l.Properties(); err != nil || len(p) != 0 {
		t.Fatalf("a new topic has properties %q, %v", p, err)
	}

	big := bytes.Repeat([]byte("p"), edge.MaxProperties)
	f.do(func(done func(error)) { l.SetProperties([]byte("one"), done) })
	f.do(func(done func(error)) { l.SetProperties(big, done) })
	f.want(await(func(done func(error)) { l.SetProperties(append(big, 'x'), done) }), edge.ErrBadRequest)
	put := func(key string, value []byte) error {
		return await(func(done func(error)) { f.store.PutValue(key, value, done) })
	}
	f.check(put("a/1", []byte("x")))
	f.check(put("a/2", []byte{}))
	f.check(put("a/3", bytes.Repeat([]byte("v"), edge.MaxValue)))
	f.check(put("b/1", []byte("y")))
	f.check(put("b/2", []byte("gone")))
	f.check(put("b/2", nil))
	f.check(put("nobody", nil))
	f.want(put("", []byte("x")), edge.ErrBadRequest)
	f.want(put("k", make([]byte, edge.MaxValue+1)), edge.ErrBadRequest)
	f.want(put(string(make([]byte, edge.MaxValueKey+1)), nil), edge.ErrBadRequest)

	for range 2 {
		var got []string
		f.check(f.store.ScanValues("", func(k string, v []byte) bool {
			got = append(got, fmt.Sprintf("%s=%d", k, len(v)))
			return true
		}))
		if want := []string{"a/1=1", "a/2=0", "a/3=1048576", "b/1=1"}; !reflect.DeepEqual(got, want) {
			t.Fatalf("values %v, want %v", got, want)
		}

		got = nil
		f.check(f.store.ScanValues("a/", func(k string, _ []byte) bool {
			got = append(got, k)
			return len(got) < 2
		}))
		if want := []string{"a/1", "a/2"}; !reflect.DeepEqual(got, want) {
			t.Fatalf("values %v, want %v", got, want)
		}

		if p, err := l.Properties(); err != nil || !bytes.Equal(p, big) {
			t.Fatalf("properties of %d bytes, %v", len(p), err)
		}

		f.reopen()
		l = f.open("small")
	}
}

func testRecreate(t *testing.T, f *fixture) {
	l := f.open("reborn")
	seen := map[string]bool{l.IncarnationID(): true}
	f.fill(l, 0, 5)
	last := l.Ledgers().Open
	for round := range 4 {
		f.do(func(done func(error)) { f.store.DeleteLog(topicName("reborn"), done) })
		f.want(await(l.Barrier), edge.ErrClosed)
		f.want(await(func(done func(error)) {
			l.Append(message(1), func(_ edge.Entry, err error) { done(err) })
		}), edge.ErrClosed)
		if n := len(f.store.Summaries()); n != 0 {
			t.Fatalf("%d summaries after the deletion, want 0", n)
		}

		if round%2 == 1 {
			f.reopen()
		}

		l = f.open("reborn")
		if seen[l.IncarnationID()] || l.IncarnationID() == "" {
			t.Fatalf("incarnation ID %q is empty or reused", l.IncarnationID())
		}

		seen[l.IncarnationID()] = true
		if now := l.Ledgers().Open; now.Ledger <= last.Ledger || now.Entries() != 0 || now.MessagesBefore != 0 {
			t.Fatalf("recreated topic has ledger %+v after %+v", now, last)
		}

		last = l.Ledgers().Open
		if c, err := l.Cursors(); err != nil || len(c) != 0 {
			t.Fatalf("cursors %v, %v", c, err)
		}

		f.fill(l, 0, 2)
	}

	f.check(await(func(done func(error)) { f.store.DeleteLog(topicName("unknown"), done) }))
}

func testLedgerClose(t *testing.T, f *fixture) {
	l := f.open("close")
	_, err := f.store.OpenLog(topicName("close"), nil)
	f.want(err, edge.ErrExists)
	e := f.fill(l, 0, 5)
	incarnation := l.IncarnationID()
	l.SaveCursor("c", func() edge.CursorState { return edge.CursorState{MarkDelete: e[2].Position} }, nil)
	f.do(l.Close)
	f.want(await(l.Barrier), edge.ErrClosed)
	f.want(await(l.Roll), edge.ErrClosed)
	f.check(await(l.Close))
	l = f.open("close", "ignored")
	if l.IncarnationID() != incarnation {
		t.Fatalf("incarnation ID = %q, want %q", l.IncarnationID(), incarnation)
	}

	c, err := l.Cursors()
	f.check(err)
	if len(c) != 1 || c["c"].MarkDelete != e[2].Position {
		t.Fatalf("cursors %v", c)
	}

	if got := f.readAll(l); !reflect.DeepEqual(got, e) {
		t.Fatalf("read %v", positions(got))
	}
}

func testStoreClose(t *testing.T, f *fixture) {
	l := f.open("drain")
	const n = 200
	answers := make(chan error, n)
	for i := range n {
		l.Append(message(i), func(_ edge.Entry, err error) { answers <- err })
	}

	l.SaveCursor("c", func() edge.CursorState {
		return edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: 7}}
	}, nil)
	f.check(f.store.Close())

	for range n {
		f.check(<-answers)
	}

	f.want(await(l.Barrier), edge.ErrClosing)
	f.want(await(func(done func(error)) { f.store.DeleteLog(topicName("drain"), done) }), edge.ErrClosing)
	_, err := f.store.OpenLog(topicName("x"), nil)
	f.want(err, edge.ErrClosing)
	f.check(f.store.Close())
	f.store = f.h.Reopen(t, f.store)
	l = f.open("drain")
	if got := len(f.readAll(l)); got != n {
		t.Fatalf("%d entries of %d", got, n)
	}

	c, err := l.Cursors()
	f.check(err)
	if c["c"].MarkDelete.Entry != 7 {
		t.Fatalf("cursors %v", c)
	}
}

func testSummaries(t *testing.T, f *fixture) {
	l := f.open("b")
	_ = f.open("a", "reserved")
	e := f.fill(l, 0, 10)
	f.do(func(done func(error)) {
		l.SaveCursor("slow", func() edge.CursorState { return edge.CursorState{MarkDelete: e[1].Position} }, done)
	})
	f.do(func(done func(error)) {
		l.SaveCursor("fast", func() edge.CursorState { return edge.CursorState{MarkDelete: e[9].Position} }, done)
	})

	for round := range 2 {
		r := f.store.Summaries()
		if len(r) != 2 || r[0].Name.Local != "a" || r[1].Name.Local != "b" {
			t.Fatalf("round %d: summaries %+v", round, r)
		}

		if r[0].Subscriptions != 1 || r[0].Entries != 0 || r[0].BacklogBytes != 0 {
			t.Fatalf("summary of the empty topic: %+v", r[0])
		}

		got := r[1]
		if got.Entries != 10 || got.End != e[9].Position || got.NextIndex != e[9].LastIndex()+1 ||
			got.Subscriptions != 2 ||
			got.IncarnationID == "" || got.LastAppend == 0 {
			t.Fatalf("summary %+v", got)
		}

		if got.BacklogBytes <= 0 || got.BacklogBytes >= got.Bytes || f.store.Stats().BacklogBytes != got.BacklogBytes {
			t.Fatalf("backlog is %d of %d bytes; the store reports %d",
				got.BacklogBytes, got.Bytes, f.store.Stats().BacklogBytes)
		}

		f.reopen()
	}

	l = f.open("b")
	f.do(func(done func(error)) { l.DeleteCursor("slow", done) })
	if r := f.store.Summaries()[1]; r.BacklogBytes != 0 {
		t.Fatalf("summary %+v", r)
	}

	f.do(func(done func(error)) { l.DeleteCursor("fast", done) })
	if r := f.store.Summaries()[1]; r.BacklogBytes != 0 || r.Subscriptions != 0 {
		t.Fatalf("summary %+v", r)
	}
}

func testHiddenLogs(t *testing.T, f *fixture) {
	cursors := map[edge.TopicName][]string{edge.QueueLogName("owner", "a/b ü"): {"c"}, edge.TableLogName("a/b ü"): nil}
	entries := map[edge.TopicName][]edge.Entry{}
	for name, reserved := range cursors {
		l, err := f.store.OpenLog(name, reserved)
		f.check(err)
		entries[name] = f.fill(l, 0, 10)
	}

	f.reopen()
	summaries := f.store.Summaries()
	if len(summaries) != 2 {
		t.Fatalf("summaries are %+v, want the queue and the table", summaries)
	}

	queue := summaries[0]
	table := summaries[1]
	if queue.BacklogBytes != queue.Bytes || table.BacklogBytes != 0 || f.store.Stats().BacklogBytes != queue.Bytes {
		t.Fatalf("summaries are %+v and the store's backlog is %d, want only the queue to count",
			summaries, f.store.Stats().BacklogBytes)
	}

	for _, summary := range summaries {
		l, err := f.store.OpenLog(summary.Name, nil)
		f.check(err)
		if got := f.readAll(l); len(got) == 0 || !reflect.DeepEqual(got, entries[summary.Name]) {
			t.Fatalf("%s holds %+v, want %+v", summary.Name, got, entries[summary.Name])
		}
	}
}
