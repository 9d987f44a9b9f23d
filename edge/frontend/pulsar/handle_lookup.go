package pulsar

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/wire/pulsarpb"
)

// Placeholder URLs for connections whose local address cannot be written as a URL, and default
// ports for advertised addresses.
const (
	placeholderURL    = "pulsar://wayside:6650"
	placeholderURLTLS = "pulsar+ssl://wayside:6651"
	standardPort      = "6650"
	standardPortTLS   = "6651"
)

// initAdvertised sets the URLs for lookup responses from the options.
func (s *Server) initAdvertised() (err error) {
	s.proxied = s.opts.Advertised == "" && s.opts.AdvertisedTLS == ""
	s.url = placeholderURL
	s.urlTLS = placeholderURLTLS
	if s.opts.Advertised != "" {
		if s.url, err = serviceURL("pulsar", s.opts.Advertised, standardPort); err != nil {
			return err
		}
	}

	if s.opts.AdvertisedTLS != "" {
		s.urlTLS, err = serviceURL("pulsar+ssl", s.opts.AdvertisedTLS, standardPortTLS)
	}

	return err
}

// serviceURL normalizes a configured address to scheme://host:port.
func serviceURL(scheme, address, defaultPort string) (string, error) {
	rest := address
	given := ""
	if before, after, ok := strings.Cut(address, "://"); ok {
		given = before
		rest = strings.TrimSuffix(after, "/")
	}

	if given != "" && given != scheme {
		return "", fmt.Errorf("advertised address %q: scheme must be %s", address, scheme)
	}

	host, port, err := net.SplitHostPort(rest)
	if err != nil {
		host = strings.Trim(rest, "[]")
		port = defaultPort
	}

	out := scheme + "://" + net.JoinHostPort(host, port)
	if u, err := url.Parse(out); err != nil || u.Hostname() == "" || u.Path != "" {
		return "", fmt.Errorf("advertised address %q: must be host or host:port", address)
	}

	return out, nil
}

// handleLookup handles LOOKUP (protocol version 0).
//
// The response is an authoritative Connect for every topic whose namespace exists. The topic need
// not exist and is not created. If no address is advertised, the response has the connection's
// local address and proxy_through_service_url. Official clients then keep using the address that
// they dialed, which works behind NAT and port mappings. Clients that ignore the flag work only
// without address translation.
//
// Deviations: advertised_listener_name is ignored, whereas Pulsar rejects unknown names. Failures
// never use ServiceNotReady or TooManyRequests, on which clients close the connection.
func (s *session) handleLookup(c *pulsarpb.BaseCommand) error {
	m := c.GetLookupTopic()
	name, err := s.readableTopic("Lookup", m.GetTopic())
	if err == nil {
		err = s.srv.broker.Lookup(name)
	}

	if err != nil {
		code, text := mapLookupError(err)
		s.logRefusal(operation{name: "lookup", topic: m.GetTopic()}, code, err)
		s.out.reply(&pulsarpb.CommandLookupTopicResponse{
			RequestId: m.RequestId,
			Response:  pulsarpb.CommandLookupTopicResponse_Failed.Enum(),
			Error:     code.Enum(), Message: &text,
		})

		return nil
	}

	url, urlTLS := s.serviceURLs()
	response := &pulsarpb.CommandLookupTopicResponse{
		BrokerServiceUrl: &url,
		Response:         pulsarpb.CommandLookupTopicResponse_Connect.Enum(),
		RequestId:        m.RequestId,
		Authoritative:    proto.Bool(true), ProxyThroughServiceUrl: &s.srv.proxied,
	}
	if s.secure || s.srv.opts.AdvertisedTLS != "" {
		response.BrokerServiceUrlTls = &urlTLS
	}

	s.out.reply(response)

	return nil
}

// serviceURLs returns the broker's URLs for this client.
func (s *session) serviceURLs() (url, urlTLS string) {
	url = s.srv.url
	urlTLS = s.srv.urlTLS
	at, ok := s.conn.LocalAddr().(*net.TCPAddr)
	switch {
	case !s.srv.proxied || !ok || at.Zone != "":
	case s.secure:
		urlTLS = "pulsar+ssl://" + at.String()
	default:
		url = "pulsar://" + at.String()
	}

	return url, urlTLS
}

// readableTopic parses the name of a topic on which the client may produce or consume.
func (s *session) readableTopic(request, topic string) (edge.TopicName, error) {
	name, err := edge.ParseTopicName(topic)
	if err == nil {
		err = s.srv.broker.Authorizer().Allow(s.auth.role, request, name, catalog.Produce, catalog.Consume)
	}

	return name, err
}

// mapLookupError is like mapError, but avoids the codes on which clients close the connection.
func mapLookupError(err error) (pulsarpb.ServerError, string) {
	code, text := mapError(err)
	if code == pulsarpb.ServerError_ServiceNotReady || code == pulsarpb.ServerError_TooManyRequests {
		code = pulsarpb.ServerError_MetadataError
	}

	return code, text
}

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
	name, err := s.readableTopic("Get Partition Metadata", m.GetTopic())
	if err != nil {
		s.replyPartitions(m, 0, err)
		return nil
	}

	switch n, known, err := s.srv.broker.Describe(name); {
	case err != nil || known:
		s.replyPartitions(m, n, err)
	case s.srv.broker.AutoPartitions(name) == 0:
		s.resolvePartitions(s.ctx, m, name)
	default:
		return s.goRequest(func(ctx context.Context) { s.resolvePartitions(ctx, m, name) })
	}

	return nil
}

// resolvePartitions responds for a topic that does not exist. It blocks if it creates a partitioned
// topic.
func (s *session) resolvePartitions(
	ctx context.Context, m *pulsarpb.CommandPartitionedTopicMetadata, name edge.TopicName,
) {
	n, err := s.srv.broker.PartitionMetadata(ctx, name, m.GetMetadataAutoCreationEnabled())
	s.replyPartitions(m, n, err)
}

func (s *session) replyPartitions(m *pulsarpb.CommandPartitionedTopicMetadata, n int, err error) {
	if err != nil {
		code, text := mapLookupError(err)
		s.logRefusal(operation{
			name:  "partition lookup",
			topic: m.GetTopic(),
			probe: !m.GetMetadataAutoCreationEnabled(),
		}, code, err)
		if errors.Is(err, edge.ErrTopicNotFound) ||
			(errors.Is(err, edge.ErrNamespaceNotFound) && !m.GetMetadataAutoCreationEnabled()) {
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
