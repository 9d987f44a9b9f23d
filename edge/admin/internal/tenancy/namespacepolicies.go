package tenancy

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// maxBundles bounds the bundles of a namespace, because responses list every boundary.
const maxBundles = 1024

// namespacePolicies is the policies object of a namespace, as Pulsar 4.0.7 encodes it. Unsupported
// policies have their unset value.
type namespacePolicies struct {
	Auth                    authPolicies            `json:"auth_policies"`
	ReplicationClusters     []string                `json:"replication_clusters"`
	AllowedClusters         []string                `json:"allowed_clusters"`
	Bundles                 backend.Bundles         `json:"bundles"`
	BacklogQuota            map[string]backlogQuota `json:"backlog_quota_map"`
	ClusterDispatchRate     struct{}                `json:"clusterDispatchRate"`
	TopicDispatchRate       map[string]any          `json:"topicDispatchRate"`
	SubscriptionDispatch    map[string]any          `json:"subscriptionDispatchRate"`
	ReplicatorDispatchRate  map[string]any          `json:"replicatorDispatchRate"`
	ClusterSubscribeRate    map[string]any          `json:"clusterSubscribeRate"`
	PublishMaxMessageRate   map[string]any          `json:"publishMaxMessageRate"`
	LatencyStatsSampleRate  struct{}                `json:"latency_stats_sample_rate"`
	Deleted                 bool                    `json:"deleted"`
	EncryptionRequired      bool                    `json:"encryption_required"`
	SubscriptionAuthMode    string                  `json:"subscription_auth_mode"`
	OffloadThreshold        int64                   `json:"offload_threshold"`
	OffloadThresholdSeconds int64                   `json:"offload_threshold_in_seconds"`
	SchemaAutoUpdate        *string                 `json:"schema_auto_update_compatibility_strategy,omitempty"`
	SchemaCompatibility     string                  `json:"schema_compatibility_strategy"`
	AllowAutoUpdateSchema   bool                    `json:"is_allow_auto_update_schema"`
	SchemaEnforced          bool                    `json:"schema_validation_enforced"`
	SubscriptionTypes       []string                `json:"subscription_types_enabled"`
	Properties              map[string]string       `json:"properties"`
	Migrated                bool                    `json:"migrated"`
	optionalPolicies
}

// optionalPolicies are the fields of namespacePolicies that are omitted when unset.
type optionalPolicies struct {
	Retention                *catalog.Retention         `json:"retention_policies,omitempty"`
	TTL                      *int64                     `json:"message_ttl_in_seconds,omitempty"`
	Deduplication            *bool                      `json:"deduplicationEnabled,omitempty"`
	Producers                *int64                     `json:"max_producers_per_topic,omitempty"`
	Consumers                *int64                     `json:"max_consumers_per_topic,omitempty"`
	ConsumersPerSubscription *int64                     `json:"max_consumers_per_subscription,omitempty"`
	Subscriptions            *int64                     `json:"max_subscriptions_per_topic,omitempty"`
	UnackedPerConsumer       *int64                     `json:"max_unacked_messages_per_consumer,omitempty"`
	UnackedPerSubscription   *int64                     `json:"max_unacked_messages_per_subscription,omitempty"`
	DelayedDelivery          *catalog.DelayedDelivery   `json:"delayed_delivery_policies,omitempty"`
	Topics                   *int64                     `json:"max_topics_per_namespace,omitempty"`
	AutoTopics               *catalog.AutoTopics        `json:"autoTopicCreationOverride,omitempty"`
	AutoSubscriptions        *catalog.AutoSubscriptions `json:"autoSubscriptionCreationOverride,omitempty"`
	InactiveTopics           *catalog.InactiveTopics    `json:"inactive_topic_policies,omitempty"`
	SubscriptionExpiry       *int64                     `json:"subscription_expiration_time_minutes,omitempty"`
	Persistence              any                        `json:"persistence,omitempty"`
	SnapshotInterval         any                        `json:"deduplicationSnapshotIntervalSeconds,omitempty"`
}

// authPolicies holds the permissions of a namespace, its topics and its subscriptions.
type authPolicies struct {
	Namespace    catalog.Permissions            `json:"namespace_auth"`
	Destination  map[string]catalog.Permissions `json:"destination_auth"`
	Subscription map[string][]string            `json:"subscription_auth_roles"`
}

