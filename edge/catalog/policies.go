package catalog

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"wayside/edge"
)

// Policies are rules that somebody set for a namespace or a topic (protocol 3.11). What
// is nil says nothing: then the next wider rule holds, at last the broker's options. A
// value handed out is shared and is not changed any more. The names in JSON are Pulsar's.
type Policies struct {
	BacklogSize *BacklogQuota `json:"destination_storage,omitempty"`
	BacklogAge  *BacklogQuota `json:"message_age,omitempty"`
	Retention   *Retention    `json:"retention_policies,omitempty"`
	TTL         *int64        `json:"message_ttl_in_seconds,omitempty"` // 0 for none

	CompactionThreshold *int64 `json:"compaction_threshold,omitempty"` // bytes not compacted yet, 0 for by hand alone

	Deduplication *bool `json:"deduplicationEnabled,omitempty"`

	// Counts that may exist, 0 for no limit but the broker's own.
	Producers                *int64 `json:"max_producers_per_topic,omitempty"`
	Consumers                *int64 `json:"max_consumers_per_topic,omitempty"`
	ConsumersPerSubscription *int64 `json:"max_consumers_per_subscription,omitempty"`
	Subscriptions            *int64 `json:"max_subscriptions_per_topic,omitempty"`
	Topics                   *int64 `json:"max_topics_per_namespace,omitempty"` // of a namespace

	// Messages that may be out without an acknowledgement, 0 for no limit: where they say
	// nothing the options hold.
	UnackedPerConsumer     *int64 `json:"max_unacked_messages_per_consumer,omitempty"`
	UnackedPerSubscription *int64 `json:"max_unacked_messages_per_subscription,omitempty"`

	PublishRate      *PublishRate   `json:"publishMaxMessageRate,omitempty"`
	DispatchRate     *DispatchRate  `json:"topicDispatchRate,omitempty"`
	SubscriptionRate *DispatchRate  `json:"subscriptionDispatchRate,omitempty"`
	ReplicatorRate   *DispatchRate  `json:"replicatorDispatchRate,omitempty"` // in its place for the uplink's subscriptions
	SubscribeRate    *SubscribeRate `json:"clusterSubscribeRate,omitempty"`

	// SubscriptionTypes are those that consumers may have, by SubscriptionType's names; all if nil.
	SubscriptionTypes  *[]string        `json:"subscription_types_enabled,omitempty"`
	MessageSize        *int64           `json:"maxMessageSize,omitempty"`      // bytes of an entry, 0 for none but the broker's; of a topic
	EncryptionRequired *bool            `json:"encryption_required,omitempty"` // of a namespace
	DelayedDelivery    *DelayedDelivery `json:"delayed_delivery_policies,omitempty"`

	// Schemas (see Policy). The older strategy is a namespace's; both are names.
	SchemaStrategy           *string `json:"schema_compatibility_strategy,omitempty"`
	SchemaAutoUpdateStrategy *string `json:"schema_auto_update_compatibility_strategy,omitempty"`
	SchemaAutoUpdate         *bool   `json:"is_allow_auto_update_schema,omitempty"` // of a namespace
	SchemaEnforced           *bool   `json:"schema_validation_enforced,omitempty"`

	// What comes into being by itself, and what goes again (inactive.go). Topics and the
	// expiration are a namespace's.
	AutoTopics         *AutoTopics        `json:"autoTopicCreationOverride,omitempty"`
	AutoSubscriptions  *AutoSubscriptions `json:"autoSubscriptionCreationOverride,omitempty"`
	InactiveTopics     *InactiveTopics    `json:"inactive_topic_policies,omitempty"`
	SubscriptionExpiry *int64             `json:"subscription_expiration_time_minutes,omitempty"` // without consumers; 0 for never

	// Who may do what. Those of a topic are beside those of its namespace, not in their place.
	Permissions       *Permissions         `json:"grants,omitempty"`
	SubscriptionRoles *map[string][]string `json:"subscription_auth_roles,omitempty"` // of a namespace

	// Noted are values in JSON, by name, that change nothing here and are only told back.
	Noted *map[string]string `json:"noted,omitempty"`
}

// BrokerScope is what policies are set for that hold where a namespace says nothing. Of these
// only AutoSubscriptions counts.
const BrokerScope = "*"

// BacklogQuota bounds what waits to be acknowledged.
type BacklogQuota struct {
	Size   int64  `json:"limitSize"` // bytes; below 0 for no limit
	Time   int64  `json:"limitTime"` // seconds; ≤ 0 for no limit
	Policy string `json:"policy"`    // one of the three below
}

