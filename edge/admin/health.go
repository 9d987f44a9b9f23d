package admin

import (
	"net/http"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/health"
	"wayside/edge/admin/rest"
)

// Health code stopping (Broker, critical): The broker is shutting down.

// health returns the current health report.
func (s *Server) health() health.Report {
	source := s.backend.Broker.Health
	if s.opts.Health != nil {
		source = s.opts.Health.Problems
	}

	problems := source()
	if s.closing.Load() {
		problems.Add("stopping", edge.SeverityCritical, "broker is stopping")
	}

	return health.NewReport(problems)
}

// Endpoint POST /health/acknowledge (superuser): Clears past incidents and returns them.

// healthRoutes registers the probes. /healthz is liveness and always answers 200, because a
// restart fixes none of the problems. /readyz, and Pulsar's brokers/health and brokers/ready,
// answer 503 only while publishes are refused: a broker without its cloud still serves clients.
func (s *Server) healthRoutes(rt *rest.Router) {
	rt.Handle("GET /healthz", rest.Public, func(*http.Request) (any, error) { return rest.Text(`{"alive":true}`), nil })
	rt.Handle("GET /readyz", rest.Public, s.readiness)
	rt.Handle("GET /admin/v2/brokers/health", rest.Superuser, s.pulsarReadiness)
	rt.Handle("GET /admin/v2/brokers/ready", rest.Superuser, s.pulsarReadiness)
	if s.opts.Health != nil {
		rt.Handle("POST "+health.AcknowledgePath, rest.Superuser, func(r *http.Request) (any, error) {
			cleared, err := s.opts.Health.Acknowledge(r.Context())
			return rest.NonNil(cleared), err
		})
	}
}

func (s *Server) readiness(*http.Request) (any, error) {
	h := s.health()
	if s.opts.Authenticator != nil {
		// The route needs no credentials, and messages name topics, files and hosts.
		for i := range h.Problems {
			h.Problems[i].Message = h.Problems[i].Code + ": " + health.DetailsOmitted
		}

		h = health.NewReport(h.Problems)
	}

	if h.Ready {
		return h, nil
	}

	return rest.WithStatus(http.StatusServiceUnavailable, h), nil
}

func (s *Server) pulsarReadiness(*http.Request) (any, error) {
	if h := s.health(); !h.Ready {
		return rest.WithStatus(http.StatusServiceUnavailable,
			rest.ErrorBody{Reason: strings.Join(h.Reasons, "; ")}), nil
	}

	return rest.Text("ok"), nil
}
