package uplink

import (
	"context"
	"fmt"
	"strings"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
)

// pauseSet tells since when routes are paused, wall clock; "" stands for all of them.
type pauseSet map[string]time.Time

// pauseKey is where a pause is kept among the store's values, by route.
const pauseKey = "uplink/paused/"

func loadPauses(values edge.KV) (pauseSet, error) {
	p := pauseSet{}
	if values == nil {
		return p, nil
	}
	err := values.ScanValues(pauseKey, func(key string, value []byte) bool {
		route, found := strings.CutPrefix(key, pauseKey)
		if !found {
			return false
		}
		since, _ := time.Parse(time.RFC3339, string(value)) // paused in any case
		p[route] = since
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("read what is paused: %w", err)
	}
	return p, nil
}

// of is since when a route is paused, by name or with all; nil if it is not.
func (p pauseSet) of(route string) *time.Time {
	for _, name := range []string{"", route} {
		if since, ok := p[name]; ok {
			return &since
		}
	}
	return nil
}

// Pause stops sending on a route, "" for all: what is in flight is waited for, and the
// rest waits until Resume, over a restart too.
func (u *Uplink) Pause(ctx context.Context, route string) error {
	if err := u.checkRouteName(route); err != nil {
		return err
	}
	u.mu.Lock()
	_, paused := u.pauses[route]
	u.mu.Unlock()
	if paused {
		return nil
	}
	since := u.opts.Clock()
	if err := u.putValue(ctx, pauseKey+route, []byte(since.UTC().Format(time.RFC3339))); err != nil {
		return err
	}
	u.mu.Lock()
	u.pauses[route] = since
	u.mu.Unlock()
	u.opts.Logger.Info("uplink paused", "route", orAll(route))
	u.applyPauses()
	if route == "" {
		u.pool.Disconnect() // no PINGs either, once the last producer has gone
	}
	return nil
}

// Resume ends a pause: that of a route, or with "" all there are.
func (u *Uplink) Resume(ctx context.Context, route string) error {
	u.mu.Lock()
	_, all := u.pauses[""]
	var names []string
	for name := range u.pauses {
		if route == "" || name == route {
			names = append(names, name)
		}
	}
	u.mu.Unlock()
	if route != "" && all {
		return api.RequestErrorf("the whole uplink is paused: resume all of it, without a route")
	}
	if len(names) == 0 {
		if err := u.checkRouteName(route); err != nil {
			return err
		}
	}
	for _, name := range names {
		if err := u.putValue(ctx, pauseKey+name, nil); err != nil {
			return err
		}
		u.mu.Lock()
		delete(u.pauses, name)
		u.mu.Unlock()
		u.opts.Logger.Info("uplink resumed", "route", orAll(name))
	}
	u.applyPauses()
	return nil
}

func orAll(route string) string {
	if route == "" {
		return "all"
	}
	return route
}

// checkRouteName refuses a route that is not configured.
func (u *Uplink) checkRouteName(route string) error {
	t := u.routes.Load()
	if route == "" || t.Lookup(route) != nil {
		return nil
	}
	var names []string
	for _, r := range t.Routes {
		names = append(names, r.Name)
	}
	return api.RequestErrorf("no route %s is configured: there are %s", route, orNone(names))
}

func orNone(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

// putValue makes a value durable, or removes it.
func (u *Uplink) putValue(ctx context.Context, key string, value []byte) error {
	if u.opts.Store == nil {
		return nil
	}
	done := make(chan error, 1)
	u.opts.Store.PutValue(key, value, func(err error) { done <- err })
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("it cannot be kept: %w", err)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// applyPauses tells the forwarders.
func (u *Uplink) applyPauses() {
	u.mu.Lock()
	var changed []*forwarder
	for key, f := range u.streams {
		if now := u.pauses.of(key.route) != nil; f.paused.Swap(now) != now {
			changed = append(changed, f)
		}
	}
	u.mu.Unlock()
	for _, f := range changed {
		u.start(f, f.mailbox.signal())
	}
}

// blocked reports whether nothing more may be sent for now, because of a pause or the tariff,
// or because another topic is waiting for the producer's slot.
func (f *forwarder) blocked() bool {
	return f.paused.Load() || f.up.dataCap.Blocked() != nil || f.slot.state.Load() == slotYielding
}

// closeIfBlocked lets the producer go while held, once nothing is unanswered.
func (f *forwarder) closeIfBlocked() {
	if !f.blocked() {
		return
	}
	f.sender.breakerChanged = nil
	if f.sender.producer != nil && f.planner.Window.InFlight == 0 && !f.planner.Saving {
		f.sender.closeProducer()
		f.deadLetters.release()
		f.reporter.setState(api.Idle, "")
	}
}
