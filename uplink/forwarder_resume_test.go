package uplink

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/progress"
	"wayside/uplink/internal/route"
)

// newDoubtFixture returns a fixture whose cloud has confirmed the numbers below 3, and has given answer to one send of
// those from 3 to 5. That send stays in flight until the connection is closed.
func newDoubtFixture(t *testing.T, answer fakeAnswer, change func(*Options)) *fixture {
	fx := newFixture(t, func(o *Options) {
		if patient(o); change != nil {
			change(o)
		}
	})
	fx.batch("in-a", 0, 3)
	fx.awaitDrained("in-a")
	await := fx.cloud.answer(t, answer)
	fx.batch("in-a", 3, 6)
	await()

	return fx
}

func storedOrLost(t *testing.T, test func(t *testing.T, answer fakeAnswer)) {
	t.Run("stored", func(t *testing.T) { test(t, answerNothing) })
	t.Run("lost", func(t *testing.T) { test(t, answerLoss) })
}

func (fx *fixture) wantNoIncident() {
	fx.t.Helper()
	if s := fx.awaitDrained("in-a"); s.Repeated+s.NameConflicts+s.DeadLetters != 0 {
		fx.t.Errorf("%+v", s)
	}
}

// The ID that the cloud reports may belong to a write that can still fail.
func TestOnlyTheReceiptOfAProbeMovesTheCursor(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerNothing, nil)
	var sends []string
	fx.cloud.set(func() {
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if sends = append(sends, fmt.Sprint(s.sequence, "-", s.label)); len(sends) == 1 {
				return answerLoss
			}

			return answerReceipt
		}
	})
	fx.cloud.disconnect()
	fx.cloud.until(t, "the probe", func() bool { return len(sends) == 1 })
	fx.batch("in-a", 6, 8)
	fx.awaitBacklog("in-a", 5)
	fx.cloud.disconnect()
	wantBatchSizes(t, fx.expect("out-a", 8), 3, 3, 2)
	s := fx.awaitDrained("in-a")
	if s.Duplicates != 3 || s.Sent != 5 || !slices.Equal(sends, []string{"5-5", "5-5", "6-7"}) {
		t.Errorf("the sends are %v, and the status is %+v", sends, s)
	}
}

func TestWriteThatFailsAfterItsIDWasReportedIsResent(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerNothing, nil)
	fx.cloud.set(func() {
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			held := fx.cloud.topics[s.topic]
			held.frames = held.frames[:1]
			held.highest[s.producer] = 2
			fx.cloud.onSend = nil

			return answerClose
		}
	})
	fx.cloud.disconnect()
	fx.wantNoIncident()
	fx.expect("out-a", 6)
}

func TestProducerIsNamedAfterTheRunThatStoredTheMessages(t *testing.T) {
	t.Parallel()
	storedOrLost(t, func(t *testing.T, answer fakeAnswer) {
		t.Parallel()
		fx := newDoubtFixture(t, answer, nil)
		fx.batch("in-a", 6, 8)
		fx.restartWithoutReceipts(fx.up.opts, func() {
			fx.cloud.deny = "not yet"
			fx.cloud.writeOnly = true
		})
		fx.batch("in-a", 8, 10)
		fx.cloud.set(func() { fx.cloud.deny = "" })
		frames := fx.expect("out-a", 10)
		for _, f := range frames {
			if ofFirstRun := f.meta.GetHighestSequenceId() < 8; (f.producer == frames[0].producer) != ofFirstRun {
				t.Errorf("%s came from %s", texts([]fakeEntry{f}), f.producer)
			}
		}

		fx.wantNoIncident()
	})
}

