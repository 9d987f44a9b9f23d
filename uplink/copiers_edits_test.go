package uplink

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/priority"
	"wayside/uplink/internal/route"
)

func TestBacklogOfARemovedFilterDoesNotFollowACorrectedTarget(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"}, Route{MQTT: "b/#", To: "one"})
	fx.setPaused("", true)
	fx.send(0, "a/1")
	fx.send(1, "b/1")

	for range 2 { // the second edit prunes the finished passes
		fx.reload(Route{MQTT: "b/#", To: "one"})
		fx.up.copiers.catchUp(t.Context())
	}

	fx.reload(Route{MQTT: "b/#", To: "two"})
	fx.setPaused("", false)
	fx.settle()
	fx.holds("two", "1")
	if got := fx.up.Status().OrphanedRoutes; len(got) != 1 {
		t.Errorf("orphaned routes = %+v, want the former queue", got)
	}
}

func TestQueueFollowsACorrectedTargetOnceARemovedFilterIsSent(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"}, Route{MQTT: "b/#", To: "one"})
	fx.send(0, "a/1", "b/1")
	fx.reload(Route{MQTT: "b/#", To: "one"})
	fx.settle()
	fx.setPaused("", true)
	fx.send(2, "b/1")
	fx.reload(Route{MQTT: "b/#", To: "two"})
	fx.setPaused("", false)
	fx.settle()
	fx.holds("two", "2")
}

func TestBacklogFollowsACorrectedTargetWhoseFiltersSelectIt(t *testing.T) {
	t.Parallel()
	wrong := Route{MQTT: "a/#", To: "typo"}
	a := Route{MQTT: "a/#", To: "out"}
	b := Route{MQTT: "b/#", To: "out"}

	for name, edits := range map[string][][]Route{
		"an added filter":   {{wrong}, {a, b}},
		"a wider filter":    {{wrong}, {{MQTT: "#", To: "out"}}},
		"a target in use":   {{wrong, b}, {a, b}},
		"two wrong targets": {{{MQTT: "b/#", To: "other"}, wrong}, {a, b}},
		"a second correction": {
			{wrong, {MQTT: "b/#", To: "other"}},
			{{MQTT: "#", To: "other"}},
			{{MQTT: "#", To: "out"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newMQTTFixture(t, edits[0]...)
			fx.setPaused("", true)
			const perEdit = 50
			for i, routes := range edits {
				fx.reload(routes...)

				for n := range perEdit {
					fx.send(i*perEdit+n, "a/1")
				}
			}

			fx.crash(edits[len(edits)-1]...)
			fx.setPaused("", false)
			fx.settle()
			fx.holds("out", count(0, perEdit*len(edits)))
			if got := fx.up.Status().OrphanedRoutes; len(got) > 0 {
				t.Errorf("orphaned routes = %+v, want none", got)
			}
		})
	}
}

func TestBacklogMovesToATargetThatHasItOnlyOnRequest(t *testing.T) {
	t.Parallel()
	kept := Route{Name: "kept", MQTT: "a/#", To: "out"}
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "copy"}, kept)
	fx.setPaused("", true)
	fx.send(0, "a/1")
	fx.reload(kept)
	fx.setPaused("", false)
	fx.settle()
	fx.holds("out", "0")

	for _, names := range [][2]string{{"a/#", "unknown"}, {"kept", "kept"}} {
		if _, err := fx.up.MoveBacklog(names[0], names[1]); err == nil {
			t.Errorf("moving %s to %s succeeded", names[0], names[1])
		}
	}

	if moved, err := fx.up.MoveBacklog("a/#", "kept"); err != nil || moved.Repeated != 1 {
		t.Fatalf("got %+v, %v; want one possible duplicate", moved, err)
	}

	fx.crash(kept)
	fx.send(1, "a/1")
	fx.settle()
	fx.holds("out", "0 0 1")
}

func TestRouteThatTakesOverAFormerTargetRepeatsNothing(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"}, Route{MQTT: "b/#", To: "three"})
	fx.send(0, "a/1")
	fx.settle()
	fx.reload(Route{MQTT: "a/#", To: "two"}, Route{MQTT: "b/#", To: "three"})
	fx.reload(Route{MQTT: "a/#", To: "two"}, Route{MQTT: "b/#", To: "one"})
	fx.reload(Route{MQTT: "a/#", To: "two"}, Route{MQTT: "#", To: "one"})
	fx.send(1, "a/1")
	fx.settle()
	fx.holds("one", "0 1")
}

