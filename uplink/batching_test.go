package uplink

import (
	"fmt"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// A batch has one ordering key, as Key_Shared consumers in the cloud need it, unless its route says otherwise.
func TestOrderingKeysShareABatchOnlyIfTheRouteSays(t *testing.T) {
	const n, run = 60, 15 // of one key
	for _, mix := range []bool{false, true} {
		r := newRig(t, func(o *Options) { o.BatchMessages, o.Routes[0].MixOrderingKeys = 10, mix })
		if err := r.up.Pause(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		for i := range n {
			r.put("in-a", &pulsarpb.MessageMetadata{OrderingKey: fmt.Append(nil, i/run)}, edge.EntryMetadata{}, fmt.Append(nil, i))
		}
		if err := r.up.Resume(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		first, batches, mixed := 0, 0, false
		for _, f := range r.expect("out-a", n) {
			behind := first + len(f.messages)
			if len(f.messages) > 1 {
				batches++
			}
			first, mixed = behind, mixed || first/run != (behind-1)/run
		}
		if batches == 0 || mixed != mix {
			t.Errorf("allowed %v: %d batches, mixed %v", mix, batches, mixed)
		}
	}
}

// What was on its way when the edge id changed goes again under the old name, by which the cloud knows it; the rest under a new one.
func TestTheEdgeIDChangesWhileBatchesAreOpen(t *testing.T) {
	const n = 200
	var o Options
	r := newRig(t, func(given *Options) {
		given.BatchMessages, given.WindowMessages, given.ReceiptTimeout = 10, 30, time.Minute
		o = *given
	})
	r.cloud.set(func() { r.cloud.judge = withholdFrom(20) })
	r.batch("in-a", 0, n/2)
	old := r.cloud.frames(t, "out-a", 40)[0].producer
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.cloud.cut()
	r.cloud.set(func() { r.cloud.judge = nil })
	o.EdgeID = "edge-2"
	r.restart(o)
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.batch("in-a", n/2, n)
	frames := r.expect("out-a", n)
	if s := r.settled("in-a"); s.Duplicates < 20 || frames[len(frames)-1].producer == old {
		t.Errorf("%d went again, the last came from %s", s.Duplicates, frames[len(frames)-1].producer)
	}
}

// Topics have more in planned batches than all memory that is given after a restart. They go one after the other, and
// what is planned behind them keeps to the new bounds.
func TestWideBatchesAreOpenWhenTheSettingsShrink(t *testing.T) {
	const topics, wide, n = 12, 200, 600
	packer, err := wire.NewZstdEncoder(1 << 16)
	if err != nil {
		t.Fatal(err)
	}
	r := newRig(t, nil)
	r.padding, r.core = 1000, func(bo *broker.Options) { bo.Memory = memory.NewLimiter(256 << 20) }
	o := r.up.o
	o.BatchMessages, o.BatchBytes, o.WindowMessages, o.WindowBytes, o.ReceiptTimeout = wide, 256<<10, 4*wide, 8<<20, time.Minute
	r.restart(o)
	r.cloud.set(func() { r.cloud.judge = func(*stubSend) stubAnswer { return answerNothing } })
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range topics {
		if r.packer = nil; i%2 == 1 { // these take their memory only when they are opened
			r.packer = packer
		}
		for k := 0; k < wide; k += 10 {
			r.batch(fmt.Sprint("in-", i), k, k+10)
		}
	}
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	planned := 0
	for i := range topics {
		if len(r.cloud.frames(t, fmt.Sprint("out-", i), 1)[0].messages) == wide {
			planned++
		}
	}
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.cloud.cut()
	r.stop()
	t.Logf("%d of %d have a wide batch open; where reading was slow, singles", planned, topics)
	r.store = r.store.Reopen()
	r.cloud.set(func() { r.cloud.judge = nil })
	r.core = func(bo *broker.Options) { bo.Memory = memory.NewLimiter(2 << 20) }
	o.BatchMessages, o.WindowMessages, o.BatchBytes, o.WindowBytes = wide/4, wide, 64<<10, 256<<10
	r.start(o)
	for k := wide; k < n; k += 10 {
		r.batch("in-0", k, k+10)
	}
	for i := range topics {
		r.status(fmt.Sprint("in-", i), func(s TopicStatus) bool { return s.Backlog == 0 && s.Duplicates > 0 })
	}
	for _, f := range r.expect("out-0", n)[1:] {
		if len(f.messages) > o.BatchMessages {
			t.Errorf("a new batch of %d messages", len(f.messages))
		}
	}
}

// However wide the window, a plan can be read again, and a batch of unlike messages stays near its aim.
func TestBatchesOfAWideWindow(t *testing.T) {
	const batchBytes = 128 << 10
	for what, itemAt := range map[string]func(i int) item{
		"pairs with a schema": func(i int) item { return item{size: 10, schema: true, group: fmt.Sprint(i / 2)} },
		"large ones":          func(int) item { return item{size: 26 << 10} },
	} {
		p := waitingPlanner(0)
		p.set = newLimits(1000, batchBytes, 32_000, 4<<20)
		p.opened(identity{"edge", "cloud", 100}, noSequence, false)
		for i := range 3 * maxSegments {
			it := itemAt(i)
			it.first, it.last = uint64(i), uint64(i)
			p.window.add(&it)
		}
		if !p.planBatches() {
			t.Fatalf("%s: nothing is planned", what)
		}
		if _, err := decodePlan(p.plan.encode()); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		if bytes := p.widest() * itemAt(0).size; bytes > 2*batchBytes {
			t.Errorf("%s: a batch of %d bytes", what, bytes)
		}
	}
}

// waitingPlanner has so many messages of 10 bytes, and may have four batches of ten on the way.
func waitingPlanner(messages int) *planner {
	p := &planner{set: sizes{count: 10, batchBytes: 100, hardBytes: 400, singles: 10, flying: 40, step: 40}, name: func(uint64) string { return "edge" }}
	p.load(plan{last: place{1, 0}}, "edge", "cloud")
	p.opened(identity{"edge", "cloud", 10}, noSequence, false)
	p.largest = sendSize{10, 100, 10}
	addMessages(p, messages)
	return p
}

// addMessages adds so many messages to the line.
func addMessages(p *planner, messages int) {
	next := p.plan.next + uint64(len(p.window.items)-p.window.head)
	for i := range uint64(messages) {
		p.window.add(&item{first: next + i, last: next + i, size: 10})
	}
}

// Pictures, each more than half a window, do not wait for each other's receipts.
func TestLargeMessagesShareTheWay(t *testing.T) {
	r := newRig(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
	r.padding = r.up.o.WindowBytes * 9 / 10
	r.cloud.set(func() { r.cloud.judge = withholdFrom(1) })
	for i := range 5 {
		r.batch("in-a", i, i+1)
	}
	r.status("in-a", func(s TopicStatus) bool { return s.Handed-s.SentBytes > int64(r.up.o.WindowBytes) })
	r.cloud.set(func() { r.cloud.judge = nil })
	r.cloud.cut()
	r.expect("out-a", 5)
}
