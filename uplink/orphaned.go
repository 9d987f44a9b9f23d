package uplink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
)

// routeKey is where the topics or patterns of a route are kept among the store's values,
// by its name, one a line.
const routeKey = "uplink/route/"

// maxPatterns bounds the patterns that are kept of a route that changes its own; the oldest
// ones give way.
const maxPatterns = 16

// orphans knows all routes that there were since they were last forgotten.
type orphans struct {
	u *Uplink // its mu guards the other fields

	patterns  map[string][]string // by name
	found     []api.OrphanedRoute // at the last look
	scannedAt time.Time           // of the last look, zero to look again
	scanning  bool
}

// orphanScanInterval is how old what is told of former routes may be: to look again opens topics.
const orphanScanInterval = 5 * time.Minute

func loadOrphans(values edge.KV) (f orphans, err error) {
	f.patterns = map[string][]string{}
	if values == nil {
		return f, nil
	}
	err = values.ScanValues(routeKey, func(key string, value []byte) bool {
		name, found := strings.CutPrefix(key, routeKey)
		if found {
			f.patterns[name] = strings.Split(string(value), "\n")
		}
		return found
	})
	if err != nil {
		return f, fmt.Errorf("read which routes there were: %w", err)
	}
	return f, nil
}

// recordRoutes keeps the routes that there are now.
func (o *orphans) recordRoutes() {
	o.u.mu.Lock()
	defer o.u.mu.Unlock()
	o.scannedAt = time.Time{}
	for _, r := range o.u.routes.Load().Routes {
		froms := o.patterns[r.Name]
		if slices.Contains(froms, r.From) {
			continue
		}
		froms = append(slices.Clone(froms), r.From)
		froms = froms[max(0, len(froms)-maxPatterns):]
		o.patterns[r.Name] = froms
		if o.u.opts.Store != nil {
			name := r.Name
			o.u.opts.Store.PutValue(routeKey+name, []byte(strings.Join(froms, "\n")), func(err error) {
				if err != nil {
					o.u.opts.Logger.Warn("a route cannot be noted: once it is gone nobody tells what it holds", "route", name, "error", err)
				}
			})
		}
	}
}

// OrphanedRoutes tells of routes that are no more, as they were at the last look, and has somebody
// look again when that is long ago.
func (u *Uplink) OrphanedRoutes() []api.OrphanedRoute {
	u.mu.Lock()
	defer u.mu.Unlock()
	names := u.orphans.namesLocked()
	if len(names) == 0 {
		return nil
	}
	if !u.orphans.scanning && !u.ended && !u.stopping() && u.broker != nil && (u.orphans.scannedAt.IsZero() || time.Since(u.orphans.scannedAt) > orphanScanInterval) {
		u.orphans.scanning = true
		u.wg.Go(func() { u.orphans.scan(names) })
	}
	var all []api.OrphanedRoute
	for _, r := range u.orphans.found {
		if slices.Contains(names, r.Name) {
			all = append(all, r)
		}
	}
	return all
}