func TestSendInDoubtIsSettledUnderTheFormerEdgeID(t *testing.T) {
	t.Parallel()
	storedOrLost(t, func(t *testing.T, answer fakeAnswer) {
		t.Parallel()
		fx := newDoubtFixture(t, answer, nil)
		fx.batch("in-a", 6, 8)
		o := fx.up.opts
		o.EdgeID = "edge-2"
		fx.restartWithoutReceipts(o, nil)
		if frames := fx.expect("out-a", 8); !strings.HasPrefix(frames[len(frames)-1].producer, "edge-2:") {
			t.Errorf("the last producer is %s", frames[len(frames)-1].producer)
		}

		fx.wantNoIncident()
	})
}

func forgetful(o *Options) { o.DedupWindow = 0 }

func TestForgottenNameIsSettledByReadingBack(t *testing.T) {
	t.Parallel()
	storedOrLost(t, func(t *testing.T, answer fakeAnswer) {
		t.Parallel()
		fx := newDoubtFixture(t, answer, forgetful)
		fx.batch("in-a", 6, 40)
		fx.restartWithoutReceipts(fx.up.opts, fx.cloud.forgetLocked)
		fx.wantNoIncident()
		fx.expect("out-a", 40)
	})
}

func TestForgottenNameRepeatsOneSendIfReadingIsDenied(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerNothing, forgetful)
	fx.batch("in-a", 6, 40)
	fx.cloud.set(func() { fx.cloud.forgetLocked(); fx.cloud.writeOnly = true })
	fx.cloud.reconnect()
	if got := texts(fx.cloud.frames(t, "out-a", 43)); got != count(0, 6)+" "+count(3, 40) {
		t.Errorf("the cloud has %q", got)
	}

	if s := fx.awaitDrained("in-a"); s.Repeated != 3 || !fx.hasProblem("uplink_possible_duplicates") {
		t.Errorf("%d repeated, want 3 and a health problem", s.Repeated)
	}
}

func TestReadBackIsRetriedAfterAnErrorOtherThanDenial(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerNothing, forgetful)
	fx.restartWithoutReceipts(fx.up.opts, func() { fx.cloud.forgetLocked(); fx.cloud.failedReads = 2 })
	fx.wantNoIncident()
	fx.expect("out-a", 6)
}

// The cloud has forgotten the name and denies reading, but nothing was in flight.
func TestForgottenNameIsNoIncidentWithoutASendInDoubt(t *testing.T) {
	t.Parallel()

	for name, night := range map[string]func(fx *fixture){
		"idle": func(fx *fixture) {
			fx.disconnectIdle("in-a")
			fx.pause()
			fx.publish("in-a", 3, 9)
		},
		"clean stop": func(fx *fixture) {
			fx.setOutage(true)
			fx.status("in-a", func(s TopicStatus) bool { return s.Reconnects > 0 })
			fx.publish("in-a", 3, 9)
			fx.restart(fx.up.opts)
		},
		"power cut during an outage": func(fx *fixture) {
			fx.setOutage(true)
			fx.status("in-a", func(s TopicStatus) bool { return s.Reconnects > 0 })
			fx.publish("in-a", 3, 9)
			fx.eventually("the cursor to record that nothing is in doubt", func() bool {
				cursors, _ := fx.store.Cursors(mustName(fx.t, "in-a"))
				state, _ := progress.Decode(cursors["wayside.uplink.in-any"].Attachment)
				return state.Exact && state.Next == 3
			})
			fx.store.Fail(errors.New("power cut"))
			fx.restartWithoutReceipts(fx.up.opts, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newFixture(t, func(o *Options) {
				patient(o)
				forgetful(o)
				if strings.HasPrefix(name, "power") {
					o.RecordDoubtAfter = time.Millisecond
				}
			})
			fx.publish("in-a", 0, 3)
			fx.awaitDrained("in-a")
			night(fx)
			fx.cloud.set(func() {
				fx.cloud.forgetLocked()
				fx.cloud.writeOnly = true
				fx.cloud.refuse = nil
			})
			fx.resume()
			fx.wantNoIncident()
			fx.expect("out-a", 9)
		})
	}
}

