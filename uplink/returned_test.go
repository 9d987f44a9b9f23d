package uplink

import (
	"fmt"
	"testing"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

// returning stores a message as a downlink does.
func (r *fixture) returning(topic string, i int) {
	r.put(topic, &pulsarpb.MessageMetadata{}, edge.EntryMetadata{Downlink: true}, []byte(fmt.Sprint(i)))
}

// What came down from this cloud does not go up, and is settled, but never before what is
// ahead of it.
func TestReturningMessagesAreLeftOut(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() {
		r.cloud.refuse = func(string) (pulsarpb.ServerError, bool) { return pulsarpb.ServerError_AuthorizationError, true }
	})
	r.returning("in-b", 0) // nothing else: no producer is needed
	r.returning("in-b", 1)
	left := func(s TopicStatus) bool { return s.Returned == 2 && s.Backlog == 0 } // at first nobody has looked yet
	if s := r.status("in-b", left); s.State != api.Idle {
		t.Errorf("%+v", s)
	}
	r.publish("in-a", 0, 1)
	r.returning("in-a", 99)
	r.returning("in-a", 98)
	r.publish("in-a", 1, 3)
	if s := r.status("in-a", inState(api.Refused)); s.Backlog != 5 || s.Sent != 0 {
		t.Errorf("something is settled behind what was not sent: %+v", s)
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.expect("out-a", 3)
	if s := r.settled("in-a"); s.Returned != 2 || s.Sent != 3 {
		t.Errorf("%+v", s)
	}
}

// While something is under way without a receipt, nothing behind it is settled.
func TestReturningMessagesWaitTheirTurn(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.ReceiptTimeout = 2 * time.Second })
	r.publish("in-a", 0, 1)
	r.expect("out-a", 1)
	r.settled("in-a")
	lost := make(chan struct{}, 100)
	r.cloud.set(func() { r.cloud.judge = func(*fakeSend) fakeAnswer { lost <- struct{}{}; return answerLoss } })
	r.publish("in-a", 1, 2)
	<-lost
	r.returning("in-a", 99)
	r.returning("in-a", 98)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.Returned == 2 }); s.Backlog != 3 {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() { r.cloud.judge = nil })
	r.expect("out-a", 2)
	if s := r.settled("in-a"); s.Sent != 2 {
		t.Errorf("%+v", s)
	}
}