// What happens beyond a backlog quota.
const (
	QuotaHold  = "producer_request_hold"
	QuotaFail  = "producer_exception"
	QuotaEvict = "consumer_backlog_eviction"
)

// Retention keeps acknowledged entries readable as long as they are younger than the one
// and together smaller than the other; −1 is no limit, and 0 with 0 keeps nothing.
type Retention struct {
	Minutes int64 `json:"retentionTimeInMinutes"`
	MiB     int64 `json:"retentionSizeInMB"`
}

// PublishRate bounds what all producers of a topic publish in a second; ≤ 0 is no limit.
type PublishRate struct {
	Messages int64 `json:"publishThrottlingRateInMsg"`
	Bytes    int64 `json:"publishThrottlingRateInByte"`
}

// UnmarshalJSON leaves what is not said without a limit.
func (r *PublishRate) UnmarshalJSON(data []byte) error {
	type plain PublishRate
	p := plain{Messages: -1, Bytes: -1}
	if err := json.Unmarshal(data, &p); err != nil {
		return err
	}
	*r = PublishRate(p)
	return nil
}

// DelayedDelivery says whether messages wait for the time that their publisher wants.
type DelayedDelivery struct {
	Tick     int64 `json:"tickTime"` // ms, kept and not used: delays are exact
	Active   bool  `json:"active"`
	MaxDelay int64 `json:"maxDeliveryDelayInMillis"` // that a publisher may ask for; ≤ 0 is no limit
}

// DispatchRate bounds what is delivered in a period; ≤ 0 is no limit.
type DispatchRate struct {
	Messages int64 `json:"dispatchThrottlingRateInMsg"`
	Bytes    int64 `json:"dispatchThrottlingRateInByte"`
	Relative bool  `json:"relativeToPublishRate"` // the limits come on top of what is published
	Period   int64 `json:"ratePeriodInSecond"`    // seconds, ≥ 1
}

// AutoTopics says what becomes of a topic that a client names and that is missing.
type AutoTopics struct {
	Allow      bool   `json:"allowAutoTopicCreation"`
	Type       string `json:"topicType,omitempty"`            // one of the two below, "" for the broker's
	Partitions int64  `json:"defaultNumPartitions,omitempty"` // of a partitioned one
}

// Types of topics that come into being by themselves.
const (
	AutoPartitioned = "partitioned"
	AutoPlain       = "non-partitioned"
)

// AutoSubscriptions says whether a missing durable subscription comes into being.
type AutoSubscriptions struct {
	Allow bool `json:"allowAutoSubscriptionCreation"`
}

// InactiveTopics says when a topic goes that has no clients.
type InactiveTopics struct {
	Mode    string `json:"inactiveTopicDeleteMode"`    // one of the two below
	Seconds int64  `json:"maxInactiveDurationSeconds"` // without clients, ≥ 1
	Delete  bool   `json:"deleteWhileInactive"`        // false: it stays
}

// Which topics without clients go.
const (
	InactiveUnsubscribed = "delete_when_no_subscriptions"
	InactiveCaughtUp     = "delete_when_subscriptions_caught_up"
)

// Bounds of policies: each value is held in memory.
const (
	maxPolicyOwners = 10_000 // namespaces and topics that have some of their own
	maxPolicyBytes  = 16 << 10
)

// keyPolicies is followed by tenant/namespace, or by a topic's full name without partition.
const keyPolicies = "catalog/policies/"