func (o *orphans) namesLocked() (names []string) {
	t := o.u.routes.Load()
	for name := range o.patterns {
		if t.Lookup(name) == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// scan looks what former routes hold. One that holds nothing is forgotten.
func (o *orphans) scan(names []string) {
	at := time.Now()
	var found []api.OrphanedRoute
	for _, name := range names {
		r, err := o.forEachCursor(o.u.run, name, nil)
		switch {
		case err != nil:
			o.u.opts.Logger.Debug("what a former route holds is not known", "route", name, "error", err)
		case r.Topics > 0:
			found = append(found, r)
		default:
			if err := o.forget(o.u.run, name); err != nil {
				o.u.opts.Logger.Warn("a former route cannot be forgotten", "route", name, "error", err)
			}
		}
	}
	o.u.mu.Lock()
	defer o.u.mu.Unlock()
	o.scanning = false
	o.found, o.scannedAt = found, at
}

// forEachCursor adds up what a route's cursors hold, and does something about each.
func (o *orphans) forEachCursor(ctx context.Context, name string, do func(*topic.Topic, string) error) (api.OrphanedRoute, error) {
	r := api.OrphanedRoute{Name: name}
	var patterns []route.Pattern
	o.u.mu.Lock()
	froms := o.patterns[name]
	o.u.mu.Unlock()
	for _, from := range froms {
		if p, err := route.ParsePattern(from); err == nil {
			patterns = append(patterns, p)
		}
	}
	subscription := route.SubscriptionPrefix + name
	for _, topic := range o.u.broker.Names("") {
		if !topic.IsPersistent() || !slices.ContainsFunc(patterns, func(p route.Pattern) bool { _, ok := p.Match(topic); return ok }) {
			continue
		}
		t, err := o.u.broker.Open(ctx, topic, false)
		if errors.Is(err, edge.ErrTopicNotFound) {
			continue
		}
		if err != nil {
			return r, err
		}
		messages, bytes, some := int64(0), int64(0), false
		for name, s := range t.Stats().Subscriptions {
			if name != subscription && !strings.HasPrefix(name, subscription+"/") {
				continue
			}
			if do != nil {
				if err := do(t, name); err != nil {
					return r, err
				}
			}
			some = true // strands hold the same messages
			messages, bytes = max(messages, s.Backlog), max(bytes, s.BacklogBytes)
		}
		if some {
			r.Topics++
			r.Messages += messages
			r.Bytes += bytes
		}
	}
	return r, nil
}

// DeleteOrphanedRoute removes the cursors of a route that is no longer configured, and what else is
// kept of it. It tells what they held.
func (u *Uplink) DeleteOrphanedRoute(ctx context.Context, name string) (r api.OrphanedRoute, err error) {
	err = u.runExclusive(ctx, func(ctx context.Context) error {
		u.mu.Lock()
		_, known := u.orphans.patterns[name]
		names := u.orphans.namesLocked()
		u.mu.Unlock()
		switch {
		case u.routes.Load().Lookup(name) != nil:
			return api.RequestErrorf("route %s is configured: take it out of uplink.routes and reload before", name)
		case !known:
			return api.RequestErrorf("no former route %s is known: there are %s", name, orNone(names))
		}
		for u.orphans.stillRunning(name) && sleep(ctx, stopPollInterval) { // it gives up by itself after a while
		}
		var err error
		r, err = u.orphans.forEachCursor(ctx, name, func(t *topic.Topic, subscription string) error {
			err := t.Subscriptions().DeleteSystem(ctx, subscription)
			switch {
			case errors.Is(err, edge.ErrSubscriptionNotFound):
				return nil
			case errors.Is(err, edge.ErrTopicInUse):
				return api.RequestErrorf("%s is still being left: try again", t.Name())
			}
			return err
		})
		if err != nil {
			return err
		}
		u.opts.Logger.Info("former uplink route forgotten", "route", name, "topics", r.Topics, "messages", r.Messages, "bytes", r.Bytes)
		return u.orphans.forget(ctx, name)
	})
	return r, err
}

// stopPollInterval is how often it is looked whether a route has let go of its topics.
const stopPollInterval = 20 * time.Millisecond

// stillRunning reports whether a former route still holds some of its topics.
func (o *orphans) stillRunning(route string) bool {
	return slices.ContainsFunc(o.u.forwarders(), func(f *forwarder) bool { return f.route.Name == route })
}

// forget forgets what is kept of a route beside its cursors, unless it has come back.
func (o *orphans) forget(ctx context.Context, name string) error {
	if o.u.routes.Load().Lookup(name) != nil {
		return nil
	}
	for _, key := range []string{routeKey, pauseKey} {
		if err := o.u.putValue(ctx, key+name, nil); err != nil {
			return err
		}
	}
	o.u.mu.Lock()
	delete(o.patterns, name)
	delete(o.u.pauses, name)
	for key, s := range o.u.assignments.byStream {
		if key.route == name {
			o.u.assignments.remove(key, s)
			delete(o.u.assignments.byStream, key)
		}
	}
	o.u.mu.Unlock()
	o.recordRoutes() // one of its name may have come meanwhile
	return nil
}
