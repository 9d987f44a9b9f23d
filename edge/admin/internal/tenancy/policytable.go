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
func (s *policyService) rules() []rule {
	return append(s.mootRules(),
		ruleOf("retention", "retention", "retention_policies", func(p *catalog.Policies) **catalog.Retention { return &p.Retention }, retention, catalog.Retention{}),
		ruleOf("messageTTL", "messageTTL", "message_ttl_in_seconds", func(p *catalog.Policies) **int64 { return &p.TTL }, timeToLive, 0),
		ruleOf("compactionThreshold", "compactionThreshold", "compaction_threshold", func(p *catalog.Policies) **int64 { return &p.CompactionThreshold }, compactionThreshold, 0).putOnNamespaces(),
		ruleOf("deduplication", "deduplicationEnabled", "deduplicationEnabled", func(p *catalog.Policies) **bool { return &p.Deduplication }, anything, s.Broker.Options().Deduplication),
		atMost("maxProducersPerTopic", "maxProducers", "max_producers_per_topic", func(p *catalog.Policies) **int64 { return &p.Producers }),
		atMost("maxConsumersPerTopic", "maxConsumers", "max_consumers_per_topic", func(p *catalog.Policies) **int64 { return &p.Consumers }),
		atMost("maxConsumersPerSubscription", "maxConsumersPerSubscription", "max_consumers_per_subscription",
			func(p *catalog.Policies) **int64 { return &p.ConsumersPerSubscription }).answering(http.StatusNoContent),
		atMost("maxSubscriptionsPerTopic", "maxSubscriptionsPerTopic", "max_subscriptions_per_topic",
			func(p *catalog.Policies) **int64 { return &p.Subscriptions }).answering(http.StatusNoContent),
		atMost("maxUnackedMessagesPerConsumer", "maxUnackedMessagesOnConsumer", "max_unacked_messages_per_consumer",
			func(p *catalog.Policies) **int64 { return &p.UnackedPerConsumer }).or(s.Broker.Options().UnackedPerConsumer),
		atMost("maxUnackedMessagesPerSubscription", "maxUnackedMessagesOnSubscription", "max_unacked_messages_per_subscription",
			func(p *catalog.Policies) **int64 { return &p.UnackedPerSubscription }).or(s.Broker.Options().UnackedPerSubscription),
		atMost("maxTopicsPerNamespace", "", "max_topics_per_namespace", func(p *catalog.Policies) **int64 { return &p.Topics }),
		ruleOf("dispatchRate", "dispatchRate", "topicDispatchRate", func(p *catalog.Policies) **catalog.DispatchRate { return &p.DispatchRate }, dispatchRate, catalog.DispatchRate{Period: 1}).byClusters(),
		ruleOf("subscriptionDispatchRate", "subscriptionDispatchRate", "subscriptionDispatchRate",
			func(p *catalog.Policies) **catalog.DispatchRate { return &p.SubscriptionRate }, dispatchRate, catalog.DispatchRate{Period: 1}).byClusters(),
		ruleOf("replicatorDispatchRate", "replicatorDispatchRate", "replicatorDispatchRate",
			func(p *catalog.Policies) **catalog.DispatchRate { return &p.ReplicatorRate }, dispatchRate, catalog.DispatchRate{Period: 1}).byClusters().orNothing(),
		ruleOf("subscribeRate", "subscribeRate", "clusterSubscribeRate",
			func(p *catalog.Policies) **catalog.SubscribeRate { return &p.SubscribeRate }, subscribeRate, catalog.SubscribeRate{Period: 30}).byClusters().orNothing(),
		ruleOf("publishRate", "publishRate", "publishMaxMessageRate", func(p *catalog.Policies) **catalog.PublishRate { return &p.PublishRate }, anything, nil).byClusters().answering(http.StatusNoContent).orNothing(),
		ruleOf("subscriptionTypesEnabled", "subscriptionTypesEnabled", "subscription_types_enabled",
			func(p *catalog.Policies) **[]string { return &p.SubscriptionTypes }, subscriptionTypes, nil).showing([]string{}),
		ruleOf("", "maxMessageSize", "", func(p *catalog.Policies) **int64 { return &p.MessageSize }, s.messageSize, nil).answering(http.StatusNoContent),
		ruleOf("encryptionRequired", "", "encryption_required", func(p *catalog.Policies) **bool { return &p.EncryptionRequired }, anything, nil).showing(false).forGood(),
		ruleOf("delayedDelivery", "delayedDelivery", "delayed_delivery_policies",
			func(p *catalog.Policies) **catalog.DelayedDelivery { return &p.DelayedDelivery }, anything, catalog.DelayedDelivery{Tick: 1000, Active: true}).orNothing(),
		ruleOf("autoTopicCreation", "", "autoTopicCreationOverride", func(p *catalog.Policies) **catalog.AutoTopics { return &p.AutoTopics }, autoTopics, nil),
		ruleOf("autoSubscriptionCreation", "autoSubscriptionCreation", "autoSubscriptionCreationOverride",
			func(p *catalog.Policies) **catalog.AutoSubscriptions { return &p.AutoSubscriptions }, anything, catalog.AutoSubscriptions{Allow: true}),
		ruleOf("inactiveTopicPolicies", "inactiveTopicPolicies", "inactive_topic_policies",
			func(p *catalog.Policies) **catalog.InactiveTopics { return &p.InactiveTopics }, inactiveTopics, catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 60}),
		ruleOf("subscriptionExpirationTime", "", "subscription_expiration_time_minutes", func(p *catalog.Policies) **int64 { return &p.SubscriptionExpiry }, subscriptionExpiry, nil),
	)
}

