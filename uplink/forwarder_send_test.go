package uplink

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// By default a batch has one ordering key, as Key_Shared consumers in the cloud require.
func TestMixOrderingKeys(t *testing.T) {
	const n, run = 60, 15 // run is the number of consecutive messages per key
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
			end := first + len(f.messages)
			if len(f.messages) > 1 {
				batches++
			}
			first, mixed = end, mixed || first/run != (end-1)/run
		}
		if batches == 0 || mixed != mix {
			t.Errorf("MixOrderingKeys=%v: got %d batches, mixed=%v", mix, batches, mixed)
		}
	}
}

// After the edge ID changes, unconfirmed messages are resent under the old producer name, and later
// ones use the new name.
func TestEdgeIDChangeWithUnconfirmedBatches(t *testing.T) {
	const n = 200
	var o Options
	r := newFixture(t, func(given *Options) {
		given.BatchMessages, given.WindowMessages, given.ReceiptTimeout = 10, 30, time.Minute
		o = *given
	})
	r.cloud.set(func() { r.cloud.onSend = withholdFrom(20) })
	r.batch("in-a", 0, n/2)
	old := r.cloud.frames(t, "out-a", 40)[0].producer
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.cloud.disconnect()
	r.cloud.set(func() { r.cloud.onSend = nil })
	o.EdgeID = "edge-2"
	r.restart(o)
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.batch("in-a", n/2, n)
	frames := r.expect("out-a", n)
	if s := r.awaitDrained("in-a"); s.Duplicates < 20 || frames[len(frames)-1].producer == old {
		t.Errorf("got %d duplicates and last producer %s, want at least 20 and a new name", s.Duplicates, frames[len(frames)-1].producer)
	}
}

// After a restart with less memory, the planned batches of all topics exceed the limit. They are
// sent one after another, and new batches follow the new limits.
func TestPlannedBatchesDrainAfterLimitsShrink(t *testing.T) {
	const topics, wide, n = 12, 200, 600
	compressor, err := wire.NewZstdEncoder(1 << 16)
	if err != nil {
		t.Fatal(err)
	}
	r := newFixture(t, nil)
	r.padding, r.brokerOptions = 1000, func(bo *broker.Options) { bo.Memory = memory.NewLimiter(256 << 20) }
	o := r.up.opts
	o.BatchMessages, o.BatchBytes, o.WindowMessages, o.WindowBytes, o.ReceiptTimeout = wide, 256<<10, 4*wide, 8<<20, time.Minute
	r.restart(o)
	r.cloud.set(func() { r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerNothing } })
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range topics {
		if r.compressor = nil; i%2 == 1 { // compressed batches need their memory only when decoded
			r.compressor = compressor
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
	r.cloud.disconnect()
	r.stop()
	t.Logf("%d of %d topics have a large batch planned; the others sent singles", planned, topics)
	r.store = r.store.Reopen()
	r.cloud.set(func() { r.cloud.onSend = nil })
	r.brokerOptions = func(bo *broker.Options) { bo.Memory = memory.NewLimiter(2 << 20) }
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
			t.Errorf("a new batch has %d messages, above the new limit", len(f.messages))
		}
	}
}

// Messages larger than half a window do not wait for each other's receipts.
func TestLargeMessagesArePipelined(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
	r.padding = r.up.opts.WindowBytes * 9 / 10
	r.cloud.set(func() { r.cloud.onSend = withholdFrom(1) })
	for i := range 5 {
		r.batch("in-a", i, i+1)
	}
	r.status("in-a", func(s TopicStatus) bool { return s.Handed-s.SentBytes > int64(r.up.opts.WindowBytes) })
	r.cloud.set(func() { r.cloud.onSend = nil })
	r.cloud.disconnect()
	r.expect("out-a", 5)
}

// newSlowLinkFixture returns a paused fixture that reaches the cloud through l.
func newSlowLinkFixture(t *testing.T, l *slowLink, change func(*Options)) *fixture {
	r := newFixture(t, func(o *Options) {
		o.URL = l.serve(t, strings.TrimPrefix(o.URL, "pulsar://")+"=127.0.0.1:0")
		o.ReceiptTimeout, o.OperationTimeout = time.Minute, time.Minute
		change(o)
	})
	r.cloud.set(func() { r.cloud.lookupURL = r.up.opts.URL })
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	return r
}