func TestBacklogThatSeveralWrongTargetsLeaveIsReportedAndCanBeMoved(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{Name: "wide", MQTT: "#", To: "typo"})
	fx.setPaused("", true)
	fx.send(0, "a/1")
	fx.reload(Route{Name: "wide", MQTT: "#", To: "other"})
	fx.up.copiers.catchUp(t.Context())
	fx.reload(Route{MQTT: "a/#", To: "typo"})
	fx.reload(Route{MQTT: "a/#", To: "out"})
	fx.setPaused("", false)
	fx.settle()
	if got := fx.up.Status().OrphanedRoutes; len(got) != 1 || got[0].Messages != 1 {
		t.Errorf("orphaned routes = %+v, want one with the message", got)
	}

	if _, err := fx.up.MoveBacklog("wide", "a/#"); err != nil {
		t.Fatal(err)
	}

	fx.send(1, "a/1")
	fx.settle()
	fx.holds("out", "0 1")
}

func TestRoutesContinueAfterTheLossOfTheirPlans(t *testing.T) {
	t.Parallel()

	for name, value := range map[string][]byte{
		"lost":           nil,
		"undecodable":    []byte("[{"),
		"without passes": []byte("[{}]"),
	} {
		t.Run(name, func(t *testing.T) {
			routes := []Route{{MQTT: "a/#", To: "out"}, {MQTT: "b/#", To: "out"}}
			fx := newMQTTFixture(t, routes[0])
			fx.reload(routes...)
			fx.setPaused("", true)
			fx.send(0, "c/1")
			fx.send(1, "a/1")
			fx.up.copiers.catchUp(t.Context())
			if err := fx.up.opts.putValue(t.Context(), copiersKey, value); err != nil {
				t.Fatal(err)
			}

			fx.restart(fx.opts)
			fx.reload(append(routes, Route{MQTT: "c/#", To: "out"})...) // its pass has the number of a lost one
			fx.setPaused("", false)
			fx.settle()
			fx.holds("out", "1 1 0") // it is unknown what was copied
			fx.cloud.until(t, "the warning", func() bool { return fx.hasProblem("uplink_possible_duplicates") })
		})
	}
}

func TestOnlyMessagesFromBeforeTheLossOfThePlansCountAsRepeated(t *testing.T) {
	t.Parallel()

	for name, first := range map[string]Route{
		"same filter":   {MQTT: "a/#", To: "out"},
		"edited filter": {MQTT: "a/1", To: "out"},
	} {
		t.Run(name, func(t *testing.T) {
			fx := newMQTTFixture(t, first)
			fx.reload(Route{MQTT: "a/#", To: "out"})
			fx.send(0, "a/1")
			fx.settle()

			if err := fx.up.opts.putValue(t.Context(), copiersKey, nil); err != nil {
				t.Fatal(err)
			}

			fx.restart(fx.opts)
			fx.send(1, "a/1")
			fx.settle()
			fx.holds("out", "0 0 1")

			if n := fx.up.copiers.repeated.Total(); n != 1 {
				t.Errorf("%d messages are counted as repeated, want 1", n)
			}
		})
	}
}

func TestRemovalReportsItsBacklogBesideAFormerQueueOfTheSameName(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "s/#", To: "one"})
	fx.setPaused("", true)
	fx.send(0, "s/a")
	fx.reload(Route{MQTT: "s/#", Except: []string{"s/z"}, To: "two"})
	fx.send(1, "s/a")
	fx.up.copiers.catchUp(t.Context())

	// The cursor of a new queue gets its route and target in the background, just before its forwarder starts.
	fx.cloud.until(t, "the forwarder of the new queue", func() bool {
		return slices.ContainsFunc(fx.up.Status().Topics, func(s TopicStatus) bool {
			return strings.HasSuffix(s.Target, "/two")
		})
	})

	o := fx.up.opts
	o.Routes = nil
	effects, err := Effects(t.Context(), fx.up.broker, o)
	if err != nil || len(effects) != 1 ||
		!strings.Contains(effects[0], "to public/default/two: its backlog of 2 messages is kept") {
		t.Errorf("got %q, %v", effects, err)
	}
}

func TestMessagesThatABackupHadNotQueuedCountAsPossibleDuplicates(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"})
	fx.send(0, "a/1")
	fx.send(1, "b/1")
	fx.settle()
	want := func(n int64) {
		t.Helper()
		fx.settle()
		if got := fx.up.Status().incidents.repeated; got != n {
			t.Errorf("%d messages count as repeated, want %d", got, n)
		}

		var shown int64
		for _, topic := range fx.up.Status().Topics {
			shown += topic.Repeated
		}

		if shown != n {
			t.Errorf("the topics show %d repeated messages, want %d", shown, n)
		}
	}
	fx.opts.Restored = true
	fx.crash(Route{MQTT: "a/#", To: "one"})
	fx.send(2, "b/1")
	want(0)
	fx.opts.Restored = false
	fx.crash(Route{MQTT: "a/#", To: "one"}, Route{MQTT: "b/#", To: "two"})
	want(1)
}

