package daemon

import (
	"context"
	"errors"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/admin"
	"wayside/uplink"
	"wayside/uplink/api"
)

// uplinkControl carries out what a person asks of the running uplink. It is admin.Uplink.
type uplinkControl struct{ server *server }

// reloadOutcome is what a reload did, or why it changed nothing.
type reloadOutcome struct {
	result api.ReloadResult
	err    error
}

// running is the uplink, or why there is none.
func (k *uplinkControl) running() (*uplink.Uplink, error) {
	if k.server.uplink == nil {
		return nil, admin.Refuse("the uplink is off: set uplink.url and restart the broker")
	}
	return k.server.uplink, nil
}

// httpError gives an error of the uplink the form in which a person reads it.
func httpError(err error) error {
	var rejected uplink.RequestError
	if errors.As(err, &rejected) {
		return admin.Refuse(string(rejected))
	}
	if errors.Is(err, edge.ErrTopicNotFound) || errors.Is(err, edge.ErrSubscriptionNotFound) { // the path is there
		return admin.Refuse(err.Error())
	}
	return err
}

// Routes implements admin.Uplink.
func (k *uplinkControl) Routes() (r api.Routes, err error) {
	u, err := k.running()
	if err != nil {
		return r, err
	}
	st := u.Status()
	return api.Routes{RateLimit: st.RateLimit, DataCap: st.DataCap, Routes: st.Routes, OrphanedRoutes: st.OrphanedRoutes}, nil
}

// Forget implements admin.Uplink.
func (k *uplinkControl) Forget(ctx context.Context, route string) (r api.OrphanedRoute, err error) {
	u, err := k.running()
	if err != nil {
		return r, err
	}
	f, err := u.DeleteOrphanedRoute(ctx, route)
	return f, httpError(err)
}

// Pause implements admin.Uplink.
func (k *uplinkControl) Pause(ctx context.Context, route string) error {
	u, err := k.running()
	if err != nil {
		return err
	}
	return httpError(u.Pause(ctx, route))
}

// Resume implements admin.Uplink.
func (k *uplinkControl) Resume(ctx context.Context, route string) error {
	u, err := k.running()
	if err != nil {
		return err
	}
	return httpError(u.Resume(ctx, route))
}

// SetRate implements admin.Uplink.
func (k *uplinkControl) SetRate(bytesPerSecond int64) error {
	u, err := k.running()
	if err != nil {
		return err
	}
	u.SetRateLimit(bytesPerSecond)
	k.server.log.Info("uplink rate limit set by hand", "bytes_per_second", bytesPerSecond)
	return nil
}

// Reload implements admin.Uplink: the goroutine that has the configuration does it, as on
// SIGHUP.
func (k *uplinkControl) Reload(ctx context.Context) (api.ReloadResult, error) {
	result := make(chan reloadOutcome, 1)
	select {
	case k.server.reloads <- result:
	case <-k.server.stopping:
		return api.ReloadResult{}, admin.Refuse("the broker is stopping")
	case <-ctx.Done():
		return api.ReloadResult{}, ctx.Err()
	}
	r := <-result
	if r.err != nil {
		return r.result, admin.Unprocessable(exit.Lines(r.err))
	}
	return r.result, nil
}

// Parked implements admin.Parking.
func (k *uplinkControl) Parked(ctx context.Context, q api.DeadLetterQuery) (page api.DeadLetterPage, err error) {
	u, err := k.running()
	if err != nil {
		return page, err
	}
	page, err = u.DeadLetters(ctx, q)
	return page, httpError(err)
}

// ShowParked implements admin.Parking.
func (k *uplinkControl) ShowParked(ctx context.Context, topic, id string) (r api.DeadLetter, err error) {
	u, err := k.running()
	if err != nil {
		return r, err
	}
	r, err = u.DeadLetter(ctx, topic, id)
	return r, httpError(err)
}

// RetryParked implements admin.Parking. What the cloud or this broker says against one
// message is an answer, all else an error.
func (k *uplinkControl) RetryParked(ctx context.Context, topic, id string) (r api.RetryResult, err error) {
	u, err := k.running()
	if err != nil {
		return r, err
	}
	// The official client cannot be interrupted, so a stop must not wait for this
	// request. The uplink's Close waits for the retry, as long as it waits for any send.
	var result api.RetryResult
	done := make(chan error, 1)
	go func() {
		var err error
		result.Target, result.LinkDown, err = u.RetryDeadLetter(ctx, topic, id)
		done <- err
	}()
	select {
	case err = <-done:
		r = result
	case <-k.server.stopping:
		return api.RetryResult{LinkDown: true, Reason: "the broker is stopping; retry after the next start"}, nil
	}
	var rejected uplink.RequestError
	if errors.As(err, &rejected) {
		r.Reason, err = string(rejected), nil
	}
	return r, err
}

// DropParked implements admin.Parking.
func (k *uplinkControl) DropParked(ctx context.Context, topic string, ids []string) error {
	u, err := k.running()
	if err != nil {
		return err
	}
	return httpError(u.DropDeadLetters(ctx, topic, ids))
}
