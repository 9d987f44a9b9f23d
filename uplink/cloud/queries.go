package cloud

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// FirstHost returns the service URL of the first host that completes the handshake.
func (d *Dialer) FirstHost(ctx context.Context) (string, error) {
	conn, err := d.Handshake(ctx)
	if err != nil {
		return "", err
	}

	conn.Close()
	scheme, _, _ := strings.Cut(d.cfg.URL, "://")

	return scheme + "://" + d.hosts[conn.host], nil
}

// TryCredentials is like TryTopics, but it is also a refusal if either side refuses the other in the handshake.
func (d *Dialer) TryCredentials(ctx context.Context, topics []string) (refusal string, err error) {
	refusal, err = d.TryTopics(ctx, topics)
	if e := ErrorOf(err); e.Stage == StageConnect && e.Cause == Denied {
		return e.Message, nil
	}

	return refusal, err
}

// TryTopics completes a handshake, and looks up the partitions of each topic as a producer or a consumer would. It
// describes the first topic that the cloud refuses, or returns "". The error says why that is unknown.
func (d *Dialer) TryTopics(ctx context.Context, topics []string) (refusal string, err error) {
	brokers, err := d.OpenBrokerSet(ctx)
	if err != nil {
		return "", err
	}
	defer brokers.Close()

	for _, topic := range topics {
		_, err := brokers.partitionCount(topic)
		if err == nil {
			continue
		}

		reason := Describe(err, Accessing)
		if Classify(err) == ClassUnreachable {
			return "", fmt.Errorf("look up topic %s: %s", topic, reason)
		}

		return fmt.Sprintf("topic %s is refused: %s", topic, reason), nil
	}

	return "", nil
}

// TryAnyTopic is like TryTopics, but returns a refusal only if no topic is accepted, and the credentials lack the
// permission for one. A topic that is missing says nothing about them.
func (d *Dialer) TryAnyTopic(ctx context.Context, topics []string) (refusal string, err error) {
	brokers, err := d.OpenBrokerSet(ctx)
	if err != nil {
		return "", err
	}
	defer brokers.Close()

	for _, topic := range topics {
		switch _, err := brokers.partitionCount(topic); {
		case err == nil:
			return "", nil
		case Classify(err) == ClassUnreachable:
			return "", fmt.Errorf("look up topic %s: %s", topic, Describe(err, Accessing))
		case ErrorOf(err).Code == pulsarpb.ServerError_AuthorizationError:
			refusal = fmt.Sprintf("topic %s is refused: %s", topic, Describe(err, Accessing))
		}
	}

	return refusal, nil
}

// ListTopics returns the full names of the topics and partitions in a namespace.
func (d *Dialer) ListTopics(ctx context.Context, namespace string) ([]string, error) {
	conn, err := d.Handshake(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	return listTopics(conn, namespace)
}

// ListTopics is like [Dialer.ListTopics].
func (s *BrokerSet) ListTopics(namespace string) ([]string, error) {
	return listTopics(s.service, namespace)
}

func listTopics(conn *Conn, namespace string) ([]string, error) {
	answer, err := conn.Request(&pulsarpb.CommandGetTopicsOfNamespace{
		Namespace: &namespace, RequestId: conn.RequestID(), Mode: pulsarpb.CommandGetTopicsOfNamespace_ALL.Enum(),
	}, pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE_RESPONSE)

	return answer.GetGetTopicsOfNamespaceResponse().GetTopics(), err
}

// MQTTName is what a broker knows about an MQTT name or filter.
type MQTTName struct {
	Topics       []edge.TopicName // those that store its messages
	HasNamespace bool             // the name is also that of a topic whose namespace exists
	Unstored     bool             // some of its QoS 0 messages are not stored
}

// LookupMQTT asks a Wayside about an MQTT name or filter; see [wire.MQTTNamespace]. Other brokers yield no topics.
func (d *Dialer) LookupMQTT(ctx context.Context, name string) (MQTTName, error) {
	conn, err := d.Handshake(ctx)
	if err != nil {
		return MQTTName{}, err
	}
	defer conn.Close()

	if !conn.isWayside {
		return MQTTName{}, nil
	}

	answer, err := conn.Request(&pulsarpb.CommandGetTopicsOfNamespace{
		Namespace: new(wire.MQTTNamespace + name),
		RequestId: conn.RequestID(),
	},
		pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE_RESPONSE)
	response := answer.GetGetTopicsOfNamespaceResponse()
	found := MQTTName{HasNamespace: response.GetFiltered(), Unstored: response.GetChanged()}
	for _, text := range response.GetTopics() {
		if topic, err := edge.ParseTopicName(text); err == nil {
			found.Topics = append(found.Topics, topic)
		}
	}

	return found, err
}

// TopicMissing reports whether the cloud serves the namespace of topic but has no such topic. It creates nothing.
// Any other refusal, such as an unknown namespace or a missing permission, yields false; so does a broker older than
// protocol version 21 (PIP-344).
func (d *Dialer) TopicMissing(ctx context.Context, topic string) (bool, error) {
	conn, err := d.Handshake(ctx)
	if err != nil {
		return false, err
	}
	defer conn.Close()

	answer, err := conn.Request(&pulsarpb.CommandPartitionedTopicMetadata{
		Topic: &topic, RequestId: conn.RequestID(), MetadataAutoCreationEnabled: proto.Bool(false),
	}, pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE)
	code := answer.GetPartitionMetadataResponse().GetError()
	if refusal := ErrorOf(err); refusal.Stage == StageRequest { // from a Pulsar proxy
		code = refusal.Code
	} else if err != nil {
		return false, err
	}

	if code != pulsarpb.ServerError_TopicNotFound {
		return false, nil
	}

	answer, err = conn.Request(&pulsarpb.CommandLookupTopic{Topic: &topic, RequestId: conn.RequestID()},
		pulsarpb.BaseCommand_LOOKUP_RESPONSE)

	return err == nil &&
		answer.GetLookupTopicResponse().GetResponse() != pulsarpb.CommandLookupTopicResponse_Failed, err
}
