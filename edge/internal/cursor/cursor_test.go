package cursor

import (
	"reflect"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/internal/ledgertest"
)

func TestAckCrossesLedgerBoundaries(t *testing.T) {
	ledgers := ledgertest.ModelOf(2, 2, 2).Ledgers
	c := New(edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: -1}}, ledgers)
	for _, step := range []struct {
		p    edge.Position
		want AckResult
		mark edge.Position
	}{
		{
			edge.Position{Ledger: 1, Entry: 1},
			AckResult{Complete: true, Changed: true, Freed: -1},
			edge.Position{Ledger: 1, Entry: -1},
		},
		{edge.Position{Ledger: 1, Entry: 1}, AckResult{}, edge.Position{Ledger: 1, Entry: -1}},
		{
			edge.Position{Ledger: 2, Entry: 0},
			AckResult{Complete: true, Changed: true, Freed: -1},
			edge.Position{Ledger: 1, Entry: -1},
		},
		{
			edge.Position{Ledger: 1, Entry: 0},
			AckResult{Complete: true, Changed: true, Freed: -1},
			edge.Position{Ledger: 2, Entry: 0},
		},
		{edge.Position{Ledger: 1, Entry: 0}, AckResult{}, edge.Position{Ledger: 2, Entry: 0}},
		{edge.Position{Ledger: 2, Entry: -1}, AckResult{}, edge.Position{Ledger: 2, Entry: 0}},
		{edge.Position{Ledger: 2, Entry: 2}, AckResult{}, edge.Position{Ledger: 2, Entry: 0}},
		{edge.Position{Ledger: 9, Entry: 0}, AckResult{}, edge.Position{Ledger: 2, Entry: 0}},
		{edge.Latest, AckResult{}, edge.Position{Ledger: 2, Entry: 0}},
		{edge.Earliest, AckResult{}, edge.Position{Ledger: 2, Entry: 0}},
		{
			edge.Position{Ledger: 2, Entry: 1},
			AckResult{Complete: true, Changed: true, Freed: -1},
			edge.Position{Ledger: 2, Entry: 1},
		},
	} {
		if got := c.Ack(ledgers, step.p, nil); got != step.want || c.MarkDelete() != step.mark {
			t.Errorf("Ack(%v) = %+v and mark-delete %v, want %+v and %v",
				step.p, got, c.MarkDelete(), step.want, step.mark)
		}
	}

	if n := c.Backlog(ledgers); n != 2 {
		t.Errorf("backlog %d, want 2", n)
	}
}

// A batch of 10 with messages 0, 1 and 5 acknowledged has the ack set 0x3DC. A batch of 70 with
// only message 69 unacknowledged has [0, 32].
func TestAckPartOfBatch(t *testing.T) {
	ledgers := ledgertest.ModelOf(3).Ledgers
	p := edge.Position{Ledger: 1, Entry: 1}
	c := New(edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: -1}}, ledgers)
	for i, step := range []struct {
		ackSet []uint64
		want   AckResult
		left   []uint64
	}{
		{[]uint64{0x3FE}, AckResult{Changed: true, Freed: -1, Remaining: 9}, []uint64{0x3FE}},
		// sets the bit of message 0 again
		{[]uint64{0x3DD}, AckResult{Changed: true, Freed: 2, Remaining: 7}, []uint64{0x3DC}},
		{[]uint64{0x3FF}, AckResult{Freed: 0, Remaining: 7}, []uint64{0x3DC}},
		{[]uint64{0x3DC, 1}, AckResult{Freed: 0, Remaining: 7}, []uint64{0x3DC}},
		{[]uint64{0x008, 0}, AckResult{Changed: true, Freed: 6, Remaining: 1}, []uint64{0x008}},
		{[]uint64{0x3F7}, AckResult{Complete: true, Changed: true, Freed: 1}, nil},
		{[]uint64{0x3F7}, AckResult{}, nil},
	} {
		if got := c.Ack(ledgers, p, step.ackSet); got != step.want || !slices.Equal(c.AckSet(p), step.left) {
			t.Errorf("step %d: got %+v and ack set %x, want %+v and %x", i, got, c.AckSet(p), step.want, step.left)
		}
	}

	long := []uint64{0, 32}
	got := c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 2}, long)
	if got.FreedOf(70) != 69 || !slices.Equal(c.AckSet(edge.Position{Ledger: 1, Entry: 2}), long) {
		t.Errorf("freed %d of 70 messages with ack set %x, want 69 and [0 20]",
			got.FreedOf(70), c.AckSet(edge.Position{Ledger: 1, Entry: 2}))
	}

	long[1] = 0
	if c.AckSet(edge.Position{Ledger: 1, Entry: 2})[1] != 32 {
		t.Error("the cursor kept the caller's slice")
	}

	if got := c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 2}, nil); got.FreedOf(70) != 1 ||
		c.AckSet(edge.Position{Ledger: 1, Entry: 2}) != nil {
		t.Errorf("acknowledging the whole entry freed %d with ack set %x, want 1 and none",
			got.FreedOf(70), c.AckSet(edge.Position{Ledger: 1, Entry: 2}))
	}

	if got := c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 0}, []uint64{}); !got.Complete || got.FreedOf(10) != 10 ||
		c.MarkDelete() != (edge.Position{Ledger: 1, Entry: 2}) {
		t.Errorf("empty ack set: got %+v and mark-delete %v, want a complete entry and 1:2", got, c.MarkDelete())
	}
}

