package kafka

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
)

const (
	// clusterID is the same for all brokers. Clients only report it.
	clusterID = "wayside"
	// maxMetadataPartitions limits the partitions in one Metadata response.
	maxMetadataPartitions = 10_000
	// The size of a topic without its name, and of a partition, in a response.
	metadataTopicBytes     = 80
	metadataPartitionBytes = 96
)

// topicInfo is what a Metadata response says about a topic.
type topicInfo struct {
	topic      string
	partitions int
	code       errorCode
}

// metadata handles Metadata (versions 0 to 11). This broker is the controller and the leader of all
// partitions. The leader epoch is unknown, so clients never validate it. Topic IDs are zero.
//
// A request for all topics gets those of Options.Namespace that have a valid Kafka name and on which
// the client has a permission. A missing topic is created if both the request and the broker allow it.
//
// Deviations: a created topic is usable at once. Topics beyond maxMetadataPartitions get
// POLICY_VIOLATION. Authorized operations are never reported.
func (s *Server) metadata(ctx context.Context, c *client, req *kmsg.MetadataRequest) (kmsg.Response, memory.Lease) {
	var topics []topicInfo
	if req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0) {
		select {
		case s.listing <- struct{}{}:
			defer func() { <-s.listing }()
		case <-ctx.Done():
			return nil, memory.Lease{}
		}

		topics = s.listTopics(c)
	} else {
		topics = s.describeTopics(ctx, c, req)
	}

	size := 0
	total := 0
	for i := range topics {
		t := &topics[i]
		total += t.partitions
		if total > maxMetadataPartitions && t.code == errNone {
			t.partitions = 0
			t.code = errPolicyViolation
		}

		size += metadataTopicBytes + len(t.topic) + t.partitions*metadataPartitionBytes
	}

	if total > maxMetadataPartitions {
		c.refuse("metadata", "",
			fmt.Errorf("%w: the topics have %d partitions, but a response holds %d; ask for fewer topics",
				edge.ErrLimit, total, maxMetadataPartitions))
	}

	lease, err := c.leaseResponse(ctx, size)
	if err != nil {
		return nil, lease
	}

	resp := kmsg.NewPtrMetadataResponse()
	host, port := c.advertised()
	resp.Brokers = []kmsg.MetadataResponseBroker{{NodeID: nodeID, Host: host, Port: port}}
	resp.ClusterID = new(clusterID)
	resp.ControllerID = nodeID
	resp.Topics = make([]kmsg.MetadataResponseTopic, len(topics))
	replicas := []int32{nodeID}

	for i, info := range topics {
		t := &resp.Topics[i]
		t.Default()
		t.Topic = &topics[i].topic
		t.ErrorCode = info.code
		t.Partitions = make([]kmsg.MetadataResponseTopicPartition, info.partitions)
		for p := range t.Partitions {
			t.Partitions[p] = kmsg.MetadataResponseTopicPartition{
				Partition:   int32(p),
				Leader:      nodeID,
				LeaderEpoch: -1,
				Replicas:    replicas,
				ISR:         replicas,
			}
		}
	}

	return resp, lease
}

// listTopics returns the topics that the client may see, sorted by name.
func (s *Server) listTopics(c *client) (topics []topicInfo) {
	b := s.broker
	namespace := s.opts.Namespace
	for _, name := range append(b.Names(namespace), b.Catalog().PartitionedTopics(namespace)...) {
		if name.IsPersistent() && validName(name.Local) && c.allowLookup(name) == nil {
			n, _ := b.Catalog().Partitions(name)
			topics = append(topics, topicInfo{topic: name.Local, partitions: max(n, 1)})
		}
	}

	slices.SortFunc(topics, func(a, b topicInfo) int { return strings.Compare(a.topic, b.topic) })

	return topics
}

// describeTopics returns each topic that req names, once.
func (s *Server) describeTopics(ctx context.Context, c *client, req *kmsg.MetadataRequest) (topics []topicInfo) {
	create := req.AllowAutoTopicCreation || req.Version < 4
	seen := map[string]bool{}
	for _, asked := range req.Topics {
		var t topicInfo
		if asked.Topic != nil {
			t.topic = *asked.Topic
		}

		if seen[t.topic] {
			continue
		}

		seen[t.topic] = true
		n, err := s.findTopic(ctx, c, t.topic, create)
		t.code = codeOf(err)
		switch {
		case err == nil:
			t.partitions = max(n, 1)
		case t.code == errUnknownTopicOrPartition && !create: // the client only asks whether it exists
		case c.refuse("metadata", t.topic, err) == errNotLeaderOrFollower:
			t.code = errLeaderNotAvailable
		}

		topics = append(topics, t)
	}

	return topics
}

// findTopic returns the number of partitions of a topic, or 0 if it has none. It blocks on the store if
// it creates the topic.
func (s *Server) findTopic(ctx context.Context, c *client, topic string, create bool) (partitions int, err error) {
	name, err := s.parseTopic(topic)
	if err == nil {
		err = c.allowLookup(name)
	}

	if err != nil {
		return 0, err
	}

	b := s.broker
	if partitions, err = b.PartitionMetadata(ctx, name, create); err == nil && partitions == 0 && !b.Exists(name) {
		_, err = b.Open(ctx, name, create && b.AutoCreates(name))
	}

	return partitions, err
}

func (c *client) allowLookup(name edge.TopicName) error {
	return c.srv.broker.Authorizer().Allow(c.role, "look up", name, catalog.Produce, catalog.Consume)
}
