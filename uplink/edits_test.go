package uplink

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// newEditFixture starts an uplink that saves its state in the store.
func newEditFixture(t *testing.T, routes ...Route) *fixture {
	return newFixture(t, func(o *Options) {
		o.Routes = routes
		o.Store = &edgetest.MemStore{}
	})
}

// edit replaces the routes by a restart or by a reload.
func (fx *fixture) edit(restart bool, routes ...Route) {
	fx.t.Helper()
	if o := fx.up.opts; restart {
		o.Routes = routes
		fx.stop()
		fx.store = fx.store.Reopen()
		fx.start(o)
	} else if err := fx.up.Reload(routes, 0); err != nil {
		fx.t.Fatal(err)
	}
}

func byReloadAndRestart(t *testing.T, test func(t *testing.T, restart bool)) {
	t.Run("reload", func(t *testing.T) { test(t, false) })
	t.Run("restart", func(t *testing.T) { test(t, true) })
}

func (fx *fixture) setOutage(on bool) {
	fx.cloud.set(func() {
		if fx.cloud.refuse = nil; on {
			fx.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady)
		}
	})
	if on {
		fx.cloud.disconnect()
	}
}

// awaitCursors waits until the subscriptions of a topic, with their backlogs, are "name=backlog ...".
func (fx *fixture) awaitCursors(topic, want string) {
	fx.t.Helper()
	fx.cloud.until(fx.t, topic+" to have "+want, func() bool {
		var got []string
		for name, s := range fx.topic(topic).Stats().Subscriptions {
			got = append(got, fmt.Sprint(strings.TrimPrefix(name, api.SubscriptionPrefix), "=", s.Backlog))
		}

		slices.Sort(got)

		return strings.Join(got, " ") == want
	})
}

func (fx *fixture) expectRange(topic string, from, to int) {
	fx.t.Helper()
	if got := texts(fx.cloud.frames(fx.t, topic, to-from)); got != count(from, to) {
		fx.t.Fatalf("%s has %q, want %q", topic, got, count(from, to))
	}
}

func TestEditedRouteKeepsCursorAndProducerName(t *testing.T) {
	t.Parallel()
	byReloadAndRestart(t, func(t *testing.T, restart bool) {
		fx := newEditFixture(t, Route{From: "*"})
		n := 0
		for _, routes := range [][]Route{
			{{From: "t"}}, {{Name: "x", From: "public/*/t"}}, {{From: "t"}, {From: "*"}}, {{From: "*"}, {From: "t"}},
			{{From: "u"}, {From: "t"}}, nil,
		} {
			fx.publish("t", n, n+10)
			n += 10
			frames := fx.expect("t", n)
			first := frames[0].producer
			last := frames[len(frames)-1].producer
			if first != last && !restart { // each run has its own name
				t.Fatalf("the producer name has changed from %s to %s", first, last)
			}

			fx.awaitCursors("t", "any=0")
			fx.edit(restart, routes...)
		}
	})
}

func TestUnservedCursorKeepsItsBacklogAndCollectsNothing(t *testing.T) {
	t.Parallel()
	byReloadAndRestart(t, func(t *testing.T, restart bool) {
		fx := newEditFixture(t, Route{Name: "r", From: "*"})
		fx.brokerOptions = func(o *broker.Options) { o.KeepAcked = 0 }
		fx.edit(true, Route{Name: "r", From: "*"})

		for _, topic := range []string{"kept", "drained"} {
			fx.publish(topic, 0, 5)
			fx.awaitCursors(topic, "r=0")
		}

		fx.setOutage(true)
		fx.batch("kept", 5, 8)
		fx.edit(restart, Route{Name: "r", From: "other"})
		fx.publish("kept", 100, 120)
		fx.publish("drained", 100, 120)
		fx.awaitCursors("kept", "r=1")
		fx.awaitCursors("drained", "r=0")
		all := fx.up.Status().OrphanedRoutes
		if len(all) != 1 || all[0].Name != "r" || all[0].Topics != 1 || all[0].Messages != 3 {
			t.Fatalf("got %+v, want 3 messages of route r on one topic", all)
		}

		for _, topic := range []string{"kept", "drained"} {
			if err := fx.topic(topic).Retention().TrimNow(fx.context(), false); err != nil {
				t.Fatal(err)
			}
		}

		fx.setOutage(false)
		fx.edit(restart, Route{From: "*"})
		fx.publish("kept", 8, 10)
		fx.publish("drained", 5, 10)

		for _, topic := range []string{"kept", "drained"} {
			fx.expect(topic, 10)
			fx.awaitDrained(topic)
		}

		if st := fx.up.Status(); len(st.Problems())+len(st.OrphanedRoutes) > 0 {
			t.Errorf("got %v and %v, want no problems", st.Problems(), st.OrphanedRoutes)
		}
	})
}