func TestAckCumulative(t *testing.T) {
	for _, c := range []struct {
		name    string
		p       edge.Position
		ackSet  []uint64
		changed bool
		mark    edge.Position
		left    []uint64
	}{
		{"an entry", edge.Position{Ledger: 1, Entry: 3}, nil, true, edge.Position{Ledger: 1, Entry: 3}, nil},
		{
			"up to an acknowledged range", edge.Position{Ledger: 1, Entry: 4}, nil, true,
			edge.Position{Ledger: 1, Entry: 5}, nil,
		},
		{
			"inside an acknowledged range", edge.Position{Ledger: 1, Entry: 5}, nil, true,
			edge.Position{Ledger: 1, Entry: 5}, nil,
		},
		{
			"at the mark-delete position", edge.Position{Ledger: 1, Entry: 1}, nil, false,
			edge.Position{Ledger: 1, Entry: 1}, nil,
		},
		{"backwards", edge.Position{Ledger: 1, Entry: 0}, nil, false, edge.Position{Ledger: 1, Entry: 1}, nil},
		{
			"before the next ledger", edge.Position{Ledger: 2, Entry: -1}, nil, true,
			edge.Position{Ledger: 1, Entry: 9}, nil,
		},
		{
			"after a ledger's end", edge.Position{Ledger: 1, Entry: 77}, nil, true,
			edge.Position{Ledger: 1, Entry: 9}, nil,
		},
		{"the end", edge.Position{Ledger: 2, Entry: 9}, nil, true, edge.Position{Ledger: 2, Entry: 9}, nil},
		{"beyond the end", edge.Position{Ledger: 7, Entry: 0}, nil, true, edge.Position{Ledger: 2, Entry: 9}, nil},
		{"latest", edge.Latest, nil, true, edge.Position{Ledger: 2, Entry: 9}, nil},
		{"earliest", edge.Earliest, nil, false, edge.Position{Ledger: 1, Entry: 1}, nil},
		{
			"part of a batch", edge.Position{Ledger: 1, Entry: 7}, []uint64{12}, true,
			edge.Position{Ledger: 1, Entry: 6}, []uint64{12},
		},
		{
			"part of the next entry", edge.Position{Ledger: 1, Entry: 2}, []uint64{12}, true,
			edge.Position{Ledger: 1, Entry: 1}, []uint64{12},
		},
		{
			"part of a ledger's first entry", edge.Position{Ledger: 2, Entry: 0}, []uint64{12}, true,
			edge.Position{Ledger: 1, Entry: 9}, []uint64{12},
		},
		{
			"more of a partly acknowledged batch", edge.Position{Ledger: 1, Entry: 8}, []uint64{6}, true,
			edge.Position{Ledger: 1, Entry: 7}, []uint64{2},
		},
		{
			"remainder of a partly acknowledged batch", edge.Position{Ledger: 1, Entry: 8}, []uint64{4}, true,
			edge.Position{Ledger: 1, Entry: 8}, nil,
		},
		{
			"part of an acknowledged entry", edge.Position{Ledger: 1, Entry: 5}, []uint64{12}, true,
			edge.Position{Ledger: 1, Entry: 5}, nil,
		},
		{
			"part of the mark-delete entry", edge.Position{Ledger: 1, Entry: 1}, []uint64{12}, false,
			edge.Position{Ledger: 1, Entry: 1}, nil,
		},
		{
			"all-zero ack set", edge.Position{Ledger: 1, Entry: 7}, []uint64{0, 0}, true,
			edge.Position{Ledger: 1, Entry: 7}, nil,
		},
		{
			"part of a missing entry", edge.Position{Ledger: 7, Entry: 0}, []uint64{12}, true,
			edge.Position{Ledger: 2, Entry: 9}, nil,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			ledgers := ledgertest.ModelOf(10, 10).Ledgers
			cursor := New(edge.CursorState{
				MarkDelete:        edge.Position{Ledger: 1, Entry: 1},
				IndividuallyAcked: []edge.EntryRange{{Ledger: 1, First: 5, Last: 5}},
				AckSets: []edge.BatchAckSet{
					{Position: edge.Position{Ledger: 1, Entry: 8}, Words: []uint64{3}},
				},
			}, ledgers)
			changed := cursor.AckCumulative(ledgers, c.p, c.ackSet)
			if changed != c.changed || cursor.MarkDelete() != c.mark {
				t.Errorf("changed %v, mark-delete %v, want %v, %v", changed, cursor.MarkDelete(), c.changed, c.mark)
			}

			if !slices.Equal(cursor.AckSet(c.p), c.left) {
				t.Errorf("ack set %x, want %x", cursor.AckSet(c.p), c.left)
			}
		})
	}
}

