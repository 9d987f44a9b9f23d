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
		r := newFixture(t, func(o *Options) { o.BatchMessages, o.Routes[0].MixOrderingKeys = 10, mix })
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
	r := newFixture(t, func(given *Options) {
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
	r := newFixture(t, nil)
	r.padding, r.core = 1000, func(bo *broker.Options) { bo.Memory = memory.NewLimiter(256 << 20) }
	o := r.up.opts
	o.BatchMessages, o.BatchBytes, o.WindowMessages, o.WindowBytes, o.ReceiptTimeout = wide, 256<<10, 4*wide, 8<<20, time.Minute
	r.restart(o)
	r.cloud.set(func() { r.cloud.judge = func(*fakeSend) fakeAnswer { return answerNothing } })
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

// Pictures, each more than half a window, do not wait for each other's receipts.
func TestLargeMessagesShareTheWay(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
	r.padding = r.up.opts.WindowBytes * 9 / 10
	r.cloud.set(func() { r.cloud.judge = withholdFrom(1) })
	for i := range 5 {
		r.batch("in-a", i, i+1)
	}
	r.status("in-a", func(s TopicStatus) bool { return s.Handed-s.SentBytes > int64(r.up.opts.WindowBytes) })
	r.cloud.set(func() { r.cloud.judge = nil })
	r.cloud.cut()
	r.expect("out-a", 5)
}
