package cursor

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"wayside/edge"
	"wayside/edge/internal/ledgertest"
)

// modelCursor is a naive cursor that lists every acknowledged entry.
type modelCursor struct {
	acked   map[edge.Position]bool
	ackSets map[edge.Position]uint64
	counts  map[edge.Position]uint32
}

func (m *modelCursor) ack(p edge.Position) {
	m.acked[p] = true
	delete(m.ackSets, p)
	delete(m.counts, p)
}

func (m *modelCursor) unacked(topic *ledgertest.Model, from edge.Position) []edge.Position {
	var out []edge.Position
	for _, p := range topic.Stored {
		if !p.Less(from) && !m.acked[p] {
			out = append(out, p)
		}
	}

	return out
}

// ackPart assumes batches of at most 64 messages, so that an ack set is one word.
func (m *modelCursor) ackPart(p edge.Position, ackSet uint64) {
	if m.acked[p] {
		return
	}

	if old, ok := m.ackSets[p]; ok {
		ackSet &= old
	}

	if ackSet == 0 {
		m.ack(p)
		return
	}

	m.ackSets[p] = ackSet
}

// While ledgers grow, roll over and are removed, the cursor must satisfy these invariants:
//
//   - Acknowledgements, ack sets, redelivery counts and the backlog match the model.
//   - The mark-delete position moves backward only in Reset, and is directly before the first
//     unacknowledged entry.
//   - State and New round-trip.
func TestCursorAgainstModel(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		topic := ledgertest.NewModel(1)
		topic.Append(rapid.IntRange(0, 20).Draw(r, "entries"))
		c := New(edge.CursorState{MarkDelete: topic.Ledgers.Start()}, topic.Ledgers)
		model := &modelCursor{map[edge.Position]bool{}, map[edge.Position]uint64{}, map[edge.Position]uint32{}}
		mark := c.MarkDelete()
		word := func(r *rapid.T) uint64 { return rapid.Uint64Range(0, 15).Draw(r, "ackSet") }
		r.Repeat(map[string]func(*rapid.T){
			"change ledgers": func(r *rapid.T) {
				if topic.Mutate(r) {
					c.AdvanceToTrimmed(topic.Ledgers)
				}
			},
			"ack": func(r *rapid.T) {
				p := topic.DrawPosition(r)
				was := model.acked[p] || !topic.Ledgers.Contains(p)
				if out := c.Ack(topic.Ledgers, p, nil); out.Complete == was || out.Changed == was {
					r.Fatalf("Ack(%v) = %+v", p, out)
				}

				if !was {
					model.ack(p)
				}
			},
			"ack part": func(r *rapid.T) {
				p := topic.DrawPosition(r)
				ackSet := word(r)
				c.Ack(topic.Ledgers, p, []uint64{ackSet})
				if topic.Ledgers.Contains(p) {
					model.ackPart(p, ackSet)
				}
			},
			"ack cumulative": func(r *rapid.T) {
				p := topic.DrawPosition(r)
				c.AckCumulative(topic.Ledgers, p, nil)
				model.ackUpTo(topic, p)
			},
			"ack cumulative part": func(r *rapid.T) {
				p := topic.DrawPosition(r)
				ackSet := word(r)
				c.AckCumulative(topic.Ledgers, p, []uint64{ackSet})
				model.ackUpTo(topic, p.Before())
				if topic.Ledgers.Contains(p) {
					model.ackPart(p, ackSet)
				} else {
					model.ackUpTo(topic, p)
				}
			},
			"reset": func(r *rapid.T) {
				p := topic.DrawPosition(r)
				c.Reset(topic.Ledgers, p, nil)
				*model = modelCursor{map[edge.Position]bool{}, map[edge.Position]uint64{}, map[edge.Position]uint32{}}
				model.ackBelow(topic, p)
				mark = c.MarkDelete()
			},
			"lost": func(r *rapid.T) {
				lost := edge.Range{First: topic.DrawPosition(r), Last: topic.DrawPosition(r)}
				c.AckLost(topic.Ledgers, []edge.Range{lost})

				for _, p := range topic.Stored {
					if lost.Contains(p) {
						model.ack(p)
					}
				}
			},
			"redeliver": func(r *rapid.T) {
				if len(topic.Stored) == 0 {
					return
				}

				p := rapid.SampledFrom(topic.Stored).Draw(r, "position")
				got := c.IncRedeliveryCount(p)
				if (model.acked[p] && got != 0) || (!model.acked[p] && got != model.counts[p]+1) {
					r.Fatalf("IncRedeliveryCount(%v) = %d, previous count %d", p, got, model.counts[p])
				}

				if !model.acked[p] {
					model.counts[p]++
				}
			},
			"restart": func(r *rapid.T) {
				state := c.State()
				c = New(state, topic.Ledgers)
				if again := c.State(); !reflect.DeepEqual(state, again) {
					r.Fatalf("state %+v became %+v", state, again)
				}
			},
			"": func(r *rapid.T) {
				checkCursor(r, topic, c, model)
				if c.MarkDelete().Less(mark) {
					r.Fatalf("mark-delete went from %v to %v", mark, c.MarkDelete())
				}

				mark = c.MarkDelete()
			},
		})
	})
}