func TestCursorReset(t *testing.T) {
	for _, c := range []struct {
		name   string
		next   edge.Position
		ackSet []uint64
		mark   edge.Position
		first  edge.Position // unacknowledged, zero for none
		left   []uint64
	}{
		{
			"an entry", edge.Position{Ledger: 1, Entry: 3}, nil, edge.Position{Ledger: 1, Entry: 2},
			edge.Position{Ledger: 1, Entry: 3}, nil,
		},
		{
			"a ledger's first entry", edge.Position{Ledger: 2, Entry: 0}, nil, edge.Position{Ledger: 2, Entry: -1},
			edge.Position{Ledger: 2, Entry: 0}, nil,
		},
		{"earliest", edge.Earliest, nil, edge.Position{Ledger: 1, Entry: -1}, edge.Position{Ledger: 1, Entry: 0}, nil},
		{"latest", edge.Latest, nil, edge.Position{Ledger: 2, Entry: 4}, edge.Position{}, nil},
		{
			"after the last entry", edge.Position{Ledger: 2, Entry: 5}, nil, edge.Position{Ledger: 2, Entry: 4},
			edge.Position{}, nil,
		},
		{
			"after a ledger's end", edge.Position{Ledger: 1, Entry: 50}, nil, edge.Position{Ledger: 2, Entry: -1},
			edge.Position{Ledger: 2, Entry: 0}, nil,
		},
		{
			"into a batch", edge.Position{Ledger: 1, Entry: 3}, []uint64{6}, edge.Position{Ledger: 1, Entry: 2},
			edge.Position{Ledger: 1, Entry: 3}, []uint64{6},
		},
		{
			"into a missing batch", edge.Position{Ledger: 1, Entry: 50}, []uint64{6},
			edge.Position{Ledger: 2, Entry: -1}, edge.Position{Ledger: 2, Entry: 0}, nil,
		},
		{
			"with an empty ack set", edge.Position{Ledger: 1, Entry: 3}, []uint64{0},
			edge.Position{Ledger: 1, Entry: 2}, edge.Position{Ledger: 1, Entry: 3}, nil,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			ledgers := ledgertest.ModelOf(5, 5).Ledgers
			cursor := New(edge.CursorState{
				MarkDelete:        edge.Position{Ledger: 1, Entry: 3},
				IndividuallyAcked: []edge.EntryRange{{Ledger: 2, First: 1, Last: 1}},
				AckSets: []edge.BatchAckSet{
					{Position: edge.Position{Ledger: 2, Entry: 2}, Words: []uint64{3}},
				},
				RedeliveryCounts: []edge.RedeliveryCount{{Position: edge.Position{Ledger: 2, Entry: 3}, Count: 4}},
			}, ledgers)
			cursor.Reset(ledgers, c.next, c.ackSet)
			first, ok := cursor.FirstUnacked(ledgers)
			if cursor.MarkDelete() != c.mark || first != c.first || ok != (c.first != edge.Position{}) {
				t.Errorf("mark-delete %v, first %v %v", cursor.MarkDelete(), first, ok)
			}

			if !slices.Equal(cursor.AckSet(first), c.left) {
				t.Errorf("ack set %x, want %x", cursor.AckSet(first), c.left)
			}

			state := cursor.State()
			if len(state.IndividuallyAcked) > 0 || len(state.RedeliveryCounts) > 0 ||
				len(state.AckSets) != len(c.left) {
				t.Errorf("per-entry state remains after Reset: %+v", state)
			}
		})
	}
}

