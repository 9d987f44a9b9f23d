package uplink

import (
	"errors"
	"fmt"

	"wayside/uplink/api"
)

// Reload takes over other routes and another rate limit while running. All errors are
// told at once, and then nothing changes. A route that is the same is not touched, a
// limit takes effect at once. A route that is not is stopped in order on each of its
// topics: what is in flight is waited for, and its cursor keeps what may have left as it
// was planned; then it begins again with the new settings. One that is no more keeps its
// cursors until Forget.
func (u *Uplink) Reload(routes []Route, rateLimit int64) error {
	t, err := u.opts.routeTable(routes)
	if rateLimit < 0 {
		err = errors.Join(err, fmt.Errorf("rate limit: %d is below zero", rateLimit))
	}
	if err != nil {
		return fmt.Errorf("uplink: %w", err)
	}
	u.mu.Lock()
	before := u.routes.Swap(t)
	u.limitLocked(t)
	var ending []*forwarder
	for _, f := range u.streams {
		if !t.Unchanged(f.route, f.name) {
			ending = append(ending, f)
		}
	}
	u.mu.Unlock()
	for _, f := range ending {
		f.requestStop()
	}
	u.orphans.recordRoutes()
	u.SetRateLimit(rateLimit)
	u.requestRescan()
	if len(ending) == 0 { // who leaves a topic does not begin another try
		u.pool.Breaker.RetryNow()
	}
	u.retryRefused()
	if d := before.Diff(t); len(d.Added)+len(d.Changed)+len(d.Removed) > 0 {
		u.opts.Logger.Info("uplink routes reloaded", "added", d.Added, "changed", d.Changed, "removed", d.Removed, "topics_stopped", len(ending))
	}
	return nil
}

// retryRefused ends the pauses of topics that the cloud has refused: somebody may have seen to it.
// It reports whether there were any.
func (u *Uplink) retryRefused() (found bool) {
	for _, f := range u.forwarders() {
		f.reporter.mu.Lock()
		refused := f.reporter.snapshot.state == api.Refused
		f.reporter.mu.Unlock()
		if refused {
			f.retryNow.Store(true)
			f.wake()
			found = true
		}
	}
	return found
}