// restoreUncopied restores a backup with the messages 1 and 2, which the original has queued and sent only afterwards.
// It calls beforeBackup while the copier is stopped.
func restoreUncopied(t *testing.T, beforeBackup func(*mqttFixture)) *mqttFixture {
	t.Helper()
	cloud := startFakeCloud(t)
	layout := &pattern.Layout{On: true, Default: mustName(t, "mqtt")}
	var disk *diskFixture
	start := func(dir string, restored bool) *mqttFixture {
		o := testOptions(cloud.url(), Route{MQTT: "a/#", To: "one", Layout: layout})
		patient(&o)
		o.Restored = restored
		disk = newDiskFixture(t, dir, o)
		disk.cloud = cloud

		return &mqttFixture{fixture: disk.fixture}
	}
	original := filepath.Join(t.TempDir(), "data")
	fx := start(original, false)
	fx.send(0, "a/1")
	fx.settle()
	fx.up.copiers.stop()
	fx.send(1, "a/1")
	fx.send(2, "a/1")
	beforeBackup(fx)
	image := readFiles(t, original)
	fx.up.copiers.start(fx.up.run, fx.up.routes.Load())
	fx.send(3, "a/1")
	fx.settle()
	disk.close()

	restored := t.TempDir() // in another directory, the store knows that it is a copy
	restoreFiles(t, restored, image)
	fx = start(restored, true)
	fx.send(4, "a/1")
	fx.settle()

	return fx
}

func TestRepeatsFromAQueueThatTheBackupLacksAreCounted(t *testing.T) {
	t.Parallel()
	fx := restoreUncopied(t, func(fx *mqttFixture) {
		queue := fx.up.copiers.all()[0].Plan.Queue(priority.Normal)
		if err := fx.up.broker.Delete(t.Context(), queue, false); err != nil {
			t.Fatal(err)
		}
	})

	// The backup may also lack the acknowledgement of message 0.
	const sent = 5
	repeats := int64(len(strings.Fields(texts(fx.cloud.frames(t, "one", 0)))) - sent)
	if counted := fx.up.Status().incidents.repeated; repeats < 2 || counted != repeats {
		t.Errorf("the cloud has %d duplicates, and %d are counted", repeats, counted)
	}
}

func TestMessagesThatTheOriginalQueuedAfterABackupAreSentAndCounted(t *testing.T) {
	t.Parallel()
	fx := restoreUncopied(t, func(*mqttFixture) {})

	// The backup may also lack the acknowledgement of message 0.
	got := texts(fx.cloud.frames(t, "one", 7))
	repeats := int64(len(strings.Fields(got)) - 5)
	counted := fx.up.Status().incidents.repeated
	if (got != "0 1 2 3 1 2 4" && got != "0 1 2 3 0 1 2 4") || counted != repeats {
		t.Errorf("the cloud has %q, and %d count as repeated", got, counted)
	}
}

// preview returns the effects of replacing the routes, one on each line.
func (fx *mqttFixture) preview(routes ...Route) string {
	fx.t.Helper()
	o := fx.up.opts
	o.Routes = fx.complete(routes)

	effects, err := fx.up.Effects(fx.t.Context(), fx.broker, o)
	if err != nil {
		fx.t.Fatal(err)
	}

	return strings.Join(effects, "\n")
}

func TestPreviewNamesTheTargetOfAQueueWhoseForwarderHasNotStarted(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	if err := fx.up.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	subs := fx.queue("a/#").Subscriptions()
	err := errors.Join(subs.DeleteSystem(t.Context(), QueueSubscription), subs.Ensure(t.Context(), QueueSubscription))
	if err != nil {
		t.Fatal(err)
	}

	if got := fx.preview(); !strings.Contains(got, "no longer forwards a/# to public/default/out:") {
		t.Errorf("the preview is %q, want the target", got)
	}
}

func TestPreviewOfASwitchToFromNamesTheUnselectedMessages(t *testing.T) {
	t.Parallel()
	const effect = "also sends the stored messages of other MQTT topics"
	from := Route{From: "mqtt", To: "out"}
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	fx.send(0, "a/1", "b/1")
	if got := fx.preview(from); !strings.Contains(got, effect) {
		t.Errorf("the preview is %q, want %q", got, effect)
	}

	fx.reload(Route{MQTT: "#", To: "out"})
	if got := fx.preview(from); strings.Contains(got, effect) {
		t.Errorf("the preview is %q although all messages are selected", got)
	}

	fx.reload(from)
	fx.expect("out", 2)
}

