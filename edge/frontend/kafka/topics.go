package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
)

// The topic configurations that have an equivalent in catalog.Policies.
const (
	configCleanupPolicy   = "cleanup.policy"
	configRetentionMs     = "retention.ms"
	configRetentionBytes  = "retention.bytes"
	configMaxMessageBytes = "max.message.bytes"
)

const millisPerMinute = 60_000

// Errors of CreateTopics that have their own code.
var (
	errBadPartitions = errors.New("invalid number of partitions")
	errBadConfig     = errors.New("invalid topic configuration")
)

// createTopics handles CreateTopics (versions 0 to 7), for administrators of the tenant. A topic with
// one partition is created as a non-partitioned topic.
//
// Deviations: the replication factor, the replicas of an assignment and the timeout are ignored, as are
// configurations other than those of parseConfigs.
func (s *Server) createTopics(ctx context.Context, c *client, req *kmsg.CreateTopicsRequest) kmsg.Response {
	resp := kmsg.NewPtrCreateTopicsResponse()
	for i := range req.Topics {
		t := kmsg.NewCreateTopicsResponseTopic()
		t.Topic = req.Topics[i].Topic
		if n, err := s.createTopic(ctx, c, &req.Topics[i], req.ValidateOnly); err != nil {
			t.ErrorCode = c.refuse("topic creation", t.Topic, err)
			t.ErrorMessage = new(c.explain(err))
		} else {
			t.NumPartitions = int32(n)
			t.ReplicationFactor = 1
		}

		resp.Topics = append(resp.Topics, t)
	}

	return resp
}

func (s *Server) createTopic(
	ctx context.Context, c *client, t *kmsg.CreateTopicsRequestTopic, validateOnly bool,
) (partitions int, err error) {
	b := s.broker
	name, err := c.administeredTopic(t.Topic)
	if err != nil {
		return 0, err
	}

	partitions = int(t.NumPartitions)
	switch {
	case partitions == -1 && len(t.ReplicaAssignment) > 0:
		partitions = len(t.ReplicaAssignment)
	case partitions == -1:
		partitions = max(b.AutoPartitions(name), 1)
	}

	if err := catalog.CheckPartitioned(name, partitions); err != nil {
		return 0, fmt.Errorf("%w: %w", errBadPartitions, err)
	}

	retention, messageSize, err := parseConfigs(t.Configs, s.opts.MaxMessageSize)
	if err != nil {
		return 0, err
	}

	switch _, exists, err := b.Describe(name); {
	case exists:
		return 0, fmt.Errorf("topic %s %w", t.Topic, edge.ErrExists)
	case err != nil || validateOnly:
		return partitions, err
	}

	if partitions == 1 {
		err = b.CreateTopic(ctx, name)
	} else {
		err = b.CreatePartitions(ctx, name, partitions)
	}

	if err != nil {
		return 0, err
	}

	c.log.Info("topic created by a Kafka client", "topic", name.String(), "partitions", partitions, "role", c.role)
	if retention == nil && messageSize == nil {
		return partitions, nil
	}

	if err := b.UpdatePolicies(ctx, name.String(), func(p *catalog.Policies) error {
		p.Retention = retention
		p.MessageSize = messageSize
		return nil
	}); err != nil {
		return 0, fmt.Errorf("the topic was created without its configuration; delete it and try again: %w", err)
	}

	return partitions, nil
}

// administeredTopic returns the name of a topic that the client may create and delete.
func (c *client) administeredTopic(topic string) (edge.TopicName, error) {
	name, err := c.srv.parseTopic(topic)
	if err == nil && !c.srv.broker.Authorizer().IsTenantAdmin(c.role, name.Tenant) {
		err = edge.WithHint(edge.ErrUnauthorized,
			"only a superuser or an administrator of tenant %s can create and delete its topics", name.Tenant)
	}

	return name, err
}

