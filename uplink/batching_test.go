package uplink

import (
	"fmt"
	"testing"
	"time"

	"wayside/edge"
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
			r.put("in-a", &pulsarpb.MessageMetadata{OrderingKey: fmt.Append(nil, i/run)}, edge.Facts{}, fmt.Append(nil, i))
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
	r.cloud.set(func() { r.cloud.judge = func(*stubSend) stubAnswer { return answerNothing } })
	r.batch("in-a", 0, n/2)
	old := r.cloud.frames(t, "out-a", 20)[0].producer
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