// namespaceData holds the fields of the policies object that the core does not interpret. It is
// stored with the namespace as JSON.
type namespaceData struct {
	ReplicationClusters []string          `json:"replication_clusters,omitempty"`
	Bundles             *bundleCount      `json:"bundles,omitempty"`
	Properties          map[string]string `json:"properties,omitempty"`
}

type bundleCount struct {
	Number rest.Int `json:"numBundles"`
}

// namespaceDataFields are the JSON fields of namespaceData.
var namespaceDataFields = []string{"replication_clusters", "bundles", "properties"}

// unsupportedFields are the fields of the policies object that request features this broker lacks.
// As in Pulsar, unknown fields are ignored.
var unsupportedFields = []string{
	"allowed_clusters", "antiAffinityGroup",
	"clusterDispatchRate",
	"dispatcherPauseOnAckStatePersistentEnabled", "entryFilters",
	"migrated", "offload_deletion_lag_ms", "offload_policies", "offload_threshold",
	"offload_threshold_in_seconds",
	"resource_group_name", "subscription_auth_mode",
}

// decodeNamespace reads the body that creates a namespace. It returns the encoded namespaceData,
// which is nil without a body, and the policies. Fields that are null or have their default count
// as absent, because clients send all fields. Any other value of an unsupported field is an error.
func (s *policyService) decodeNamespace(r *http.Request) ([]byte, *catalog.Policies, error) {
	policies := &catalog.Policies{}
	var fields map[string]json.RawMessage
	present, err := rest.DecodeBody(r, &fields)
	if err != nil || !present {
		return nil, policies, err
	}
	for _, name := range unsupportedFields {
		if value, ok := fields[name]; ok && !isDefault(value) {
			return nil, nil, rest.Errorf(http.StatusPreconditionFailed, "Policy %s cannot be enforced by this broker", name)
		}
	}
	if err := s.parsePolicies(fields, policies); err != nil {
		return nil, nil, err
	}
	data, err := s.encodeNamespaceData(r.PathValue("tenant"), fields)
	return data, policies, err
}

// parsePolicies sets policies from the fields of a policies object.
func (s *policyService) parsePolicies(fields map[string]json.RawMessage, policies *catalog.Policies) error {
	for _, pol := range s.policyTable() {
		data := fields[pol.field]
		if pol.byCluster && data != nil {
			var perCluster map[string]json.RawMessage
			if err := json.Unmarshal(data, &perCluster); err != nil {
				return rest.InvalidBody(err)
			}
			data = perCluster[s.Cluster]
		}
		if data == nil || string(data) == "null" || string(data) == "false" && pol.noDelete || isNonPositive(data) {
			continue
		}
		if err := pol.apply(policies, data); err != nil {
			return err
		}
	}
	if err := parseSchemaPolicies(fields, policies); err != nil {
		return err
	}
	var auth authPolicies
	if data := fields["auth_policies"]; data != nil && json.Unmarshal(data, &auth) != nil {
		return rest.Errorf(http.StatusBadRequest, "auth_policies must be an object of permissions")
	}
	if err := applyAuthPolicies(&auth, policies); err != nil {
		return err
	}
	var quotas map[string]json.RawMessage
	if data := fields["backlog_quota_map"]; data != nil && json.Unmarshal(data, &quotas) != nil {
		return rest.Errorf(http.StatusBadRequest, "backlog_quota_map must be an object")
	}
	for kind, data := range quotas {
		field, err := quotaField(kind)
		if err != nil {
			return err
		}
		if *field(policies), err = parseQuota(data); err != nil {
			return err
		}
	}
	return nil
}

// isNonPositive reports whether data is a number <= 0, which clients send for an unset policy.
func isNonPositive(data []byte) bool {
	n, err := strconv.ParseFloat(string(data), 64)
	return err == nil && n <= 0
}

