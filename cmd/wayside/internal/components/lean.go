//go:build lean

package components

import (
	"wayside/edge"
	"wayside/edge/component"
	"wayside/edge/topic"
)

// optional returns the stand-ins for the components of full.go that have keys or stored state. The prefixes are
// part of the on-disk format.
func optional() []component.Component {
	return []component.Component{
		&component.Missing{
			Section: "rules", Title: "rules", Lists: []string{"rules"},
			Subscriptions: component.Subscriptions{Prefix: "wayside.rule."},
			System:        edge.SystemSubscription{Protected: true, TrackGaps: true, Owner: "a rule"},
		},
		&component.Missing{
			Section: "kafka", Title: "Kafka", Addresses: []string{"listen.kafka", "listen.kafka_tls"},
			Ignored:       []string{"kafka.namespace", "kafka.advertised", "kafka.group_expiry"},
			Subscriptions: component.Subscriptions{Prefix: "kafka.", Owns: topic.HasBookmark},
		},
	}
}
