package txn

import (
	"math/rand/v2"
	"slices"
	"testing"

	"wayside/edge"
)

// bufferEntry is an entry in a bufferModel.
type bufferEntry struct {
	at   edge.Position
	meta edge.EntryMetadata
}

// bufferModel is a naive Buffer that scans all entries.
type bufferModel struct {
	entries []bufferEntry
	begun   map[edge.TxnID]edge.Position // end of the topic at the first BeginAppend
	aborted map[edge.TxnID]bool
}

func (m *bufferModel) end() edge.Position {
	end := edge.Position{Ledger: 1, Entry: -1}
	for _, e := range m.entries {
		end = e.at
	}

	return end
}

func (m *bufferModel) last(upTo edge.Position) (last EntryInfo) {
	for _, e := range m.entries {
		if !upTo.Less(e.at) && e.meta.Marker == 0 {
			last.Position = e.at
		}
	}

	return last
}

// limit returns the expected ReadLimit.
func (m *bufferModel) limit() edge.Position {
	limit := m.end()
	for id, end := range m.begun {
		for _, e := range m.entries {
			if e.meta.InTxn && e.meta.Txn == id && e.meta.Marker == 0 {
				end = e.at.Before()
				break
			}
		}

		limit = edge.Min(limit, end)
	}

	return limit
}

func TestBufferAgainstModel(t *testing.T) {
	for seed := range uint64(300) {
		rnd := rand.New(rand.NewPCG(seed, 7))
		b := &Buffer{}
		model := &bufferModel{begun: map[edge.TxnID]edge.Position{}, aborted: map[edge.TxnID]bool{}}
		next := uint64(0)
		ledger := int64(1)
		entry := int64(-1)
		inFlight := map[edge.TxnID]int{}
		index := func(meta edge.EntryMetadata) edge.Position {
			if rnd.IntN(12) == 0 {
				ledger = ledger + 1 + rnd.Int64N(3)
				entry = -1
			}

			entry++
			p := edge.Position{Ledger: ledger, Entry: entry}
			model.entries = append(model.entries, bufferEntry{at: p, meta: meta})

			return p
		}

		for range 120 {
			var ids []edge.TxnID
			for id := range model.begun {
				ids = append(ids, id)
			}

			slices.SortFunc(ids, func(x, y edge.TxnID) int { return int(x.Least) - int(y.Least) })

			switch op := rnd.IntN(10); {
			case op < 2: // a plain entry
				index(edge.EntryMetadata{})
			case op < 4 || len(ids) == 0: // a transaction publishes for the first time
				id := edge.TxnID{Most: next % 2, Least: next}
				next++
				b.BeginAppend(id, model.end(), model.last(model.end()))
				model.begun[id] = model.end()
				inFlight[id]++
			case op < 7: // an append succeeds
				id := ids[rnd.IntN(len(ids))]
				if inFlight[id] == 0 || rnd.IntN(3) == 0 {
					b.BeginAppend(id, model.end(), model.last(model.end()))
					inFlight[id]++
				}

				inFlight[id]--
				last := model.last(model.end())
				b.Appended(id, index(edge.EntryMetadata{InTxn: true, Txn: id}), last)
			case op == 7: // an append fails
				id := ids[rnd.IntN(len(ids))]
				if inFlight[id] == 0 {
					continue
				}

				inFlight[id]--
				b.AppendFailed(id)
				some := slices.ContainsFunc(model.entries, func(e bufferEntry) bool {
					return e.meta.InTxn && e.meta.Txn == id
				})
				if inFlight[id] == 0 && !some {
					delete(model.begun, id)
				}

			default: // a transaction ends
				id := ids[rnd.IntN(len(ids))]
				if inFlight[id] > 0 {
					continue
				}

				if rnd.IntN(2) == 0 {
					b.Abort(id)
					model.aborted[id] = true
					b.AbortMarkerStored(index(edge.EntryMetadata{InTxn: true, Txn: id, Marker: MarkerAbort}))
				}

				b.End(id)
				delete(model.begun, id)
			}

			if rnd.IntN(20) == 0 { // simulate a restart
				again := &Buffer{}
				if err := again.Decode(b.Encode()); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}

				b.abortedRanges = again.abortedRanges
				b.abortedIDs = again.abortedIDs
			}

			model.check(t, seed, b)
		}
	}
}

func (m *bufferModel) check(t *testing.T, seed uint64, b *Buffer) {
	t.Helper()
	if got, want := b.ReadLimit(m.end()), m.limit(); got != want {
		t.Fatalf("seed %d: ReadLimit() = %v, want %v", seed, got, want)
	}

	if got, ok := b.LastVisible(); ok && got.Position != m.last(m.limit()).Position {
		t.Fatalf("seed %d: LastVisible() = %v, want %v", seed, got.Position, m.last(m.limit()).Position)
	}

	for _, e := range m.entries {
		want := e.meta.InTxn && e.meta.Marker == 0 && m.aborted[e.meta.Txn]
		if got := b.IsAborted(e.at, &e.meta); got != want && e.meta.Marker == 0 {
			t.Fatalf("seed %d: IsAborted(%v) = %t, want %t", seed, e.at, got, want)
		}
	}
}

func TestAdjacentAbortedTransactionsMerge(t *testing.T) {
	b := &Buffer{}
	at := int64(0)
	entry := func(id edge.TxnID) {
		b.BeginAppend(id, edge.Position{Ledger: 1, Entry: at - 1}, EntryInfo{})
		b.Appended(id, edge.Position{Ledger: 1, Entry: at}, EntryInfo{})
		at++
	}
	for i := range uint64(2000) {
		entry(edge.TxnID{Least: i})
		entry(edge.TxnID{Least: i})
		b.Abort(edge.TxnID{Least: i})
		b.AbortMarkerStored(edge.Position{Ledger: 1, Entry: at})
		at++
		b.End(edge.TxnID{Least: i})
	}

	if n := b.abortedRanges.NumRanges() + len(b.abortedIDs); n != 1 || b.full() {
		t.Errorf("%d records, full = %t; want 1, false", n, b.full())
	}

	for i := range uint64(maxAborted) - 1 { // interleaved with plain entries
		id := edge.TxnID{Least: 10_000 + i}
		entry(id)
		at++
		entry(id)
		b.Abort(id)
		b.End(id)
	}

	if !b.full() {
		t.Errorf("not full with %d ranges and %d IDs", b.abortedRanges.NumRanges(), len(b.abortedIDs))
	}

	if n := len(b.Encode()); n > edge.MaxProperties/2-1024 {
		t.Errorf("the encoded state is too large: %d bytes", n)
	}

	b.Trim(edge.Position{Ledger: 1, Entry: at})
	if b.abortedRanges.NumRanges()+len(b.abortedIDs) != 0 || b.full() {
		t.Error("records remain after Trim")
	}
}

func TestDecodeRejectsCorruptInput(t *testing.T) {
	whole := &Buffer{
		abortedIDs: map[edge.TxnID]edge.Range{
			{Most: 1, Least: 2}: {First: edge.Position{Ledger: 3, Entry: 4}, Last: edge.Position{Ledger: 5, Entry: 6}},
		},
	}
	whole.abortedRanges.AddRange(edge.EntryRange{Ledger: 1, First: 2, Last: 3})
	text := whole.Encode()
	for _, bad := range []string{"!", text[:len(text)-4], "AwAAAA==", "/////w=="} {
		if err := new(Buffer).Decode(bad); err == nil {
			t.Errorf("Decode(%q) succeeded, want an error", bad)
		}
	}

	if err := new(Buffer).Decode(text); err != nil {
		t.Error(err)
	}
}