func TestBacklogOfAFollowedSubscriptionIsNotInDoubtAfterAPowerCut(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) {
		patient(o)
		forgetful(o)
		o.RecordDoubtAfter = time.Millisecond
		o.Routes[0].Forward = route.ForwardAcknowledged
		o.Routes[0].Subscription = "worker"
	})
	fx.publish("in-a", 0, 3)
	if err := fx.topic("in-a").Subscriptions().Create(fx.context(), "worker", edge.Latest); err != nil {
		t.Fatal(err)
	}

	fx.expect("out-a", 3)
	fx.awaitDrained("in-a")
	fx.publish("in-a", 3, 9)
	fx.eventually("the cursor to record that nothing is in doubt", func() bool {
		cursors, _ := fx.store.Cursors(mustName(t, "in-a"))
		state, _ := progress.Decode(cursors["wayside.uplink.in-any"].Attachment)
		return state.Exact && state.Next == 3
	})
	fx.store.Fail(errors.New("power cut"))
	fx.restartWithoutReceipts(fx.up.opts, func() { fx.cloud.forgetLocked(); fx.cloud.writeOnly = true })
	fx.edit(false, Route{From: fx.up.opts.Routes[0].From, To: fx.up.opts.Routes[0].To})
	fx.wantNoIncident()
	fx.expect("out-a", 9)
}

// Several topics share a partitioned cloud topic that they may not read.
func TestOnceAndInOrderThroughCutsEditsAndCrashes(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) {
		impatient(o)
		o.Routes = []Route{{From: "in-*", To: "out"}}
		o.MaxBatchBytes = 2000
	})
	random := rand.New(rand.NewPCG(1, 2))
	fx.cloud.set(func() {
		fx.cloud.partitions = 100
		fx.cloud.writeOnly = true
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if random.IntN(5) > 0 {
				return answerReceipt
			}

			go s.conn.disconnect()

			return []fakeAnswer{answerNothing, answerLoss}[random.IntN(2)]
		}
	})

	// A cursor that crashes before its first contact counts possible repeats, because the age of its sends is unknown.
	topics := []string{"in-a", "in-b", "in-c"}
	for _, topic := range topics {
		fx.publish(topic, 0, 1)
		fx.awaitDrained(topic)
	}

	for round := range 4 {
		for _, topic := range topics {
			fx.publish(topic, max(50*round, 1), 50*round+10)
			fx.batch(topic, 50*round+10, 50*round+50)
		}

		if o := fx.up.opts; round%2 == 1 {
			fx.stopWithoutReceipts()
			fx.restart(o)
		} else {
			fx.edit(false, Route{From: "in-*", To: "out", Linger: 20 * time.Millisecond})
		}
	}

	for _, topic := range topics {
		if s := fx.awaitDrained(topic); s.Repeated+s.NameConflicts != 0 {
			t.Errorf("%+v", s)
		}
	}

	got := map[string][]string{}
	for _, m := range messagesOf(fx.cloud.frames(t, fx.cloud.usedTopics(), 600)) {
		got[m.properties["wayside.topic"]] = append(got[m.properties["wayside.topic"]], m.payload)
	}

	for _, topic := range topics {
		if got := strings.Join(got["persistent://public/default/"+topic], " "); got != count(0, 200) {
			t.Errorf("%s: the cloud has %q", topic, got)
		}
	}
}

