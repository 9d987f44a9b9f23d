package tenancy

import (
	"math"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// policyTable returns all policies that have the generic endpoints. Each row starts with the
// namespace path, the topic path and the field in the policies object.
func (s *policyService) policyTable() []policy {
	return append(s.unsupportedPolicyTable(),
		newPolicy("retention", "retention", "retention_policies", func(p *catalog.Policies) **catalog.Retention { return &p.Retention }, checkRetention, catalog.Retention{}),
		newPolicy("messageTTL", "messageTTL", "message_ttl_in_seconds", func(p *catalog.Policies) **int64 { return &p.TTL }, checkTTL, 0),
		newPolicy("compactionThreshold", "compactionThreshold", "compaction_threshold", func(p *catalog.Policies) **int64 { return &p.CompactionThreshold }, checkCompactionThreshold, 0).withNamespacePut(),
		newPolicy("deduplication", "deduplicationEnabled", "deduplicationEnabled", func(p *catalog.Policies) **bool { return &p.Deduplication }, acceptAny, s.Broker.Options().Deduplication),
		limitPolicy("maxProducersPerTopic", "maxProducers", "max_producers_per_topic", func(p *catalog.Policies) **int64 { return &p.Producers }),
		limitPolicy("maxConsumersPerTopic", "maxConsumers", "max_consumers_per_topic", func(p *catalog.Policies) **int64 { return &p.Consumers }),
		limitPolicy("maxConsumersPerSubscription", "maxConsumersPerSubscription", "max_consumers_per_subscription",
			func(p *catalog.Policies) **int64 { return &p.ConsumersPerSubscription }).withUnsetStatus(http.StatusNoContent),
		limitPolicy("maxSubscriptionsPerTopic", "maxSubscriptionsPerTopic", "max_subscriptions_per_topic",
			func(p *catalog.Policies) **int64 { return &p.Subscriptions }).withUnsetStatus(http.StatusNoContent),
		limitPolicy("maxUnackedMessagesPerConsumer", "maxUnackedMessagesOnConsumer", "max_unacked_messages_per_consumer",
			func(p *catalog.Policies) **int64 { return &p.UnackedPerConsumer }).withDefault(s.Broker.Options().UnackedPerConsumer),
		limitPolicy("maxUnackedMessagesPerSubscription", "maxUnackedMessagesOnSubscription", "max_unacked_messages_per_subscription",
			func(p *catalog.Policies) **int64 { return &p.UnackedPerSubscription }).withDefault(s.Broker.Options().UnackedPerSubscription),
		limitPolicy("maxTopicsPerNamespace", "", "max_topics_per_namespace", func(p *catalog.Policies) **int64 { return &p.Topics }),
		newPolicy("dispatchRate", "dispatchRate", "topicDispatchRate", func(p *catalog.Policies) **catalog.DispatchRate { return &p.DispatchRate }, clampDispatchRate, catalog.DispatchRate{Period: 1}).keyedByCluster(),
		newPolicy("subscriptionDispatchRate", "subscriptionDispatchRate", "subscriptionDispatchRate",
			func(p *catalog.Policies) **catalog.DispatchRate { return &p.SubscriptionRate }, clampDispatchRate, catalog.DispatchRate{Period: 1}).keyedByCluster(),
		newPolicy("replicatorDispatchRate", "replicatorDispatchRate", "replicatorDispatchRate",
			func(p *catalog.Policies) **catalog.DispatchRate { return &p.ReplicatorRate }, clampDispatchRate, catalog.DispatchRate{Period: 1}).keyedByCluster().unsetOnEmptyBody(),
		newPolicy("subscribeRate", "subscribeRate", "clusterSubscribeRate",
			func(p *catalog.Policies) **catalog.SubscribeRate { return &p.SubscribeRate }, clampSubscribeRate, catalog.SubscribeRate{Period: 30}).keyedByCluster().unsetOnEmptyBody(),
		newPolicy("publishRate", "publishRate", "publishMaxMessageRate", func(p *catalog.Policies) **catalog.PublishRate { return &p.PublishRate }, acceptAny, nil).keyedByCluster().withUnsetStatus(http.StatusNoContent).unsetOnEmptyBody(),
		newPolicy("subscriptionTypesEnabled", "subscriptionTypesEnabled", "subscription_types_enabled",
			func(p *catalog.Policies) **[]string { return &p.SubscriptionTypes }, checkSubscriptionTypes, nil).withUnsetValue([]string{}),
		newPolicy("", "maxMessageSize", "", func(p *catalog.Policies) **int64 { return &p.MessageSize }, s.checkMessageSize, nil).withUnsetStatus(http.StatusNoContent),
		newPolicy("encryptionRequired", "", "encryption_required", func(p *catalog.Policies) **bool { return &p.EncryptionRequired }, acceptAny, nil).withUnsetValue(false).withoutDelete(),
		newPolicy("delayedDelivery", "delayedDelivery", "delayed_delivery_policies",
			func(p *catalog.Policies) **catalog.DelayedDelivery { return &p.DelayedDelivery }, acceptAny, catalog.DelayedDelivery{Tick: 1000, Active: true}).unsetOnEmptyBody(),
		newPolicy("autoTopicCreation", "", "autoTopicCreationOverride", func(p *catalog.Policies) **catalog.AutoTopics { return &p.AutoTopics }, checkAutoTopics, nil),
		newPolicy("autoSubscriptionCreation", "autoSubscriptionCreation", "autoSubscriptionCreationOverride",
			func(p *catalog.Policies) **catalog.AutoSubscriptions { return &p.AutoSubscriptions }, acceptAny, catalog.AutoSubscriptions{Allow: true}),
		newPolicy("inactiveTopicPolicies", "inactiveTopicPolicies", "inactive_topic_policies",
			func(p *catalog.Policies) **catalog.InactiveTopics { return &p.InactiveTopics }, checkInactiveTopics, catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 60}),
		newPolicy("subscriptionExpirationTime", "", "subscription_expiration_time_minutes", func(p *catalog.Policies) **int64 { return &p.SubscriptionExpiry }, checkSubscriptionExpiry, nil),
	)
}

