package rules

import (
	"slices"
	"testing"
	"time"

	"wayside/edge/rules/engine"
)

func TestOnlyInputAfterAnIdleSecondWakesARule(t *testing.T) {
	u := newUrgency(inputPause)
	now := start
	for i, c := range []struct {
		after time.Duration
		want  bool
	}{{0, true}, {600 * time.Millisecond, false}, {600 * time.Millisecond, false}, {time.Second, true}, {0, false}} {
		now = now.Add(c.after)
		if got := u.note(now); got != c.want {
			t.Errorf("input %d: got %v, want %v", i, got, c.want)
		}
	}
}

func TestSteadyMessagesAreSeldomUrgent(t *testing.T) {
	for every, want := range map[time.Duration]int{
		100 * time.Millisecond: 0,
		500 * time.Millisecond: 360,
		2 * time.Second:        360,
		time.Minute:            60,
	} {
		u := newUrgency(resultPause)
		got := 0
		for at := time.Duration(0); at < 2*time.Hour; at += every {
			if u.note(start.Add(at)) && at >= time.Hour {
				got++
			}
		}

		if got < want-1 || got > want { // the limiter rounds
			t.Errorf("every %v: %d urgent messages in the second hour, want %d", every, got, want)
		}
	}
}

func TestOnlyARuleThatMayControlEquipmentIsWoken(t *testing.T) {
	t.Parallel()
	h := startHarness(t)
	lamp := engine.Rule{Name: "r", From: "in", MQTT: "switch", MQTTSources: "in\n", To: "out", ToMQTT: "lamp"}

	for name, c := range map[string]struct {
		change func(*engine.Rule)
		want   bool
	}{
		"a lamp":         {func(*engine.Rule) {}, true},
		"another key":    {func(r *engine.Rule) { r.MQTT = "other" }, false},
		"another source": {func(r *engine.Rule) { r.MQTTSources = "in2\n" }, false},
		"no MQTT result": {func(r *engine.Rule) { r.ToMQTT = "" }, false},
		"a window":       {func(r *engine.Rule) { r.Window = sums.Window }, false},
		"timed":          {func(r *engine.Rule) { r.Format = engine.FormatTimed }, false},
	} {
		r := lamp
		c.change(&r)
		h.reload(r)
		if got := h.m.Wakes(h.name("in"), "switch"); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestResultAfterAPauseIsUrgentHoweverBusyTheInputIs(t *testing.T) {
	t.Parallel()
	h := startHarness(t, engine.Rule{Name: "r", From: "in", To: "out", ToMQTT: "lamp", Where: "value > 0"})
	u := h.m.current.Load().all[0].resultUrgency

	var got []int64
	for i, lastResult := range []time.Time{{}, time.Now().Add(time.Hour), {}} { // the second never follows a pause
		u.mu.Lock()
		u.last = lastResult
		u.mu.Unlock()

		h.publish("in", "0")
		h.publish("in", "1")
		h.expect("out", slices.Repeat([]string{"1"}, i+1)...)
		got = append(got, h.store.urgent.Load())
	}

	if want := []int64{1, 1, 2}; !slices.Equal(got, want) {
		t.Errorf("got %v urgent appends after each result, want %v", got, want)
	}
}
