package tenancy

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"

	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// mootPolicy is the policy of something that this broker does not have. A value that asks for
// what is so anyway is taken; all else is refused rather than forgotten, but see Options.KeepMoot.
type mootPolicy struct {
	namespace, topic string
	member           string // of a namespace's policies object, if it is told there
	blank, usual     any
	put              bool                   // sets a namespace's
	bareText         bool                   // its value has no quotes
	placing          bool                   // it says where a cluster puts data, which no client notices
	holds            func(data []byte) bool // a value is so anyway, and is told back; nil for none
}

// moots are the policies of storage nodes, tiers, load balancing, plugins, and roles as prefixes
// of subscriptions.
var moots = [...]mootPolicy{
	{namespace: "antiAffinity", bareText: true},
	{namespace: "deduplicationSnapshotInterval", topic: "deduplicationSnapshotInterval", member: "deduplicationSnapshotIntervalSeconds", holds: anyInterval},
	{namespace: "dispatcherPauseOnAckStatePersistent", topic: "dispatcherPauseOnAckStatePersistent", blank: false}, // it always does so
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

// anyInterval is kept: producers' sequences are saved with each commit.
func anyInterval(data []byte) bool {
	var seconds int32
	return json.Unmarshal(data, &seconds) == nil && seconds > 0
}

// oneCopy is what there is of each entry, synced before its receipt.
func oneCopy(data []byte) bool {
	var p struct{ BookkeeperEnsemble, BookkeeperWriteQuorum, BookkeeperAckQuorum int }
	return json.Unmarshal(data, &p) == nil && p.BookkeeperEnsemble == 1 && p.BookkeeperWriteQuorum == 1 && p.BookkeeperAckQuorum == 1
}

// mootRules are these, and the lists of clusters.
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
				s.Log.Warn("a policy is kept that has no effect here", "policy", name)
			case isDefault(data):
				data = nil
			default:
				return rest.Errorf(http.StatusNotImplemented, "Policy %s cannot be enforced by this broker, so it is not kept", name)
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

// ownCluster is a list of clusters, in which there can be only this one.
func (s *policyService) ownCluster(m *mootPolicy) rule {
	r := s.mootRule(m)
	r.set = func(p *catalog.Policies, data []byte) error {
		var clusters []string
		if json.Unmarshal(data, &clusters) != nil {
			return rest.Errorf(http.StatusBadRequest, "A list of clusters is expected")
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

// noted is the JSON that is told back under a name, nil for none.
func noted(p *catalog.Policies, name string) any {
	if p.Noted == nil || (*p.Noted)[name] == "" {
		return nil
	}
	return json.RawMessage((*p.Noted)[name])
}

// note sets it, or takes it away without data.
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
