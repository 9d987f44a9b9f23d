package main

import (
	"context"
	"errors"

	"wayside/uplink"
	"wayside/uplink/api"
)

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
