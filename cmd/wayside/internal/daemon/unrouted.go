package daemon

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/edge"
	"wayside/edge/activity"
	"wayside/edge/units"
)

const (
	// activeTime is how long an MQTT topic counts as active after a message. Local topics use activity.Minutes.
	activeTime = 24 * time.Hour
	// namedTopics is the number of topics that unroutedEffects lists.
	namedTopics = 5
)

// unroutedEffects names the active local topics and MQTT topics that a route of before selects, but none of after.
func (s *server) unroutedEffects(before, after *config.Config) []string {
	old := before.Site().Routes
	next := after.Site().Routes
	if before.Uplink.URL == "" || slices.Equal(before.Settings()["uplink.routes"], after.Settings()["uplink.routes"]) {
		return nil
	}

	// A route with from selects all MQTT topics that its local topic stores.
	wasForwarded := map[edge.TopicName]bool{}
	isForwarded := map[edge.TopicName]bool{}
	layout := before.Layout()

	var names []string
	for _, topic := range s.broker.Names("") {
		if layout.Stores(topic) {
			wasForwarded[topic] = old.Forwards(topic)
			isForwarded[topic] = next.Forwards(topic)
		} else if s.activity.Topic(topic).PerMinute != nil && old.Forwards(topic) && !next.Forwards(topic) {
			names = append(names, topic.String())
		}
	}

	s.activity.EachName("", func(k *activity.Key) {
		wasSelected := wasForwarded[k.Topic] || old.Selects(k.Name)
		isSelected := isForwarded[k.Topic] || next.Selects(k.Name)
		if k.Age < activeTime && wasSelected && !isSelected {
			names = append(names, k.Label())
		}
	})

	if len(names) == 0 {
		return nil
	}

	slices.SortFunc(names, activity.CompareNames)
	list := strings.Join(names[:min(len(names), namedTopics)], ", ")
	if len(names) > namedTopics {
		list += fmt.Sprintf(" and %d more", len(names)-namedTopics)
	}

	return []string{fmt.Sprintf("no route selects %s any more, so new messages stay on the gateway: %s",
		units.Count(len(names), "active topic"), list)}
}
