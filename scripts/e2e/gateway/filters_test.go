package gateway

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
)

// plantNames returns the MQTT topics that routes may select. Each is also the name of a stream. A rule reads the last.
func plantNames() []string {
	return []string{"plant/a/temp", "plant/a/door", "plant/b/temp", "plant/c/level"}
}

// mqttStreams returns the bystanders of the key mqtt and of store_qos0.
func mqttStreams(s *site) (all []*stream) {
	const interval = 200 * time.Millisecond
	for i, name := range plantNames() {
		st := &stream{
			name:     name,
			interval: interval,
			publish:  s.mqttPublisher("mqtt", name, 2),
			filtered: true,
			bulky:    i == 0,
		}
		if name == "plant/c/level" {
			st.target = "derived"
			st.rules = []string{"levels", "level"}
		} else { // It takes any key that belongs to no other stream for one of its own, and so notices it.
			st.target = "plant"
			st.padded = true
			st.otherKeys = slices.Delete(plantNames(), i, i+1)
			clientID := fmt.Sprint("plant-", i)
			st.local = s.mqttSubscriber("mqtt", clientID, name)
			if st.bulky {
				st.session = clientID
			}
		}

		all = append(all, st)
	}

	return append(all,
		meterStream(s),
		// Its subscriber asks for all topics, but is restricted to this one.
		&stream{
			name: "mqtt-downlink", interval: interval, fromCloud: true,
			publish: s.cloudPublisher("gateway-cmnd", "cmnd/plug/power"), local: s.mqttSubscriber(plug, plug, "#"),
		},
		&stream{name: "snapshots", interval: interval, publish: s.camera()},
	)
}

// mqttParts returns the parts of the configuration that have the key mqtt. Each text ends with a comma, unless it is
// empty.
func mqttParts() map[string][]variant {
	names := plantNames()
	routes := func(unselected []string, filters ...string) (v variant) {
		for _, f := range filters {
			v.text += fmt.Sprintf("{$plant_options mqtt: %q, to: $cloud/plant},", f)
		}

		v.suspends = unselected

		return v
	}
	rule := func(name, filter string) string {
		return fmt.Sprintf(`{name: %s, mqtt: %q, to_mqtt: "derived/{key}", where: value.n >= 0},`, name, filter)
	}
	downlink := func(filter string) string {
		return fmt.Sprintf("{from: $cloud/gateway-cmnd, mqtt: %q, start: earliest},", filter)
	}
	meterRoute := fmt.Sprintf("{name: %s, mqtt: %[1]s, to: $cloud/%[1]s},", meterName)

	return map[string][]variant{
		"mqtt_routes": {
			routes(nil, "plant/#"),
			routes(names[2:3], "plant/a/#"),
			routes(names[1:2], "plant/+/temp"),
			routes(nil, "plant/a/#", "plant/b/#"),
			routes(nil, "plant/a/temp", "plant/#"),
			{text: `{$plant_options mqtt: ["plant/b/#", "plant/a/#"], to: $cloud/plant},`},
			routes(names[1:2], "plant/+/temp", "plant/b/temp"),
			{text: `{mqtt: "plant/a/#", to: $cloud/plant-copy}, {$plant_options mqtt: "plant/#", to: $cloud/plant},`},
			routes(names[2:3], "+/a/+", "plant/+/door", "+/a/temp"),
			{`{$plant_options mqtt: "plant/#", except: ["+/+/door"], to: $cloud/plant},`, names[1:2]},
			routes(names[:3]),
		},
		"result_route": {{text: `{$plant_options mqtt: "derived/#", to: $cloud/derived},` + meterRoute}},
		"mqtt_rule": {
			{text: rule("levels", "plant/+/level")},
			{text: rule("levels", "plant/c/#")},
			{text: rule("level", "plant/c/level")},
			{suspends: names[3:]},
		},
		"mqtt_downlink": {
			{text: downlink("cmnd/#")},
			{text: downlink("cmnd/+/power")},
			{suspends: []string{"mqtt-downlink"}},
		},
	}
}

// hasMQTT reports whether the configuration has an MQTT listener, which the key mqtt requires. The caller holds
// filesMu.
func (s *site) hasMQTT() bool {
	return strings.Contains(s.parts()["listeners"][s.chosen["listeners"]].text, "mqtt:")
}

// isPlantHigh reports whether the routes for plantNames have priority: high. The caller holds filesMu.
func (s *site) isPlantHigh() bool {
	return strings.Contains(optionParts()["plant_options"][s.chosen["plant_options"]].text, "high")
}

// notePriorityChange records that the broker has applied an edit that changes the priority of the mqtt routes.
func (st *stream) notePriorityChange() {
	st.mu.Lock()
	defer st.mu.Unlock()

	if st.filtered {
		st.priorityChanges = append(st.priorityChanges, st.sent)
	}
}

// camera returns a publisher of large retained messages with QoS 0, on a topic that has store_qos0: false and lies
// within the filter of a route. Receiving its own message takes the place of an acknowledgement.
func (s *site) camera() publisher {
	const topic, withoutRetained = "plant/camera/snapshot", 0x20

	return func(ctx context.Context, next func() []byte) error {
		return s.withMQTT(ctx, mqttHost,
			mqtttest.Packet{UserName: "mqtt", CleanStart: true}, func(c *mqtttest.Conn) error {
				if err := exchange(c, subscribePacket(topic, 1|withoutRetained)); err != nil {
					return err
				}

				c.Timeout = patience / 4

				return publishEach(next, func(payload []byte) error {
					return exchange(c, mqtttest.Packet{
						Type:    mqtttest.PUBLISH,
						Topic:   topic,
						Retain:  true,
						Payload: string(payload) + strings.Repeat(" ", 20_000),
					})
				})
			})
	}
}

// checkSnapshots searches the data directory for the messages of camera. Each shutdown may have saved the latest one.
func (s *site) checkSnapshots() {
	prefix := []byte(`{"stream":"snapshots","n":`)
	number := regexp.MustCompile(`^\d+`)
	found := map[string]bool{}
	s.check(filepath.WalkDir(s.data, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			content, _ := os.ReadFile(path) // the broker may have removed it
			for _, rest := range bytes.Split(content, prefix)[1:] {
				found[string(number.Find(rest))] = true
			}
		}

		return nil
	}))
	if stops := int(s.stops.Load()); len(found) > stops {
		s.failf("the disk holds %d messages with store_qos0: false after %d shutdowns", len(found), stops)
	}
}
