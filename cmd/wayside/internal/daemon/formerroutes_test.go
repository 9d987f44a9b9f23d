package daemon

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge/pattern"
)

func TestOnlyAnEditThatStopsForwardingIsReported(t *testing.T) {
	const mqtt = "persistent://public/default/mqtt"
	topics := []seenTopic{
		{Topic: mqtt, MQTT: "tele/a/SENSOR"},
		{Topic: mqtt, MQTT: "tele/a/STATE"},
		{Topic: mqtt, MQTT: "retired/a", age: time.Hour},
		{Topic: "persistent://public/default/meter-partition-1"},
	}

	// Each case is a series of configurations, with a restart between them. A route without a slash has from.
	for edits, want := range map[string]bool{
		"alarm/#":                         false,
		"alarm/# > alarms/#":              false,
		"tele/# > tele/+/sensor":          true,
		"tele/# > tele/+/SENSOR alarm/#":  false,
		"tele/# > meter":                  false,
		"tele/# > tele/+/sensor meter":    true,
		"tele/# > ":                       true,
		"tele/# > x/# > x/#":              true,
		"tele/# > x/# > y/#":              true,
		"tele/# > x/# meter > y/# meter":  true,
		"tele/# > > meter":                true,
		"tele/# > x/# > x/# meter":        true,
		"tele/# > x/# > tele/+/SENSOR":    false,
		"tele/# retired/# > tele/#":       false,
		"tele/# tele/+/STATE > tele/#":    false,
		"tele/# +/a/STATE > +/a/STATE x/": true,
		"meter > meters":                  true,
		"* > tele/+/SENSOR":               false,
	} {
		var h routeHistory
		for config := range strings.SplitSeq(edits, ">") {
			stored, _ := json.Marshal(h)
			h = routeHistory{}
			if err := json.Unmarshal(stored, &h); err != nil {
				t.Fatal(err)
			}

			var routes []knownRoute
			for text := range strings.FieldsSeq(config) {
				r := knownRoute{MQTT: text}
				if !strings.Contains(text, "/") {
					r = knownRoute{From: pattern.Glob("public/default/" + text)}
				}

				routes = append(routes, r)
			}

			h.setRoutes(routes, 0)
			h.check(topics, maxRouteGrace, maxRouteGrace)
		}

		if got := slices.ContainsFunc(h.Former, hasUnrouted); got != want {
			t.Errorf("%s: reported is %v, want %v", edits, got, want)
		}
	}
}
