package uplink

import (
	"context"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/cloud"
	"wayside/uplink/internal/flow"
)

// EditReceiver reads the edits of the fleet's file from a cloud topic. Unlike a downlink, it stores nothing in a local
// topic. So it works while the store is full, and no local client can pass it an edit. It may use the part of the data
// cap that is kept for routes of high priority.
//
// Its durable subscription makes the cloud keep an edit for a gateway that is offline. A restored or replaced gateway
// can lack an edit that the subscription has acknowledged, so each process also reads the topic's last message once.
type EditReceiver struct {
	shared *resources
	topic  string
	answer func(context.Context, api.Edit) error

	problem atomic.Pointer[string] // see Problem

	// Only the goroutine of Run uses these fields.
	backoff    flow.Backoff
	isCaughtUp bool   // the last message of the topic has been answered once
	damage     string // describes the last message if that is not an edit
}

// NewEditReceiver returns a receiver for the cloud topic from, which may contain {edge}.
//
// answer gets the newest of the edits that have arrived together. It can get an edit again, and an older one after a
// newer one. The edit is acknowledged if it returns nil, and otherwise passed again later.
func (u *Uplink) NewEditReceiver(from string, answer func(context.Context, api.Edit) error) (*EditReceiver, error) {
	topic, err := (&RecordOptions{To: from}).Topic(u.opts.EdgeID)
	if err != nil {
		return nil, err
	}

	r := &EditReceiver{shared: &u.resources, topic: topic.String(), answer: answer}
	r.backoff.Min = u.opts.BackoffMin
	r.problem.Store(new(""))

	return r, nil
}

// Problem says why edits do not arrive although the link works, or returns "". It is safe for concurrent use.
func (r *EditReceiver) Problem() string { return *r.problem.Load() }

func (r *EditReceiver) setProblem(problem string) {
	if *r.problem.Swap(&problem) != problem && r.shared.opts.OnStateChange != nil {
		r.shared.opts.OnStateChange()
	}
}

