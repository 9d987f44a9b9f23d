package txn

import (
	"errors"
	"math/rand/v2"
	"testing"

	"wayside/edge"
	"wayside/edge/internal/cursor"
)

func singleLedger(entries int64) edge.LedgerList {
	return edge.LedgerList{Open: edge.LedgerInfo{Ledger: 1, Last: entries - 1, Messages: entries}}
}

func TestTxnAckConflicts(t *testing.T) {
	x := edge.TxnID{Least: 1}
	y := edge.TxnID{Least: 2}
	ledgers := singleLedger(20)
	c := cursor.New(edge.CursorState{MarkDelete: ledgers.Start()}, ledgers)
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 0}, nil)
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 7}, nil)
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 8}, []uint64{0b1110})
	a := &PendingAcks{}
	a.Add(x, edge.Position{Ledger: 1, Entry: 1}, nil)
	a.Add(x, edge.Position{Ledger: 1, Entry: 2}, []uint64{0b1110})
	a.Add(y, edge.Position{Ledger: 1, Entry: 3}, []uint64{0b1011})
	a.Add(x, edge.Position{Ledger: 1, Entry: 3}, []uint64{0b0111})

	for name, test := range map[string]struct {
		id   edge.TxnID
		part edge.AckID
		ok   bool
	}{
		"acknowledged": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 0}}, false,
		},
		"individually acknowledged": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 7}}, false,
		},
		"acknowledged message of a batch": {
			x,
			edge.AckID{Position: edge.Position{Ledger: 1, Entry: 8}, AckSet: []uint64{0b1110}, Size: 4},
			false,
		},
		"unacknowledged message of a batch": {
			x,
			edge.AckID{Position: edge.Position{Ledger: 1, Entry: 8}, AckSet: []uint64{0b1101}, Size: 4},
			true,
		},
		"remainder of a batch": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 8}}, true,
		},
		"free": {
			y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 5}}, true,
		},
		"in another transaction": {
			y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 1}}, false,
		},
		"in the same transaction": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 1}}, false,
		},
		"message of a held entry": {
			y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 1}, AckSet: []uint64{0b10}, Size: 2}, false,
		},
		"held message of a batch": {
			y,
			edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}, AckSet: []uint64{0b1110}, Size: 4},
			false,
		},
		"free message of a batch": {
			y,
			edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}, AckSet: []uint64{0b1101}, Size: 4},
			true,
		},
		"held and free messages": {
			y,
			edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}, AckSet: []uint64{0b1100}, Size: 4},
			false,
		},
		"whole of a partly held batch": {
			y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}, Size: 4}, false,
		},
		"no size, repeated message": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}, AckSet: []uint64{0b1110}}, true,
		},
		"no size, additional message": {
			y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}, AckSet: []uint64{0b1100}}, true,
		},
		"no size, remainder of own batch": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}}, true,
		},
		"no size, remainder of another transaction's batch": {
			y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 2}}, false,
		},
		"no size, remainder of a shared batch": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 3}}, false,
		},
	} {
		err := a.CheckAck(c, test.id, &test.part)
		if (err == nil) != test.ok || (err != nil && !errors.Is(err, edge.ErrTxnConflict)) {
			t.Errorf("%s: %v, want ok: %t", name, err, test.ok)
		}
	}
}

func TestTxnCumulativeConflicts(t *testing.T) {
	x := edge.TxnID{Least: 1}
	y := edge.TxnID{Least: 2}
	ledgers := singleLedger(20)
	c := cursor.New(edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: 3}}, ledgers)
	a := &PendingAcks{}
	a.Of(x).Cumulative = &edge.AckID{Position: edge.Position{Ledger: 1, Entry: 9}, AckSet: []uint64{0b1100}}

	for name, test := range map[string]struct {
		id   edge.TxnID
		part edge.AckID
		ok   bool
	}{
		"acknowledged": {x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 3}}, false},
		"less":         {x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 8}}, false},
		"the same": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 9}, AckSet: []uint64{0b1100}}, false,
		},
		"more of the batch": {
			x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 9}, AckSet: []uint64{0b1000}}, true,
		},
		"all of the batch":             {x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 9}}, true},
		"more":                         {x, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 10}}, true},
		"more, in another transaction": {y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 10}}, false},
		"less, in another transaction": {y, edge.AckID{Position: edge.Position{Ledger: 1, Entry: 5}}, false},
	} {
		if err := a.CheckCumulativeAck(c, test.id, &test.part); (err == nil) != test.ok {
			t.Errorf("%s: %v, want ok: %t", name, err, test.ok)
		}
	}
}