func TestChangedTargetGetsTheBacklogAndNothingTwice(t *testing.T) {
	t.Parallel()
	byReloadAndRestart(t, func(t *testing.T, restart bool) {
		a := Route{Name: "a", From: "t", To: "a"}
		b := Route{Name: "b", From: "public/*/t", To: "b"}
		fx := newEditFixture(t, a)
		fx.publish("t", 0, 5)
		fx.awaitCursors("t", "a=0")
		fx.edit(true, a) // closes the producer, so that nothing more is sent to a
		fx.setOutage(true)
		fx.publish("t", 5, 10)
		fx.edit(restart, b)
		fx.setOutage(false)
		fx.expectRange("b", 5, 10)
		fx.awaitCursors("t", "a=0")
		fx.edit(restart, a, b) // a needs a second cursor
		fx.publish("t", 10, 12)
		fx.awaitCursors("t", "a=0 a~2=0")
		a.To = "b"
		b.To = "a"
		fx.edit(restart, a, b)
		fx.publish("t", 12, 14)
		fx.awaitCursors("t", "a=0 a~2=0")
		fx.expectRange("b", 5, 14)
		if got, want := texts(fx.cloud.frames(t, "a", 9)), count(0, 5)+" "+count(10, 14); got != want {
			t.Errorf("a has %q, want %q", got, want)
		}
	})
}

func TestSecondCursorForOneTargetIsDeleted(t *testing.T) {
	t.Parallel()

	for _, from := range []string{"t", "*", "public/*/t"} {
		fx := newEditFixture(t, Route{From: "*"})
		fx.publish("t", 0, 5)
		fx.awaitCursors("t", "any=0")
		stale := fx.storedCursor("t", "any", nil)
		fx.publish("t", 5, 10)
		fx.awaitCursors("t", "any=0")
		current := fx.storedCursor("t", "any", nil)
		fx.storedCursor("t", "any", func(log edge.Log) {
			log.SaveCursor(api.SubscriptionPrefix+"any", func() edge.CursorState { return stale }, nil)
			log.SaveCursor(api.SubscriptionPrefix+"t", func() edge.CursorState { return current }, nil)
		})
		fx.edit(false, Route{From: from})
		fx.publish("t", 10, 15)
		fx.awaitCursors("t", "t=0")
		fx.expect("t", 15)
	}
}

// storedCursor restarts the broker and returns a cursor as it was stored. It calls change, unless that
// is nil, while the broker is stopped.
func (fx *fixture) storedCursor(topic, id string, change func(edge.Log)) edge.CursorState {
	o := fx.up.opts
	fx.stop()
	fx.store = fx.store.Reopen()
	log, err := fx.store.OpenLog(mustName(fx.t, topic), nil)
	if err != nil {
		fx.t.Fatal(err)
	}

	cursors, _ := log.Cursors()
	if change != nil {
		change(log)
	}

	done := make(chan error, 1)
	log.Close(func(err error) { done <- err })
	<-done
	fx.start(o)

	return cursors[api.SubscriptionPrefix+id]
}

