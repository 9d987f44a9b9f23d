package topics

import (
	"encoding/json"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// stubRoutes registers endpoints for features that this broker lacks: offloading, shadow topics and
// replicated subscriptions. They answer as Pulsar does when the feature is not in use.
func (s *topicService) stubRoutes(rt *rest.Router) {
	rt.HandlePersistentTopic("GET", "/offload",
		rest.TenantAdmin, func(_ *http.Request, name edge.TopicName) (any, error) {
			if !s.Broker.Exists(name) {
				return nil, edge.ErrTopicNotFound
			}

			none := messageID{Ledger: -1, Entry: -1, Partition: -1, BatchIndex: -1}

			return map[string]any{"status": "NOT_RUN", "lastError": "", "firstUnoffloadedMessage": none}, nil
		})
	rt.HandlePersistentTopic("GET", "/shadowSource",
		rest.TenantAdmin, func(_ *http.Request, name edge.TopicName) (any, error) {
			return rest.Empty{}, s.CheckTopicExists(name)
		})
	const replicated = "/replicatedSubscriptionStatus"
	rt.HandleSubscription("GET", replicated, rest.Subscribe, s.replicationStatus)
	rt.HandleSubscription("POST", replicated, rest.ManageSubscription, s.setReplicationStatus)
}

// replicationStatus reports for each partition that the subscription is not replicated.
func (s *topicService) replicationStatus(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if !name.IsPersistent() {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"Cannot get replicated subscriptions on non-persistent topics")
	}

	status := map[string]bool{}

	return status, s.ForEachPartition(r, name, subscription, func(t *topic.Topic) error {
		if !slices.Contains(t.Subscriptions().Names(), subscription) {
			return edge.ErrSubscriptionNotFound
		}

		status[t.Name().String()] = false

		return nil
	})
}

// setReplicationStatus accepts only false.
func (s *topicService) setReplicationStatus(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	data, err := rest.DecodeValue(r)
	if err != nil {
		return nil, err
	}

	var on bool
	if json.Unmarshal(data, &on) != nil {
		return nil, rest.Errorf(http.StatusBadRequest, "Body must be true or false")
	}

	if _, err := s.replicationStatus(r, name, subscription); err != nil || !on {
		return nil, err
	}

	return nil, rest.Errorf(http.StatusNotImplemented, "Subscriptions are not replicated by this broker")
}