func TestNewClampsStateToLedgers(t *testing.T) {
	topic := ledgertest.ModelOf(5, 5, 5, 5)
	topic.DropLedger(2)
	topic.DropLedger(0)
	ackSet := []uint64{3}
	state := edge.CursorState{
		MarkDelete: edge.Position{Ledger: 1, Entry: 2},
		IndividuallyAcked: []edge.EntryRange{
			{Ledger: 1, First: 4, Last: 4},
			{Ledger: 2, First: 0, Last: 1},
			{Ledger: 2, First: 3, Last: 9},
			{Ledger: 3, First: 1, Last: 2},
			{Ledger: 4, First: 2, Last: 3},
			{Ledger: 4, First: 7, Last: 9},
			{Ledger: 5, First: 0, Last: 0},
		},
		AckSets: []edge.BatchAckSet{
			{Position: edge.Position{Ledger: 1, Entry: 3}, Words: ackSet},
			{Position: edge.Position{Ledger: 2, Entry: 1}, Words: ackSet},
			{Position: edge.Position{Ledger: 2, Entry: 2}, Words: ackSet},
			{Position: edge.Position{Ledger: 3, Entry: 0}, Words: ackSet},
			{Position: edge.Position{Ledger: 4, Entry: 0}, Words: []uint64{0}},
			{Position: edge.Position{Ledger: 9, Entry: 0}, Words: ackSet},
		},
		RedeliveryCounts: []edge.RedeliveryCount{
			{Position: edge.Position{Ledger: 1, Entry: 3}, Count: 1},
			{Position: edge.Position{Ledger: 2, Entry: 2}, Count: 2},
			{Position: edge.Position{Ledger: 3, Entry: 0}, Count: 3},
			{Position: edge.Position{Ledger: 9, Entry: 0}, Count: 4},
		},
		Properties: map[string]string{"a": "b"},
		Attachment: []byte("plan"),
	}
	want := edge.CursorState{
		MarkDelete:        edge.Position{Ledger: 2, Entry: 1},
		IndividuallyAcked: []edge.EntryRange{{Ledger: 2, First: 3, Last: 4}, {Ledger: 4, First: 2, Last: 3}},
		AckSets:           []edge.BatchAckSet{{Position: edge.Position{Ledger: 2, Entry: 2}, Words: ackSet}},
		RedeliveryCounts:  []edge.RedeliveryCount{{Position: edge.Position{Ledger: 2, Entry: 2}, Count: 2}},
		Properties:        map[string]string{"a": "b"},
		Attachment:        []byte("plan"),
	}
	if got := New(state, topic.Ledgers).State(); !reflect.DeepEqual(got, want) {
		t.Errorf("state %+v, want %+v", got, want)
	}

	beyond := New(edge.CursorState{MarkDelete: edge.Position{Ledger: 8, Entry: 3}}, topic.Ledgers)
	if beyond.MarkDelete() != topic.Ledgers.End() {
		t.Errorf("mark-delete %v beyond the end %v", beyond.MarkDelete(), topic.Ledgers.End())
	}

	topic.Roll()
	open := New(edge.CursorState{MarkDelete: edge.Position{Ledger: 5, Entry: -1}}, topic.Ledgers)
	if open.MarkDelete() != (edge.Position{Ledger: 5, Entry: -1}) {
		t.Errorf("mark-delete %v moved back from the start of an empty ledger", open.MarkDelete())
	}
}

