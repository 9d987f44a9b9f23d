package admin

import (
	"context"
	"net/http"
	"strings"

	"wayside/edge/admin/rest"
	"wayside/uplink/api"
)

// Uplink carries out what a person asks of it. What it does not do for a reason that the
// person can help it refuses with Refuse.
type Uplink interface {
	Routes() (api.Routes, error)
	Pause(ctx context.Context, route string) error
	Resume(ctx context.Context, route string) error
	SetRate(bytesPerSecond int64) error
	Reload(ctx context.Context) (api.ReloadResult, error)
	Forget(ctx context.Context, route string) (api.OrphanedRoute, error)
	Parking
}

// Refuse is an error whose sentence a person reads, answered with 409.
func Refuse(reason string) error { return rest.Errorf(http.StatusConflict, "%s", reason) }

func (s *Server) uplinkRoutes() {
	u := s.opts.Uplink
	if u == nil {
		return
	}
	s.router.Handle("GET "+api.Path+"/routes", rest.Superuser, func(*http.Request) (any, error) { return u.Routes() })
	s.uplinkPost("pause", func(ctx context.Context, r *api.Request) (any, error) { return nil, u.Pause(ctx, r.Route) }, "route")
	s.uplinkPost("resume", func(ctx context.Context, r *api.Request) (any, error) { return nil, u.Resume(ctx, r.Route) }, "route")
	s.uplinkPost("rate", func(_ context.Context, r *api.Request) (any, error) {
		if r.Rate == nil {
			return nil, rest.Errorf(http.StatusBadRequest, `Body needs "rate" in bytes per second, 0 for no limit`)
		}
		if *r.Rate < 0 {
			return nil, rest.Errorf(http.StatusPreconditionFailed, "A rate is not negative")
		}
		return nil, u.SetRate(*r.Rate)
	}, "rate")
	s.uplinkPost("reload", func(ctx context.Context, _ *api.Request) (any, error) {
		return u.Reload(ctx)
	})
	s.uplinkPost("routes/delete", func(ctx context.Context, r *api.Request) (any, error) { return u.Forget(ctx, r.Route) }, "route")
	s.uplinkPost("trust-clock", func(context.Context, *api.Request) (any, error) {
		if r := s.backend.Broker.Clock().Trust(); !r.Trusted {
			return nil, Refuse(r.Reason)
		}
		return nil, nil
	})
	s.parkedRoutes(u)
}

func (s *Server) uplinkPost(what string, do func(context.Context, *api.Request) (any, error), members ...string) {
	s.router.Handle("POST "+api.Path+"/"+what, rest.Superuser, func(r *http.Request) (any, error) {
		var request api.Request
		if err := rest.DecodeStrict(r, &request, members...); err != nil {
			return nil, err
		}
		return do(r.Context(), &request)
	})
}

// Unprocessable is an error that is answered with 422 and one line for each problem.
func Unprocessable(problems []string) error {
	return rest.Errorf(http.StatusUnprocessableEntity, "%s", strings.Join(problems, "\n"))
}