// The model is a map of single messages. Transactions end in random order, and restarts are
// simulated.
func TestPendingAcksAgainstModel(t *testing.T) {
	const entries, size = 12, 70
	type message struct{ entry, index int }
	ledgers := singleLedger(entries)

	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 3))
		a := &PendingAcks{}
		c := cursor.New(edge.CursorState{MarkDelete: ledgers.Start()}, ledgers)
		held := map[message]edge.TxnID{}
		acked := map[message]bool{}
		for range 80 {
			id := edge.TxnID{Least: uint64(rnd.IntN(4))}
			p := edge.Position{Ledger: 1, Entry: rnd.Int64N(entries)}
			if rnd.IntN(8) == 0 { // a transaction ends
				set := a.Remove(id)
				commit := rnd.IntN(2) == 0
				if set != nil && commit {
					for rng := range set.Whole.From(edge.Position{}) {
						for p := rng.Start(); !rng.End().Less(p); p = p.Next() {
							c.Ack(ledgers, p, nil)
						}
					}

					for p, ackSet := range set.Batches {
						c.Ack(ledgers, p, ackSet)
					}
				}

				for m, by := range held {
					if by == id {
						delete(held, m)
						acked[m] = acked[m] || commit
					}
				}

				continue
			}

			part := edge.AckID{Position: p, Size: size}
			whole := rnd.IntN(3) == 0
			ackSet := []uint64{^uint64(0), 1<<(size-64) - 1}
			var of []message
			for i := range size {
				if whole || rnd.IntN(20) == 0 {
					of = append(of, message{int(p.Entry), i})
					ackSet[i/64] &^= 1 << (i % 64)
				}
			}

			if !whole {
				part.AckSet = ackSet
			}

			free := len(of) > 0
			for _, m := range of {
				_, h := held[m]
				free = free && !h && (!acked[m] || (whole && !c.Acked(p)))
			}

			if err := a.CheckAck(c, id, &part); (err == nil) != free && len(of) > 0 {
				t.Fatalf("seed %d: %v, want free: %t", seed, err, free)
			}

			if !free {
				continue
			}

			a.Add(id, p, part.AckSet)

			for _, m := range of {
				held[m] = id
			}

			if rnd.IntN(10) == 0 {
				again := &PendingAcks{}
				for id, x := range a.sets {
					if err := again.Load(id, x.Key, x.Encode()); err != nil {
						t.Fatal(err)
					}
				}

				a = again
			}

			for e := range int64(entries) {
				left, none := a.Unacked(edge.Position{Ledger: 1, Entry: e},
					c.AckSet(edge.Position{Ledger: 1, Entry: e}))
				some := false
				for i := range size {
					_, h := held[message{int(e), i}]
					want := !h && !acked[message{int(e), i}]
					got := !none && !c.Acked(edge.Position{Ledger: 1, Entry: e}) &&
						(left == nil || word(left, i/64)&(1<<(i%64)) != 0)
					some = some || want
					if got != want {
						t.Fatalf("seed %d: message %d of entry %d is deliverable: %t, want %t", seed, i, e, got, want)
					}
				}

				if !some && !none && !c.Acked(edge.Position{Ledger: 1, Entry: e}) {
					t.Fatalf("seed %d: entry %d has no deliverable message, but Unacked does not report that", seed, e)
				}
			}
		}
	}
}

// The Go client repeats its earlier acknowledgements of a batch, from any transaction.
func TestNarrowKeepsOnlyNewAcks(t *testing.T) {
	for name, test := range map[string]struct{ rest, left, want []uint64 }{
		"nothing before":    {[]uint64{0b1101}, nil, []uint64{0b1101}},
		"one before":        {[]uint64{0b1001}, []uint64{0b1101}, []uint64{0b1011}},
		"nothing new":       {[]uint64{0b1101}, []uint64{0b1101}, []uint64{0b1111}},
		"in a second word":  {[]uint64{^uint64(0), 0b10}, []uint64{^uint64(0), 0b11}, []uint64{^uint64(0), 0b10}},
		"left is shorter":   {[]uint64{^uint64(0), 0b10}, []uint64{^uint64(1)}, []uint64{^uint64(0), 0b11}},
		"the last one left": {[]uint64{0b1000}, []uint64{0b1100}, []uint64{0b1011}},
	} {
		got := Narrow(test.rest, test.left)
		if len(got) != len(test.want) || word(got, 0) != word(test.want, 0) || word(got, 1) != word(test.want, 1) {
			t.Errorf("%s: %b, want %b", name, got, test.want)
		}
	}
}