func TestRouteWithFromSendsWhatTheMQTTRouteBeforeItHasNotSelected(t *testing.T) {
	t.Parallel()
	mqtt := Route{MQTT: "a/#", To: "out"}
	from := Route{From: "mqtt", To: "out"}

	for name, replace := range map[string]func(*mqttFixture){
		"at a reload":     func(fx *mqttFixture) { fx.reload(from) },
		"after a crash":   func(fx *mqttFixture) { fx.crash(from) },
		"after a removal": func(fx *mqttFixture) { fx.reload(); fx.reload(from) },
		"twice":           func(fx *mqttFixture) { fx.reload(from); fx.reload(mqtt); fx.crash(from) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newMQTTFixture(t, mqtt)
			fx.send(0, "a/1")
			fx.settle()

			fx.setPaused("", true)
			fx.send(1, "b/1")
			fx.send(2, "$SYS/load")
			fx.send(3, "")
			fx.send(4, "b/1", "a/1")
			replace(fx)
			fx.send(6, "b/1")
			fx.crash(from)
			fx.setPaused("", false)
			fx.settle()
			fx.holds("out", "0 5 1 2 3 4 6")
		})
	}
}

func TestReturnToFromSendsOnlyWhatWasNotSelectedMeanwhile(t *testing.T) {
	t.Parallel()
	from := Route{From: "mqtt", To: "out"}
	fx := newMQTTFixture(t, from)
	fx.send(0, "b/1")
	fx.settle()

	fx.setPaused("", true)
	fx.send(1, "b/1")
	fx.reload(Route{MQTT: "a/#", To: "out", Priority: priority.High})
	fx.send(2, "b/1")
	fx.reload(from)
	fx.send(3, "b/1")
	fx.reload(from)
	fx.setPaused("", false)
	fx.settle()
	fx.holds("out", "0 1 2 3")
}

func TestRouteWithFromSendsAFormerTargetWhatWasNotSelectedForIt(t *testing.T) {
	t.Parallel()
	moved := Route{MQTT: "a/#", To: "two"}
	from := Route{From: "mqtt", To: "one"}

	for name, add := range map[string]func(*mqttFixture){
		"at a reload":   func(fx *mqttFixture) { fx.reload(moved, from) },
		"after a crash": func(fx *mqttFixture) { fx.crash(moved, from) },
		"twice":         func(fx *mqttFixture) { fx.reload(moved, from); fx.reload(moved); fx.reload(moved, from) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"})
			fx.send(0, "a/1", "b/1")
			fx.settle()

			fx.setPaused("", true)
			fx.send(2, "a/1", "b/1")
			fx.reload(moved)
			fx.send(4, "b/1")
			add(fx)
			fx.send(5, "a/1")
			fx.crash(moved, from)
			fx.setPaused("", false)
			fx.settle()

			fx.reload(moved, from)
			fx.settle()
			fx.holds("one", "0 1 3 4 5")
			fx.holds("two", "2 5")
		})
	}
}

func TestRouteWithFromSendsWhatWasNotSelectedAlthoughAnotherHasSentNothing(t *testing.T) {
	t.Parallel()
	idle := Route{Name: "idle", From: "mqtt", To: "two"}
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "one"})
	fx.send(0, "a/1", "b/1")
	fx.settle()

	fx.setPaused("", true)
	fx.reload(idle)
	fx.crash(idle, Route{From: "mqtt", To: "one"})
	fx.setPaused("", false)
	fx.settle()
	fx.holds("one", "0 1")
	fx.holds("two", "0 1")
}

func TestQueueWaitsForTheSubscriptionOfTheRouteThatHasReplacedItsFilter(t *testing.T) {
	t.Parallel()
	fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
	source := fx.topic("mqtt")
	if err := source.Subscriptions().Create(fx.context(), "worker", edge.Earliest); err != nil {
		t.Fatal(err)
	}

	fx.send(0, "b/1")
	first := source.Ledgers().End()
	fx.send(1, "b/1")
	fx.reload(Route{From: "mqtt", To: "out", Forward: route.ForwardAcknowledged, Subscription: "worker"})

	worker, err := source.Subscribe(fx.context(),
		edge.SubscribeOptions{Name: "worker", Durable: true, Epoch: -1}, make(receiver), local.Peer)
	if err != nil {
		t.Fatal(err)
	}

	defer worker.Close()

	worker.Ack([]edge.AckID{{Position: first}}, true, nil)
	fx.eventually("the queue to wait after the first message", func() bool {
		waits := func(s TopicStatus) bool { return s.Sent == 1 && strings.Contains(s.Reason, "acknowledge") }
		return slices.ContainsFunc(fx.up.Status().Topics, waits) || texts(fx.cloud.frames(t, "out", 0)) == "0 1"
	})
	fx.holds("out", "0")

	worker.Ack([]edge.AckID{{Position: source.Ledgers().End()}}, true, nil)
	fx.expect("out", 2)
}
