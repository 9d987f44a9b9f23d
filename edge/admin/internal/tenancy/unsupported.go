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
type mootPolicy struct {
	namespace, topic string
	member           string // the field in the namespace's policies object, if it appears there
	blank, usual     any
	put              bool                   // PUT instead of POST sets it on a namespace
	bareText         bool                   // the body is plain text, not JSON
	placing          bool                   // it only decides where a cluster places data, which clients cannot observe
	holds            func(data []byte) bool // reports whether the broker satisfies a value anyway; may be nil
}

// unsupportedPolicies concern BookKeeper, tiered storage, load balancing, plugins and subscription
// name prefixes.
var moots = [...]mootPolicy{
	{namespace: "antiAffinity", bareText: true},
	{namespace: "deduplicationSnapshotInterval", topic: "deduplicationSnapshotInterval", member: "deduplicationSnapshotIntervalSeconds", holds: anyInterval},
	{namespace: "dispatcherPauseOnAckStatePersistent", topic: "dispatcherPauseOnAckStatePersistent", blank: false}, // the broker always behaves this way
	{namespace: "entryFilters", topic: "entryFilters"},
	{namespace: "offloadDeletionLagMs", put: true, placing: true},
	{namespace: "offloadPolicies", topic: "offloadPolicies", placing: true},
	{namespace: "offloadThreshold", blank: -1, put: true, placing: true},
	{namespace: "offloadThresholdInSeconds", blank: -1, put: true, placing: true},
	{namespace: "persistence", topic: "persistence", member: "persistence", holds: oneCopy},
	{namespace: "persistence/bookieAffinity", placing: true},
	{namespace: "resourcegroup"},
	{namespace: "subscriptionAuthMode", blank: "None"},
	{topic: "shadowTopics"},
}

// isPositiveInterval accepts any snapshot interval, because producer sequence IDs are saved with
// every commit.
func anyInterval(data []byte) bool {
	var seconds int32
	return json.Unmarshal(data, &seconds) == nil && seconds > 0
}

// isSingleCopy accepts the persistence of one copy of each entry, synced before its receipt.
func oneCopy(data []byte) bool {
	var p struct{ BookkeeperEnsemble, BookkeeperWriteQuorum, BookkeeperAckQuorum int }
	return json.Unmarshal(data, &p) == nil && p.BookkeeperEnsemble == 1 && p.BookkeeperWriteQuorum == 1 && p.BookkeeperAckQuorum == 1
}

// unsupportedPolicyTable returns the rows for unsupportedPolicies and for the lists of clusters.
func (s *policyService) mootRules() []rule {
	own := []string{s.Cluster}
	all := []rule{
		s.ownCluster(&mootPolicy{namespace: "replication", blank: own}),
		s.ownCluster(&mootPolicy{topic: "replication", usual: own}),
		s.ownCluster(&mootPolicy{namespace: "allowedClusters", blank: []string{}}),
	}
	for i := range moots {
		all = append(all, s.mootRule(&moots[i]))
	}
	return all
}

func (s *policyService) mootRule(m *mootPolicy) rule {
	name := cmp.Or(m.namespace, m.topic)
	r := rule{
		namespace: m.namespace, topic: m.topic, member: m.member, verb: http.MethodPost, namespaceVerb: http.MethodPost,
		bare: http.StatusOK, bodiless: true, blank: m.blank, usual: m.usual, plain: m.bareText,
		get: func(p *catalog.Policies) any { return noted(p, name) },
		set: func(p *catalog.Policies, data []byte) error {
			switch {
			case m.holds != nil && m.holds(data):
			case m.placing && s.ignoreUnsupported:
				s.Log.Warn("stored a policy that has no effect", "policy", name)
			case isDefault(data):
				data = nil
			default:
				return rest.Errorf(http.StatusNotImplemented, "Policy %s cannot be enforced by this broker", name)
			}
			note(p, name, data)
			return nil
		},
		unset: func(p *catalog.Policies) { note(p, name, nil) },
	}
	if m.put {
		r.namespaceVerb = http.MethodPut
	}
	return r
}

// clusterListPolicy returns a policy whose value is a list of clusters that contains no other than
// this one.
func (s *policyService) ownCluster(m *mootPolicy) rule {
	r := s.mootRule(m)
	r.set = func(p *catalog.Policies, data []byte) error {
		var clusters []string
		if json.Unmarshal(data, &clusters) != nil {
			return rest.Errorf(http.StatusBadRequest, "Body must be a list of clusters")
		}
		if others := s.strangers(clusters); len(others) > 0 {
			return rest.Errorf(http.StatusForbidden, "Invalid cluster id: %s", others[0])
		}
		if m.topic != "" {
			note(p, m.topic, data)
		}
		return nil
	}
	return r
}

// opaqueValue returns the JSON that was stored for a policy that the core does not interpret, or
// nil.
func noted(p *catalog.Policies, name string) any {
	if p.Noted == nil || (*p.Noted)[name] == "" {
		return nil
	}
	return json.RawMessage((*p.Noted)[name])
}

// setOpaqueValue stores data for such a policy, or deletes it if data is nil. It copies the map,
// which is shared.
func note(p *catalog.Policies, name string, data []byte) {
	all := map[string]string{}
	if p.Noted != nil {
		maps.Copy(all, *p.Noted)
	}
	if all[name] = string(data); data == nil {
		delete(all, name)
	}
	if p.Noted = &all; len(all) == 0 {
		p.Noted = nil
	}
}
