package uplink

import (
	"fmt"
	"testing"
	"time"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// A window that has become smaller than a planned batch still takes it whole.
func TestBatchWiderThanTheWindow(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages, o.ReceiptTimeout = 50, time.Minute })
	r.cloud.set(func() {
		r.cloud.judge = func(*fakeSend) fakeAnswer { return answerNothing }
		r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	payload := make([]byte, 800)
	for range 60 {
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, payload)
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.cloud.until(t, "a batch", func() bool {
		held := r.cloud.topics["persistent://public/default/out-a"]
		return held != nil && len(held.frames) > 0 && len(held.frames[len(held.frames)-1].messages) > 20
	})
	o := r.up.opts
	o.WindowBytes, o.WindowMessages, o.BatchMessages, o.BatchBytes, o.ReceiptTimeout = 3000, 4, 2, 1000, 500*time.Millisecond
	r.cloud.cut()
	r.crash()
	r.cloud.set(func() { r.cloud.judge = nil })
	r.restart(o)
	r.settled("in-a")
	n := 0
	for _, f := range r.cloud.frames(t, "out-a", 60) {
		n += len(f.messages)
	}
	if n != 60 {
		t.Errorf("%d messages", n)
	}
}

// A plan that cannot be read leads to a name that was never used.
func TestUnreadablePlan(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 0, 3)
	first := r.expect("out-a", 3)
	r.settled("in-a")
	o := r.up.opts
	r.stop()
	r.store = r.store.Reopen()
	spoil(t, r, "in-a", "wayside.uplink.in-any")
	r.restart(o)
	r.publish("in-a", 3, 5)
	if frames := r.expect("out-a", 5); frames[len(frames)-1].producer == first[0].producer {
		t.Errorf("both under %s", first[0].producer)
	}
}

// spoil puts another plan into a cursor.
func spoil(t *testing.T, r *fixture, topic, subscription string) {
	t.Helper()
	ledger, err := r.store.OpenLog(mustName(t, topic), nil)
	if err != nil {
		t.Fatal(err)
	}
	all, err := ledger.Cursors()
	if err != nil {
		t.Fatal(err)
	}
	state := all[subscription]
	state.Attachment = []byte("what is this")
	saved := make(chan error, 2)
	ledger.SaveCursor(subscription, func() edge.CursorState { return state }, func(err error) { saved <- err })
	ledger.Close(func(err error) { saved <- err })
	for range 2 {
		if err := <-saved; err != nil {
			t.Fatal(err)
		}
	}
}

// Each partition of a topic leads to the partition of the same number.
func TestPartitionsAreMirrored(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.partitions = 3 })
	for i := range 3 {
		r.publish(fmt.Sprint("in-a-partition-", i), 0, 3)
		r.expect(fmt.Sprint("out-a-partition-", i), 3)
	}
}

// Many idle topics keep no goroutines, and one more message finds its way.
func TestManyTopics(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.IdleTimeout = 20 * time.Millisecond })
	const topics = 300
	for i := range topics {
		r.publish(fmt.Sprint("in-", i), 0, 1)
	}
	for i := range topics {
		r.expect(fmt.Sprint("out-", i), 1)
	}
	r.cloud.until(t, "all to rest", func() bool {
		for _, f := range r.up.forwarders() {
			f.mailbox.mu.Lock()
			running := f.mailbox.running
			f.mailbox.mu.Unlock()
			if running {
				return false
			}
		}
		return len(r.cloud.names) == 0
	})
	r.publish("in-7", 1, 2)
	r.expect("out-7", 2)
}
