package edge

import (
	"strings"
)

// Earlier versions stored the MQTT messages of each route in a topic of its own, a part of mqtt.topic. A data
// directory may still have such topics.

// partMarker precedes the name of a part: mqtt--tele is a part of mqtt, and in--mqtt--tele one of in.
const partMarker = "mqtt--"

// WholeOfPart returns the topic that name is a former part of, or else name.
func WholeOfPart(name TopicName) TopicName {
	if whole, _, found := strings.Cut(name.Local, "--"+partMarker); found {
		name.Local = whole
	} else if strings.HasPrefix(name.Local, partMarker) {
		name.Local = "mqtt"
	}
	return name
}
