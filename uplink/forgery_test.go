package uplink

import (
	"math"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// forgeLocked sets the highest sequence ID of every producer name that the cloud knows.
func (fc *fakeCloud) forgeLocked(id int64) {
	for _, topic := range fc.topics {
		for name := range topic.highest {
			topic.highest[name] = id
		}
	}
}

func (fx *fixture) wantConflict() {
	fx.t.Helper()
	if !fx.hasProblem("uplink_edge_id_conflict") {
		fx.t.Error("health reports no conflict")
	}
}

// The send in doubt ends at 5, and the backlog at 8.
func TestIDJustAboveTheSendInDoubtSkipsNothingAfterARestart(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerLoss, nil)
	fx.batch("in-a", 6, 9)
	fx.restartWithoutReceipts(fx.up.opts, func() { fx.cloud.forgeLocked(6) })
	if s := fx.awaitDrained("in-a"); s.Repeated != 6 || s.Duplicates != 0 {
		t.Errorf("%+v", s)
	}

	fx.expect("out-a", 9)
	fx.wantConflict()
}

func TestForgedIDInAReadBackSkipsNothing(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerLoss, forgetful)
	fx.restartWithoutReceipts(fx.up.opts, func() {
		fx.cloud.forgetLocked()

		topic := fx.cloud.topics["persistent://public/default/out-a"]
		name := topic.frames[0].producer
		header := &pulsarpb.MessageMetadata{
			ProducerName: &name, SequenceId: new(uint64(1 << 40)), PublishTime: new(uint64(1)),
		}
		entry, err := wire.Build(header, nil)
		if err != nil {
			t.Error(err)
		}

		topic.frames = append(topic.frames, fakeEntry{entry: entry, producer: name, meta: header})
	})
	if s := fx.awaitDrained("in-a"); s.Sent != 3 || s.Duplicates != 0 {
		t.Errorf("%+v", s)
	}

	fx.wantConflict()
}

// forgeAtOpen makes the cloud have a high sequence ID for the next producer name that is opened on a topic.
func (fc *fakeCloud) forgeAtOpen(topic string) {
	topic = "persistent://public/default/" + topic
	isDone := false
	fc.set(func() {
		fc.override = func(got *wiretest.Received) proto.Message {
			if q := got.GetProducer(); q.GetTopic() == topic && !isDone {
				isDone = true
				if fc.topics[topic] == nil {
					fc.topics[topic] = &fakeTopic{highest: map[string]int64{}}
				}

				fc.topics[topic].highest[q.GetProducerName()] = 1 << 40
			}

			return nil
		}
	})
}

func TestForgedIDBeforeTheFirstConnectionSkipsNothing(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.pause()
	fx.publish("in-a", 0, 3)
	fx.cloud.forgeAtOpen("out-a")
	fx.restart(fx.up.opts)
	fx.resume()
	fx.expect("out-a", 3)
	fx.wantConflict()
}

func TestForgedIDDoesNotDropARetriedDeadLetter(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	allow := createDeadLetters(t, fx)
	allow()
	fx.cloud.forgeAtOpen("out-a")

	id := idsOf(fx.list(api.DeadLetterQuery{}))[0]
	if _, _, err := fx.up.RetryDeadLetter(fx.context(), "", id); err != nil {
		t.Fatal(err)
	}

	if got := texts(fx.cloud.frames(t, "out-a", 8)); got != "0 1 3 4 6 8 9 2" {
		t.Errorf("the cloud has %q", got)
	}

	fx.wantConflict()
}

func TestForgedIDDoesNotDropAGapRecord(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.publish("in-a", 0, 1)
	fx.awaitDrained("in-a")
	fx.pause()
	fx.awaitResting()
	fx.publish("in-a", 1, 3)
	fx.cloud.forgeAtOpen(gapTopic)
	if err := fx.topic("in-a").Subscriptions().Skip(fx.context(), "wayside.uplink.in-any", 1); err != nil {
		t.Fatal(err)
	}

	fx.resume()
	fx.awaitAccounted("out-a", 3)
	fx.wantConflict()
}

func TestRecordsContinueAfterTheHighestPossibleID(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, withRecords(time.Hour, time.Millisecond))
	var health atomic.Pointer[string]
	health.Store(new(api.HealthOK))
	fx.runRecords(&health)
	fx.awaitRecords("status", 1)

	fx.cloud.set(func() { fx.cloud.forgeLocked(math.MaxInt64) })
	health.Store(new("warning"))
	fx.up.Records().SetHealth("changed")
	if got := fx.awaitRecords("status", 2); got[1].Health != "warning" {
		t.Errorf("got %+v", got)
	}
}