func TestCursorStateIsACopy(t *testing.T) {
	ledgers := ledgertest.ModelOf(10).Ledgers
	c := New(edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: -1}}, ledgers)
	c.SetProperties(map[string]string{"k": "v"})
	c.SetAttachment([]byte("one"))
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 2}, nil)
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 4}, []uint64{7})
	c.IncRedeliveryCount(edge.Position{Ledger: 1, Entry: 5})
	before := c.State()
	want := edge.CursorState{
		MarkDelete:        edge.Position{Ledger: 1, Entry: -1},
		IndividuallyAcked: []edge.EntryRange{{Ledger: 1, First: 2, Last: 2}},
		AckSets:           []edge.BatchAckSet{{Position: edge.Position{Ledger: 1, Entry: 4}, Words: []uint64{7}}},
		RedeliveryCounts:  []edge.RedeliveryCount{{Position: edge.Position{Ledger: 1, Entry: 5}, Count: 1}},
		Properties:        map[string]string{"k": "v"},
		Attachment:        []byte("one"),
	}
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 3}, nil)
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 4}, []uint64{3})
	c.IncRedeliveryCount(edge.Position{Ledger: 1, Entry: 5})
	c.SetAttachment([]byte("two"))
	c.SetProperties(map[string]string{"k": "w"})
	c.AckCumulative(ledgers, edge.Position{Ledger: 1, Entry: 4}, nil)
	if !reflect.DeepEqual(before, want) {
		t.Errorf("state became %+v, want %+v", before, want)
	}

	if string(c.Attachment()) != "two" || c.Properties()["k"] != "w" {
		t.Errorf("attachment %q, properties %v, want two and k=w", c.Attachment(), c.Properties())
	}
}

func TestRedeliveryCounts(t *testing.T) {
	ledgers := ledgertest.ModelOf(10).Ledgers
	c := New(edge.CursorState{
		MarkDelete:        edge.Position{Ledger: 1, Entry: 1},
		IndividuallyAcked: []edge.EntryRange{{Ledger: 1, First: 8, Last: 8}},
	}, ledgers)
	p := edge.Position{Ledger: 1, Entry: 5}
	if c.RedeliveryCount(p) != 0 || c.IncRedeliveryCount(p) != 1 || c.IncRedeliveryCount(p) != 2 ||
		c.RedeliveryCount(p) != 2 {
		t.Errorf("RedeliveryCount(%v) = %d, want 2", p, c.RedeliveryCount(p))
	}

	for _, acked := range []edge.Position{{Ledger: 1, Entry: 0}, {Ledger: 1, Entry: 1}, {Ledger: 1, Entry: 8}} {
		if n := c.IncRedeliveryCount(acked); n != 0 || c.RedeliveryCount(acked) != 0 {
			t.Errorf("IncRedeliveryCount(%v) = %d, want 0 for an acknowledged entry", acked, n)
		}
	}

	c.Ack(ledgers, p, nil)
	c.IncRedeliveryCount(edge.Position{Ledger: 1, Entry: 3})
	c.IncRedeliveryCount(edge.Position{Ledger: 1, Entry: 6})
	c.AckCumulative(ledgers, edge.Position{Ledger: 1, Entry: 4}, nil)
	want := []edge.RedeliveryCount{{Position: edge.Position{Ledger: 1, Entry: 6}, Count: 1}}
	if !slices.Equal(c.State().RedeliveryCounts, want) {
		t.Errorf("counts %v, want %v", c.State().RedeliveryCounts, want)
	}

	c.ClearRedeliveryCounts()
	if c.RedeliveryCount(edge.Position{Ledger: 1, Entry: 6}) != 0 {
		t.Error("a count remains after ClearRedeliveryCounts")
	}
}