// inherit gives the rules of a topic with those of its namespace where it has none.
func (p *Policies) inherit(wide *Policies) *Policies {
	m := *p
	m.BacklogSize, m.BacklogAge = cmp.Or(p.BacklogSize, wide.BacklogSize), cmp.Or(p.BacklogAge, wide.BacklogAge)
	m.Retention, m.TTL = cmp.Or(p.Retention, wide.Retention), cmp.Or(p.TTL, wide.TTL)
	m.CompactionThreshold = cmp.Or(p.CompactionThreshold, wide.CompactionThreshold)
	m.Deduplication = cmp.Or(p.Deduplication, wide.Deduplication)
	m.Producers, m.Consumers = cmp.Or(p.Producers, wide.Producers), cmp.Or(p.Consumers, wide.Consumers)
	m.ConsumersPerSubscription = cmp.Or(p.ConsumersPerSubscription, wide.ConsumersPerSubscription)
	m.Subscriptions, m.Topics = cmp.Or(p.Subscriptions, wide.Subscriptions), wide.Topics
	m.UnackedPerConsumer = cmp.Or(p.UnackedPerConsumer, wide.UnackedPerConsumer)
	m.UnackedPerSubscription = cmp.Or(p.UnackedPerSubscription, wide.UnackedPerSubscription)
	m.PublishRate = cmp.Or(p.PublishRate, wide.PublishRate)
	m.SubscriptionTypes = cmp.Or(p.SubscriptionTypes, wide.SubscriptionTypes)
	m.EncryptionRequired, m.DelayedDelivery = wide.EncryptionRequired, cmp.Or(p.DelayedDelivery, wide.DelayedDelivery)
	m.DispatchRate = cmp.Or(p.DispatchRate, wide.DispatchRate)
	m.SubscriptionRate = cmp.Or(p.SubscriptionRate, wide.SubscriptionRate)
	m.ReplicatorRate, m.SubscribeRate = cmp.Or(p.ReplicatorRate, wide.ReplicatorRate), cmp.Or(p.SubscribeRate, wide.SubscribeRate)
	m.SchemaStrategy = cmp.Or(p.SchemaStrategy, wide.SchemaStrategy)
	m.SchemaAutoUpdateStrategy = wide.SchemaAutoUpdateStrategy
	m.SchemaAutoUpdate, m.SchemaEnforced = wide.SchemaAutoUpdate, cmp.Or(p.SchemaEnforced, wide.SchemaEnforced)
	m.AutoTopics, m.AutoSubscriptions = wide.AutoTopics, cmp.Or(p.AutoSubscriptions, wide.AutoSubscriptions)
	m.InactiveTopics, m.SubscriptionExpiry = cmp.Or(p.InactiveTopics, wide.InactiveTopics), wide.SubscriptionExpiry
	return &m
}

// EffectiveLimit gives the smaller of a limit that is set, and not 0, and the broker's own.
func EffectiveLimit(set *int64, own int) int {
	if set == nil || *set <= 0 {
		return own
	}
	return int(min(*set, int64(own)))
}

// Policies returns what is set for a namespace or a topic's base name itself, never nil.
func (c *Catalog) Policies(of string) *Policies {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return cmp.Or(c.policies[of], &emptyPolicies)
}

// emptyPolicies is shared by all that have none. It is never written.
var emptyPolicies Policies

// Effective are the rules for a topic. The same value is given to all topics that have
// none of their own.
func (c *Catalog) Effective(name edge.TopicName) *Policies {
	base, _ := name.Partition()
	wide, own := c.Policies(name.NamespaceName()), c.Policies(base.String())
	if own == &emptyPolicies {
		return wide
	}
	return own.inherit(wide)
}

func (c *Catalog) loadPolicies(of string, value []byte) error {
	p := &Policies{}
	if err := json.Unmarshal(value, p); err != nil {
		return err
	}
	c.policies[of] = p
	return nil
}

// UpdatePolicies lets change edit a copy of what is set, and makes it durable.
func (c *Catalog) UpdatePolicies(ctx context.Context, of string, change func(*Policies) error) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	next := *c.Policies(of)
	if err := change(&next); err != nil {
		return err
	}
	if len(keyPolicies)+len(of) > edge.MaxValueKey {
		return fmt.Errorf("%w: a name of %d bytes is too long for policies of its own", edge.ErrBadRequest, len(of))
	}
	stored, err := c.withoutStatic(of, next)
	if err != nil {
		return err
	}
	raw, err := json.Marshal(&stored)
	if err != nil {
		return fmt.Errorf("write policies of %s: %w", of, err)
	}
	if next == emptyPolicies {
		return c.put(ctx, keyPolicies+of, nil, func() { delete(c.policies, of) })
	}
	c.mu.RLock()
	n, known := len(c.policies), c.policies[of] != nil
	c.mu.RUnlock()
	if !known && n >= maxPolicyOwners || len(raw) > maxPolicyBytes {
		return fmt.Errorf("%w: %d namespaces and topics have policies, these take %d bytes", edge.ErrLimit, n, len(raw))
	}
	return c.put(ctx, keyPolicies+of, raw, func() { c.policies[of] = &next })
}

// DeletePolicies drops what is set for a namespace or topic that goes.
func (c *Catalog) DeletePolicies(ctx context.Context, of string) error {
	if c.Policies(of) == &emptyPolicies {
		return nil
	}
	return c.UpdatePolicies(ctx, of, func(p *Policies) error { *p = Policies{}; return nil })
}

// SubscribeRate bounds how often one consumer may subscribe to a topic in a period; ≤ 0 is no limit.
type SubscribeRate struct {
	Times  int64 `json:"subscribeThrottlingRatePerConsumer"`
	Period int64 `json:"ratePeriodInSecond"` // seconds, ≥ 1
}

// HasPolicies reports whether any namespace or topic has rules of its own.
func (c *Catalog) HasPolicies() bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return len(c.policies) > 0
}
