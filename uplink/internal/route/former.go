package route

import (
	"fmt"

	"wayside/edge"
)

// Earlier builds stored the messages of each MQTT route in a part of the MQTT topic, such as mqtt--home, and named
// the route mqtt.home. A data directory may still have such topics, and cursors and pauses with such names.

// wholeOf returns the topic that name is a former part of, or else name.
func wholeOf(name edge.TopicName) edge.TopicName {
	if name.IsRouteQueue() {
		return name
	}
	return edge.WholeOfPart(name)
}

// CurrentName returns the name of the route that earlier builds gave the default name former, or else former.
func (t *Table) CurrentName(former string) string {
	if t.Lookup(former) != nil {
		return former
	}
	seen := map[string]int{}
	for _, r := range t.Routes {
		if r.MQTT == "" || !r.defaultName {
			continue
		}
		name := "mqtt." + edge.FormerFilterName(r.MQTT)
		seen[name]++
		if seen[name] > 1 {
			name = fmt.Sprint(name, "-", seen[name])
		}
		if name == former {
			return r.Name
		}
	}
	return former
}
