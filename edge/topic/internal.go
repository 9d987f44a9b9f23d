package topic

import (
	"strings"

	"wayside/edge"
	"wayside/edge/internal/cursor"
)

// checkProducerName rejects a client's producer that claims an internal name.
func checkProducerName(o *edge.ProducerOptions) error {
	if !o.Own && strings.HasPrefix(o.Name, edge.InternalProducerPrefix) {
		return edge.WithHint(edge.ErrNotAllowed, "Producer names starting with %s are reserved for the broker: use another name", edge.InternalProducerPrefix)
	}
	return nil
}

// checkPropertyKeys rejects the subscription property in which cursors store their gaps.
func checkPropertyKeys(properties map[string]string) error {
	if _, ok := properties[cursor.GapsProperty]; ok {
		return edge.WithHint(edge.ErrBadRequest, "Subscription property %s is reserved for the broker: use another key", cursor.GapsProperty)
	}
	return nil
}
