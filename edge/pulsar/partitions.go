package pulsar

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/wire/pulsarpb"
)

func (s *session) handlePartitions(c *pulsarpb.BaseCommand) error {
	m := c.GetPartitionMetadata()
	name, err := edge.ParseTopicName(m.GetTopic())
	switch n, known, bad := s.partitionsKnown(name, err); {
	case bad != nil:
		s.answerPartitions(m, 0, bad)
	case known:
		s.answerPartitions(m, n, nil)
	case s.srv.broker.AutoPartitions(name) == 0:
		s.findPartitions(s.ctx, m, name)
	default:
		return s.request(func(ctx context.Context) { s.findPartitions(ctx, m, name) })
	}
	return nil
}

// findPartitions answers for a missing topic. It waits where one is to become partitioned.
func (s *session) findPartitions(ctx context.Context, m *pulsarpb.CommandPartitionedTopicMetadata, name edge.TopicName) {
	n, err := s.srv.broker.Metadata(ctx, name, m.GetMetadataAutoCreationEnabled())
	s.answerPartitions(m, n, err)
}

func (s *session) partitionsKnown(name edge.TopicName, err error) (int, bool, error) {
	if err == nil {
		err = s.srv.broker.Allow(s.login.role, "Get Partition Metadata", name, broker.Produce, broker.Consume)
	}
	if err != nil {
		return 0, false, err
	}
	return s.srv.broker.Known(name)
}

func (s *session) answerPartitions(m *pulsarpb.CommandPartitionedTopicMetadata, n int, err error) {
	if err != nil {
		code, text := explainLookup(err)
		s.logRefusal(operation{name: "partition lookup", topic: m.GetTopic(), probe: !m.GetMetadataAutoCreationEnabled()}, code, err)
		if errors.Is(err, edge.ErrTopicNotFound) || errors.Is(err, edge.ErrNamespaceNotFound) && !m.GetMetadataAutoCreationEnabled() {
			text = ""
		}
		s.out.reply(&pulsarpb.CommandPartitionedTopicMetadataResponse{
			RequestId: m.RequestId,
			Response:  pulsarpb.CommandPartitionedTopicMetadataResponse_Failed.Enum(),
			Error:     code.Enum(), Message: &text,
		})
		return
	}
	s.out.reply(&pulsarpb.CommandPartitionedTopicMetadataResponse{
		Partitions: proto.Uint32(uint32(n)),
		RequestId:  m.RequestId,
		Response:   pulsarpb.CommandPartitionedTopicMetadataResponse_Success.Enum(),
	})
}
