package admin

import (
	"testing"

	"go.uber.org/goleak"

	"wayside/edge/admin/rest"
	"wayside/edge/broker"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Router returns the router of s.
func (s *Server) Router() *rest.Router { return s.router }

// SetBroker replaces the broker of a server that has no Authenticator and is idle.
func (s *Server) SetBroker(b *broker.Broker) { s.backend.Broker = b }
