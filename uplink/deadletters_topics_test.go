package uplink

import (
	"slices"
	"strings"
	"testing"

	"wayside/edge/edgetest"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// sendMalformed stores a batch that the uplink must dead-letter, and waits until it has.
func (fx *fixture) sendMalformed(total int64) {
	fx.t.Helper()
	fx.send("in-a", &pulsarpb.MessageMetadata{NumMessagesInBatch: new(int32(3))}, []byte("no batch"))
	fx.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == total && s.Backlog == 0 })
}

func (fx *fixture) wantDeadLettersOn(want ...string) api.DeadLetterPage {
	fx.t.Helper()
	page := fx.list(api.DeadLetterQuery{})
	var got []string
	for _, m := range page.Messages {
		got = append(got, mustName(fx.t, m.DeadLetterTopic).Local)
	}

	if !slices.Equal(got, want) {
		fx.t.Fatalf("dead letters are on %q, want %q", got, want)
	}

	return page
}

func (fx *fixture) reloadRoutes(routes ...Route) {
	fx.t.Helper()
	if err := fx.up.Reload(routes, 0); err != nil {
		fx.t.Fatal(err)
	}
}

func TestExistingTopicKeepsDeadLettersButNotItsOlderMessages(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.publish("dead", 0, 3)
	if err := fx.broker.CreatePartitions(fx.context(), mustName(t, "parts"), 2); err != nil {
		t.Fatal(err)
	}

	r := fx.up.opts.Routes[0]
	r.DeadLetterTopic = "dead"
	fx.reloadRoutes(r)
	fx.sendMalformed(1)
	fx.wantDeadLettersOn("dead")

	if err := fx.broker.Delete(fx.context(), mustName(t, "dead"), true); err != nil {
		t.Fatal(err)
	}

	fx.sendMalformed(2)
	fx.wantDeadLettersOn("dead")

	o := fx.up.opts
	o.Routes[0].DeadLetterTopic = "parts"
	fx.restart(o)
	fx.sendMalformed(1)
	fx.wantDeadLettersOn("dead", "parts-partition-0")
}

func TestExistingTopicKeepsTheDeadLettersOfADownlink(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.publish([]byte("no entry"))
	fx := &fixture{t: t, store: edgetest.NewMemStore()}
	o := testOptions(f.url())
	log, err := fx.store.OpenLog(mustName(t, route.DeadLetterSubscription), nil) // as created without an uplink
	if err != nil {
		t.Fatal(err)
	}

	closed := make(chan error, 1)
	log.Close(func(err error) { closed <- err })
	<-closed
	o.Downlinks = []Downlink{{From: "t", To: "landing", Start: route.StartEarliest}}
	fx.start(o)
	t.Cleanup(fx.stop)
	fx.eventually("all acknowledgements", f.allAcked)
	fx.wantDeadLettersOn(route.DeadLetterSubscription)
}

func TestDeadLettersOutliveAnEditOfTheirTopic(t *testing.T) {
	t.Parallel()

	for _, former := range []string{"dead", route.DeadLetterSubscription} {
		for _, restart := range []bool{false, true} {
			all := Route{From: "*", To: "out-{1}", DeadLetterTopic: former, Provenance: route.ProvenanceNone}
			fx := newFixture(t, func(o *Options) { o.Routes = []Route{all} })
			fx.sendMalformed(1)
			fx.wantDeadLettersOn(former)

			o := fx.up.opts
			if o.Routes[0].DeadLetterTopic = "other"; restart {
				fx.restart(o)
			} else {
				fx.reloadRoutes(o.Routes...)
			}

			page := fx.wantDeadLettersOn(former)
			if err := fx.up.DropDeadLetters(fx.context(), "", idsOf(page)); err != nil {
				t.Error(err)
			}

			fx.wantDeadLettersOn()
			if former == "dead" { // it is an ordinary topic again, but its dead letters stay on the device
				fx.publish(former, 0, 1)
				fx.expect("out-dead", 1)
			} else if got := fx.up.routes.Load().Match(mustName(t, former)); got != nil {
				t.Errorf("%s has a route", former)
			}
		}
	}
}

func TestFormerDeadLetterTopicCollectsNoOtherMessages(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) { o.Routes[0].DeadLetterTopic = "dead" })
	fx.sendMalformed(1)
	o := fx.up.opts
	edit := func(topic, effect string) {
		t.Helper()
		o.Routes[0].DeadLetterTopic = topic
		o.Store = fx.store
		got, err := Effects(fx.context(), fx.broker, o)
		if err != nil || len(got) != 1 || !strings.Contains(got[0], effect) {
			t.Errorf("the effects are %q, %v; want %q", got, err, effect)
		}

		fx.reloadRoutes(o.Routes...)
	}
	edit("other", "dead no longer takes dead letters")
	fx.publish("dead", 0, 3)
	fx.wantDeadLettersOn("dead")

	edit("dead", "dead is reserved for dead letters")
	fx.sendMalformed(2)
	fx.restart(o)
	fx.wantDeadLettersOn("dead", "dead")
}

func TestDeadLettersCanBeDroppedWhileTheUplinkIsOff(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) { o.Routes[0].DeadLetterTopic = "dead" })
	fx.sendMalformed(1)
	if err := fx.up.Close(fx.context()); err != nil {
		t.Fatal(err)
	}

	_, q := Suspend(fx.broker, fx.up.opts)
	fx.publish("dead", 0, 3)
	page, err := q.List(fx.context(), api.DeadLetterQuery{Limit: 9})
	if err != nil || len(page.Messages) != 1 {
		t.Fatalf("%+v, %v", page, err)
	}

	if err := q.Drop(fx.context(), "", idsOf(page)); err != nil {
		t.Error(err)
	}
}
