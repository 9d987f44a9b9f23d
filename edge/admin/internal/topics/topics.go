package topics

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// topicRoutes registers the life cycle of non-partitioned topics and single partitions.
//
// Connected clients prevent a deletion unless it is forced; idle subscriptions and their backlogs
// do not. A deletion also removes the schema. Non-persistent topics cannot be terminated or
// trimmed. Unlike in Pulsar, a trim includes the open ledger.
func (s *topicService) topicRoutes(rt *rest.Router) {
	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		ns := " /admin/v2/" + domain + "/{tenant}/{namespace}"
		rt.Handle("GET"+ns, rest.ListTopics, func(r *http.Request) (any, error) { return s.listTopics(r, domain) })
		rt.Handle("GET"+ns+"/partitioned", rest.ListTopics, func(r *http.Request) (any, error) {
			return s.listPartitioned(r, domain)
		})
	}

	rt.HandleTopic("PUT", "", rest.TenantAdmin, s.createTopic)
	rt.HandleTopic("DELETE", "", rest.TenantAdmin, s.deleteTopic)
	rt.HandleTopic("PUT", "/unload", rest.TenantAdmin, s.unloadTopic)
	rt.HandleTopic("POST", "/terminate", rest.TenantAdmin, s.terminateTopic)
	rt.HandleTopic("POST", "/terminate/partitions", rest.TenantAdmin, s.terminatePartitions)
	rt.HandleTopic("POST", "/trim", rest.TenantAdmin, s.trimTopic)
	rt.HandleTopic("DELETE", "/truncate", rest.TenantAdmin, s.truncateTopic)
	rt.HandleTopic("GET", "/lastMessageId", rest.Consume, s.lastMessageID)
}

// messageID is the JSON form of a message ID in Pulsar's admin API.
type messageID struct {
	Ledger     int64 `json:"ledgerId"`
	Entry      int64 `json:"entryId"`
	Partition  int   `json:"partitionIndex"`
	BatchIndex int   `json:"batchIndex"` // -1 if the entry is not a batch
	BatchSize  int   `json:"batchSize"`  // always 0

	// These are present only for a batch, and then 0.
	Outstanding  *int `json:"outstandingAcksInSameBatch,omitempty"`
	OriginalSize *int `json:"originalBatchSize,omitempty"`
}

func newMessageID(name edge.TopicName, p edge.Position) messageID {
	_, index := name.Partition()
	return messageID{Ledger: p.Ledger, Entry: p.Entry, Partition: index, BatchIndex: -1}
}

// lastMessageID returns the ID of the last message. The entry ID of an empty topic is -1.
func (s *topicService) lastMessageID(r *http.Request, name edge.TopicName) (any, error) {
	if !s.Broker.Exists(name) {
		return nil, edge.ErrTopicNotFound
	}

	if !name.IsPersistent() {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"GetLastMessageId on a non-persistent topic is not allowed")
	}

	return s.Query(r, name, func(t *topic.Topic) (any, error) {
		last := t.LastID()
		id := newMessageID(name, last.Last)
		if last.Batch {
			id.BatchIndex = int(last.Messages) - 1
			id.Outstanding = new(0)
			id.OriginalSize = new(0)
		}

		return id, nil
	})
}

func (s *topicService) listTopics(r *http.Request, domain string) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}

	names := s.Broker.Names(ns)
	if only := r.URL.Query().Get("bundle"); only != "" {
		names = slices.DeleteFunc(names, func(n edge.TopicName) bool {
			bundle, err := s.TopicBundle(n)
			return err != nil || bundle != only
		})
	}

	return backend.VisibleNames(names, domain), nil
}

func (s *topicService) createTopic(r *http.Request, name edge.TopicName) (any, error) {
	properties, err := rest.DecodeProperties(r)
	if err != nil {
		return nil, err
	}

	if err := s.checkPartitionName(name); err != nil {
		return nil, err
	}

	if err := s.Broker.CreateTopic(r.Context(), name); err != nil {
		if errors.Is(err, edge.ErrLimit) && !errors.As(err, new(*edge.HintError)) {
			// Pulsar 4.0.7 uses 412 only for partitioned topics
			return nil, rest.Errorf(http.StatusConflict, "Exceed maximum number of topics in namespace.")
		}

		return nil, rest.Reword(err, edge.ErrExists, "This topic already exists")
	}

	if len(properties) == 0 {
		return nil, nil
	}

	return nil, s.changeProperties(r, name, func(current map[string]string) { maps.Copy(current, properties) })
}

