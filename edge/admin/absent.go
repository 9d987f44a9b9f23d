package admin

import (
	"encoding/json"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/topic"
)

// absentRoutes: what is asked about things that a single broker does not have. It answers
// that there are none, as the reference does where nobody has made any.
func (s *Server) absentRoutes() {
	s.handle("GET /admin/v2/resourcegroups", func(*http.Request) (any, error) { return []string{}, nil })
	s.handle("GET /admin/v2/clusters/{cluster}/failureDomains", func(*http.Request) (any, error) { return struct{}{}, nil })
	s.handle("GET /admin/v2/clusters/{cluster}/peers", func(r *http.Request) (any, error) {
		_, err := s.getCluster(r)
		return empty{}, err
	})
	s.handleTopic(edge.Persistent, "GET", "/offload", func(_ *http.Request, name edge.TopicName) (any, error) {
		if !s.broker.Exists(name) {
			return nil, edge.ErrTopicNotFound
		}
		return map[string]any{"status": "NOT_RUN", "lastError": "", "firstUnoffloadedMessage": messageID{Ledger: -1, Entry: -1, Partition: -1, BatchIndex: -1}}, nil
	})
	s.handleTopic(edge.Persistent, "GET", "/shadowSource", func(_ *http.Request, name edge.TopicName) (any, error) {
		return empty{}, s.schemaTopicExists(name)
	})
	const replicated = "/subscription/{subscription}/replicatedSubscriptionStatus"
	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		s.handleSubscription(domain, "GET", replicated, s.replicationStatus)
		s.handleSubscription(domain, "POST", replicated, s.setReplicationStatus)
	}
}

// replicationStatus reports for each partition that the subscription is not replicated.
func (s *Server) replicationStatus(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if !name.IsPersistent() {
		return nil, refuse(http.StatusMethodNotAllowed, "Cannot get replicated subscriptions on non-persistent topics")
	}
	status := map[string]bool{}
	return status, s.onEach(r, name, subscription, func(t *topic.Topic) error {
		if !slices.Contains(t.Subscriptions(), subscription) {
			return edge.ErrSubscriptionNotFound
		}
		status[t.Name().String()] = false
		return nil
	})
}

// setReplicationStatus accepts only false.
func (s *Server) setReplicationStatus(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	data, err := value(r, rule{})
	if err != nil {
		return nil, err
	}
	var on bool
	if json.Unmarshal(data, &on) != nil {
		return nil, refuse(http.StatusBadRequest, "Body must be true or false")
	}
	if _, err := s.replicationStatus(r, name, subscription); err != nil || !on {
		return nil, err
	}
	return nil, refuse(http.StatusNotImplemented, "Subscriptions are not replicated by this broker")
}
