package uplink

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// Retrying would cost a backoff for each such message.
func TestExcessiveDelayIsDeadLetteredAtOnce(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.cloud.set(func() { fx.cloud.onSend = func(*fakeSend) fakeAnswer { return answerLongDelay } })
	fx.publish("in-a", 0, 1)
	if s := fx.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 }); s.Reconnects != 0 {
		t.Errorf("dead-lettered after %d reconnects", s.Reconnects)
	}
}

// A send that is not allowed concerns its topic. The link works, so other topics need not wait.
func TestDisallowedSendDoesNotHoldBackOtherTopics(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.cloud.set(func() { fx.cloud.onSend = func(*fakeSend) fakeAnswer { return answerRefusal } })
	fx.publish("in-a", 0, 1)
	fx.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 })
	breaker := fx.up.pool.Breaker
	if reason, _, _ := breaker.State(); strings.Contains(reason, "NotAllowedError") {
		t.Errorf("the circuit breaker opened: %s", reason)
	}
}

// Only the oversized message is dead-lettered, even if it was part of a batch.
func TestTooLargeMessageIsDeadLettered(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.cloud.set(func() {
		fx.cloud.maxMessageSize = 2000
		fx.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	fx.publish("in-a", 0, 4)
	large := make([]byte, 3000)
	fx.put("in-a", &pulsarpb.MessageMetadata{PartitionKey: proto.String("key")}, edge.EntryMetadata{}, large)
	fx.publish("in-a", 5, 30)
	fx.cloud.set(func() { fx.cloud.refuse = nil })
	frames := fx.cloud.frames(t, "out-a", 29)
	if got := texts(frames); got != count(0, 4)+" "+count(5, 30) {
		t.Errorf("the cloud has %q", got)
	}

	if s := fx.awaitDrained("in-a"); s.DeadLetters != 1 {
		t.Errorf("%+v", s)
	}

	m := fx.deadLetters(1)[0]
	reason := reasonOf(t, &m)
	if reason != "the message exceeds the cloud's size limit" || len(m.Payload) != len(large) ||
		string(m.PartitionKey) != "key" {
		t.Errorf("%q: %d bytes, key %q", reason, len(m.Payload), m.PartitionKey)
	}
}

func TestBatchThatIsTooLargeForTheCloudIsHalved(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.cloud.set(func() {
		fx.cloud.maxMessageSize = 3000
		fx.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
	})
	sizes := []int{284, 30}
	for i := range 100 {
		fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, fmt.Appendf(nil, "%-*d", sizes[i/10%2], i))
	}

	fx.cloud.set(func() { fx.cloud.refuse = nil })
	s := fx.awaitDrained("in-a")
	if s.Repeated != 0 || s.DeadLetters != 0 {
		t.Errorf("%+v", s)
	}

	if got := strings.Fields(texts(fx.cloud.frames(t, "out-a", 100))); strings.Join(got, " ") != count(0, 100) {
		t.Errorf("the cloud has %v", got)
	}
}

func TestLargeMessagesArriveIntactOrAreDeadLetteredInOrder(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) { o.Routes[0].Compression = route.CompressionNone })
	fx.cloud.set(func() { fx.cloud.maxMessageSize = 400 << 10 })
	accepted := bytes.Repeat([]byte("large"), 60<<10)
	for _, payload := range [][]byte{accepted, make([]byte, 500<<10), accepted[:16], accepted[1:]} {
		fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, payload)
	}

	if s := fx.awaitDrained("in-a"); s.DeadLetters != 1 || s.Repeated != 0 {
		t.Errorf("%+v", s)
	}

	want := fmt.Sprintf("%s %s %s", accepted, accepted[:16], accepted[1:])
	if got := texts(fx.cloud.frames(t, "out-a", 3)); got != want {
		t.Errorf("the cloud has %d bytes of text, want %d", len(got), len(want))
	}
}

// The batch is halved until the message at fault is alone.
func TestNothingOvertakesARefusedMessageBeforeItsDeadLetter(t *testing.T) {
	t.Parallel()
	const refused = 7
	fx := newFixture(t, patient)
	fx.cloud.set(func() {
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if s.sequence > refused && fx.up.Status().Topics[0].DeadLetters == 0 {
				t.Errorf("message %d was sent before the dead letter", s.sequence)
			}

			if s.sequence == refused && s.label == refused {
				fx.store.Fail(errors.New("the disk is gone"))
			}

			return refusing(refused)(s)
		}
	})
	fx.batch("in-a", 0, 30)
	fx.status("in-a", func(s TopicStatus) bool { return strings.Contains(s.Reason, "failed to dead-letter") })
	fx.expect("out-a", refused)
	fx.store.Fail(nil)
	if s := fx.awaitDrained("in-a"); s.DeadLetters != 1 || s.Repeated+s.NameConflicts != 0 {
		t.Errorf("%+v", s)
	}

	if got := texts(fx.cloud.frames(t, "out-a", 29)); got != count(0, refused)+" "+count(refused+1, 30) {
		t.Errorf("the cloud has %q", got)
	}

	if m := fx.deadLetters(1)[0]; reasonOf(t, &m) != "the cloud refused a send with NotAllowedError: injected error" {
		t.Errorf("the reason is %q", reasonOf(t, &m))
	}

	fx.status("in-a", inState(api.Connected))
}
