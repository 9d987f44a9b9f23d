package tenancy

import (
	"cmp"
	"encoding/json"
	"net/http"

	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// unsupportedPolicies returns the policies for features that this broker lacks: BookKeeper, tiered storage, load
// balancing, plugins, subscription name prefixes and other clusters. A default value, or one that the broker satisfies
// anyway, is accepted. Any other value fails with 501.
func (s *service) unsupportedPolicies() []*policy {
	// ignorable accepts any value if the server is configured so. It is for policies that only decide where a
	// cluster places data, which clients cannot observe.
	ignorable := func(pol *policy) *policy {
		if s.ignoreUnsupported {
			pol.accept = func(data []byte) ([]byte, error) {
				s.Log.Warn("stored a policy that has no effect", "policy", pol.namespace)
				return data, nil
			}
		}

		return pol
	}
	const snapshots, pause = "deduplicationSnapshotInterval", "dispatcherPauseOnAckStatePersistent"
	own := []string{s.Cluster}
	all := []*policy{
		{namespace: "replication", unsetValue: own, accept: s.acceptClusters(false)},
		{topic: "replication", defaultValue: own, accept: s.acceptClusters(true)},
		{namespace: "allowedClusters", unsetValue: []string{}, accept: s.acceptClusters(false)},
		{namespace: "antiAffinity", plainText: true},
		{
			namespace: snapshots,
			topic:     snapshots,
			field:     snapshots + "Seconds",
			accept:    acceptIf(snapshots, isPositiveInterval),
		},
		{namespace: pause, topic: pause, unsetValue: false}, // The broker always behaves this way.
		{namespace: "entryFilters", topic: "entryFilters"},
		ignorable(&policy{namespace: "offloadDeletionLagMs", put: true}),
		ignorable(&policy{namespace: "offloadPolicies", topic: "offloadPolicies"}),
		ignorable(&policy{namespace: "offloadThreshold", unsetValue: -1, put: true}),
		ignorable(&policy{namespace: "offloadThresholdInSeconds", unsetValue: -1, put: true}),
		{
			namespace: "persistence",
			topic:     "persistence",
			field:     "persistence",
			accept:    acceptIf("persistence", isSingleCopy),
		},
		ignorable(&policy{namespace: "persistence/bookieAffinity"}),
		{namespace: "resourcegroup"},
		{namespace: "subscriptionAuthMode", unsetValue: "None"},
		{topic: "shadowTopics"},
	}

	for _, pol := range all {
		pol.emptyUnsets = true
		if pol.accept == nil {
			pol.accept = acceptIf(cmp.Or(pol.namespace, pol.topic), func([]byte) bool { return false })
		}
	}

	return all
}

// acceptIf returns a policy.accept that stores the values which the broker satisfies, and ignores default values.
func acceptIf(name string, satisfied func(data []byte) bool) func([]byte) ([]byte, error) {
	return func(data []byte) ([]byte, error) {
		switch {
		case satisfied(data):
			return data, nil
		case isDefault(data):
			return nil, nil
		}

		return nil, rest.Errorf(http.StatusNotImplemented, "Policy %s cannot be enforced by this broker", name)
	}
}

// isPositiveInterval accepts any snapshot interval, because producer sequence IDs are saved with
// every commit.
func isPositiveInterval(data []byte) bool {
	var seconds int32
	return json.Unmarshal(data, &seconds) == nil && seconds > 0
}

// isSingleCopy accepts the persistence of one copy of each entry, synced before its receipt.
func isSingleCopy(data []byte) bool {
	type quorums struct{ BookkeeperEnsemble, BookkeeperWriteQuorum, BookkeeperAckQuorum int }
	var q quorums
	return json.Unmarshal(data, &q) == nil && q == quorums{1, 1, 1}
}

// acceptClusters returns a policy.accept for a list of clusters that contains no other than this one.
func (s *service) acceptClusters(store bool) func([]byte) ([]byte, error) {
	return func(data []byte) ([]byte, error) {
		var clusters []string
		if json.Unmarshal(data, &clusters) != nil {
			return nil, rest.Errorf(http.StatusBadRequest, "Body must be a list of clusters")
		}

		if others := s.otherClusters(clusters); len(others) > 0 {
			return nil, rest.Errorf(http.StatusForbidden, "Invalid cluster id: %s", others[0])
		}

		if !store {
			return nil, nil
		}

		return data, nil
	}
}

// passthroughValue returns the JSON that was stored for a policy that the core does not interpret, or
// nil.
func passthroughValue(p *catalog.Policies, name string) any {
	if p.Passthrough == nil || (*p.Passthrough)[name] == "" {
		return nil
	}

	return json.RawMessage((*p.Passthrough)[name])
}

// setPassthroughValue stores data for such a policy, or deletes it if data is nil.
func setPassthroughValue(p *catalog.Policies, name string, data []byte) {
	p.Passthrough = withEntry(p.Passthrough, name, string(data), data == nil)
}