func TestRenamedRouteStaysPaused(t *testing.T) {
	t.Parallel()
	byReloadAndRestart(t, func(t *testing.T, restart bool) {
		fx := newEditFixture(t, Route{From: "*"})
		if err := fx.up.Pause(fx.context(), "any"); err != nil {
			t.Fatal(err)
		}

		fx.publish("t", 0, 3)
		fx.edit(restart, Route{From: "t"})
		if r := fx.up.Status().Routes[0]; r.State != api.Paused {
			t.Fatalf("got %+v, want a paused route", r)
		}

		if err := fx.up.Resume(fx.context(), "t"); err != nil {
			t.Fatal(err)
		}

		fx.expect("t", 3)
		fx.edit(restart, Route{From: "*"})
		fx.publish("t", 3, 5)
		fx.expect("t", 5)
	})
}

func TestRecreatedTopicGetsOneCursorAfterAnEdit(t *testing.T) {
	t.Parallel()
	fx := newEditFixture(t, Route{From: "*"})
	fx.publish("t", 0, 3)
	fx.awaitCursors("t", "any=0")
	fx.edit(false, Route{From: "t"})
	if err := fx.broker.Delete(fx.context(), mustName(t, "t"), true); err != nil {
		t.Fatal(err)
	}

	clear(fx.producers)
	fx.publish("t", 3, 6)
	fx.expect("t", 6)
	fx.awaitCursors("t", "t=0")
}

// Edits meet backlogs, sends in flight, partitions and outages. The broker keeps acknowledged messages, so
// those that are published without a route arrive too.
func TestRandomEditsDeliverEachMessageOnce(t *testing.T) {
	t.Parallel()
	layouts := [][]Route{
		{{From: "*"}}, {{From: "a"}}, {{From: "b"}, {From: "a"}}, {{From: "a"}, {From: "*"}}, nil,
		{{Name: "a", From: "b"}, {Name: "b", From: "a"}}, {{Name: "any", From: "b"}},
	}
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			partitioned := seed%4 >= 2
			fx := newFixture(t, func(o *Options) {
				impatient(o)
				o.Routes = layouts[0]
				o.Store = &edgetest.MemStore{}
				o.MaxBatchBytes = 300
				o.ReceiptTimeout = 100 * time.Millisecond
			})
			if partitioned {
				fx.cloud.set(func() { fx.cloud.partitions = 2 })
			}

			n := 0
			for ; n < 250; n += 10 {
				fx.setOutage(random.IntN(4) == 0)
				mute := random.IntN(4) == 0
				fx.cloud.set(func() {
					if fx.cloud.onSend = nil; mute {
						fx.cloud.onSend = withholdFrom(int64(n + 3))
					}
				})
				fx.publish("a", n, n+10)
				fx.publish("b", n, n+10)
				routes := slices.Clone(layouts[random.IntN(len(layouts))])
				for i := range routes {
					r := &routes[i]
					r.Compression = []route.Compression{route.CompressionNone, route.CompressionZstd}[random.IntN(2)]
					r.Provenance = []route.Provenance{route.ProvenanceNone, route.ProvenanceID}[random.IntN(2)]
					r.Linger = time.Duration(random.IntN(2)) * time.Millisecond
				}

				restart := random.IntN(4) == 0
				if restart {
					stopped, cancel := context.WithCancel(t.Context())
					cancel()
					_ = fx.up.Close(stopped) // it does not wait for receipts
				}

				fx.edit(restart, routes...)
			}

			fx.setOutage(false)
			fx.cloud.set(func() { fx.cloud.onSend = nil })
			fx.edit(false, layouts[2]...)

			for _, topic := range []string{"a", "b"} {
				fx.cloud.until(t, "all cursors to drain", func() bool {
					return fx.topic(topic).Stats().BacklogSize == 0
				})
				var got []string
				fx.cloud.until(t, "all messages", func() bool {
					got = nil
					for name, held := range fx.cloud.topics {
						if base, _ := mustName(t, name).Partition(); base.Local == topic {
							got = append(got, strings.Fields(texts(held.frames))...)
						}
					}

					return len(got) >= n
				})
				if strings.Join(got, " ") != count(0, n) {
					t.Errorf("%s has %v", topic, got)
				}
			}
		})
	}
}

