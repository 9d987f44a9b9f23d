package config

import (
	"fmt"
	"time"

	"wayside/edge"
	"wayside/edge/activity"
	"wayside/edge/pattern"
	"wayside/edge/setting"
)

func expectKey(p *[]activity.Expectation) setting.Key {
	return setting.Key{
		Path:       "expect",
		Value:      setting.List(p, "a list of expected sensors", expectation),
		Reloadable: true,
		Help: `Sensors that must report regularly. The broker watches a sensor from its first matching message on. If
		the sensor then misses three reports, health shows the warning sensors_silent. The warning also appears if no
		sensor has matched an entry after three intervals. Only messages from clients count. Settings of an entry:`,
	}
}

func expectation(e *activity.Expectation) setting.Value {
	const maxInterval = 365 * 24 * time.Hour

	return setting.Group([]setting.Key{
		{Path: "mqtt", Value: setting.MQTTFilters(&e.MQTT),
			Help: `An MQTT topic filter, such as "tele/+/SENSOR", or a list of them. Each matching MQTT topic is a sensor.`},
		{Path: "from", Value: setting.NonEmpty(&e.From, "a topic or pattern"),
			Help: `In place of mqtt, for other protocols: a local topic, or a pattern with *. Each message key of each topic
			is a sensor.`},
		{Path: "every", Value: setting.Duration(&e.Every, time.Second, maxInterval), Required: true,
			Help: `The time between two messages of a sensor, at least 1s. If several entries match, the shortest applies.`},
	})
}

// checkExpect checks the filters or the pattern of each entry of expect.
func (l *Loaded) checkExpect(problems *setting.Problems) {
	layout := l.Layout()

	for i, e := range l.Expect {
		path := fmt.Sprintf("expect[%d]", i)

		switch {
		case e.From == "" && e.MQTT == "":
			problems.Add(path, "missing mqtt, expected an MQTT topic filter; or set from to a topic or pattern")
		case e.From != "" && e.MQTT != "":
			problems.Add(path+".mqtt", "cannot be combined with from; remove one")
		case e.From != "":
			if err := checkExpectedTopics(layout, e.From); err != nil {
				problems.Add(path+".from", "%v", err)
			}
		default:
			for _, f := range e.MQTT.All() {
				if err := layout.CheckFilter(f); err != nil {
					problems.Add(path+".mqtt", "%v", err)
				}
			}
		}
	}
}

func checkExpectedTopics(layout *pattern.Layout, from string) error {
	if _, err := pattern.Parse(from); err != nil {
		return pattern.SuggestKey(err, from, "mqtt")
	}

	if name, err := edge.ParseTopicName(from); err == nil && layout.On && layout.Stores(name) {
		return fmt.Errorf("%q stores MQTT messages; select them with mqtt in place of from", from)
	}

	return nil
}
