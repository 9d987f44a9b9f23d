package plan

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"wayside/uplink/internal/flow"
)

func testPlanner(p Plan) *planner {
	l := &planner{
		Limits:       Limits{batchMessages: 10, batchBytes: 1000, maxBatchBytes: 5000, MaxSingles: 10, maxInFlight: 100, watermarkStep: 100},
		ProducerName: func(epoch uint64) string { return fmt.Sprint("edge:", epoch) },
	}
	l.Load(p, "edge", "t")
	return l
}

func openPlan() Plan {
	p := Plan{edgeID: "edge", Target: "t", Next: 100, segments: []segment{
		{first: 100, last: 109, batch: true, producer: ProducerSpec{"edge:0", "t", 10, false}},
		{first: 110, last: 119, batch: true, producer: ProducerSpec{"edge:0", "t", 10, false}},
		{first: 120, last: 300, producer: ProducerSpec{"edge:0", "t", 10, false}},
	}}
	read, err := Decode(p.Encode())
	if err != nil {
		panic(err)
	}
	return read
}

// A skip or an expiry moves the cursor forward.
func TestCursorMovedForward(t *testing.T) {
	p := testPlanner(openPlan())
	if p.Begin(110, 110) || len(p.Plan.segments) != 2 || p.Plan.Next != 110 {
		t.Errorf("%+v", p.Plan)
	}
	// In the middle of a batch, the rest keeps the batch's sequence ID.
	p = testPlanner(openPlan())
	p.Begin(105, 112)
	p.OnOpened(ProducerSpec{"edge:0", "t", 10, false}, noSequence, false)
	for i := uint64(105); i < 113; i++ {
		p.Window.Add(&item{First: i, Last: i, Size: 10})
	}
	if s := p.Next(); s.Action != ActionSend || !s.Batch || s.Count != 5 || s.SequenceID != 100 || p.Plan.Next != 105 {
		t.Errorf("%+v of %+v", s, p.Plan)
	}
	p = testPlanner(openPlan())
	if p.Begin(500, 500) || len(p.Plan.segments) != 0 {
		t.Errorf("%+v", p.Plan)
	}
}

// Redelivering a partly committed entry does not count as moving the cursor back.
func TestCursorInsideAnEntry(t *testing.T) {
	p := testPlanner(openPlan())
	if p.Begin(95, 130) || p.Plan.Epoch != 0 || p.Plan.Next != 100 || len(p.Plan.segments) != 3 {
		t.Errorf("%+v", p.Plan)
	}
}

func TestCursorMovedBackRaisesEpoch(t *testing.T) {
	p := testPlanner(openPlan())
	if !p.Begin(50, 50) || p.Plan.Epoch != 1 || len(p.Plan.segments) != 0 || p.Plan.Next != 50 {
		t.Errorf("%+v", p.Plan)
	}
}

// Open segments keep their producer. Only new ones use the new epoch.
func TestChangedTargetRaisesTheEpoch(t *testing.T) {
	for _, c := range []struct {
		edge, target string
		epoch        uint64
	}{{"edge", "t", 0}, {"edge", "u", 1}, {"other", "t", 1}} {
		p := testPlanner(Plan{})
		p.Load(openPlan(), c.edge, c.target)
		if p.Plan.Epoch != c.epoch || len(p.Plan.segments) != 3 || p.Plan.segments[0].producer.Topic != "t" || p.Plan.segments[0].producer.Name != "edge:0" {
			t.Errorf("%+v: %+v", c, p.Plan)
		}
	}
}

// A duplicate receipt is accepted for a message that may have been sent before the restart.
func TestDuplicateReceiptAfterRestart(t *testing.T) {
	p := testPlanner(openPlan())
	p.Begin(100, 100)
	for i := uint64(100); i < 110; i++ {
		p.Window.Add(&item{First: i, Last: i, Size: 10})
	}
	if s := p.Next(); s.Action != ActionOpen || s.Producer.BatchSize != 10 {
		t.Fatalf("%+v", s)
	}
	p.OnOpened(ProducerSpec{"edge:0", "t", 10, false}, 100, false)
	if s := p.Next(); s.Action != ActionSend || s.Count != 10 || !s.Batch {
		t.Fatalf("%+v", s)
	}
	if outcome := p.OnReceipt(100, duplicateReceipt); outcome != ReceiptDuplicate {
		t.Errorf("outcome = %d, want ReceiptDuplicate", outcome)
	}
	if outcome := p.OnReceipt(100, duplicateReceipt); outcome != ReceiptUnexpected {
		t.Errorf("outcome of a second receipt = %d, want ReceiptUnexpected", outcome)
	}
	if outcome := p.OnReceipt(7, MessageID{1, 1}); outcome != ReceiptUnexpected {
		t.Errorf("outcome for an unknown index = %d, want ReceiptUnexpected", outcome)
	}
}

