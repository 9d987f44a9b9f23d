package topics

import (
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/command"
	"wayside/edge"
)

func TestParseTarget(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.FixedZone("", 3600))
	at := func(before time.Duration) edge.SeekTarget {
		return edge.SeekTarget{ByTime: true, Time: now.Add(-before).UnixMilli()}
	}
	for text, want := range map[string]edge.SeekTarget{
		"earliest":             {Position: edge.Earliest},
		"latest":               {Position: edge.Latest},
		"12:40":                {Position: edge.Position{Ledger: 12, Entry: 40}},
		"12:40:3":              {Position: edge.Position{Ledger: 12, Entry: 40}},
		"5m":                   at(5 * time.Minute),
		"2h ago":               at(2 * time.Hour),
		"36500d":               {ByTime: true},
		"2026-03-01 08:00":     at(4 * time.Hour),
		"2026-03-01T08:00:00Z": at(3 * time.Hour),
		"2026-03-01":           at(12 * time.Hour),
	} {
		got, ok := parseTarget(text, now)
		if !ok || got.Position != want.Position || got.ByTime != want.ByTime || got.Time != want.Time {
			t.Errorf("%q: got %+v, %t, want %+v", text, got, ok, want)
		}
	}

	for _, text := range []string{"", "5", "-5m", "12:", "1:2:3:4", "99999999999999999999:1", "yesterday"} {
		if got, ok := parseTarget(text, now); ok {
			t.Errorf("%q: got %+v", text, got)
		}
	}
}

func TestSubscriptionStates(t *testing.T) {
	now := time.Now()
	old := now.Add(-48 * time.Hour)
	recent := now.Add(-time.Second)
	connected := []Consumer{{Connected: old}}
	for name, c := range map[string]struct {
		s    Subscription
		want string
	}{
		"no backlog":         {Subscription{Consumers: connected, LastAck: old}, "ok"},
		"no acknowledgement": {Subscription{Consumers: connected, Backlog: 1, Oldest: old}, "stuck"},
		"working off":        {Subscription{Consumers: connected, Backlog: 1, Oldest: old, LastAck: recent}, "ok"},
		"after a quiet time": {Subscription{Consumers: connected, Backlog: 1, Oldest: recent, LastAck: old}, "ok"},
		"just connected": {
			Subscription{Consumers: []Consumer{{Connected: recent}}, Backlog: 1, Oldest: old}, "ok",
		},
		"delayed":             {Subscription{Consumers: connected, Backlog: 1, Delayed: 1, Oldest: old}, "ok"},
		"briefly offline":     {Subscription{Backlog: 1, Oldest: now.Add(-time.Hour)}, "no consumer"},
		"long offline":        {Subscription{Backlog: 1, Oldest: old}, "abandoned"},
		"the cloud is absent": {Subscription{Owner: ownerUplink, Backlog: 1, Oldest: old}, "system"},
	} {
		c.s.Durable = true
		if c.s.classify(now, defaultThresholds()); c.s.State != c.want {
			t.Errorf("%s: %s, want %s", name, c.s.State, c.want)
		}
	}
}

func TestTruncatedTextIsNotMistakenForBinary(t *testing.T) {
	text := Message{Size: 100}
	if text.setPayload([]byte("20 €")[:5]); text.Payload == nil || *text.Payload != "20 " || !text.Truncated {
		t.Errorf("%+v", text)
	}

	binary := Message{Size: 2}
	binary.setPayload([]byte{0xff, 0})
	var out strings.Builder
	printMessages(&out, command.Name{StoredIn: []edge.TopicName{{}}}, []Message{binary})
	if !strings.Contains(out.String(), "(hex) ff00") {
		t.Error(out.String())
	}
}