func (m *modelCursor) ackUpTo(topic *ledgertest.Model, p edge.Position) {
	for _, q := range topic.Stored {
		if !p.Less(q) {
			m.ack(q)
		}
	}
}

func (m *modelCursor) ackBelow(topic *ledgertest.Model, p edge.Position) {
	for _, q := range topic.Stored {
		if q.Less(p) {
			m.ack(q)
		}
	}
}

func checkCursor(r *rapid.T, topic *ledgertest.Model, c *Cursor, model *modelCursor) {
	ledgers := topic.Ledgers
	for _, p := range topic.Stored {
		if c.Acked(p) != model.acked[p] {
			r.Fatalf("Acked(%v) = %v", p, c.Acked(p))
		}

		ackSet := c.AckSet(p)
		if (model.ackSets[p] == 0 && ackSet != nil) ||
			(model.ackSets[p] != 0 && !slices.Equal(ackSet, []uint64{model.ackSets[p]})) {
			r.Fatalf("AckSet(%v) = %x, want %x", p, ackSet, model.ackSets[p])
		}

		if c.RedeliveryCount(p) != model.counts[p] {
			r.Fatalf("RedeliveryCount(%v) = %d, want %d", p, c.RedeliveryCount(p), model.counts[p])
		}
	}

	unacked := model.unacked(topic, edge.Earliest)
	if got := c.Backlog(ledgers); got != int64(len(unacked)) {
		r.Fatalf("Backlog() = %d, want %d", got, len(unacked))
	}

	if got := c.BacklogBytes(ledgers); got != 10*int64(len(unacked)) {
		r.Fatalf("BacklogBytes() = %d, want %d", got, 10*len(unacked))
	}

	first, ok := c.FirstUnacked(ledgers)
	if ok != (len(unacked) > 0) || (ok && first != unacked[0]) {
		r.Fatalf("FirstUnacked() = %v, %v of %v", first, ok, unacked)
	}

	if next, ok := ledgers.After(c.MarkDelete()); ok && next != first {
		r.Fatalf("mark-delete %v, but first unacknowledged is %v", c.MarkDelete(), first)
	}

	checkUnacked(r, topic, c, model)
}

// checkUnacked verifies that Unacked returns maximal ranges that match the model.
func checkUnacked(r *rapid.T, topic *ledgertest.Model, c *Cursor, model *modelCursor) {
	from := topic.DrawPosition(r)
	limit := rapid.IntRange(0, 6).Draw(r, "ranges")
	ranges := c.Unacked(topic.Ledgers, from, limit)
	var got []edge.Position
	for i, g := range ranges {
		if !topic.Ledgers.Contains(g.First) || !topic.Ledgers.Contains(g.Last) {
			r.Fatalf("range %v does not end in stored entries", g)
		}

		if i > 0 {
			if next, _ := topic.Ledgers.After(ranges[i-1].Last); next == g.First {
				r.Fatalf("ranges %v and %v are adjacent, want them merged", ranges[i-1], g)
			}
		}

		for _, p := range topic.Stored {
			if g.Contains(p) {
				got = append(got, p)
			}
		}
	}

	want := model.unacked(topic, from)
	if len(ranges) == limit && len(got) < len(want) {
		want = want[:len(got)]
	}

	if len(ranges) > limit || !slices.Equal(got, want) {
		r.Fatalf("Unacked(%v, %d) = %v, want %v", from, limit, ranges, want)
	}
}

func BenchmarkCursorAckInOrder(b *testing.B) {
	ledgers := ledgertest.ModelOf(1).Ledgers
	ledgers.Open.Last = int64(b.N)
	c := New(edge.CursorState{MarkDelete: ledgers.Start()}, ledgers)
	for i := range int64(b.N) {
		c.Ack(ledgers, edge.Position{Ledger: 1, Entry: i}, nil)
	}
}

// Acknowledgements arrive in random order within windows of 20,000.
func BenchmarkCursorAckShuffled(b *testing.B) {
	const window = 20_000
	order := rand.New(rand.NewPCG(1, 2)).Perm(window)
	ledgers := ledgertest.ModelOf(1).Ledgers
	ledgers.Open.Last = int64(b.N) + window
	c := New(edge.CursorState{MarkDelete: ledgers.Start()}, ledgers)
	for i := range b.N {
		c.Ack(ledgers, edge.Position{Ledger: 1, Entry: int64(i/window*window + order[i%window])}, nil)
	}
}