// A store, its disk image and its backup have the same send in doubt, and then give the next index to different
// messages. The image does not know that it is a copy, so it cannot tell the original's sends from a forgery.
func TestCopiesOfAStoreLoseNothingAndCountRepeats(t *testing.T) {
	t.Parallel()
	cloud := startFakeCloud(t)
	cloud.set(func() {
		cloud.writeOnly = true
		cloud.partitions = 1
	})
	start := func(dir string) *diskFixture {
		o := testOptions(cloud.url(), Route{From: "in", To: "out"})
		patient(&o)
		fx := newDiskFixture(t, dir, o)
		fx.cloud = cloud

		return fx
	}
	original := filepath.Join(t.TempDir(), "data")
	fx := start(original)
	fx.publish("in", 0, 1)
	fx.awaitDrained("in")
	await := cloud.answer(t, answerNothing)
	fx.publish("in", 1, 2)
	await()
	fx.publish("in", 2, 3)
	cloud.set(func() { cloud.deny = "closed" })
	cloud.reconnect()
	fx.close()
	cloud.set(func() { cloud.deny = "" })
	image := readFiles(t, original)
	backup := backUp(t, original)
	for i, c := range []struct {
		dir, want string
		isImage   bool
	}{
		{dir: original, want: "0 1 2 3"},
		{dir: original, want: "0 1 2 3 1 2 4", isImage: true},
		{dir: backup, want: "0 1 2 3 1 2 4 1 2 5"},
	} {
		if c.isImage {
			restoreFiles(t, original, image)
		}

		fx = start(c.dir)
		fx.publish("in", 3+i, 4+i)
		s := fx.awaitDrained("in")
		if got := texts(cloud.frames(t, "out-partition-0", len(strings.Fields(c.want)))); got != c.want {
			t.Errorf("copy %d: the cloud has %q, want %q", i, got, c.want)
		}

		problems := new(fx.up.Status()).Problems()
		if isCopy := i > 0; (len(problems) > 0) != isCopy || (s.Repeated >= 2) != isCopy {
			t.Errorf("copy %d: %d are counted as repeated, and health reports %v", i, s.Repeated, problems)
		}

		if fx.hasProblem("uplink_edge_id_conflict") != c.isImage {
			t.Errorf("copy %d: health reports %v", i, problems)
		}

		fx.close()
	}
}

// A duplicate receipt for a message that was never sent is a name conflict. The message is resent
// under a new producer name.
func TestForeignDuplicateIsNotTreatedAsReceipt(t *testing.T) {
	t.Parallel()
	// A timeout on a slow machine would cause a resend, for which a duplicate receipt is valid.
	fx := newFixture(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
	fx.publish("in-a", 0, 3)
	fx.expect("out-a", 3)
	lie := true
	fx.cloud.set(func() {
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if s.sequence == 3 && lie {
				lie = false
				return answerDuplicate
			}

			return answerReceipt
		}
	})
	fx.publish("in-a", 3, 4)
	fx.expect("out-a", 4)
	fx.publish("in-a", 4, 6)
	frames := fx.expect("out-a", 6)
	if frames[0].producer == frames[len(frames)-1].producer {
		t.Errorf("producer name is still %s, want a new one", frames[0].producer)
	}

	if s := fx.awaitDrained("in-a"); s.NameConflicts != 1 {
		t.Errorf("%+v", s)
	}
}

// After a cursor reset, messages are resent under a new producer name, so that the cloud does not
// deduplicate them.
func TestCursorResetResendsUnderNewName(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.publish("in-a", 0, 6)
	first := fx.expect("out-a", 6)
	fx.awaitDrained("in-a")
	err := fx.topic("in-a").Subscriptions().Reset(fx.context(), "wayside.uplink.in-any",
		edge.SeekTarget{Position: edge.Earliest})
	if err != nil {
		t.Fatal(err)
	}

	frames := fx.cloud.frames(t, "out-a", 12)
	if got := texts(frames); got != count(0, 6)+" "+count(0, 6) {
		t.Errorf("the cloud has %q", got)
	}

	if last := frames[len(frames)-1]; last.producer == first[0].producer {
		t.Errorf("producer name is still %s, want a new one", last.producer)
	}
}

func TestRecreatedTopicIsNotDeduplicated(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.publish("in-a", 0, 3)
	fx.expect("out-a", 3)
	fx.awaitDrained("in-a")
	name, _ := edge.ParseTopicName("in-a")
	if err := fx.broker.Delete(fx.context(), name, true); err != nil {
		t.Fatal(err)
	}

	delete(fx.producers, "in-a")
	fx.publish("in-a", 3, 6)
	fx.expect("out-a", 6)
}