func checkRetention(r *catalog.Retention) error {
	switch {
	case r.Minutes < -1 || r.MiB < -1:
		return rest.Errorf(http.StatusBadRequest, "Invalid retention policy: time limit and size limit must be >= -1")
	case (r.Minutes == 0) != (r.MiB == 0):
		return rest.Errorf(http.StatusBadRequest, "Invalid retention policy: either both limits or neither must be 0; use -1 for no limit")
	}
	return nil
}

func checkInactiveTopics(p *catalog.InactiveTopics) error {
	switch {
	case p.Mode != catalog.InactiveUnsubscribed && p.Mode != catalog.InactiveCaughtUp:
		return rest.Errorf(http.StatusBadRequest, "inactiveTopicDeleteMode must be %s or %s", catalog.InactiveUnsubscribed, catalog.InactiveCaughtUp)
	case p.Seconds < 1:
		return rest.Errorf(http.StatusPreconditionFailed, "maxInactiveDurationSeconds must be 1 or more")
	}
	return nil
}

func checkSubscriptionExpiry(minutes *int64) error {
	if *minutes < 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Invalid value for subscription expiration time")
	}
	return nil
}

func checkCompactionThreshold(bytes *int64) error {
	if *bytes < 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Invalid value for compactionThreshold")
	}
	return nil
}

func checkTTL(seconds *int64) error {
	if *seconds < 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Invalid value for message TTL, message TTL must >= 0")
	}
	return nil
}

func clampDispatchRate(r *catalog.DispatchRate) error {
	r.Period = min(max(r.Period, 1), math.MaxInt32) // so that it fits in a time.Duration
	return nil
}

func clampSubscribeRate(r *catalog.SubscribeRate) error {
	r.Period = max(r.Period, 1)
	return nil
}

// checkSubscriptionTypes also sorts the names and removes duplicates. An empty list enables all
// types.
func checkSubscriptionTypes(names *[]string) error {
	for _, name := range *names {
		if !slices.Contains([]string{edge.Exclusive.String(), edge.Shared.String(), edge.Failover.String(), edge.KeyShared.String()}, name) {
			return rest.Errorf(http.StatusBadRequest, "Unknown subscription type %q", name)
		}
	}
	slices.Sort(*names)
	*names = slices.Compact(*names)
	return nil
}

func (s *policyService) checkMessageSize(n *int64) error {
	if *n < 0 || *n > int64(s.Broker.Options().MaxMessageSize) {
		return rest.Errorf(http.StatusPreconditionFailed, "topic-level maxMessageSize must be greater than or equal to 0 and must be smaller than that in the broker-level")
	}
	return nil
}

// maxAutoPartitions bounds the partitions of an automatically created topic.
const maxAutoPartitions = 1024

func checkAutoTopics(a *catalog.AutoTopics) error {
	const invalid = "Invalid configuration for autoTopicCreationOverride. the detail is "
	switch {
	case a.Type != "" && a.Type != catalog.AutoPartitioned && a.Type != catalog.AutoPlain:
		return rest.Errorf(http.StatusPreconditionFailed, invalid+"Unknown topic type [%s]", a.Type)
	case a.Type == catalog.AutoPartitioned && a.Partitions == 0:
		return rest.Errorf(http.StatusPreconditionFailed, invalid+"[defaultNumPartitions] cannot be null when the type is partitioned.")
	case a.Partitions < 0:
		return rest.Errorf(http.StatusPreconditionFailed, invalid+"[defaultNumPartitions] cannot be less than 1 for partition type.")
	case a.Partitions > maxAutoPartitions:
		return rest.Errorf(http.StatusPreconditionFailed, invalid+"[defaultNumPartitions] cannot be more than %d", maxAutoPartitions)
	}
	return nil
}
