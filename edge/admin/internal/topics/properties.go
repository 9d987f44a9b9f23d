package topics

import (
	"maps"
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// propertyRoutes registers the properties of topics and subscriptions. On a topic, PUT merges and
// DELETE removes one key. The properties of a partitioned topic are separate from those of its
// partitions. Those of a subscription are set on every partition.
func (s *topicService) propertyRoutes(rt *rest.Router) {
	rt.HandleTopic("GET", "/properties", rest.TenantAdmin, s.getProperties)
	rt.HandleTopic("PUT", "/properties", rest.TenantAdmin, s.putProperties)
	rt.HandleTopic("DELETE", "/properties", rest.TenantAdmin, s.deleteProperty)
	rt.HandleSubscription("GET", "/properties", rest.Subscribe, s.subscriptionProperties)
	rt.HandleSubscription("PUT", "/properties", rest.ManageSubscription, s.putSubscriptionProperties)
}

func (s *topicService) subscriptionProperties(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	all := map[string]string{}

	return all, s.ForEachPartition(r, name, subscription, func(t *topic.Topic) error {
		properties, err := t.Subscriptions().Properties(r.Context(), subscription)
		maps.Copy(all, properties)
		return err
	})
}

// putSubscriptionProperties replaces all properties.
func (s *topicService) putSubscriptionProperties(
	r *http.Request, name edge.TopicName, subscription string,
) (any, error) {
	properties, err := rest.DecodeProperties(r)
	if err != nil {
		return nil, err
	}

	return nil, s.ForEachPartition(r, name, subscription, func(t *topic.Topic) error {
		return t.Subscriptions().SetProperties(r.Context(), subscription, properties)
	})
}

func (s *topicService) getProperties(r *http.Request, name edge.TopicName) (any, error) {
	if s.IsPartitioned(name) {
		properties, err := s.Broker.Catalog().PartitionProperties(name)
		if properties == nil && err == nil {
			return rest.Empty{}, nil
		}

		return properties, err
	}

	return s.Query(r, name, func(t *topic.Topic) (any, error) { return rest.NonNilMap(t.Properties()), nil })
}

func (s *topicService) putProperties(r *http.Request, name edge.TopicName) (any, error) {
	properties, err := rest.DecodeProperties(r)
	if err != nil {
		return nil, err
	}

	return nil, s.changeProperties(r, name, func(current map[string]string) { maps.Copy(current, properties) })
}

func (s *topicService) deleteProperty(r *http.Request, name edge.TopicName) (any, error) {
	key := r.URL.Query().Get("key")
	return nil, s.changeProperties(r, name, func(current map[string]string) { delete(current, key) })
}

func (s *topicService) changeProperties(r *http.Request, name edge.TopicName, change func(map[string]string)) error {
	if s.IsPartitioned(name) {
		return s.Broker.Catalog().UpdatePartitionProperties(r.Context(), name, change)
	}

	return s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		return t.UpdateProperties(r.Context(), change)
	})
}