func retention(r *catalog.Retention) error {
	switch {
	case r.Minutes < -1 || r.MiB < -1:
		return rest.Errorf(http.StatusBadRequest, "Invalid retention policy: time limit and size limit must be >= -1")
	case (r.Minutes == 0) != (r.MiB == 0):
		return rest.Errorf(http.StatusBadRequest, "Invalid retention policy: either both limits or neither must be 0; use -1 for no limit")
	}
	return nil
}

func inactiveTopics(p *catalog.InactiveTopics) error {
	switch {
	case p.Mode != catalog.InactiveUnsubscribed && p.Mode != catalog.InactiveCaughtUp:
		return rest.Errorf(http.StatusBadRequest, "inactiveTopicDeleteMode must be %s or %s", catalog.InactiveUnsubscribed, catalog.InactiveCaughtUp)
	case p.Seconds < 1:
		return rest.Errorf(http.StatusPreconditionFailed, "maxInactiveDurationSeconds must be 1 or more")
	}
	return nil
}

func subscriptionExpiry(minutes *int64) error {
	if *minutes < 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Invalid value for subscription expiration time")
	}
	return nil
}

func compactionThreshold(bytes *int64) error {
	if *bytes < 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Invalid value for compactionThreshold")
	}
	return nil
}

func timeToLive(seconds *int64) error {
	if *seconds < 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Invalid value for message TTL, message TTL must >= 0")
	}
	return nil
}

func dispatchRate(r *catalog.DispatchRate) error {
	r.Period = min(max(r.Period, 1), math.MaxInt32) // so that it fits in a time.Duration
	return nil
}

func subscribeRate(r *catalog.SubscribeRate) error {
	r.Period = max(r.Period, 1)
	return nil
}

// checkSubscriptionTypes also sorts the names and removes duplicates. An empty list enables all
// types.
func subscriptionTypes(names *[]string) error {
	for _, name := range *names {
		if !slices.Contains([]string{edge.Exclusive.String(), edge.Shared.String(), edge.Failover.String(), edge.KeyShared.String()}, name) {
			return rest.Errorf(http.StatusBadRequest, "Unknown subscription type %q", name)
		}
	}
	slices.Sort(*names)
	*names = slices.Compact(*names)
	return nil
}

func (s *policyService) messageSize(n *int64) error {
	if *n < 0 || *n > int64(s.Broker.Options().MaxMessageSize) {
		return rest.Errorf(http.StatusPreconditionFailed, "topic-level maxMessageSize must be greater than or equal to 0 and must be smaller than that in the broker-level")
	}
	return nil
}

// maxAutoPartitions bounds the partitions of an automatically created topic.
const maxAutoPartitions = 1024

func autoTopics(a *catalog.AutoTopics) error {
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
