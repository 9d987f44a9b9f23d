package edgetest

import (
	"bytes"
	"context"
	"errors"
	"reflect"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// fullMetadata returns entry metadata with every field set.
func fullMetadata() edge.EntryMetadata {
	return edge.EntryMetadata{
		Producer:          "sensor",
		SequenceID:        -5,
		HighestSequenceID: 1 << 40,
		Messages:          7,
		Batch:             true,
		KeyHash:           65535,
		Encrypted:         true,
		Downlink:          true,
		Chunk:             edge.Chunk{UUID: "uuid", ID: 2, Total: 3, Sequenced: true},
		Marker:            10,
		Txn:               edge.TxnID{Most: 1 << 63, Least: 2},
		InTxn:             true,
		PublishTime:       1_700_000_000_000,
		DeliverAt:         1 << 50,
		ReceiveTime:       1_600_000_000_000,
		ReceiveMono:       12345,
		Boot:              1<<64 - 1,
		Run:               1<<64 - 2,
		Schema:            []byte{0, 1},
		Annotation:        bytes.Repeat([]byte{7}, edge.MaxAnnotation),
		Source:            &edge.SourcePosition{Position: edge.Position{Ledger: 3, Entry: 4}, Index: 5},
	}
}

func testAppend(t *testing.T, f *fixture) {
	l := f.open("append")
	start := l.Ledgers().Open.Start()
	full := edge.Message{Meta: fullMetadata(), Data: []byte("full")}
	bare := edge.Message{
		Meta: edge.EntryMetadata{SequenceID: 1, HighestSequenceID: 1, Messages: 1, Schema: []byte{}},
		Data: []byte{},
	}
	entries := f.appendAll(l, full, bare)
	entries = append(entries, f.fill(l, 0, 40)...)
	index := uint64(0)

	for i, e := range entries {
		if want := (edge.Position{Ledger: start.Ledger, Entry: int64(i)}); e.Position != want {
			t.Fatalf("entry %d at %v, want %v", i, e.Position, want)
		}

		if e.Index != index {
			t.Fatalf("entry %d has index %d, want %d", i, e.Index, index)
		}

		index += uint64(e.Meta.Messages)
	}

	for round := range 2 {
		got := f.readAll(l)
		if !reflect.DeepEqual(got, entries) {
			t.Fatalf("round %d: read\n%+v\nwant\n%+v", round, got, entries)
		}

		f.reopen()
		l = f.open("append")
	}

	if e := f.fill(l, 40, 1)[0]; e.Index != index || e.Position.Less(entries[len(entries)-1].Position) {
		t.Fatalf("after reopening at %v with index %d, want %d", e.Position, e.Index, index)
	}
}

// testBufferReuse checks that the caller may reuse a message's buffers in the callback.
func testBufferReuse(t *testing.T, f *fixture) {
	l := f.open("bytes")
	full := edge.Message{Meta: fullMetadata(), Data: []byte("full")}
	f.do(func(done func(error)) {
		l.Append(full, func(_ edge.Entry, err error) {
			for _, part := range [][]byte{full.Data, full.Meta.Schema} {
				clear(part)
			}

			done(err)
		})
	})
	got := f.readAll(l)
	if len(got) != 1 || string(got[0].Data) != "full" || !reflect.DeepEqual(got[0].Meta, fullMetadata()) {
		t.Errorf("read %+v", got)
	}
}

func testBarrier(t *testing.T, f *fixture) {
	l := f.open("barrier")
	var mu sync.Mutex
	var order []int
	note := func(i int) {
		mu.Lock()
		defer mu.Unlock()

		order = append(order, i)
	}
	const n = 60

	for i := range n {
		switch i % 3 {
		case 0:
			l.Append(message(i), func(_ edge.Entry, err error) { note(i) })
		case 1:
			l.Barrier(func(error) { note(i) })
		case 2:
			l.Recover(func(error) { note(i) })
		}
	}

	f.do(l.Barrier)

	for i := range n {
		if order[i] != i {
			t.Fatalf("callbacks ran in order %v", order)
		}
	}
}

func testLeases(t *testing.T, f *fixture) {
	limiter := memory.NewLimiter(1 << 20)
	l := f.open("grants")
	send := func() {
		m := message(1)
		var err error
		m.Lease, err = limiter.Acquire(context.Background(), memory.PoolPublish, 1000)
		f.check(err)
		if err := await(func(done func(error)) {
			l.Append(m, func(_ edge.Entry, err error) { done(err) })
		}); err != nil {
			t.Logf("refused: %v", err)
		}

		if used, _ := limiter.Usage(memory.PoolPublish); used != 0 {
			t.Fatalf("%d bytes are still leased", used)
		}
	}
	send()
	f.h.Fail(f.store, edge.ErrStoreFull)
	send()
	send()
	f.h.Fail(f.store, nil)
	f.do(l.Close)
	send()
}

func testFailure(t *testing.T, f *fixture) {
	l := f.open("failing")
	other := f.open("other")
	kept := f.fill(l, 0, 3)
	cause := errors.New("cause")
	f.h.Fail(f.store, cause)
	try := func(l edge.Log) error {
		return await(func(done func(error)) { l.Append(message(9), func(_ edge.Entry, err error) { done(err) }) })
	}
	f.want(try(l), cause)
	f.h.Fail(f.store, nil)
	f.want(try(l), edge.ErrLogFailed)
	f.want(await(l.Barrier), edge.ErrLogFailed)
	f.check(try(other))
	f.check(await(l.Recover))
	f.check(await(l.Barrier))
	kept = append(kept, f.fill(l, 3, 2)...)
	if got := f.readAll(l); !reflect.DeepEqual(got, kept) {
		t.Fatalf("read %v, want %v", got, kept)
	}

	f.reopen()
	if got := f.readAll(f.open("failing")); !reflect.DeepEqual(got, kept) {
		t.Fatalf("after reopening %v, want %v", got, kept)
	}
}

func testLongAnnotation(t *testing.T, f *fixture) {
	l := f.open("annotations")
	m := message(0)
	m.Meta.Annotation = make([]byte, edge.MaxAnnotation+1)
	f.want(await(func(done func(error)) {
		l.Append(m, func(_ edge.Entry, err error) { done(err) })
	}), edge.ErrBadRequest)
	m.Meta.Annotation = []byte{}
	f.appendAll(l, m)
	if got := f.readAll(l); len(got) != 1 || got[0].Meta.Annotation != nil {
		t.Fatalf("read %+v, want one entry without an annotation", got)
	}
}

// testLazyAppend checks each cause that commits a lazy append.
func testLazyAppend(t *testing.T, f *fixture) {
	l := f.open("lazy")
	other := f.open("other")
	lazy := func(linger time.Duration, size int) edge.Message {
		return edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: make([]byte, size), Linger: linger}
	}
	for _, c := range []struct {
		name  string
		cause func()
	}{
		{"an append", func() { f.fill(l, 0, 1) }},
		{"an append to another log", func() { f.fill(other, 0, 1) }},
		{"a commit", func() { f.do(f.store.Commit) }},
		{"a barrier", func() { f.do(l.Barrier) }},
		{"a value", func() { f.do(func(done func(error)) { f.store.PutValue("key", []byte("x"), done) }) }},
		{"an earlier deadline", func() { f.appendAll(l, lazy(time.Millisecond, 1)) }},
		{"the size limit", func() { f.appendAll(l, lazy(time.Hour, edge.MaxLingerBytes)) }},
		{"closing the store", f.reopen},
	} {
		want := l.Ledgers().End().Next()
		stored := make(chan edge.Position, 1)
		l.Append(lazy(time.Hour, 1), func(e edge.Entry, _ error) { stored <- e.Position })

		select {
		case <-stored:
			t.Fatalf("the lazy append was committed before %s", c.name)
		case <-time.After(5 * time.Millisecond):
		}

		c.cause()

		select {
		case got := <-stored:
			if got != want {
				t.Fatalf("after %s, the lazy append is at %v, want %v", c.name, got, want)
			}
		default:
			t.Fatalf("%s did not commit the lazy append first", c.name)
		}
	}

	if got := f.readAll(f.open("lazy")); len(got) != 11 {
		t.Fatalf("read %d entries, want 11", len(got))
	}
}
