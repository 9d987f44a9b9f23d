package tenancy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// maxBundles bounds the bundles of a namespace, because responses list every boundary.
const maxBundles = 1024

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
	"allowed_clusters", "antiAffinityGroup", "clusterDispatchRate",
	"dispatcherPauseOnAckStatePersistentEnabled", "entryFilters",
	"migrated", "offload_deletion_lag_ms", "offload_policies", "offload_threshold", "offload_threshold_in_seconds",
	"resource_group_name", "subscription_auth_mode",
}

// decodeNamespace reads the body that creates a namespace. It returns the encoded namespaceData,
// which is nil without a body, and the policies. Fields that are null or have their default count
// as absent, because clients send all fields. Any other value of an unsupported field is an error.
func (s *service) decodeNamespace(r *http.Request) ([]byte, *catalog.Policies, error) {
	policies := &catalog.Policies{}
	var fields map[string]json.RawMessage
	present, err := rest.DecodeBody(r, &fields)
	if err != nil || !present {
		return nil, policies, err
	}

	for _, name := range unsupportedFields {
		if value, ok := fields[name]; ok && !isDefault(value) {
			return nil, nil, rest.Errorf(http.StatusPreconditionFailed, "Policy %s cannot be enforced by this broker",
				name)
		}
	}

	if err := s.parsePolicies(fields, policies); err != nil {
		return nil, nil, err
	}

	data, err := s.encodeNamespaceData(r.PathValue("tenant"), fields)

	return data, policies, err
}

// parsePolicies sets policies from the fields of a policies object.
func (s *service) parsePolicies(fields map[string]json.RawMessage, policies *catalog.Policies) error {
	for _, pol := range s.policyTable() {
		data := fields[pol.field]
		if pol.byCluster && data != nil {
			var perCluster map[string]json.RawMessage
			if err := json.Unmarshal(data, &perCluster); err != nil {
				return rest.InvalidBody(err)
			}

			data = perCluster[s.Cluster]
		}

		absent := pol.namespace == "" || pol.field == "" || data == nil
		off := string(data) == "false" && pol.unsetValue == any(false)
		unset := string(data) == "null" || isNonPositive(data)
		if absent || unset || off {
			continue
		}

		if err := pol.set(policies, data); err != nil {
			return err
		}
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
		if err := setQuota(policies, kind, data); err != nil {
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
func (s *service) encodeNamespaceData(tenant string, fields map[string]json.RawMessage) ([]byte, error) {
	maps.DeleteFunc(fields, func(name string, _ json.RawMessage) bool {
		return !slices.Contains(namespaceDataFields, name)
	})
	raw, _ := rest.Marshal(fields) // Every field is valid JSON.
	var nsData namespaceData
	if err := json.Unmarshal(raw, &nsData); err != nil {
		return nil, rest.InvalidBody(err)
	}

	if others := s.otherClusters(nsData.ReplicationClusters); len(others) > 0 {
		return nil, rest.Errorf(http.StatusForbidden,
			"Cluster [%s] is not in the list of allowed clusters list for tenant [%s]", others[0], tenant)
	}

	if nsData.Bundles != nil && (nsData.Bundles.Number < 0 || nsData.Bundles.Number > maxBundles) {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Number of bundles must be from 1 to %d", maxBundles)
	}

	return rest.Marshal(nsData)
}

func decodeNamespaceData(stored []byte) (data namespaceData, err error) {
	if err := json.Unmarshal(stored, &data); err != nil {
		return data, fmt.Errorf("read stored data of the namespace: %w", err)
	}

	data.Properties = rest.NonNilMap(data.Properties)

	return data, nil
}

// namespaceData returns the data of an existing namespace.
func (s *service) namespaceData(ns string) (namespaceData, error) {
	stored, _ := s.Broker.Catalog().NamespaceData(ns)
	return decodeNamespaceData(stored)
}

// policiesObject returns the policies object of an existing namespace, as Pulsar 4.0.7 encodes it.
func (s *service) policiesObject(ns string) (map[string]any, error) {
	data, dataErr := s.namespaceData(ns)
	bundles, bundlesErr := s.NamespaceBundles(ns)
	if err := cmp.Or(dataErr, bundlesErr); err != nil {
		return nil, err
	}

	if len(data.ReplicationClusters) == 0 {
		data.ReplicationClusters = []string{s.Cluster}
	}

	policies := s.Broker.Catalog().Policies(ns)
	object := map[string]any{
		"auth_policies":               s.authPolicies(ns),
		"backlog_quota_map":           quotaMap(policies),
		"bundles":                     bundles,
		"is_allow_auto_update_schema": s.Broker.Options().SchemaAutoUpdate,
		"properties":                  data.Properties,
		"replication_clusters":        data.ReplicationClusters,

		// These belong to features that this broker lacks.
		"allowed_clusters":             []string{},
		"clusterDispatchRate":          struct{}{},
		"latency_stats_sample_rate":    struct{}{},
		"deleted":                      false,
		"migrated":                     false,
		"subscription_auth_mode":       "None",
		"offload_threshold":            -1,
		"offload_threshold_in_seconds": -1,
	}
	for _, pol := range s.policyTable() {
		switch value := pol.get(policies); {
		case pol.field == "":
		case pol.byCluster && value == nil:
			object[pol.field] = struct{}{}
		case pol.byCluster:
			object[pol.field] = map[string]any{s.Cluster: value}
		case value != nil:
			object[pol.field] = value
		case pol.unsetValue != nil:
			object[pol.field] = pol.unsetValue
		}
	}

	return object, nil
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
		return isUnsetValue(slices.Collect(maps.Values(v)))
	}

	return true
}
