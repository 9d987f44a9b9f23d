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
type uplinkControl struct{ b *server }

// reloaded is what a reload did, or why it changed nothing.
type reloaded struct {
	done api.ReloadResult
	err  error
}

// up is the uplink, or why there is none.
func (k *uplinkControl) up() (*uplink.Uplink, error) {
	if k.b.uplink == nil {
		return nil, admin.Refuse("the uplink is off: set uplink.url and restart the broker")
	}
	return k.b.uplink, nil
}

// answered gives an error of the uplink the form in which a person reads it.
func answered(err error) error {
	var no uplink.RequestError
	if errors.As(err, &no) {
		return admin.Refuse(string(no))
	}
	if errors.Is(err, edge.ErrTopicNotFound) || errors.Is(err, edge.ErrSubscriptionNotFound) { // the path is there
		return admin.Refuse(err.Error())
	}
	return err
}

// Routes implements admin.Uplink.
func (k *uplinkControl) Routes() (r api.Routes, err error) {
	u, err := k.up()
	if err != nil {
		return r, err
	}
	st := u.Status()
	return api.Routes{RateLimit: st.RateLimit, DataCap: st.DataCap, Routes: st.Routes, OrphanedRoutes: st.OrphanedRoutes}, nil
}

// Forget implements admin.Uplink.
func (k *uplinkControl) Forget(ctx context.Context, route string) (r api.OrphanedRoute, err error) {
	u, err := k.up()
	if err != nil {
		return r, err
	}
	f, err := u.DeleteOrphanedRoute(ctx, route)
	return f, answered(err)
}

// Pause implements admin.Uplink.
func (k *uplinkControl) Pause(ctx context.Context, route string) error {
	u, err := k.up()
	if err != nil {
		return err
	}
	return answered(u.Pause(ctx, route))
}

// Resume implements admin.Uplink.
func (k *uplinkControl) Resume(ctx context.Context, route string) error {
	u, err := k.up()
	if err != nil {
		return err
	}
	return answered(u.Resume(ctx, route))
}

// SetRate implements admin.Uplink.
func (k *uplinkControl) SetRate(bytesPerSecond int64) error {
	u, err := k.up()
	if err != nil {
		return err
	}
	u.SetRateLimit(bytesPerSecond)
	k.b.log.Info("uplink rate limit set by hand", "bytes_per_second", bytesPerSecond)
	return nil
}

// Reload implements admin.Uplink: the goroutine that has the configuration does it, as on
// SIGHUP.
func (k *uplinkControl) Reload(ctx context.Context) (api.ReloadResult, error) {
	answer := make(chan reloaded, 1)
	select {
	case k.b.reloads <- answer:
	case <-k.b.leaving:
		return api.ReloadResult{}, admin.Refuse("the broker is stopping")
	case <-ctx.Done():
		return api.ReloadResult{}, ctx.Err()
	}
	r := <-answer
	if r.err != nil {
		return r.done, admin.Unprocessable(exit.Lines(r.err))
	}
	return r.done, nil
}

// Parked implements admin.Parking.
func (k *uplinkControl) Parked(ctx context.Context, q api.DeadLetterQuery) (page api.DeadLetterPage, err error) {
	u, err := k.up()
	if err != nil {
		return page, err
	}
	page, err = u.DeadLetters(ctx, q)
	return page, answered(err)
}

// ShowParked implements admin.Parking.
func (k *uplinkControl) ShowParked(ctx context.Context, topic, id string) (r api.DeadLetter, err error) {
	u, err := k.up()
	if err != nil {
		return r, err
	}
	r, err = u.DeadLetter(ctx, topic, id)
	return r, answered(err)
}

// RetryParked implements admin.Parking. What the cloud or this broker says against one
// message is an answer, all else an error.
func (k *uplinkControl) RetryParked(ctx context.Context, topic, id string) (r api.RetryResult, err error) {
	u, err := k.up()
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
	case <-k.b.leaving:
		return api.RetryResult{LinkDown: true, Reason: "the broker is stopping; retry after the next start"}, nil
	}
	var no uplink.RequestError
	if errors.As(err, &no) {
		r.Reason, err = string(no), nil
	}
	return r, err
}

// DropParked implements admin.Parking.
func (k *uplinkControl) DropParked(ctx context.Context, topic string, ids []string) error {
	u, err := k.up()
	if err != nil {
		return err
	}
	return answered(u.DropDeadLetters(ctx, topic, ids))
}