// Run receives edits until ctx ends. Call it once, after Uplink.Start, and let it return before Uplink.Close.
func (r *EditReceiver) Run(ctx context.Context) {
	for ctx.Err() == nil {
		delay, changed := r.attempt(ctx)

		select {
		case <-time.After(delay):
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// attempt subscribes if the link may be used, and receives until that fails. It returns the time until the next
// attempt, and possibly a channel that ends the wait early.
func (r *EditReceiver) attempt(ctx context.Context) (delay time.Duration, changed <-chan struct{}) {
	o := &r.shared.opts
	breaker := r.shared.pool.Breaker
	if changed := r.shared.dataCap.Changed(); r.shared.dataCap.Blocked() != nil {
		return o.BackoffMax, changed
	}

	since := time.Now()
	if allowed, delay, changed := breaker.Allow(since); !allowed {
		return max(delay, time.Millisecond), changed
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	r.shared.wg.Go(func() { r.cancelWhenBlocked(ctx, cancel) })

	c, err := r.shared.pool.Subscribe(ctx, cloud.ConsumerOptions{
		Partition: r.topic, Subscription: api.DownlinkSubscription(o.EdgeID), Durable: true,
	})
	if err != nil {
		return r.subscribeFailed(ctx, err, since), nil
	}
	defer c.Close()

	breaker.OnConnected()

	err = r.receive(ctx, c)
	if time.Since(since) > o.StableAfter {
		r.backoff.Reset()
	}

	o.Logger.Debug("the subscription to the edits of the fleet's file has ended", "err", err)

	return r.backoff.Next(o.OverloadBackoffMax), nil
}

// cancelWhenBlocked calls cancel when the data cap or the schedule blocks the link, or ctx ends.
func (r *EditReceiver) cancelWhenBlocked(ctx context.Context, cancel func()) {
	defer cancel()

	for ctx.Err() == nil {
		changed := r.shared.dataCap.Changed()
		if r.shared.dataCap.Blocked() != nil {
			return
		}

		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// subscribeFailed returns the time until the next attempt.
func (r *EditReceiver) subscribeFailed(ctx context.Context, err error, since time.Time) time.Duration {
	if ctx.Err() != nil {
		r.shared.pool.Breaker.OnInconclusive()
		return 0
	}

	state, reason, maxDelay := r.shared.pool.SubscribeFailed(err, since, time.Now())
	if maxDelay == 0 { // The circuit breaker decides when to retry.
		return time.Millisecond
	}

	if state == api.Refused {
		r.setProblem("the cloud refuses " + r.topic + ": " + reason)
	}

	return r.backoff.Next(maxDelay)
}

// receive answers the edits of an open subscription until that fails.
func (r *EditReceiver) receive(ctx context.Context, c *cloud.Consumer) error {
	bounds, err := c.Bounds()
	if err == nil && !bounds.HasBacklog() {
		err = r.catchUp(ctx, c, bounds.Last)
	}

	for err == nil {
		var arrived arrivals
		if err = arrived.read(c); err == nil {
			err = r.deliver(ctx, c, &arrived)
		}
	}

	return err
}

// catchUp answers the acknowledged entry at last, unless this process has already answered the topic's last entry.
func (r *EditReceiver) catchUp(ctx context.Context, c *cloud.Consumer, last edge.Position) error {
	if r.isCaughtUp || last.Entry < 0 {
		r.setProblem(r.damage)
		return nil
	}

	entry, err := r.shared.pool.FirstEntry(ctx, cloud.ConsumerOptions{
		Partition: r.topic, Subscription: api.DownlinkSubscription(r.shared.opts.EdgeID) + "-readback", From: last,
	}, api.MaxEditSize)
	if err != nil {
		return err
	}

	var arrived arrivals
	if entry != nil {
		arrived.add(entry)
	}

	return r.deliver(ctx, c, &arrived)
}

// deliver answers the newest edit, and acknowledges what has arrived. While answering fails, it keeps the consumer, by
// which the administrator tells a connected gateway from one that is offline. A further entry ends the backoff.
func (r *EditReceiver) deliver(ctx context.Context, c *cloud.Consumer, arrived *arrivals) error {
	backoff := flow.Backoff{Min: r.backoff.Min}

	for arrived.newest.Generation > 0 {
		err := r.answer(ctx, arrived.newest)
		if err == nil {
			break
		} else if ctx.Err() != nil {
			return ctx.Err()
		}

		r.setProblem(err.Error())

		// The bounds end the read, which also reports a failed connection.
		retry := time.AfterFunc(backoff.Next(r.shared.opts.RefusedBackoffMax), func() { _ = c.AskBounds() })
		err = arrived.read(c)
		retry.Stop()

		if err != nil {
			return err
		}
	}

	r.damage = ""
	if arrived.lastErr != nil {
		r.damage = "the last message in " + r.topic + " is ignored: " + arrived.lastErr.Error()
	}

	r.isCaughtUp = true
	r.setProblem(r.damage)

	if !arrived.isUnacknowledged {
		return nil
	}

	return c.Acknowledge(arrived.last)
}

// arrivals describes the entries that have arrived together.
type arrivals struct {
	newest  api.Edit      // its Generation is 0 if none of them is an edit
	last    edge.Position // that of the last entry
	lastErr error         // why the last entry is not an edit

	hasEntry         bool
	isUnacknowledged bool // the subscription has delivered one of them
}

func (a *arrivals) add(entry *cloud.Entry) {
	var e api.Edit
	e, a.lastErr = api.DecodeEdit(entry.Payload())
	a.last = entry.Position
	a.hasEntry = true

	if e.Generation > a.newest.Generation {
		a.newest = e
	}
}

// read reads until a has an entry, and the bounds show that the cloud has no later one.
func (a *arrivals) read(c *cloud.Consumer) error {
	for {
		next, err := c.Next()
		if err != nil {
			return err
		}

		if next.Bounds != nil {
			if a.hasEntry && !a.last.Less(next.Bounds.Last) {
				return nil
			}

			continue
		}

		entry, err := c.ReadEntry(next, api.MaxEditSize)
		if err == nil {
			err = c.AskBounds()
		}

		if err != nil {
			return err
		}

		a.add(&entry)
		a.isUnacknowledged = true
	}
}
