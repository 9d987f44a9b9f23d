package topics

import (
	"encoding/json"
	"errors"
	"maps"
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
)

// partitionRoutes registers the life cycle of partitioned topics. The number of partitions cannot
// decrease. Clients with an http:// service URL send checkAllowAutoCreation=true, for which a
// missing topic has 0 partitions if automatic creation is enabled.
func (s *topicService) partitionRoutes(rt *rest.Router) {
	rt.HandleTopic("GET", "/partitions", rest.Lookup, s.getPartitions)
	rt.HandleTopic("PUT", "/partitions", rest.TenantAdmin, s.createPartitions)
	rt.HandleTopic("POST", "/partitions", rest.TenantAdmin, s.updatePartitions)
	rt.HandleTopic("DELETE", "/partitions", rest.TenantAdmin, s.deletePartitions)
	rt.HandleTopic("POST", "/createMissedPartitions", rest.TenantAdmin, s.createMissedPartitions)
}

// partitionMetadata is Pulsar's PartitionedTopicMetadata. A non-partitioned topic has 0 partitions.
type partitionMetadata struct {
	Partitions int               `json:"partitions"`
	Deleted    bool              `json:"deleted"`
	Properties map[string]string `json:"properties,omitzero"`
}

func newPartitionMetadata(b *broker.Broker, name edge.TopicName, n int) (partitionMetadata, error) {
	m := partitionMetadata{Partitions: n}
	var err error
	if n > 0 {
		m.Properties, err = b.Catalog().PartitionProperties(name)
	}

	return m, err
}

func (s *topicService) listPartitioned(r *http.Request, domain string) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}

	return backend.VisibleNames(s.Broker.Catalog().PartitionedTopics(ns), domain), nil
}

func (s *topicService) getPartitions(r *http.Request, name edge.TopicName) (any, error) {
	n, err := s.Broker.PartitionMetadata(r.Context(), name, rest.BoolParam(r, "checkAllowAutoCreation"))
	if err != nil {
		return nil, err
	}

	return newPartitionMetadata(s.Broker, name, n)
}

// partitionCount is a request body with a number of partitions.
type partitionCount struct {
	n          rest.Int
	properties map[string]string
}

// UnmarshalJSON accepts a bare number or the object that Pulsar's clients send, whatever the media
// type.
func (c *partitionCount) UnmarshalJSON(data []byte) error {
	if len(data) == 0 || data[0] != '{' {
		return c.n.UnmarshalJSON(data)
	}

	var object struct {
		Partitions rest.Int          `json:"partitions"`
		Properties map[string]string `json:"properties"`
	}
	if err := json.Unmarshal(data, &object); err != nil {
		return err
	}

	c.n = object.Partitions
	c.properties = object.Properties

	return nil
}

func (s *topicService) createPartitions(r *http.Request, name edge.TopicName) (any, error) {
	var count partitionCount
	if _, err := rest.DecodeBody(r, &count); err != nil {
		return nil, err
	}

	switch {
	case name.LikePartition():
		return nil, rest.Errorf(http.StatusPreconditionFailed,
			"Partitioned Topic Name should not contain '-partition-'")
	case count.n <= 0:
		return nil, rest.Errorf(http.StatusNotAcceptable, "Number of partitions should be more than 0")
	}

	err := s.Broker.CreatePartitions(r.Context(), name, int(count.n))
	if errors.Is(err, edge.ErrBadRequest) {
		return nil, rest.Errorf(http.StatusNotAcceptable, "Number of partitions %d is too large", count.n)
	}

	if err == nil && len(count.properties) > 0 {
		err = s.Broker.Catalog().UpdatePartitionProperties(r.Context(), name, func(current map[string]string) {
			maps.Copy(current, count.properties)
		})
	}

	return nil, rest.Reword(err, edge.ErrExists, "This topic already exists")
}

func (s *topicService) updatePartitions(r *http.Request, name edge.TopicName) (any, error) {
	var count partitionCount
	if _, err := rest.DecodeBody(r, &count); err != nil {
		return nil, err
	}

	current, ok := s.Broker.Catalog().Partitions(name)
	switch {
	case !ok:
		return nil, rest.Errorf(http.StatusConflict, "Topic %s is not the partitioned topic.", name)
	case int64(count.n) < int64(current):
		return nil, rest.Errorf(http.StatusUnprocessableEntity,
			"Desired partitions %d can't be less than the current partitions %d.", count.n, current)
	}

	err := s.Broker.UpdatePartitions(r.Context(), name, int(count.n))
	if errors.Is(err, edge.ErrBadRequest) {
		return nil, rest.Errorf(http.StatusUnprocessableEntity,
			"Desired partitions %d exceed the limit or are fewer than the current partitions", count.n)
	}

	return nil, err
}

func (s *topicService) deletePartitions(r *http.Request, name edge.TopicName) (any, error) {
	if !s.IsPartitioned(name) {
		if s.Broker.Exists(name) {
			return nil, rest.Errorf(http.StatusConflict,
				"%s is a non-partitioned topic. Instead of calling delete-partitioned-topic please call delete.", name)
		}

		return nil, rest.Errorf(http.StatusNotFound, "Topic %s not found.", name)
	}

	err := s.Broker.DeletePartitions(r.Context(), name, rest.BoolParam(r, "force"))
	if !errors.Is(err, edge.ErrTopicInUse) {
		return nil, err
	}

	n := 0
	for _, partition := range s.Expand(name) {
		n += s.countClients(r.Context(), partition)
	}

	return nil, rest.Reword(err, edge.ErrTopicInUse, "Topic has %d connected producers/consumers", n)
}

// createMissedPartitions re-creates partitions that were deleted individually.
func (s *topicService) createMissedPartitions(r *http.Request, name edge.TopicName) (any, error) {
	n, ok := s.Broker.Catalog().Partitions(name)
	if !ok {
		return nil, rest.Errorf(http.StatusNotFound, "Topic %s not found", name)
	}

	return nil, s.Broker.UpdatePartitions(r.Context(), name, n)
}
