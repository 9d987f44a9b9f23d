package daemon

import (
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/broker"
	kafkaapi "wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/mqtt"
	rulesapi "wayside/edge/rules/api"
	"wayside/edge/units"
	"wayside/uplink/api"
)

// maxNamedHolders is the number of holders that a problem names.
const maxNamedHolders = 3

// nameHolders adds to each problem about space what holds that space, and how to free it.
func (s *server) nameHolders(l edge.Problems) {
	for i := range l {
		if p := &l[i]; slices.Contains(spaceCodes, p.Code) {
			holders := s.broker.Holders(p.Code == "backlog_quota_exceeded")
			for _, h := range holders[:min(len(holders), maxNamedHolders)] {
				if h.Bytes >= holders[0].Bytes/20 {
					p.Message += ". " + s.describeHolder(h)
				}
			}
		}
	}
}

// describeHolder returns a sentence that names h and the command that frees its space.
func (s *server) describeHolder(h broker.Holder) string {
	size, ofMQTT := units.HumanBytes(h.Bytes), h.Kind == broker.HeldByQueue || h.Kind == broker.HeldByTable
	switch {
	case ofMQTT && s.mqttOptions == nil && h.Name == mqtt.RetainedTable:
		return fmt.Sprintf("Retained MQTT messages hold %s: set listen.mqtt, restart the broker, and clear each with an empty one", size)
	case ofMQTT && s.mqttOptions == nil:
		return fmt.Sprintf("MQTT sessions hold %s, but %s", size, mqttOffAdvice)
	case h.Kind == broker.HeldByQueue:
		return fmt.Sprintf("The queues of MQTT sessions hold %s: see wayside mqtt sessions, and run wayside mqtt delete CLIENT_ID", size)
	case h.Kind == broker.HeldByTable && h.Name == mqtt.RetainedTable:
		return fmt.Sprintf("Retained MQTT messages hold %s: clear each with an empty one, as in mosquitto_pub -r -n -t TOPIC", size)
	case h.Kind == broker.HeldByTable:
		return fmt.Sprintf("The state of MQTT sessions holds %s: see wayside mqtt sessions, and run wayside mqtt delete CLIENT_ID", size)
	}
	where := h.Largest.String()
	if h.Logs > 1 {
		where += " and " + units.Count(h.Logs-1, "other topic")
	}
	who, remedy := s.describeTopicHolder(h)
	return fmt.Sprintf("%s holds %s on %s: %s", who, size, where, remedy)
}

func (s *server) describeTopicHolder(h broker.Holder) (who, remedy string) {
	active := s.systemSubscription(h.Largest, h.Name).Active // the broker itself consumes it
	deleteIt := fmt.Sprintf("wayside subscriptions delete %s %s", h.Largest, h.Name)
	if route := s.cursors.RouteOf(h.Largest, h.Name); route != "" {
		if active {
			return "Route " + route, "see wayside uplink status or, to discard it, remove the route, reload and run wayside uplink routes delete " + route
		}
		return "The removed route " + route, "run wayside uplink routes delete " + route
	}
	if rule, ok := strings.CutPrefix(h.Name, rulesapi.SubscriptionPrefix); ok {
		if active {
			return "Rule " + s.rules.Name(rule), "see wayside rules list, or remove the rule and run wayside reload"
		}
		return "The removed rule " + rule, "run " + deleteIt + " --force"
	}
	if group, ok := strings.CutPrefix(h.Name, kafkaapi.SubscriptionPrefix); ok {
		return fmt.Sprintf("Kafka group %q", group), "start its consumer, or run " + deleteIt
	}
	switch {
	case h.Kind == broker.HeldByRetention:
		return "Retention", "shorten the retention policy, or run wayside topics delete " + h.Largest.String()
	case h.Name == "":
		return "A backlog", fmt.Sprintf("see wayside subscriptions list %s, and run wayside subscriptions delete %[1]s NAME", h.Largest)
	case h.Name == api.DeadLetterSubscription:
		return "The dead-letter queue", "see wayside uplink dlq list, and run wayside uplink dlq retry --all or wayside uplink dlq drop --all"
	case h.Name == mqtt.Subscription && active:
		return "The MQTT listener", "it frees the space once it has delivered the messages"
	case h.Name == mqtt.Subscription:
		return "The subscription of a former MQTT mapping", "run " + deleteIt + " --force"
	}
	return fmt.Sprintf("Subscription %q", h.Name), "start its consumer, or run " + deleteIt
}
