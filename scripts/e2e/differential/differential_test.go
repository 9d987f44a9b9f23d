package main

import (
	"path"
	"regexp"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

func TestScenariosHaveUniqueNamesAndSteps(t *testing.T) {
	all := scenarios()
	if len(all) < 60 {
		t.Errorf("got %d scenarios, want at least 60", len(all))
	}

	valid := regexp.MustCompile(`^[a-z0-9-]+$`)
	seen := map[string]bool{}
	known := map[string]bool{}

	for _, s := range profiles() {
		known[s.name] = true
	}

	for _, p := range all {
		if !valid.MatchString(p.name) || seen[p.name] {
			t.Errorf("scenario %q: the name is a duplicate or not valid in a topic name", p.name)
		}

		if seen[p.name] = true; len(p.steps) == 0 || !known[p.profile] {
			t.Errorf("scenario %q has no steps or an unknown profile", p.name)
		}
	}
}

func TestEveryDifferenceHasACauseAndAScenario(t *testing.T) {
	names := map[string]bool{}
	for _, d := range differences() {
		if names[d.name] || d.name == "" || d.cause == "" || (d.kind != deliberate && d.kind != missing) {
			t.Errorf("difference %q is a duplicate or lacks a cause or kind", d.name)
		}

		names[d.name] = true
		for _, pattern := range []string{d.pulsar, d.wayside} {
			if _, err := regexp.Compile(pattern); err != nil {
				t.Errorf("difference %q: %v", d.name, err)
			}
		}

		if d.scenarios != "" && !slices.ContainsFunc(scenarios(), func(sc scenario) bool {
			ok, err := path.Match(d.scenarios, sc.name)
			return ok && err == nil
		}) {
			t.Errorf("difference %q: no scenario matches %q", d.name, d.scenarios)
		}
	}
}

func TestDifferenceMustMatchTheWholeText(t *testing.T) {
	row := difference{name: "r", scenarios: "a-*", pulsar: "SUCCESS .*", wayside: ""}
	for _, c := range []struct {
		f    finding
		want bool
	}{
		{finding{scenario: "a-b", pulsar: "SUCCESS {}"}, true},
		{finding{scenario: "b", pulsar: "SUCCESS {}"}, false},
		{finding{scenario: "a-b", pulsar: "closed; SUCCESS {}"}, false},
		{finding{scenario: "a-b", pulsar: "SUCCESS {}", wayside: "closed"}, false},
	} {
		if got := explain([]difference{row}, &c.f) != nil; got != c.want {
			t.Errorf("%+v: %v", c.f, got)
		}
	}
}

// newTestSession returns a session with one client "a". The client has sent the entry "m", and
// awaits the response to request 7 of consumer 1.
func newTestSession() (*session, *client) {
	w := newSession(&broker{name: "test"}, "prefix", "public/default", 0)
	c := &client{
		session:      w,
		name:         "a",
		owners:       map[uint64]string{7: consumerStream(1)},
		outstanding:  map[uint64]bool{7: true},
		pendingSends: map[uint64][]*pendingSend{1: {{label: "m"}}},
	}
	w.clients["a"] = c
	w.entries["bytes"] = []string{"m"}

	return w, c
}

func TestPositionsBecomeLabels(t *testing.T) {
	w, c := newTestSession()
	at := &pulsarpb.MessageIdData{LedgerId: proto.Uint64(4), EntryId: proto.Uint64(2)}
	message := func(entry string) *event {
		return &event{client: c, entry: []byte(entry), cmd: &pulsarpb.BaseCommand{
			Type:    pulsarpb.BaseCommand_MESSAGE.Enum(),
			Message: &pulsarpb.CommandMessage{ConsumerId: proto.Uint64(1), MessageId: at},
		}}
	}
	w.addEvent(message("bytes")) // before its receipt
	w.addEvent(&event{client: c, cmd: &pulsarpb.BaseCommand{
		Type: pulsarpb.BaseCommand_SEND_RECEIPT.Enum(),
		SendReceipt: &pulsarpb.CommandSendReceipt{
			ProducerId: proto.Uint64(1),
			SequenceId: proto.Uint64(0),
			MessageId:  at,
		}}})
	w.addEvent(message("others"))
	w.addEvent(&event{client: c, cmd: &pulsarpb.BaseCommand{
		Type: pulsarpb.BaseCommand_SUCCESS.Enum(), Success: &pulsarpb.CommandSuccess{RequestId: proto.Uint64(7)}}})
	heard := w.rendered()
	got := heard["a consumer 1"]
	want := []string{
		"MESSAGE m {consumer_id:1 message_id:self}",
		"MESSAGE m altered {consumer_id:1 message_id:self}",
		"SUCCESS {request_id:7}",
	}
	if !slices.Equal(got, want) {
		t.Errorf("consumer: %q", got)
	}

	if got, want := heard["a producer 1"],
		[]string{"SEND_RECEIPT of m {producer_id:1 sequence_id:0 message_id:m}"}; !slices.Equal(got, want) {
		t.Errorf("producer: %q", got)
	}

	if n := w.outstanding(); n != 0 {
		t.Errorf("%d responses are outstanding, want 0", n)
	}

	if got, want := w.expand("{p} {ns} $m $m+3"),
		"prefix public/default ledgerId:4 entryId:2 ledgerId:4 entryId:5"; got != want {
		t.Errorf("expanded %q", got)
	}
}

func TestCompareFindsDifferingStreams(t *testing.T) {
	p, _ := newTestSession()
	w, _ := newTestSession()
	pr := &pair{scenario: &scenario{name: "x"}, pulsar: p, wayside: w, fold: (*session).rendered}
	closed := func(sess *session) {
		sess.addEvent(&event{client: sess.clients["a"], stream: "connection", text: "closed"})
	}
	closed(p)
	got := pr.compare(&step{})
	if len(got) != 1 || got[0].pulsar != "closed" || got[0].wayside != "" || got[0].known != nil {
		t.Errorf("found %+v", got)
	}

	closed(w)
	if got := pr.compare(&step{}); len(got) != 0 {
		t.Errorf("found %+v", got)
	}
}

func TestModelDetectsALostEntry(t *testing.T) {
	p, _ := newTestSession()
	w, _ := newTestSession()
	m := newModel(1, &pair{pulsar: p, wayside: w})
	m.entries = []*entry{{label: "m0"}, {label: "m1", unacked: 1}}

	for _, sess := range []*session{p, w} {
		sess.events = []*event{{stream: "last " + consumerStream(1), text: "MESSAGE m1 {}"}}
	}

	if err := m.checkBacklog(); err != nil {
		t.Error(err)
	}

	m.entries[0].unacked = 1
	if m.checkBacklog() == nil {
		t.Error("got no error for a lost entry")
	}
}