// Many topics with a backlog queue no more data on a slow link than a single topic may.
func TestManyTopicsShareOneWindow(t *testing.T) {
	const topics, each, window = 25, 30, 24 << 10
	l := &slowLink{rate: 250_000}
	r := newSlowLinkFixture(t, l, func(o *Options) { o.WindowBytes, o.BatchBytes = window, window/6 })
	for i := range topics {
		r.publishBacklog(fmt.Sprint("in-", i), each, sendMode{}.order)
	}
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range topics {
		r.cloud.frames(t, fmt.Sprint("out-", i), each)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	for _, s := range l.sends {
		longest = max(longest, s.sent.Sub(s.taken))
	}
	if limit := l.transferTime(window*flow.MaxGrowth + topics*trickleBytes); longest > limit {
		t.Errorf("a send has waited %v for the link, want at most %v", longest, limit)
	}
}

// The cloud refuses one send and stores those after it. It also denies reading, so the uplink
// cannot find out which arrived: it must resend them all, and count that.
func TestRefusedSendIsResentWhenReadBackIsDenied(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 10, 11)
	r.awaitDrained("in-a")
	lost := false
	r.cloud.set(func() {
		r.cloud.writeOnly = true
		r.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if s.sequence == 1 && !lost {
				lost = true
				return answerLoss
			}
			return answerReceipt
		}
	})
	r.batch("in-a", 11, 14)
	s := r.status("in-a", func(s TopicStatus) bool { return s.Backlog == 0 && s.Sent+s.Duplicates >= 4 })
	got := strings.Fields(texts(r.cloud.frames(t, "out-a", 1)))
	if distinct := slices.Compact(slices.Sorted(slices.Values(got))); strings.Join(distinct, " ") != count(10, 14) {
		t.Fatalf("the cloud has %v", got)
	}
	if twice := int64(len(got) - 4); twice == 0 || s.Repeated < twice {
		t.Errorf("the cloud has %v, and %d are counted as repeated", got, s.Repeated)
	}
	status := r.up.Status()
	if !slices.ContainsFunc(status.Problems(), func(p edge.Problem) bool { return p.Code == "uplink_possible_duplicates" }) {
		t.Errorf("health reports %+v", status.Problems())
	}
}

// Retrying would cost a backoff for each such message.
func TestExcessiveDelayIsDeadLetteredAtOnce(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerLongDelay } })
	r.publish("in-a", 0, 1)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 }); s.Reconnects != 0 {
		t.Errorf("dead-lettered after %d reconnects", s.Reconnects)
	}
}

// A send that is not allowed concerns its topic. The link works, so other topics need not wait.
func TestDisallowedSendDoesNotHoldBackOtherTopics(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.onSend = func(*fakeSend) fakeAnswer { return answerRefusal } })
	r.publish("in-a", 0, 1)
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 })
	breaker := r.up.pool.Breaker
	if reason, _, _ := breaker.State(); strings.Contains(reason, "NotAllowedError") {
		t.Errorf("the circuit breaker opened: %s", reason)
	}
}

func TestReadBackRetriesErrorsOtherThanDenial(t *testing.T) {
	for code, final := range map[pulsarpb.ServerError]bool{pulsarpb.ServerError_AuthorizationError: true, pulsarpb.ServerError_MetadataError: false} {
		if f := plan.NewScan(&plan.ReadbackQuery{To: 1}, nil).Result(markDenied(fmt.Errorf("server error: %v: no", code))); (f.Err == nil) != final || (f.Inconclusive != "") != final {
			t.Errorf("%v: %+v", code, f)
		}
	}
}

// Connected topics share their compressors, which keep working after another producer is closed.
// The zstd case is meaningful only without cgo, as in release builds and scripts/ci/test.
func TestCompressionCostsNoMemoryPerTopic(t *testing.T) {
	const topics, each, limit = 20, 250, 400 << 10
	for _, how := range []Compression{CompressionZstd, CompressionLZ4} {
		t.Run(string(how), func(t *testing.T) {
			r := newFixture(t, func(o *Options) { o.Routes[0].Compression = how })
			pass := func(i int) {
				r.publish(fmt.Sprint("in-", i), 0, 1)
				r.expect(fmt.Sprint("out-", i), 1)
				r.batch(fmt.Sprint("in-", i), 1, each)
				r.expect(fmt.Sprint("out-", i), each)
			}
			pass(topics)
			first := r.up.forwarders()[0]
			first.requestStop()
			r.cloud.until(t, "the first producer to close", func() bool { return len(r.cloud.names) == 0 })
			before := resident()
			for i := range topics {
				pass(i)
			}
			r.cloud.set(func() { clear(r.cloud.topics) })
			if perTopic := (resident() - before) / topics; perTopic > limit {
				t.Errorf("each topic uses %d bytes, above the limit", perTopic)
			}
		})
	}
}
