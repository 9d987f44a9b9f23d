package tenancy

import (
	"cmp"
	"math"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// policyTable returns all policies that have the generic endpoints.
func (s *service) policyTable() []*policy {
	o := s.Broker.Options()

	return slices.Concat(s.unsupportedPolicies(), s.schemaPolicies(), ratePolicies(), []*policy{
		{
			namespace:    "retention",
			topic:        "retention",
			field:        "retention_policies",
			check:        typed(checkRetention),
			defaultValue: catalog.Retention{},
		},
		{
			namespace: "messageTTL", topic: "messageTTL", field: "message_ttl_in_seconds", defaultValue: 0,
			check: notNegative("Invalid value for message TTL, message TTL must >= 0"),
		},
		{
			namespace:    "compactionThreshold",
			topic:        "compactionThreshold",
			field:        "compaction_threshold",
			defaultValue: 0,
			put:          true,
			check:        notNegative("Invalid value for compactionThreshold"),
		},
		{
			namespace:    "deduplication",
			topic:        "deduplicationEnabled",
			field:        "deduplicationEnabled",
			defaultValue: o.Deduplication,
		},
		limit(0, policy{namespace: "maxProducersPerTopic", topic: "maxProducers", field: "max_producers_per_topic"}),
		limit(0, policy{namespace: "maxConsumersPerTopic", topic: "maxConsumers", field: "max_consumers_per_topic"}),
		limit(0, policy{
			namespace: "maxConsumersPerSubscription",
			topic:     "maxConsumersPerSubscription",
			field:     "max_consumers_per_subscription",
			noContent: true,
		}),
		limit(0, policy{
			namespace: "maxSubscriptionsPerTopic",
			topic:     "maxSubscriptionsPerTopic",
			field:     "max_subscriptions_per_topic",
			noContent: true,
		}),
		limit(0, policy{namespace: "maxTopicsPerNamespace", field: "max_topics_per_namespace"}),
		limit(o.UnackedPerConsumer, policy{
			namespace: "maxUnackedMessagesPerConsumer",
			topic:     "maxUnackedMessagesOnConsumer",
			field:     "max_unacked_messages_per_consumer",
		}),
		limit(o.UnackedPerSubscription, policy{
			namespace: "maxUnackedMessagesPerSubscription",
			topic:     "maxUnackedMessagesOnSubscription",
			field:     "max_unacked_messages_per_subscription",
		}),
		{
			namespace:  "subscriptionTypesEnabled",
			topic:      "subscriptionTypesEnabled",
			field:      "subscription_types_enabled",
			check:      typed(checkSubscriptionTypes),
			unsetValue: []string{},
		},
		{topic: "maxMessageSize", field: "maxMessageSize", check: typed(s.checkMessageSize), noContent: true},
		{namespace: "encryptionRequired", field: "encryption_required", unsetValue: false, noDelete: true},
		{
			namespace: "delayedDelivery", topic: "delayedDelivery", field: "delayed_delivery_policies",
			defaultValue: catalog.DelayedDelivery{Tick: 1000, Active: true}, emptyUnsets: true,
		},
		{namespace: "autoTopicCreation", field: "autoTopicCreationOverride", check: typed(checkAutoTopics)},
		{
			namespace:    "autoSubscriptionCreation",
			topic:        "autoSubscriptionCreation",
			field:        "autoSubscriptionCreationOverride",
			defaultValue: catalog.AutoSubscriptions{Allow: true},
		},
		{
			namespace:    "inactiveTopicPolicies",
			topic:        "inactiveTopicPolicies",
			field:        "inactive_topic_policies",
			check:        typed(checkInactiveTopics),
			defaultValue: catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 60},
		},
		{
			namespace: "subscriptionExpirationTime", field: "subscription_expiration_time_minutes",
			check: notNegative("Invalid value for subscription expiration time"),
		},
	})
}