func TestAckLost(t *testing.T) {
	topic := ledgertest.ModelOf(5, 5, 5)
	c := New(edge.CursorState{
		MarkDelete: edge.Position{Ledger: 1, Entry: 0},
		AckSets:    []edge.BatchAckSet{{Position: edge.Position{Ledger: 2, Entry: 1}, Words: []uint64{1}}},
	}, topic.Ledgers)
	c.IncRedeliveryCount(edge.Position{Ledger: 3, Entry: 0})
	c.AckLost(topic.Ledgers, []edge.Range{
		{First: edge.Position{Ledger: 3, Entry: 0}, Last: edge.Position{Ledger: 3, Entry: 1}},
		{First: edge.Position{Ledger: 1, Entry: 3}, Last: edge.Position{Ledger: 2, Entry: 2}},
		{First: edge.Earliest, Last: edge.Position{Ledger: 1, Entry: 0}},
		{First: edge.Position{Ledger: 8, Entry: 0}, Last: edge.Latest},
	})
	want := edge.CursorState{
		MarkDelete: edge.Position{Ledger: 1, Entry: 0},
		IndividuallyAcked: []edge.EntryRange{
			{Ledger: 1, First: 3, Last: 4},
			{Ledger: 2, First: 0, Last: 2},
			{Ledger: 3, First: 0, Last: 1},
		},
	}
	if got := c.State(); !reflect.DeepEqual(got, want) {
		t.Errorf("state %+v, want %+v", got, want)
	}

	c.AckLost(topic.Ledgers, []edge.Range{{First: edge.Earliest, Last: edge.Position{Ledger: 1, Entry: 2}}})
	if c.MarkDelete() != (edge.Position{Ledger: 2, Entry: 2}) {
		t.Errorf("mark-delete %v, want 2:2", c.MarkDelete())
	}

	c.AckLost(topic.Ledgers, []edge.Range{{First: edge.Earliest, Last: edge.Latest}})
	if c.MarkDelete() != topic.Ledgers.End() || c.Backlog(topic.Ledgers) != 0 {
		t.Errorf("with all lost, mark-delete %v and backlog %d", c.MarkDelete(), c.Backlog(topic.Ledgers))
	}
}

// Queries must be correct between the removal of a ledger and the call of AdvanceToTrimmed.
func TestCursorBeforeAdvanceToTrimmed(t *testing.T) {
	topic := ledgertest.ModelOf(5, 5, 5)
	c := New(edge.CursorState{
		MarkDelete:        edge.Position{Ledger: 1, Entry: 4},
		IndividuallyAcked: []edge.EntryRange{{Ledger: 2, First: 2, Last: 2}, {Ledger: 3, First: 0, Last: 1}},
	}, topic.Ledgers)
	topic.DropLedger(1)
	want := edge.Range{First: edge.Position{Ledger: 3, Entry: 2}, Last: edge.Position{Ledger: 3, Entry: 4}}
	for _, when := range []string{"before", "after"} {
		if p, ok := c.FirstUnacked(topic.Ledgers); p != want.First || !ok {
			t.Errorf("%s AdvanceToTrimmed: FirstUnacked() = %v, %v", when, p, ok)
		}

		if got := c.Unacked(topic.Ledgers, edge.Earliest, 9); !slices.Equal(got, []edge.Range{want}) {
			t.Errorf("%s AdvanceToTrimmed: Unacked() = %v", when, got)
		}

		c.AdvanceToTrimmed(topic.Ledgers)
	}

	if c.MarkDelete() != (edge.Position{Ledger: 3, Entry: 1}) || c.Backlog(topic.Ledgers) != 3 {
		t.Errorf("mark-delete %v, backlog %d", c.MarkDelete(), c.Backlog(topic.Ledgers))
	}
}

func TestCursorCountsTheWordsOfItsAckSets(t *testing.T) {
	ledgers := ledgertest.ModelOf(10).Ledgers
	c := New(edge.CursorState{MarkDelete: edge.Position{Ledger: 1, Entry: -1}}, ledgers)
	for i := range int64(4) {
		c.Ack(ledgers, edge.Position{Ledger: 1, Entry: i}, []uint64{1, 1, 1})
	}

	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 3}, []uint64{1})   // shortens one
	c.Ack(ledgers, edge.Position{Ledger: 1, Entry: 2}, nil)           // removes one
	c.AckCumulative(ledgers, edge.Position{Ledger: 1, Entry: 0}, nil) // passes one
	if c.ackSetWords != 4 {
		t.Errorf("counted %d words, want 4", c.ackSetWords)
	}

	c.AckCumulative(ledgers, edge.Position{Ledger: 1, Entry: 9}, nil)
	if n := c.MemoryBytes(); n != 0 {
		t.Errorf("a cursor without backlog takes %d bytes, want 0", n)
	}
}
