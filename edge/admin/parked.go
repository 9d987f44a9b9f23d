package admin

import (
	"context"
	"net/http"
	"strconv"

	"wayside/edge/admin/rest"
	"wayside/uplink/api"
)

// Parking looks after what the uplink has parked.
type Parking interface {
	Parked(context.Context, api.DeadLetterQuery) (api.DeadLetterPage, error)
	ShowParked(ctx context.Context, topic, id string) (api.DeadLetter, error)
	RetryParked(ctx context.Context, topic, id string) (api.RetryResult, error)
	DropParked(ctx context.Context, topic string, ids []string) error
}

func (s *Server) parkedRoutes(p Parking) {
	s.router.Handle("GET "+api.Path+"/dlq", rest.Superuser, func(r *http.Request) (any, error) {
		v := r.URL.Query()
		q := api.DeadLetterQuery{Topic: v.Get("topic"), At: v.Get("at"), From: v.Get("from"), Reason: v.Get("reason")}
		var err error
		if q.Limit, err = strconv.Atoi(v.Get("n")); err != nil || q.Limit < 1 {
			return nil, rest.Errorf(http.StatusPreconditionFailed, "n has to be a number from 1 on")
		}
		return p.Parked(r.Context(), q)
	})
	s.router.Handle("GET "+api.Path+"/dlq/show", rest.Superuser, func(r *http.Request) (any, error) {
		return p.ShowParked(r.Context(), r.URL.Query().Get("topic"), r.URL.Query().Get("id"))
	})
	s.uplinkPost("dlq/retry", func(ctx context.Context, r *api.Request) (any, error) {
		if len(r.IDs) != 1 {
			return nil, rest.Errorf(http.StatusPreconditionFailed, "One id in \"ids\" is expected")
		}
		return p.RetryParked(ctx, r.Topic, r.IDs[0])
	}, "topic", "ids")
	s.uplinkPost("dlq/drop", func(ctx context.Context, r *api.Request) (any, error) {
		return nil, p.DropParked(ctx, r.Topic, r.IDs)
	}, "topic", "ids")
}