// parseConfigs returns the policies for a new topic's configurations, or nil for those that are not
// set. Retention is rounded up to minutes and MiB. If only one of its limits is given, there is no other.
func parseConfigs(
	configs []kmsg.CreateTopicsRequestTopicConfig, maxMessageSize int,
) (retention *catalog.Retention, messageSize *int64, err error) {
	for _, config := range configs {
		if config.Value == nil {
			continue
		}

		n, notNumber := strconv.ParseInt(strings.TrimSpace(*config.Value), 10, 64)
		switch config.Name {
		case configCleanupPolicy:
			if strings.TrimSpace(*config.Value) != "delete" {
				return nil, nil, fmt.Errorf("%w: %s must be delete; Kafka clients cannot read compacted topics",
					errBadConfig, config.Name)
			}
		case configMaxMessageBytes:
			if notNumber != nil || n < 1 || n > int64(maxMessageSize) {
				return nil, nil, fmt.Errorf("%w: %s must be between 1 and limits.message_size, which is %d",
					errBadConfig, config.Name, maxMessageSize)
			}

			messageSize = &n
		case configRetentionMs, configRetentionBytes:
			if notNumber != nil || n < -1 {
				return nil, nil, fmt.Errorf("%w: %s must be a number, or -1 for no limit", errBadConfig, config.Name)
			}

			retention = cmp.Or(retention, &catalog.Retention{Minutes: -1, MiB: -1})
			if config.Name == configRetentionMs {
				retention.Minutes = toUnits(n, millisPerMinute)
			} else {
				retention.MiB = toUnits(n, 1<<20)
			}
		}
	}

	if retention != nil && (retention.Minutes == 0 || retention.MiB == 0) {
		retention = &catalog.Retention{}
	}

	return retention, messageSize, nil
}

// toUnits divides a limit by unit, rounding up. A limit that is negative or too large to matter becomes
// -1, which means none. The bound keeps a number of minutes within a time.Duration.
func toUnits(limit, unit int64) int64 {
	if limit < 0 || limit/unit > 100_000_000 {
		return -1
	}

	return (limit + unit - 1) / unit
}

// fromUnits reverses toUnits.
func fromUnits(limit, unit int64) int64 {
	if limit < 0 || limit > math.MaxInt64/unit {
		return -1
	}

	return limit * unit
}

// deleteTopics handles DeleteTopics (versions 0 to 6), for administrators of the tenant. As in Kafka,
// connected clients do not prevent it.
//
// Deviations: a topic with messages that the uplink has not forwarded gets POLICY_VIOLATION. Topics
// cannot be named by ID, and the timeout is ignored.
func (s *Server) deleteTopics(ctx context.Context, c *client, req *kmsg.DeleteTopicsRequest) kmsg.Response {
	topics := req.TopicNames
	for _, t := range req.Topics { // version 6
		topics = append(topics, *cmp.Or(t.Topic, new("")))
	}

	resp := kmsg.NewPtrDeleteTopicsResponse()
	for _, topic := range topics {
		t := kmsg.DeleteTopicsResponseTopic{Topic: &topic}
		if err := s.deleteTopic(ctx, c, topic); err != nil {
			t.ErrorCode = c.refuse("topic deletion", topic, err)
			t.ErrorMessage = new(c.explain(err))
		}

		resp.Topics = append(resp.Topics, t)
	}

	return resp
}

func (s *Server) deleteTopic(ctx context.Context, c *client, topic string) error {
	b := s.broker
	name, err := c.administeredTopic(topic)
	if err != nil {
		return err
	}

	remove := b.Delete
	parts := []edge.TopicName{name}
	if n, ok := b.Catalog().Partitions(name); ok {
		remove = b.DeletePartitions
		parts = nil

		for i := range n {
			parts = append(parts, name.WithPartition(i))
		}
	}

	// Deleting by force would also discard the uplink's backlog. Unloading only disconnects the clients.
	const attempts = 3
	err = remove(ctx, name, false)
	for i := 1; i < attempts && errors.Is(err, edge.ErrTopicInUse); i++ {
		for _, part := range parts {
			_ = b.Unload(ctx, part) // after a failure, the topic is still in use
		}

		err = remove(ctx, name, false)
	}

	if err == nil {
		c.log.Info("topic deleted by a Kafka client", "topic", name.String(), "role", c.role)
	}

	return err
}