func TestDamagedCursorStateTakesANewName(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.publish("in-a", 0, 3)
	first := fx.expect("out-a", 3)
	fx.awaitDrained("in-a")
	o := fx.up.opts
	fx.stop()
	fx.store = fx.store.Reopen()
	damageCursorState(t, fx, "in-a", "wayside.uplink.in-any")
	fx.restart(o)
	fx.publish("in-a", 3, 5)
	if frames := fx.expect("out-a", 5); frames[len(frames)-1].producer == first[0].producer {
		t.Errorf("producer name is still %s, want a new one", first[0].producer)
	}
}

// damageCursorState replaces the state in a cursor by invalid bytes.
func damageCursorState(t *testing.T, fx *fixture, topic, subscription string) {
	t.Helper()
	ledger, err := fx.store.OpenLog(mustName(t, topic), nil)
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

func TestRewindIntoAGapResendsWhileALaterSendIsInDoubt(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.batch("in-a", 0, 3)
	fx.awaitDrained("in-a")
	fx.pause()
	fx.awaitResting()
	fx.batch("in-a", 3, 6)
	subscriptions := fx.topic("in-a").Subscriptions()
	skipped, err := subscriptions.Unacked(fx.context(), "wayside.uplink.in-any", edge.Earliest, 1)
	if err != nil {
		t.Fatal(err)
	}

	if err := subscriptions.Skip(fx.context(), "wayside.uplink.in-any", 1); err != nil {
		t.Fatal(err)
	}

	fx.cloud.answer(t, answerNothing)
	fx.batch("in-a", 6, 9)
	fx.resume()
	fx.cloud.frames(t, "out-a", 6)
	err = subscriptions.Reset(fx.context(), "wayside.uplink.in-any", edge.SeekTarget{Position: skipped[0]})
	if err != nil {
		t.Fatal(err)
	}

	fx.cloud.reconnect()
	fx.awaitDrained("in-a")
	if got := texts(fx.cloud.frames(t, "out-a", 6)); got != count(0, 3)+" "+count(6, 9)+" "+count(3, 9) {
		t.Errorf("the cloud has %q", got)
	}
}

// A virtual machine that returns to a memory snapshot reuses indexes within one run.
func TestReportedIDThatThisProcessNeverSentSkipsNothing(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.batch("in-a", 0, 3)
	name := fx.expect("out-a", 3)[0].producer
	fx.awaitDrained("in-a")
	fx.disconnectIdle("in-a")
	fx.cloud.set(func() {
		for _, topic := range fx.cloud.topics {
			topic.highest[name] = 100
		}
	})
	fx.batch("in-a", 3, 6)
	if s := fx.awaitDrained("in-a"); s.NameConflicts != 1 {
		t.Fatalf("%+v", s)
	}

	fx.expect("out-a", 6)
}

func TestSkippedMessagesAreNotResentIfTheNextSendFails(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerNothing, nil)
	fx.batch("in-a", 6, 9)
	options := fx.up.opts
	failed := false
	fx.stopWithoutReceipts()
	fx.cloud.disconnect()
	fx.cloud.set(func() {
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if s.covers(6) && !failed {
				failed = true
				return answerDuplicate
			}

			return answerReceipt
		}
	})
	fx.restart(options)
	fx.awaitDrained("in-a")
	fx.expect("out-a", 9)
}

func TestNameThatStaysBusyIsAbandonedAndItsSendCounted(t *testing.T) {
	t.Parallel()
	fx := newDoubtFixture(t, answerLoss, func(o *Options) { o.KeepAlive = 300 * time.Millisecond })
	fx.cloud.set(func() { fx.cloud.busyName = fx.cloud.topics["persistent://public/default/out-a"].frames[0].producer })
	fx.cloud.reconnect()
	fx.expect("out-a", 6)
	if s := fx.awaitDrained("in-a"); s.Repeated != 3 || s.NameConflicts != 1 {
		t.Errorf("%+v", s)
	}
}