func TestRenamedDownlinkStoresNothingTwice(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.locked(func() { f.dropAcks = true })
	f.publish(plainEntry("one"), plainEntry("two"))
	fx := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.Store = &edgetest.MemStore{} })
	fx.downlinkStatus(received(2))
	fx.up.opts.Downlinks = []Downlink{{From: "t", To: "landing", Subscription: "renamed", Start: route.StartEarliest}}
	fx.edit(true)
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.Duplicates+s.Received == 2 })
	fx.wantPayloads("landing", "one", "two")
}

func (fx *fixture) setDownlinks(downlinks ...Downlink) {
	fx.t.Helper()
	if err := fx.up.SetDownlinks(downlinks); err != nil {
		fx.t.Fatal(err)
	}
}

func TestReloadKeepsAnUnchangedDownlinkConnected(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.publish(plainEntry("one"))
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.downlinkStatus(received(1))
	if fx.up.SetDownlinks([]Downlink{{From: "*"}}) == nil {
		t.Error("an invalid downlink was accepted")
	}

	fx.setDownlinks(fx.up.opts.Downlinks...)
	f.publish(plainEntry("two"))
	fx.downlinkStatus(received(2))
	if n := len(f.seen(pulsarpb.BaseCommand_SUBSCRIBE)); n != 1 {
		t.Errorf("the downlink has subscribed %d times", n)
	}
}

func TestHealthKeepsTheDeadLettersOfARemovedDownlink(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.publish(cloudEntry(&pulsarpb.MessageMetadata{NumMessagesInBatch: new(int32(1))}, []byte("\x7f\xff\xff\xffxxxx")))
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.DeadLetters == 1 })
	removed := fx.up.downlinks.workers()[0]
	fx.setDownlinks()
	<-removed.done
	if s := fx.up.Status(); len(s.Downlinks) != 0 || s.downlinkIncidents.DeadLetters != 1 {
		t.Errorf("downlinks %+v with %d dead letters, want none with 1", s.Downlinks, s.downlinkIncidents.DeadLetters)
	}
}

func TestRouteSkipsWhatADownlinkHasStored(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.publish(plainEntry("one"), plainEntry("two"))
	fx := newDownlinkFixture(t, f.url(), "commands-{edge}", func(o *Options) {
		o.Routes = []Route{{From: "*", To: "commands-{edge}"}}
	})
	fx.eventually("the route to skip both messages", func() bool {
		topics := fx.up.Status().Topics
		return len(topics) == 1 && topics[0].Returned == 2 && topics[0].Backlog == 0
	})
	got := f.seen(pulsarpb.BaseCommand_SUBSCRIBE)[0].GetSubscribe().GetTopic()
	if got != "persistent://public/default/commands-edge-1" {
		t.Errorf("the downlink reads %s", got)
	}

	if got := f.seen(pulsarpb.BaseCommand_PRODUCER); len(got) > 0 {
		t.Errorf("the route has opened %v", got)
	}
}

func TestPauseEndsWithItsRoute(t *testing.T) {
	t.Parallel()
	fx := newEditFixture(t, Route{From: "t"})
	if err := fx.up.Pause(fx.context(), "t"); err != nil {
		t.Fatal(err)
	}

	fx.publish("t", 0, 3)
	fx.edit(false)
	if _, err := fx.up.Cursors().Delete(fx.context(), "t"); err != nil {
		t.Fatal(err)
	}

	for _, restart := range []bool{false, true} {
		fx.edit(restart, Route{From: "t"})
		if r := fx.up.Status().Routes[0]; r.State == api.Paused {
			t.Fatalf("got %+v, want no pause", r)
		}
	}
}

func TestDownlinkAddedAfterARestoreWarnsOfNothing(t *testing.T) {
	t.Parallel()
	fx := newDownlinkFixture(t, startFakeSource(t).url(), "t", func(o *Options) {
		o.Store = &edgetest.MemStore{}
		o.FromBackup = true
		o.Downlinks = nil
	})

	fx.setDownlinks(Downlink{From: "t", To: "landing"})

	s := fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	if s.IncompleteReplays != 0 {
		t.Errorf("the downlink counts %d incomplete replays", s.IncompleteReplays)
	}
}
