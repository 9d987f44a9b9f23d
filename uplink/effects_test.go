package uplink

import (
	"errors"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
)

func TestEffectsDescribeAnEditAndChangeNothing(t *testing.T) {
	t.Parallel()
	fx := newEditFixture(t, Route{From: "*"})
	fx.up.opts.Downlinks = []Downlink{{From: "commands", To: "a/b/c"}}
	fx.setOutage(true)
	fx.edit(true, Route{From: "*"})
	fx.publish("a", 0, 3)
	fx.publish("b", 0, 2)
	fx.awaitCursors("b", "any=2")

	for _, topic := range []string{"a", "b"} {
		fx.status(topic, func(s TopicStatus) bool { return s.counted && s.State.Failing() })
	}

	for _, c := range []struct {
		change func(*Options)
		want   []string // the start of each sentence
	}{
		{func(*Options) {}, nil},
		{func(o *Options) { o.Routes = []Route{{From: "a"}} }, []string{
			"route a takes over the position of route any on public/default/a",
			"route any no longer forwards public/default/b: its backlog of 2 messages is kept and collects nothing new",
		}},
		{func(o *Options) { o.Routes = []Route{{From: "*", To: "x"}} }, []string{
			"route any has a new target for public/default/a and 1 other topic (public/default/x instead of public/default/a): its backlog of 5 messages",
		}},
		{
			func(o *Options) { o.Routes = []Route{{From: "*"}, {From: "b", To: "x"}} },
			[]string{"route b starts on public/default/b"},
		},
		{func(o *Options) { o.URL = "" }, []string{
			"route any no longer forwards public/default/a and 1 other topic: its backlog of 5 messages is kept",
			"no downlink reads the subscription wayside.edge-1 on the cloud topic persistent://public/default/commands any more",
		}},
		{
			func(o *Options) { o.URL = "pulsar://other:1" },
			[]string{"the backlog and all new messages go to pulsar://other:1"},
		},
		{
			func(o *Options) { o.Downlinks = []Downlink{o.Downlinks[0], {From: "new"}} },
			[]string{"downlink persistent://public/default/new starts with"},
		},
		{
			func(o *Options) { o.Downlinks = []Downlink{{From: "commands", To: "a/b/d"}} },
			[]string{"downlink persistent://public/default/commands continues"},
		},
		{func(o *Options) { o.EdgeID = "new" }, []string{
			"the routes continue at their positions as gateway new",
			"no downlink reads the subscription wayside.edge-1",
			"downlink persistent://public/default/commands reads the subscription wayside.new",
		}},
		{func(*Options) {}, nil},
	} {
		o := fx.up.opts
		c.change(&o)
		got, err := Effects(fx.context(), fx.broker, o)
		ok := err == nil && len(got) == len(c.want)
		for i := 0; ok && i < len(got); i++ {
			ok = strings.HasPrefix(got[i], c.want[i])
		}

		if !ok {
			t.Errorf("got %q, %v; want %q", got, err, c.want)
		}
	}
}

// A cursor that is behind a deleted route cannot take over its target, and the effects must say so.
func TestEffectsAccountForADeletedRoute(t *testing.T) {
	t.Parallel()
	right := Route{From: "t", To: "right"}
	typo := Route{From: "t", To: "typo"}
	fx := newEditFixture(t, right)
	fx.setOutage(true)
	fx.publish("t", 0, 3)
	fx.status("t", func(s TopicStatus) bool { return s.counted && s.State.Failing() })
	fx.edit(false)
	if _, err := fx.up.Cursors().Delete(fx.context(), "t"); err != nil {
		t.Fatal(err)
	}

	fx.edit(false, typo)
	fx.status("t", func(s TopicStatus) bool {
		return strings.HasSuffix(s.Target, "typo") && s.counted && s.State.Failing()
	})
	o := fx.up.opts
	o.Routes = []Route{right}
	got, err := Effects(fx.context(), fx.broker, o)
	if err != nil || len(got) != 2 ||
		!strings.HasPrefix(got[0], "route t starts on public/default/t after the messages that") ||
		!strings.Contains(got[1], "its backlog of 3 messages is kept") {
		t.Errorf("got %q, %v", got, err)
	}

	fx.edit(false, right)
	fx.awaitCursors("t", "t=3 t~2=0")
}

