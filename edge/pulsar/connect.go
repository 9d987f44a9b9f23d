package pulsar

import (
	"math"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// noRequest is the request ID of commands that do not respond to a request.
const noRequest = uint64(math.MaxUint64)

// handleConnect handles CONNECT (protocol version 0), the first command of a connection.
//
// The response is CONNECTED with the lower of both protocol versions, or ERROR with request ID
// 2^64-1, after which the connection is closed. A second CONNECT also closes it. Clients send
// proxy_to_broker_url after a lookup with proxy_through_service_url; it is ignored because this
// broker is both proxy and target.
//
// Deviations: the replication feature flag is not set. Commands sent during authentication are read
// after it completes, whereas Pulsar closes the connection. Proxy roles (original_principal) are
// not supported.
func (s *session) handleConnect(c *pulsarpb.BaseCommand) error {
	if s.stage.Load() != stageStart {
		return protocolError("duplicate CONNECT")
	}
	m := c.GetConnect()
	s.client = m.GetClientVersion()
	if len(s.client) > maxName {
		s.client = strings.Clone(s.client[:maxName])
	}
	s.protocol = min(max(m.GetProtocolVersion(), 0), latestProtocol)
	s.java = strings.HasPrefix(s.client, "Pulsar-Java")
	if s.srv.opts.Authenticator != nil {
		if err := s.authenticateConnect(m); err != nil {
			return err
		}
	}
	size := int64(connectionBytes + len(s.client) + len(m.GetAuthData()))
	if s.tls != nil {
		size += tlsBytes
	}
	var err error
	if s.memory, err = s.reader.reserve(size, "a connection"); err != nil {
		s.warn("client refused: not enough memory", err)
		_, text, _ := mapError(err)
		s.rejectConnect(pulsarpb.ServerError_ServiceNotReady, text)
		return errRefused
	}
	s.completeHandshake()
	return nil
}

// rejectConnect sends ERROR instead of CONNECTED.
func (s *session) rejectConnect(code pulsarpb.ServerError, text string) {
	s.out.reply(&pulsarpb.CommandError{RequestId: proto.Uint64(noRequest), Error: code.Enum(), Message: proto.String(text)})
}

// completeHandshake sends CONNECTED.
func (s *session) completeHandshake() {
	s.releaseAdmission()
	s.debug("client connected", operation{})
	s.reader.src.setFixedDeadline(time.Time{})
	s.reader.in.SetLimit(wire.MaxFrame(s.srv.opts.MaxMessageSize))
	s.out.reply(&pulsarpb.CommandConnected{
		ServerVersion:   proto.String(s.srv.opts.ServerVersion),
		ProtocolVersion: proto.Int32(s.protocol),
		MaxMessageSize:  proto.Int32(int32(s.srv.opts.MaxMessageSize)),
		FeatureFlags: &pulsarpb.FeatureFlags{
			SupportsTopicWatchers:                             proto.Bool(true),
			SupportsGetPartitionedMetadataWithoutAutoCreation: proto.Bool(true),
		},
	})
	s.stage.Store(stageServing) // enables keepalive PINGs
}
