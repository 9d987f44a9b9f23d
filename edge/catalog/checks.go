package catalog

import (
	"fmt"
	"slices"
	"time"

	"wayside/edge"
)

// What policies say of single messages, of who publishes them and of who subscribes
// (protocol 3.11). What is refused is refused alone, its client goes on.

// requiresEncryption reports whether what is not encrypted end to end is refused.
func (p *Policies) requiresEncryption() bool {
	return p.EncryptionRequired != nil && *p.EncryptionRequired
}

// DelaysDelivery reports whether messages wait for their time.
func (p *Policies) DelaysDelivery() bool { return p.DelayedDelivery == nil || p.DelayedDelivery.Active }

// CheckProducer says why a producer is not let in.
func (p *Policies) CheckProducer(t edge.TopicName, o *edge.ProducerOptions) error {
	if p.requiresEncryption() && !o.Encrypted && !o.System {
		return fmt.Errorf("%w: Encryption is required in %s", edge.ErrBadRequest, t)
	}
	return nil
}

// CheckMessage says why a message is not taken. A chunk may be as large as any.
func (p *Policies) CheckMessage(m *edge.Message) error {
	f, d := &m.Meta, p.DelayedDelivery
	switch {
	case p.requiresEncryption() && !f.Encrypted:
		return fmt.Errorf("%w: Messages must be encrypted", edge.ErrBadMessage)
	case p.MessageSize != nil && *p.MessageSize > 0 && int64(len(m.Data)) > *p.MessageSize && f.Chunk.Total == 0:
		return fmt.Errorf("%w: Exceed maximum message size", edge.ErrNotAllowed)
	case d != nil && d.Active && d.MaxDelay > 0 && f.DeliverAt-f.PublishTime > d.MaxDelay:
		return fmt.Errorf("%w: Exceeds max allowed delivery delay of %d milliseconds", edge.ErrNotAllowed, d.MaxDelay)
	}
	return nil
}

// CheckSubscriptionType says why a type of subscription is not allowed.
func (p *Policies) CheckSubscriptionType(t edge.TopicName, o *edge.SubscribeOptions) error {
	if p.SubscriptionTypes != nil && !o.System && o.Type.Valid() && !slices.Contains(*p.SubscriptionTypes, o.Type.String()) {
		text := fmt.Sprintf("Topic[{%s}] doesn't support %s sub type!", t, o.Type) // the reference's own words
		return fmt.Errorf("%w: %s", edge.ErrNotAllowed, text)
	}
	return nil
}

// Backlog quotas of topics and namespaces (protocol 3.11). The store's own quota stands
// in housekeeper.go. Until a round of housekeeping sees that a quota is exceeded
// producers go on; a new one is looked at when it comes. What is evicted by age is what
// is too old, where the reference drops whole closed ledgers only.

// BacklogLimits are the limits in bytes and seconds, −1 for none.
func (p *Policies) BacklogLimits() (size, seconds int64) {
	size, seconds = -1, -1
	if p.BacklogSize != nil && p.BacklogSize.Size >= 0 {
		size = p.BacklogSize.Size
	}
	if p.BacklogAge != nil && p.BacklogAge.Time > 0 {
		seconds = p.BacklogAge.Time
	}
	return size, seconds
}

// Err is what producers are told by the quota's policy, nil if they are not.
func (q *BacklogQuota) Err() error {
	switch q.Policy {
	case QuotaHold:
		return edge.ErrQuotaHold
	case QuotaFail:
		return edge.ErrQuotaFail
	}
	return nil
}

// Enabled reports whether anything is kept that is acknowledged.
func (r *Retention) Enabled() bool { return r != nil && r.Minutes != 0 && r.MiB != 0 }

// Covers reports whether a topic that has been inactive for the given time is still within its
// retention time. As in Pulsar, an inactive-topic policy does not delete it until then.
func (r *Retention) Covers(inactive time.Duration) bool {
	return r.Enabled() && (r.Minutes < 0 || int64(inactive/time.Minute) < r.Minutes)
}

// Applies reports whether a topic goes when it has no clients.
func (p *InactiveTopics) Applies(r *edge.TopicSummary) bool {
	return p != nil && p.Delete && (r.Subscriptions == 0 || p.Mode == InactiveCaughtUp && r.BacklogBytes == 0)
}

// Enabled reports whether the rate bounds anything.
func (r *DispatchRate) Enabled() bool { return r != nil && (r.Messages > 0 || r.Bytes > 0) }

// Enabled reports whether the rate bounds anything.
func (r *PublishRate) Enabled() bool { return r != nil && (r.Messages > 0 || r.Bytes > 0) }