// encodeNamespaceData validates and encodes the fields of namespaceData. It deletes all other keys
// from fields.
func (s *policyService) encodeNamespaceData(tenant string, fields map[string]json.RawMessage) ([]byte, error) {
	maps.DeleteFunc(fields, func(name string, _ json.RawMessage) bool { return !slices.Contains(namespaceDataFields, name) })
	raw, err := rest.Marshal(fields)
	if err != nil {
		return nil, fmt.Errorf("encode policies: %w", err)
	}
	var nsData namespaceData
	if err := json.Unmarshal(raw, &nsData); err != nil {
		return nil, rest.InvalidBody(err)
	}
	if others := s.otherClusters(nsData.ReplicationClusters); len(others) > 0 {
		return nil, rest.Errorf(http.StatusForbidden, "Cluster [%s] is not in the list of allowed clusters list for tenant [%s]", others[0], tenant)
	}
	if nsData.Bundles != nil && (nsData.Bundles.Number < 0 || nsData.Bundles.Number > maxBundles) {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Number of bundles must be from 1 to %d", maxBundles)
	}
	return rest.Marshal(nsData)
}

// policiesObject returns the policies object of a namespace. The caller sets Auth and Bundles.
func (s *policyService) policiesObject(stored []byte, policies *catalog.Policies) (namespacePolicies, error) {
	var nsData namespaceData
	if err := json.Unmarshal(stored, &nsData); err != nil {
		return namespacePolicies{}, fmt.Errorf("read stored policies: %w", err)
	}
	p := namespacePolicies{
		ReplicationClusters:     nsData.ReplicationClusters,
		AllowedClusters:         []string{},
		SubscriptionAuthMode:    "None",
		OffloadThreshold:        -1,
		OffloadThresholdSeconds: -1,
		EncryptionRequired:      policies.EncryptionRequired != nil && *policies.EncryptionRequired,
		SubscriptionTypes:       []string{},
		Properties:              nsData.Properties,
		BacklogQuota:            quotaMap(policies),
		TopicDispatchRate:       byCluster(s, policies.DispatchRate),
		SubscriptionDispatch:    byCluster(s, policies.SubscriptionRate),
		ReplicatorDispatchRate:  byCluster(s, policies.ReplicatorRate),
		ClusterSubscribeRate:    byCluster(s, policies.SubscribeRate),
		PublishMaxMessageRate:   byCluster(s, policies.PublishRate),
		optionalPolicies: optionalPolicies{
			policies.Retention, policies.TTL, policies.Deduplication, policies.Producers, policies.Consumers,
			policies.ConsumersPerSubscription, policies.Subscriptions, policies.UnackedPerConsumer, policies.UnackedPerSubscription,
			policies.DelayedDelivery, policies.Topics, policies.AutoTopics, policies.AutoSubscriptions, policies.InactiveTopics, policies.SubscriptionExpiry,
			passthroughValue(policies, "persistence"), passthroughValue(policies, "deduplicationSnapshotInterval"),
		},
	}
	if policies.SubscriptionTypes != nil {
		p.SubscriptionTypes = *policies.SubscriptionTypes
	}
	formatSchemaPolicies(&p, policies, s.Broker.Options().SchemaAutoUpdate)
	if p.Properties == nil {
		p.Properties = map[string]string{}
	}
	if len(p.ReplicationClusters) == 0 {
		p.ReplicationClusters = []string{s.Cluster}
	}
	return p, nil
}

// byCluster returns a map from the cluster name to r, which is empty if r is nil.
func byCluster[T any](s *policyService, r *T) map[string]any {
	if r == nil {
		return map[string]any{}
	}
	return map[string]any{s.Cluster: r}
}

// isDefault reports whether value is equivalent to an unset policy.
func isDefault(value json.RawMessage) bool {
	var v any
	return json.Unmarshal(value, &v) == nil && isUnsetValue(v)
}

// isUnsetValue reports whether v is null, false, "", "None", 0, -1 (Pulsar's "no limit"), or an
// array or object of only such values.
func isUnsetValue(v any) bool {
	switch v := v.(type) {
	case nil:
		return true
	case bool:
		return !v
	case string:
		return v == "" || v == "None"
	case float64:
		return v == 0 || v == -1
	case []any:
		return !slices.ContainsFunc(v, func(e any) bool { return !isUnsetValue(e) })
	case map[string]any:
		for _, e := range v {
			if !isUnsetValue(e) {
				return false
			}
		}
	}
	return true
}