// describeConfigs handles DescribeConfigs (versions 0 to 4) for topics on which the client has a
// permission, and for the broker. All values are read-only.
//
// Deviations: there are few configurations, and no synonyms or documentation. The retention is that of
// messages which no subscription needs; it is 0 without a policy, although storage.keep_acked may keep them.
func (s *Server) describeConfigs(
	ctx context.Context, c *client, req *kmsg.DescribeConfigsRequest,
) (kmsg.Response, memory.Lease) {
	const resourceBytes = 768 // the size of one resource in the response
	lease, err := c.leaseResponse(ctx, len(req.Resources)*resourceBytes)
	if err != nil {
		return nil, lease
	}

	resp := kmsg.NewPtrDescribeConfigsResponse()
	for _, asked := range req.Resources {
		r := kmsg.DescribeConfigsResponseResource{ResourceType: asked.ResourceType, ResourceName: asked.ResourceName}
		var err error
		switch asked.ResourceType {
		case kmsg.ConfigResourceTypeTopic:
			r.Configs, err = s.topicConfigs(c, asked.ResourceName)
		case kmsg.ConfigResourceTypeBroker:
			r.Configs = s.brokerConfigs()
		default:
			err = fmt.Errorf("%w: only topics and the broker have configurations", edge.ErrBadRequest)
		}

		if err != nil {
			r.ErrorCode = c.refuse("configuration lookup", asked.ResourceName, err)
			r.ErrorMessage = new(c.explain(err))
		}

		r.Configs = slices.DeleteFunc(r.Configs, func(v configValue) bool {
			return len(asked.ConfigNames) > 0 && !slices.Contains(asked.ConfigNames, v.Name)
		})
		resp.Resources = append(resp.Resources, r)
	}

	return resp, lease
}

type configValue = kmsg.DescribeConfigsResponseResourceConfig

// newConfigValue returns a configuration. onTopic reports that the topic overrides the default.
func newConfigValue(name string, value any, onTopic bool) configValue {
	v := configValue{
		Name:      name,
		Value:     new(fmt.Sprint(value)),
		ReadOnly:  true,
		IsDefault: !onTopic,
		Source:    kmsg.ConfigSourceDefaultConfig,
	}
	if onTopic {
		v.Source = kmsg.ConfigSourceDynamicTopicConfig
	}

	return v
}

func (s *Server) topicConfigs(c *client, topic string) ([]configValue, error) {
	name, err := s.parseTopic(topic)
	if err == nil {
		err = c.allowLookup(name)
	}

	if err != nil {
		return nil, err
	}

	if _, exists, err := s.broker.Describe(name); !exists {
		return nil, cmp.Or(err, edge.ErrTopicNotFound)
	}

	own := s.broker.Catalog().Policies(name.String())
	effective := s.broker.Catalog().Effective(name)
	retention := cmp.Or(effective.Retention, &catalog.Retention{})
	messageSize := cmp.Or(*cmp.Or(effective.MessageSize, new(int64)), int64(s.opts.MaxMessageSize))

	return []configValue{
		newConfigValue(configCleanupPolicy, "delete", false),
		newConfigValue(configMaxMessageBytes, messageSize, own.MessageSize != nil),
		newConfigValue("message.timestamp.type", "CreateTime", false),
		newConfigValue("min.insync.replicas", 1, false),
		newConfigValue(configRetentionBytes, fromUnits(retention.MiB, 1<<20), own.Retention != nil),
		newConfigValue(configRetentionMs, fromUnits(retention.Minutes, millisPerMinute), own.Retention != nil),
	}, nil
}

func (s *Server) brokerConfigs() []configValue {
	anyTopic := edge.TopicName{Domain: edge.Persistent, Tenant: s.tenant, Namespace: s.namespace}

	return []configValue{
		newConfigValue("auto.create.topics.enable", s.broker.AutoCreates(anyTopic), false),
		newConfigValue("default.replication.factor", 1, false),
		newConfigValue("message.max.bytes", s.opts.MaxMessageSize, false),
		newConfigValue("num.partitions", max(s.broker.AutoPartitions(anyTopic), 1), false),
	}
}