// checkPartitionName rejects a name with a partition suffix unless a partitioned topic has that
// partition.
func (s *topicService) checkPartitionName(name edge.TopicName) error {
	base, index := name.Partition()
	if index < 0 {
		return nil
	}

	n, ok := s.Broker.Catalog().Partitions(base)
	switch {
	case !ok:
		return rest.Errorf(http.StatusPreconditionFailed,
			`Can't create topic %s with "-partition-" followed by numeric value if there isn't a partitioned topic %s created.`,
			name.Local, base.Local)
	case index >= n:
		return rest.Errorf(http.StatusPreconditionFailed,
			`Can't create topic %s with "-partition-" followed by a number smaller than number of partition of partitioned topic %s`,
			name.Local, base.Local)
	}

	return nil
}

func (s *topicService) deleteTopic(r *http.Request, name edge.TopicName) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusConflict,
			"%s is a partitioned topic, instead of calling delete topic, please call delete-partitioned-topic.", name)
	}

	err := s.Broker.Delete(r.Context(), name, rest.BoolParam(r, "force"))
	if errors.Is(err, edge.ErrTopicNotFound) && !name.IsPersistent() {
		return nil, nil // a non-persistent topic disappears with its last client
	}

	if errors.Is(err, edge.ErrTopicInUse) {
		err = rest.Reword(err, edge.ErrTopicInUse, "Topic has %d connected producers/consumers",
			s.countClients(r.Context(), name))
	}

	return nil, err
}

// countClients returns the number of producers and consumers of a topic, or 0 on error.
func (s *topicService) countClients(ctx context.Context, name edge.TopicName) int {
	stats, err := s.Broker.TopicStats(ctx, name)
	if err != nil {
		return 0
	}

	n := len(stats.Publishers) + stats.Waiting
	for _, sub := range stats.Subscriptions {
		n += len(sub.Consumers)
	}

	return n
}

// unloadTopic closes a topic and disconnects its clients, which then reconnect. It skips deleted
// partitions.
func (s *topicService) unloadTopic(r *http.Request, name edge.TopicName) (any, error) {
	partitioned := s.IsPartitioned(name)
	for _, n := range s.Expand(name) {
		err := s.Broker.Unload(r.Context(), n)
		if err != nil && !(partitioned && errors.Is(err, edge.ErrTopicNotFound)) {
			return nil, rest.TopicError(err, n)
		}
	}

	return nil, nil
}

func (s *topicService) terminateTopic(r *http.Request, name edge.TopicName) (any, error) {
	if !name.IsPersistent() {
		return nil, rest.Errorf(http.StatusNotAcceptable, "Need to provide a persistent topic name")
	}

	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Termination of a partitioned topic is not allowed")
	}

	last, err := s.Broker.Terminate(r.Context(), name)

	return newMessageID(name, last), err
}

func (s *topicService) terminatePartitions(r *http.Request, name edge.TopicName) (any, error) {
	n, ok := s.Broker.Catalog().Partitions(name)
	if !ok {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"Termination of a non-partitioned topic is not allowed using partitioned-terminate, please use terminate commands")
	}

	lastIDs := make(map[int]messageID, n)
	for i, partition := range s.Expand(name) {
		last, err := s.Broker.Terminate(r.Context(), partition)
		if err != nil {
			return nil, rest.TopicError(err, partition)
		}

		lastIDs[i] = messageID{Ledger: last.Ledger, Entry: last.Entry, Partition: -1, BatchIndex: -1}
	}

	return lastIDs, nil
}

// trimTopic answers 200 without a body, as Pulsar 4.0.7 does.
func (s *topicService) trimTopic(r *http.Request, name edge.TopicName) (any, error) {
	if !name.IsPersistent() {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Trim on a non-persistent topic is not allowed")
	}

	return rest.Empty{}, s.ForEachPartition(r, name, "", func(t *topic.Topic) error {
		return t.Retention().TrimNow(r.Context(), false)
	})
}

// truncateTopic clears the backlog of every subscription except the uplink's, and then deletes all
// acknowledged entries regardless of retention.
func (s *topicService) truncateTopic(r *http.Request, name edge.TopicName) (any, error) {
	if !name.IsPersistent() {
		return nil, rest.Errorf(http.StatusNotAcceptable, "Need to provide a persistent topic name")
	}

	return nil, s.ForEachPartition(r, name, "", func(t *topic.Topic) error {
		if err := backend.ClearBacklog(r.Context(), t, ""); err != nil {
			return err
		}

		return t.Retention().TrimNow(r.Context(), true)
	})
}