func ratePolicies() []*policy {
	dispatch := typed(clampDispatchRate)
	unlimited := catalog.DispatchRate{Period: 1}
	all := []*policy{
		{topic: "dispatchRate", field: "topicDispatchRate", check: dispatch, defaultValue: unlimited},
		{
			topic:        "subscriptionDispatchRate",
			field:        "subscriptionDispatchRate",
			check:        dispatch,
			defaultValue: unlimited,
		},
		{
			topic:        "replicatorDispatchRate",
			field:        "replicatorDispatchRate",
			check:        dispatch,
			defaultValue: unlimited,
			emptyUnsets:  true,
		},
		{
			topic: "subscribeRate", field: "clusterSubscribeRate", check: typed(clampSubscribeRate),
			defaultValue: catalog.SubscribeRate{Period: 30}, emptyUnsets: true,
		},
		{topic: "publishRate", field: "publishMaxMessageRate", noContent: true, emptyUnsets: true},
	}

	for _, pol := range all {
		pol.namespace = pol.topic
		pol.byCluster = true
	}

	return all
}

// limit completes a policy that is a maximum count, where 0 means no limit.
func limit(defaultValue int, pol policy) *policy {
	pol.defaultValue = defaultValue
	pol.check = notNegative(cmp.Or(pol.topic, pol.namespace) + " must be 0 or more")
	return &pol
}

func notNegative(reason string) func(any) error {
	return typed(func(n *int64) error {
		if *n < 0 {
			return rest.Errorf(http.StatusPreconditionFailed, "%s", reason)
		}

		return nil
	})
}

func checkRetention(r *catalog.Retention) error {
	switch {
	case r.Minutes < -1 || r.MiB < -1:
		return rest.Errorf(http.StatusBadRequest, "Invalid retention policy: time limit and size limit must be >= -1")
	case (r.Minutes == 0) != (r.MiB == 0):
		return rest.Errorf(http.StatusBadRequest,
			"Invalid retention policy: either both limits or neither must be 0; use -1 for no limit")
	}

	return nil
}

func checkInactiveTopics(p *catalog.InactiveTopics) error {
	switch {
	case p.Mode != catalog.InactiveUnsubscribed && p.Mode != catalog.InactiveCaughtUp:
		return rest.Errorf(http.StatusBadRequest, "inactiveTopicDeleteMode must be %s or %s",
			catalog.InactiveUnsubscribed, catalog.InactiveCaughtUp)
	case p.Seconds < 1:
		return rest.Errorf(http.StatusPreconditionFailed, "maxInactiveDurationSeconds must be 1 or more")
	}

	return nil
}

func clampDispatchRate(r *catalog.DispatchRate) error {
	r.Period = min(max(r.Period, 1), math.MaxInt32) // The period must fit in a time.Duration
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
		if !slices.Contains([]string{
			edge.Exclusive.String(), edge.Shared.String(), edge.Failover.String(), edge.KeyShared.String(),
		}, name) {
			return rest.Errorf(http.StatusBadRequest, "Unknown subscription type %q", name)
		}
	}

	slices.Sort(*names)
	*names = slices.Compact(*names)

	return nil
}

func (s *service) checkMessageSize(n *int64) error {
	if *n < 0 || *n > int64(s.Broker.Options().MaxMessageSize) {
		return rest.Errorf(http.StatusPreconditionFailed,
			"topic-level maxMessageSize must be greater than or equal to 0 and must be smaller than that in the broker-level")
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
		return rest.Errorf(http.StatusPreconditionFailed,
			invalid+"[defaultNumPartitions] cannot be null when the type is partitioned.")
	case a.Partitions < 0:
		return rest.Errorf(http.StatusPreconditionFailed,
			invalid+"[defaultNumPartitions] cannot be less than 1 for partition type.")
	case a.Partitions > maxAutoPartitions:
		return rest.Errorf(http.StatusPreconditionFailed, invalid+"[defaultNumPartitions] cannot be more than %d",
			maxAutoPartitions)
	}

	return nil
}
