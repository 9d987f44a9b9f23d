package catalog

import (
	"fmt"
	"slices"
	"time"

	"wayside/edge"
)

// requiresEncryption reports whether messages must be end-to-end encrypted.
func (p *Policies) requiresEncryption() bool {
	return p.EncryptionRequired != nil && *p.EncryptionRequired
}

// DelaysDelivery reports whether delayed delivery is enabled.
func (p *Policies) DelaysDelivery() bool { return p.DelayedDelivery == nil || p.DelayedDelivery.Active }

// CheckProducer returns an error if the policies reject a producer on topic t.
func (p *Policies) CheckProducer(t edge.TopicName, o *edge.ProducerOptions) error {
	if p.requiresEncryption() && !o.Encrypted && !o.System {
		return fmt.Errorf("%w: Encryption is required in %s", edge.ErrBadRequest, t)
	}

	return nil
}

// CheckMessage returns an error if the policies reject a message. The error affects only that
// message, not its producer. Chunks are exempt from the size limit.
func (p *Policies) CheckMessage(m *edge.Message) error {
	meta := &m.Meta
	d := p.DelayedDelivery
	tooLarge := p.MessageSize != nil && *p.MessageSize > 0 && int64(len(m.Data)) > *p.MessageSize
	limitsDelay := d != nil && d.Active && d.MaxDelay > 0
	switch {
	case p.requiresEncryption() && !meta.Encrypted:
		return fmt.Errorf("%w: Messages must be encrypted", edge.ErrBadMessage)
	case tooLarge && !meta.Chunk.IsChunk():
		return fmt.Errorf("%w: Exceed maximum message size", edge.ErrNotAllowed)
	case limitsDelay && meta.DeliverAt-meta.PublishTime > d.MaxDelay:
		return fmt.Errorf("%w: Exceeds max allowed delivery delay of %d milliseconds", edge.ErrNotAllowed, d.MaxDelay)
	}

	return nil
}

// CheckSubscriptionType returns an error if the policies do not allow the subscription type.
func (p *Policies) CheckSubscriptionType(t edge.TopicName, o *edge.SubscribeOptions) error {
	restricted := p.SubscriptionTypes != nil && !o.System
	if restricted && o.Type.Valid() && !slices.Contains(*p.SubscriptionTypes, o.Type.String()) {
		text := fmt.Sprintf("Topic[{%s}] doesn't support %s sub type!", t, o.Type) // Pulsar's wording
		return fmt.Errorf("%w: %s", edge.ErrNotAllowed, text)
	}

	return nil
}

// BacklogLimits returns the backlog quotas in bytes and seconds. -1 means no limit.
func (p *Policies) BacklogLimits() (size, seconds int64) {
	size = -1
	seconds = -1
	if p.BacklogSize != nil && p.BacklogSize.Size >= 0 {
		size = p.BacklogSize.Size
	}

	if p.BacklogAge != nil && p.BacklogAge.Time > 0 {
		seconds = p.BacklogAge.Time
	}

	return size, seconds
}

// Err returns the error for producers while the quota is exceeded, or nil if the policy evicts.
func (q *BacklogQuota) Err() error {
	switch q.Policy {
	case QuotaHold:
		return fmt.Errorf("%w: backlog quota exceeded", edge.ErrQuotaHold)
	case QuotaFail:
		return fmt.Errorf("%w: backlog quota exceeded", edge.ErrQuotaFail)
	}

	return nil
}

// Enabled reports whether acknowledged messages are retained. r may be nil.
func (r *Retention) Enabled() bool { return r != nil && r.Minutes != 0 && r.MiB != 0 }

// Covers reports whether a topic that has been inactive for the given time is still within its
// retention time. As in Pulsar, an inactive-topic policy does not delete it until then.
func (r *Retention) Covers(inactive time.Duration) bool {
	return r.Enabled() && (r.Minutes < 0 || int64(inactive/time.Minute) < r.Minutes)
}

// Applies reports whether the policy deletes a topic once it has no clients. t may be nil.
func (t *InactiveTopics) Applies(summary *edge.TopicSummary) bool {
	return t != nil && t.Delete &&
		(summary.Subscriptions == 0 || (t.Mode == InactiveCaughtUp && summary.BacklogBytes == 0))
}

// Enabled reports whether r sets a limit. r may be nil.
func (r *DispatchRate) Enabled() bool { return r != nil && (r.Messages > 0 || r.Bytes > 0) }

// Enabled reports whether r sets a limit. r may be nil.
func (r *PublishRate) Enabled() bool { return r != nil && (r.Messages > 0 || r.Bytes > 0) }