// Deleting a route that still exists deletes only the cursors that it no longer serves.
func TestDeleteOrphanedRoute(t *testing.T) {
	t.Parallel()
	fx := newEditFixture(t, Route{Name: "r", From: "*"})
	fx.setOutage(true)

	for _, topic := range []string{"a", "b", "c"} {
		fx.publish(topic, 0, 3)
	}

	for name, want := range map[string]string{"r": "route r is configured; remove it", "x": "no orphaned route x"} {
		_, err := fx.up.Cursors().Delete(fx.context(), name)
		if !errors.As(err, new(api.RequestError)) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	fx.edit(false, Route{Name: "r", From: "a"})
	got, err := fx.up.Cursors().Delete(fx.context(), "r")
	if err != nil || got.Topics != 2 || got.Messages != 6 || !got.Configured {
		t.Errorf("got %+v, %v; want 6 messages in 2 topics", got, err)
	}

	fx.awaitCursors("a", "r=3")
	fx.awaitCursors("b", "")
	if all := fx.up.Status().OrphanedRoutes; len(all) > 0 {
		t.Errorf("got %+v, want none", all)
	}
}

func TestRouteThatReturnsAfterItsDeletionRepeatsNothing(t *testing.T) {
	t.Parallel()
	r := Route{From: "t", Provenance: route.ProvenanceNone}
	fx := newEditFixture(t, r)
	fx.publish("t", 0, 5)
	fx.awaitCursors("t", "t=0")
	fx.edit(false)
	if _, err := fx.up.Cursors().Delete(fx.context(), "t"); err != nil {
		t.Fatal(err)
	}

	fx.edit(true, r)
	fx.publish("t", 5, 8)
	fx.awaitCursors("t", "t=0")
	fx.expect("t", 8)
	if st := fx.up.Status(); len(st.Problems()) > 0 {
		t.Errorf("got %v, want no problems", st.Problems())
	}
}

// unreadableCursors is a store that fails to read the cursors of the topic "bad" unless it is loaded.
type unreadableCursors struct {
	edge.Store
	err error
}

func (s unreadableCursors) Cursors(name edge.TopicName) (map[string]edge.CursorState, error) {
	if name.Local == "bad" {
		return nil, s.err
	}

	return s.Store.Cursors(name)
}

// An error of Effects refuses a start or a reload, so one topic must not cause one.
func TestEffectsPassOverAnUnreadableTopic(t *testing.T) {
	t.Parallel()

	for _, cause := range []error{edge.ErrCorrupt, edge.ErrClosed, edge.ErrStorage} {
		fx := newEditFixture(t, Route{From: "*"})
		for _, topic := range []string{"bad", "good"} {
			fx.publish(topic, 0, 1)
			fx.awaitCursors(topic, "any=0")
		}

		fx.wrapStore = func(s edge.Store) edge.Store { return unreadableCursors{s, cause} }
		fx.edit(true, Route{From: "*"})
		o := fx.up.opts
		o.Routes = []Route{{From: "good"}}
		got, err := Effects(fx.context(), fx.broker, o)
		if err != nil || len(got) == 0 || !strings.HasPrefix(got[0], "route good takes over") {
			t.Errorf("%v: got %q, %v; want the effect on the other topic", cause, got, err)
		}
	}
}

func TestTopicWithUnreadableCursorsIsAProblem(t *testing.T) {
	t.Parallel()
	fx := newEditFixture(t, Route{From: "*"})
	fx.publish("bad", 0, 1)
	fx.awaitCursors("bad", "any=0")
	fx.wrapStore = func(s edge.Store) edge.Store { return unreadableCursors{s, edge.ErrStorage} }
	fx.edit(true, Route{From: "*"})
	fx.awaitProblem("uplink_stalled", "cannot be applied to persistent://public/default/bad")
}
