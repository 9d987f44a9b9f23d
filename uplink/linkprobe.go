package uplink

import (
	"context"
	"crypto/tls"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

// ProbeResult is what Probe has found out.
type ProbeResult struct {
	Subject     string    // of the cloud's certificate, "" without TLS
	Expires     time.Time // zero without TLS
	Credentials CredentialInfo
	Topic       string // that was asked for last, "" if it did not come to that
}

// probe connects to the cloud and asks for the partitions of each topic. It creates nothing.
func (l *link) probe(ctx context.Context, topics []string) (ProbeResult, error) {
	var seen ProbeResult
	ctx, cancel := context.WithTimeout(ctx, l.o.OperationTimeout)
	defer cancel()
	conn, err := l.knock(ctx) // the client keeps certificates to itself
	seen.Credentials = l.login.shown()
	if err != nil {
		return seen, err
	}
	if t, ok := conn.conn.(*tls.Conn); ok {
		if all := t.ConnectionState().PeerCertificates; len(all) > 0 {
			seen.Subject, seen.Expires = all[0].Subject.String(), all[0].NotAfter
		}
	}
	conn.close()
	l.doubted.Store(false)
	c, err := l.acquire()
	if err != nil {
		return seen, err
	}
	defer c.release()
	for _, seen.Topic = range topics {
		began := time.Now()
		if _, err = c.TopicPartitions(seen.Topic); err != nil {
			reason, _ := l.why(err, began)
			return seen, fmt.Errorf("asked for %s: %s", seen.Topic, reason)
		}
	}
	return seen, nil
}

// firstHost returns the service URL of the first host that completes the handshake.
func (l *link) firstHost(ctx context.Context) (string, error) {
	conn, err := l.knock(ctx)
	if err != nil {
		return "", err
	}
	conn.close()
	return l.hostURL(conn.host), nil
}

// topicMissing reports whether the cloud serves the namespace of topic but has no such topic.
func (l *link) topicMissing(ctx context.Context, topic string) (bool, error) {
	conn, err := l.knock(ctx)
	if err != nil {
		return false, err
	}
	defer conn.close()
	answer, err := conn.request(&pulsarpb.CommandPartitionedTopicMetadata{Topic: &topic, RequestId: conn.requestID(), MetadataAutoCreationEnabled: proto.Bool(false)},
		pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE)
	if err != nil || answer.GetPartitionMetadataResponse().GetError() != pulsarpb.ServerError_TopicNotFound {
		return false, err
	}
	answer, err = conn.request(&pulsarpb.CommandLookupTopic{Topic: &topic, RequestId: conn.requestID()}, pulsarpb.BaseCommand_LOOKUP_RESPONSE)
	return err == nil && answer.GetLookupTopicResponse().GetResponse() != pulsarpb.CommandLookupTopicResponse_Failed, err
}