// Messages that a read-back found stay skipped if the producer ends while an earlier message is in
// flight.
func TestFoundMessagesAreNotResent(t *testing.T) {
	p := &planner{Limits: Limits{batchMessages: 1, MaxSingles: 10, maxInFlight: 10, watermarkStep: 10, maxBatchBytes: 100}, ProducerName: func(epoch uint64) string { return fmt.Sprint(epoch) }}
	p.Load(Plan{}, "edge", "cloud")
	for i := range uint64(3) {
		p.Window.Add(&item{First: i, Last: i, Size: 1})
	}
	p.Recovery.OnReadBack(map[uint64]FoundMessage{1: {}, 2: {}}, true)
	for range 2 {
		var sent []uint64
		for range 20 {
			switch s := p.Next(); s.Action {
			case ActionOpen:
				p.OnOpened(s.Producer, noSequence, false)
			case ActionSave:
				p.OnSaved()
			case ActionSend:
				for _, it := range p.Window.items[p.Window.sent-s.Count : p.Window.sent] {
					sent = append(sent, it.First)
				}
			}
		}
		if !slices.Equal(sent, []uint64{0}) {
			t.Fatalf("sent %v, want [0]", sent)
		}
		p.OnLost()
	}
}

// With any window size, the plan stays decodable and batches stay near their target size.
func TestLargeWindowBoundsBatches(t *testing.T) {
	const batchBytes = 128 << 10
	for what, itemAt := range map[string]func(i int) item{
		"pairs with a schema": func(i int) item { return item{Size: 10, BatchOfOne: true, BatchKey: fmt.Sprint(i / 2)} },
		"large messages":      func(int) item { return item{Size: 26 << 10} },
	} {
		p := plannerWithBacklog(0)
		p.Limits = NewLimits(1000, batchBytes, 32_000, 4<<20)
		p.OnOpened(ProducerSpec{"edge", "cloud", 100, false}, noSequence, false)
		for i := range 3 * maxSegments {
			it := itemAt(i)
			it.First, it.Last = uint64(i), uint64(i)
			p.Window.Add(&it)
		}
		if !p.planBatches() {
			t.Fatalf("%s: nothing is planned", what)
		}
		if _, err := Decode(p.Plan.Encode()); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		if bytes := p.LargestBatch() * itemAt(0).Size; bytes > 2*batchBytes {
			t.Errorf("%s: a batch of %d bytes", what, bytes)
		}
	}
}

// plannerWithBacklog returns a planner with the given number of 10-byte messages. It allows four
// batches of ten in flight.
func plannerWithBacklog(messages int) *planner {
	p := &planner{Limits: Limits{batchMessages: 10, batchBytes: 100, maxBatchBytes: 400, MaxSingles: 10, maxInFlight: 40, watermarkStep: 40}, ProducerName: func(uint64) string { return "edge" }}
	p.Load(Plan{lastConfirmed: MessageID{1, 0}}, "edge", "cloud")
	p.OnOpened(ProducerSpec{"edge", "cloud", 10, false}, noSequence, false)
	p.largest = sendSize{10, 100, 10}
	addMessages(p, messages)
	return p
}

// addMessages appends messages to the window.
func addMessages(p *planner, messages int) {
	next := p.Plan.Next + uint64(len(p.Window.items)-p.Window.head)
	for i := range uint64(messages) {
		p.Window.Add(&item{First: next + i, Last: next + i, Size: 10})
	}
}

// The client holds a full batch until the next one arrives. With a long queue that is several turns
// later, although the shared window already counts the batch as sent.
func TestSaturatedLinkFlushesBatch(t *testing.T) {
	w, now := flow.NewSharedWindow(300, time.Second, time.Second), time.Unix(0, 0)
	w.OnSend(flow.Request{Sender: make(chan struct{}), Bytes: 300}, now)
	for waiting := 1; waiting <= 4; waiting++ {
		w.Admit(flow.Request{Sender: make(chan struct{}), Bytes: 100}, now)
		p := plannerWithBacklog(20)
		p.LinkSaturated = w.Saturated(100)
		p.Next()
		p.OnSaved()
		if s := p.Next(); s.Action != ActionSend || s.Flush != (waiting == 4) {
			t.Errorf("%d senders queued: step = %+v", waiting, s)
		}
	}
}

// The tests need no data in their items.
type (
	item    = Item[struct{}]
	planner = Planner[struct{}]
)

// Messages that a read-back had skipped leave a gap between segments. If a restart forgets that they were found,
// the plan must stay in index order.
func TestMessageBetweenSegmentsIsPlannedInOrder(t *testing.T) {
	stored, err := Decode((&Plan{edgeID: "edge", Target: "t", Next: 5, segments: []segment{
		{first: 7, last: 8, batch: true, producer: ProducerSpec{Name: "edge:0", Topic: "t", BatchSize: 2}},
	}}).Encode())
	if err != nil {
		t.Fatal(err)
	}
	p := &planner{Limits: NewLimits(10, 1000, 100, 10000), ProducerName: func(epoch uint64) string { return fmt.Sprint("edge:", epoch) }}
	p.Load(stored, "edge", "t")
	p.Window.Add(&item{First: 5, Last: 5, Size: 1})
	p.OnOpened(p.Next().Producer, noSequence, false)
	p.Next()
	if saved, err := Decode(p.Plan.Encode()); err != nil || saved.find(5) == nil || saved.uncertainBelow != 9 {
		t.Errorf("plan %+v: %v", saved, err)
	}
}
