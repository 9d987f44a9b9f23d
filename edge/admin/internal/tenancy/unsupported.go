package tenancy

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"

	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// unsupportedPolicy describes a policy for a feature that this broker lacks. A default value, or
// one that the broker satisfies anyway, is accepted. Any other value fails with 501, unless the
// policy is ignorable and the server is configured to ignore such policies.
type unsupportedPolicy struct {
	namespace, topic         string
	field                    string // the field in the namespace's policies object, if it appears there
	unsetValue, defaultValue any
	put                      bool                   // PUT instead of POST sets it on a namespace
	plainText                bool                   // the body is plain text, not JSON
	ignorable                bool                   // it only decides where a cluster places data, which clients cannot observe
	satisfied                func(data []byte) bool // reports whether the broker satisfies a value anyway; may be nil
}

// unsupportedPolicies concern BookKeeper, tiered storage, load balancing, plugins and subscription
// name prefixes.
var unsupportedPolicies = [...]unsupportedPolicy{
	{namespace: "antiAffinity", plainText: true},
	{namespace: "deduplicationSnapshotInterval", topic: "deduplicationSnapshotInterval", field: "deduplicationSnapshotIntervalSeconds", satisfied: isPositiveInterval},
	{namespace: "dispatcherPauseOnAckStatePersistent", topic: "dispatcherPauseOnAckStatePersistent", unsetValue: false}, // the broker always behaves this way
	{namespace: "entryFilters", topic: "entryFilters"},
	{namespace: "offloadDeletionLagMs", put: true, ignorable: true},
	{namespace: "offloadPolicies", topic: "offloadPolicies", ignorable: true},
	{namespace: "offloadThreshold", unsetValue: -1, put: true, ignorable: true},
	{namespace: "offloadThresholdInSeconds", unsetValue: -1, put: true, ignorable: true},
	{namespace: "persistence", topic: "persistence", field: "persistence", satisfied: isSingleCopy},
	{namespace: "persistence/bookieAffinity", ignorable: true},
	{namespace: "resourcegroup"},
	{namespace: "subscriptionAuthMode", unsetValue: "None"},
	{topic: "shadowTopics"},
}

// isPositiveInterval accepts any snapshot interval, because producer sequence IDs are saved with
// every commit.
func isPositiveInterval(data []byte) bool {
	var seconds int32
	return json.Unmarshal(data, &seconds) == nil && seconds > 0
}

// isSingleCopy accepts the persistence of one copy of each entry, synced before its receipt.
func isSingleCopy(data []byte) bool {
	var p struct{ BookkeeperEnsemble, BookkeeperWriteQuorum, BookkeeperAckQuorum int }
	return json.Unmarshal(data, &p) == nil && p.BookkeeperEnsemble == 1 && p.BookkeeperWriteQuorum == 1 && p.BookkeeperAckQuorum == 1
}

// unsupportedPolicyTable returns the rows for unsupportedPolicies and for the lists of clusters.
func (s *policyService) unsupportedPolicyTable() []policy {
	own := []string{s.Cluster}
	all := []policy{
		s.clusterListPolicy(&unsupportedPolicy{namespace: "replication", unsetValue: own}),
		s.clusterListPolicy(&unsupportedPolicy{topic: "replication", defaultValue: own}),
		s.clusterListPolicy(&unsupportedPolicy{namespace: "allowedClusters", unsetValue: []string{}}),
	}
	for i := range unsupportedPolicies {
		all = append(all, s.newUnsupportedPolicy(&unsupportedPolicies[i]))
	}
	return all
}

func (s *policyService) newUnsupportedPolicy(u *unsupportedPolicy) policy {
	name := cmp.Or(u.namespace, u.topic)
	pol := policy{
		namespace: u.namespace, topic: u.topic, field: u.field, topicMethod: http.MethodPost, namespaceMethod: http.MethodPost,
		unsetStatus: http.StatusOK, emptyUnsets: true, unsetValue: u.unsetValue, defaultValue: u.defaultValue, plainText: u.plainText,
		get: func(p *catalog.Policies) any { return passthroughValue(p, name) },
		set: func(p *catalog.Policies, data []byte) error {
			switch {
			case u.satisfied != nil && u.satisfied(data):
			case u.ignorable && s.ignoreUnsupported:
				s.Log.Warn("stored a policy that has no effect", "policy", name)
			case isDefault(data):
				data = nil
			default:
				return rest.Errorf(http.StatusNotImplemented, "Policy %s cannot be enforced by this broker", name)
			}
			setPassthroughValue(p, name, data)
			return nil
		},
		unset: func(p *catalog.Policies) { setPassthroughValue(p, name, nil) },
	}
	if u.put {
		pol.namespaceMethod = http.MethodPut
	}
	return pol
}

// clusterListPolicy returns a policy whose value is a list of clusters that contains no other than
// this one.
func (s *policyService) clusterListPolicy(u *unsupportedPolicy) policy {
	pol := s.newUnsupportedPolicy(u)
	pol.set = func(p *catalog.Policies, data []byte) error {
		var clusters []string
		if json.Unmarshal(data, &clusters) != nil {
			return rest.Errorf(http.StatusBadRequest, "Body must be a list of clusters")
		}
		if others := s.otherClusters(clusters); len(others) > 0 {
			return rest.Errorf(http.StatusForbidden, "Invalid cluster id: %s", others[0])
		}
		if u.topic != "" {
			setPassthroughValue(p, u.topic, data)
		}
		return nil
	}
	return pol
}

// passthroughValue returns the JSON that was stored for a policy that the core does not interpret, or
// nil.
func passthroughValue(p *catalog.Policies, name string) any {
	if p.Passthrough == nil || (*p.Passthrough)[name] == "" {
		return nil
	}
	return json.RawMessage((*p.Passthrough)[name])
}

// setPassthroughValue stores data for such a policy, or deletes it if data is nil. It copies the map,
// which is shared.
func setPassthroughValue(p *catalog.Policies, name string, data []byte) {
	all := map[string]string{}
	if p.Passthrough != nil {
		maps.Copy(all, *p.Passthrough)
	}
	if all[name] = string(data); data == nil {
		delete(all, name)
	}
	if p.Passthrough = &all; len(all) == 0 {
		p.Passthrough = nil
	}
}
