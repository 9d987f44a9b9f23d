package broker

import (
	"strings"

	"wayside/edge"
	"wayside/edge/internal/cursor"
)

// internalTopic reports whether only the broker and administrators publish on a topic.
func (b *Broker) internalTopic(name edge.TopicName) bool {
	return b.opts.InternalTopic != nil && b.opts.InternalTopic(name)
}

// heldSubscription reports whether a subscription is reserved through Options.Reserved.
func (b *Broker) heldSubscription(name edge.TopicName, subscription string) bool {
	return b.opts.Reserved != nil && b.opts.Reserved(name, subscription).Protected
}

// AllowProduce returns an error wrapping ErrUnauthorized if role may not publish on a topic
// or change its schema; action names the request in the error. An internal topic requires
// an authenticated administrator. It does not block.
func (b *Broker) AllowProduce(role, action string, name edge.TopicName) error {
	if err := b.Allow(role, action, name, Produce); err != nil {
		return err
	}
	if b.internalTopic(name) && !(b.opts.Authorize && b.IsTenantAdmin(role, name.Tenant)) {
		return edge.WithHint(edge.ErrUnauthorized, "Topic %s is reserved for the broker's own records: publish to another topic", name)
	}
	return nil
}

// AllowManage returns an error wrapping ErrUnauthorized if role may not skip, reset, expire,
// annotate or delete a subscription. The broker's own subscriptions require a superuser or
// an administrator of the tenant. It does not block.
func (b *Broker) AllowManage(role string, name edge.TopicName, subscription string) error {
	if err := b.AllowSubscribe(role, name, subscription); err != nil {
		return err
	}
	if (subscription == CompactionSubscription || b.heldSubscription(name, subscription)) && !b.IsTenantAdmin(role, name.Tenant) {
		return edge.WithHint(edge.ErrUnauthorized, "Subscription %s is reserved for the broker: only an administrator can change it", subscription)
	}
	return nil
}

// AllowConsume returns an error wrapping ErrUnauthorized if role may not create, consume or
// acknowledge on a subscription. No role may on one that Options.Reserved holds, because
// acknowledgements leave no gap record. It does not block.
func (b *Broker) AllowConsume(role string, name edge.TopicName, subscription string) error {
	if b.heldSubscription(name, subscription) {
		return edge.WithHint(edge.ErrUnauthorized, "Subscription name %s is reserved for the broker: use another name", subscription)
	}
	return b.AllowManage(role, name, subscription)
}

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
