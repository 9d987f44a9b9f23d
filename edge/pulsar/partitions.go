package pulsar

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/wire/pulsarpb"
)

// handlePartitionedMetadata handles PARTITIONED_METADATA (protocol version 1;
// metadata_auto_creation_enabled since 21).
//
// The response has the number of partitions, or 0 for a non-partitioned topic, including one that
// would be created on first use. A topic that is auto-created as partitioned is created here. If
// auto-creation is disabled by the request or by policy, a missing topic yields TopicNotFound with
// an empty message. partitions is always set on success, and error and message on failure, because
// the Java client reads them unconditionally.
//
// Deviations: the transaction coordinator's topic has one partition even if transactions are
// disabled, so that clients get a clear error from TC_CLIENT_CONNECT_REQUEST.
func (s *session) handlePartitionedMetadata(c *pulsarpb.BaseCommand) error {
	m := c.GetPartitionMetadata()
	name, err := edge.ParseTopicName(m.GetTopic())
	switch n, known, bad := s.knownPartitions(name, err); {
	case bad != nil:
		s.replyPartitions(m, 0, bad)
	case known:
		s.replyPartitions(m, n, nil)
	case s.srv.broker.AutoPartitions(name) == 0:
		s.resolvePartitions(s.ctx, m, name)
	default:
		return s.goRequest(func(ctx context.Context) { s.resolvePartitions(ctx, m, name) })
	}
	return nil
}

// resolvePartitions responds for a topic that does not exist. It blocks if it creates a partitioned
// topic.
func (s *session) resolvePartitions(ctx context.Context, m *pulsarpb.CommandPartitionedTopicMetadata, name edge.TopicName) {
	n, err := s.srv.broker.Metadata(ctx, name, m.GetMetadataAutoCreationEnabled())
	s.replyPartitions(m, n, err)
}

func (s *session) knownPartitions(name edge.TopicName, err error) (int, bool, error) {
	if err == nil {
		err = s.srv.broker.Authorizer().Allow(s.auth.role, "Get Partition Metadata", name, catalog.Produce, catalog.Consume)
	}
	if err != nil {
		return 0, false, err
	}
	return s.srv.broker.Known(name)
}

func (s *session) replyPartitions(m *pulsarpb.CommandPartitionedTopicMetadata, n int, err error) {
	if err != nil {
		code, text := mapLookupError(err)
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
