package mqtt

import (
	"testing"
	"time"

	"wayside/edge"
)

func TestAnswerLingersOnlyIfItsClientIsNotExpectedToWait(t *testing.T) {
	type publish struct {
		at         time.Duration // since the connection was opened
		unanswered int
	}

	const old = time.Minute
	for name, c := range map[string]struct {
		publishes []publish
		want      bool // for the last one
	}{
		"a lone reading":                     {[]publish{{old, 1}}, true},
		"a battery sensor":                   {[]publish{{time.Second, 1}}, false},
		"a battery sensor that pipelines":    {[]publish{{time.Second, 1}, {time.Second, 2}}, false},
		"the second value of a report":       {[]publish{{old, 1}, {old + 1900*time.Millisecond, 1}}, false},
		"a value after one with QoS 0":       {[]publish{{old, 0}, {old + time.Second, 1}}, false},
		"the next report":                    {[]publish{{old, 1}, {old + 2*time.Second, 1}}, true},
		"a client that has pipelined before": {[]publish{{0, 1}, {0, 2}, {old, 1}, {old, 1}}, true},
	} {
		const openedAt = time.Hour
		pace := publishPace{openedAt: openedAt}

		var got bool
		for _, p := range c.publishes {
			got = pace.observe(openedAt+p.at, p.unanswered)
		}

		if got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestOnlySteadyTrafficIsBusy(t *testing.T) {
	for name, c := range map[string]struct {
		count           int
		interval, pause time.Duration
		want            bool
	}{
		"the first publish":          {0, 0, 0, false},
		"ten a minute":               {100, 6 * time.Second, 0, false},
		"one a second":               {100, time.Second, 0, false},
		"six a second":               {100, time.Second / 6, 0, true},
		"two hundred a second":       {1000, 5 * time.Millisecond, 0, true},
		"a publish after a burst":    {200, time.Millisecond, 300 * time.Millisecond, false},
		"a publish after a long run": {10_000, time.Millisecond, 2 * time.Second, false},
	} {
		var tr traffic
		now := time.Minute
		for range c.count {
			tr.observe(now)
			now += c.interval
		}

		if got := tr.observe(now + c.pause); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestLingerTimeFollowsFromTheMessageItsClientAndTheSite(t *testing.T) {
	s := &Server{started: time.Now().Add(-time.Minute)}
	s.opts.QoS0SyncInterval = time.Second
	s.opts.ReactsTo = func(_ edge.TopicName, name string) bool { return name == "switch" }
	l := &messageLog{srv: s}

	for _, c := range []struct {
		name               string
		kind               originKind
		isQuiet, isAwaited bool
		want               time.Duration
	}{
		{name: "reading", kind: originAhead, want: ackLinger},
		{name: "reading", kind: originAhead, isQuiet: true},
		{name: "reading", kind: originAhead, isAwaited: true},
		{name: "switch", kind: originAhead},
		{name: "reading", kind: originLive, want: time.Second},
		{name: "switch", kind: originLive, want: reactionLinger},
		{name: "reading", kind: originClient},
		{name: "reading", kind: originQoS2},
		{name: "reading", kind: originWill},
	} {
		s.traffic = traffic{}
		if !c.isQuiet { // these times are in the future, so the server stays busy however slowly the test runs
			s.traffic.bursts = [busyBursts]time.Duration{time.Hour, time.Hour, time.Hour}
		}

		p := &publish{msg: new(message), origin: origin{kind: c.kind}, mayLinger: !c.isAwaited}
		p.msg.Topic = c.name
		if got := l.lingerLocked(p); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
