package admin

import (
	"context"
	"net/http"
	"strings"
)

// UplinkPath is above the paths by which a person controls the uplink: POST pause, resume,
// rate, reload, forget, parked/retry and parked/drop, GET routes, parked and parked/show.
const UplinkPath = "/admin/v2/wayside/uplink"

// UplinkRequest is what POST brings. Each path accepts only its own members.
type UplinkRequest struct {
	Route string `json:"route,omitempty"` // to pause, resume and forget; "" for all, but not there
	Rate  *int64 `json:"rate,omitempty"`  // bytes a second; 0 for no limit

	Topic string   `json:"topic,omitempty"` // parking topic, "" for the one that has the id
	IDs   []string `json:"ids,omitempty"`   // of parked messages
}

// UplinkRoute tells of one route.
type UplinkRoute struct {
	Name         string  `json:"name"`
	State        string  `json:"state"` // the gravest of its topics
	Reason       string  `json:"reason,omitempty"`
	Topics       int     `json:"topics"`
	Backlog      int64   `json:"backlog"` // messages
	BacklogBytes int64   `json:"backlogBytes"`
	Rate         float64 `json:"bytesPerSecond"`        // confirmed lately
	RateLimit    int64   `json:"rateLimit"`             // bytes a second, 0 for none
	PausedSince  string  `json:"pausedSince,omitempty"` // RFC 3339
}

// UplinkRoutes are all of them.
type UplinkRoutes struct {
	RateLimit int64         `json:"rateLimit"` // over all routes, bytes a second, 0 for none
	Routes    []UplinkRoute `json:"routes"`

	Former []UplinkFormer `json:"former,omitempty"` // no longer configured, with cursors still
	Tariff UplinkTariff   `json:"tariff"`
}

// UplinkTariff tells what went over the link and what may, in bytes on the wire, both ways.
type UplinkTariff struct {
	Wire   int64  `json:"wireBytes"`           // since the start of the program
	Budget int64  `json:"budget"`              // of a month, 0 for none
	Spent  int64  `json:"spent"`               // of it
	Ends   string `json:"monthEnds,omitempty"` // RFC 3339
	Later  int64  `json:"laterBytes"`          // estimate of what waits and is for the next month, as stored
	Hours  string `json:"hours,omitempty"`     // in which the link may be used
}

// UplinkFormer is a route that is not configured any more, with what its cursors hold.
type UplinkFormer struct {
	Name     string `json:"name"`
	Topics   int    `json:"topics"`
	Messages int64  `json:"messages"`
	Bytes    int64  `json:"bytes"`
}

// UplinkReload tells what a reload did.
type UplinkReload struct {
	From    string   `json:"from"`    // the configuration's name
	Waiting []string `json:"waiting"` // keys that changed and need a restart

	Problems []string `json:"-"` // with any nothing was done: 422, a line for each
}

// Uplink carries out what a person asks of it. What it does not do for a reason that the
// person can help it refuses with Refuse.
type Uplink interface {
	Routes() (UplinkRoutes, error)
	Pause(ctx context.Context, route string) error
	Resume(ctx context.Context, route string) error
	SetRate(bytesPerSecond int64) error
	Reload(ctx context.Context) (UplinkReload, error)
	Forget(ctx context.Context, route string) (UplinkFormer, error)
	Parking
}

// Refuse is an error whose sentence a person reads, answered with 409.
func Refuse(reason string) error { return &refusal{status: http.StatusConflict, reason: reason} }

func (s *Server) uplinkRoutes() {
	u := s.opts.Uplink
	if u == nil {
		return
	}
	s.handle("GET "+UplinkPath+"/routes", func(*http.Request) (any, error) { return u.Routes() })
	s.uplinkPost("pause", func(ctx context.Context, r *UplinkRequest) (any, error) { return nil, u.Pause(ctx, r.Route) }, "route")
	s.uplinkPost("resume", func(ctx context.Context, r *UplinkRequest) (any, error) { return nil, u.Resume(ctx, r.Route) }, "route")
	s.uplinkPost("rate", func(_ context.Context, r *UplinkRequest) (any, error) {
		if r.Rate == nil {
			return nil, refuse(http.StatusBadRequest, `Body needs "rate" in bytes per second, 0 for no limit`)
		}
		if *r.Rate < 0 {
			return nil, refuse(http.StatusPreconditionFailed, "A rate is not negative")
		}
		return nil, u.SetRate(*r.Rate)
	}, "rate")
	s.uplinkPost("reload", func(ctx context.Context, _ *UplinkRequest) (any, error) {
		done, err := u.Reload(ctx)
		if err == nil && len(done.Problems) > 0 {
			err = refuse(http.StatusUnprocessableEntity, "%s", strings.Join(done.Problems, "\n"))
		}
		return done, err
	})
	s.uplinkPost("forget", func(ctx context.Context, r *UplinkRequest) (any, error) { return u.Forget(ctx, r.Route) }, "route")
	s.uplinkPost("trust-clock", func(context.Context, *UplinkRequest) (any, error) {
		if r := s.broker.TrustClock(); !r.Trusted {
			return nil, Refuse(r.Reason)
		}
		return nil, nil
	})
	s.parkedRoutes(u)
}

func (s *Server) uplinkPost(what string, do func(context.Context, *UplinkRequest) (any, error), members ...string) {
	s.handle("POST "+UplinkPath+"/"+what, func(r *http.Request) (any, error) {
		var request UplinkRequest
		if err := strictBody(r, &request, members...); err != nil {
			return nil, err
		}
		return do(r.Context(), &request)
	})
}
