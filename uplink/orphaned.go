package uplink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
)

// routeKey is the key prefix in Options.Store for a route's topic patterns, one per line.
const routeKey = "uplink/route/"

// maxPatterns limits the past patterns that are stored for a route. The oldest are dropped.
const maxPatterns = 16

// orphans tracks every route that was configured and not yet deleted, to find orphaned
// subscriptions.
type orphans struct {
	u *Uplink // its mu guards the other fields

	patterns  map[string][]string // by route name
	found     []api.OrphanedRoute // result of the last scan
	scannedAt time.Time           // zero forces a new scan
	scanning  bool
}

// orphanScanInterval is how long a scan result is cached. A scan has to open topics.
const orphanScanInterval = 5 * time.Minute

func loadOrphans(values edge.KV) (o orphans, err error) {
	o.patterns = map[string][]string{}
	if values == nil {
		return o, nil
	}
	err = values.ScanValues(routeKey, func(key string, value []byte) bool {
		name, found := strings.CutPrefix(key, routeKey)
		if found {
			o.patterns[name] = strings.Split(string(value), "\n")
		}
		return found
	})
	if err != nil {
		return o, fmt.Errorf("read known routes: %w", err)
	}
	return o, nil
}

// recordRoutes persists the patterns of the configured routes.
func (o *orphans) recordRoutes() {
	o.u.mu.Lock()
	defer o.u.mu.Unlock()
	o.scannedAt = time.Time{}
	for _, r := range o.u.routes.Load().Routes {
		sources := o.patterns[r.Name]
		if slices.Contains(sources, r.From) {
			continue
		}
		sources = append(slices.Clone(sources), r.From)
		sources = sources[max(0, len(sources)-maxPatterns):]
		o.patterns[r.Name] = sources
		if o.u.opts.Store != nil {
			name := r.Name
			o.u.opts.Store.PutValue(routeKey+name, []byte(strings.Join(sources, "\n")), func(err error) {
				if err != nil {
					o.u.opts.Logger.Warn("failed to save a route; its backlog will not be reported if the route is removed", "route", name, "err", err)
				}
			})
		}
	}
}

// orphanedRoutes returns the removed routes that still have subscriptions, as of the last scan. It
// starts a background scan if that result is stale.
func (u *Uplink) orphanedRoutes() []api.OrphanedRoute {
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

// scan measures the backlog of orphaned routes, and forgets those without subscriptions.
func (o *orphans) scan(names []string) {
	at := time.Now()
	var found []api.OrphanedRoute
	for _, name := range names {
		r, err := o.forEachCursor(o.u.run, name, nil)
		switch {
		case err != nil:
			o.u.opts.Logger.Debug("failed to read the backlog of an orphaned route", "route", name, "err", err)
		case r.Topics > 0:
			found = append(found, r)
		default:
			if err := o.forget(o.u.run, name); err != nil {
				o.u.opts.Logger.Warn("failed to delete the state of an orphaned route", "route", name, "err", err)
			}
		}
	}
	o.u.mu.Lock()
	defer o.u.mu.Unlock()
	o.scanning = false
	o.found, o.scannedAt = found, at
}

// forEachCursor sums the backlog of a route's subscriptions, and calls do for each unless it is
// nil.
func (o *orphans) forEachCursor(ctx context.Context, name string, do func(*topic.Topic, string) error) (api.OrphanedRoute, error) {
	r := api.OrphanedRoute{Name: name}
	var patterns []pattern.Pattern
	o.u.mu.Lock()
	sources := o.patterns[name]
	o.u.mu.Unlock()
	for _, from := range sources {
		if p, err := pattern.Parse(from); err == nil {
			patterns = append(patterns, p)
		}
	}
	subscription := route.SubscriptionPrefix + name
	for _, topic := range o.u.broker.Names("") {
		if !topic.IsPersistent() || !slices.ContainsFunc(patterns, func(p pattern.Pattern) bool { _, ok := p.Match(topic); return ok }) {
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
			backlog := t.Subscriptions().BacklogMessages(ctx, name)
			if do != nil {
				if err := do(t, name); err != nil {
					return r, err
				}
			}
			some = true // all shards retain the same messages
			messages, bytes = max(messages, backlog), max(bytes, s.BacklogBytes)
		}
		if some {
			r.Topics++
			r.Messages += messages
			r.Bytes += bytes
		}
	}
	return r, nil
}

// check returns an api.RequestError unless name is an orphaned route.
func (o *orphans) check(name string) error {
	o.u.mu.Lock()
	_, known := o.patterns[name]
	names := o.namesLocked()
	o.u.mu.Unlock()
	switch {
	case o.u.routes.Load().Lookup(name) != nil:
		return api.RequestErrorf("route %s is configured; remove it from uplink.routes and reload first", name)
	case !known:
		return api.RequestErrorf("no orphaned route %s; orphaned routes: %s", name, orNone(names))
	}
	return nil
}

// OrphanedRoute counts the backlog that DeleteOrphanedRoute would discard. Unlike Status, which
// reports the last periodic count, it blocks while it loads the route's topics.
func (u *Uplink) OrphanedRoute(ctx context.Context, name string) (api.OrphanedRoute, error) {
	if err := u.orphans.check(name); err != nil {
		return api.OrphanedRoute{}, err
	}
	return u.orphans.forEachCursor(ctx, name, nil)
}

// DeleteOrphanedRoute deletes the subscriptions and saved state of a route that is no longer
// configured. It returns the backlog that was discarded.
func (u *Uplink) DeleteOrphanedRoute(ctx context.Context, name string) (r api.OrphanedRoute, err error) {
	err = u.runExclusive(ctx, func(ctx context.Context) error {
		if err := u.orphans.check(name); err != nil {
			return err
		}
		for u.orphans.stillRunning(name) && sleep(ctx, stopPollInterval) { // bounded by the forwarders' stop deadline
		}
		var err error
		r, err = u.orphans.forEachCursor(ctx, name, func(t *topic.Topic, subscription string) error {
			err := t.Subscriptions().DeleteSystem(ctx, subscription)
			switch {
			case errors.Is(err, edge.ErrSubscriptionNotFound):
				return nil
			case errors.Is(err, edge.ErrTopicInUse):
				return api.RequestErrorf("the route is still stopping on %s; try again", t.Name())
			}
			return err
		})
		if err != nil {
			return err
		}
		u.opts.Logger.Info("deleted orphaned uplink route", "route", name, "topics", r.Topics, "messages", r.Messages, "bytes", r.Bytes)
		return u.orphans.forget(ctx, name)
	})
	return r, err
}

// stopPollInterval is how often DeleteOrphanedRoute checks whether a route's forwarders have
// stopped.
const stopPollInterval = 20 * time.Millisecond

// stillRunning reports whether a route still has forwarders.
func (o *orphans) stillRunning(route string) bool {
	return slices.ContainsFunc(o.u.forwarders(), func(f *forwarder) bool { return f.route.Name == route })
}

// forget deletes a route's saved state other than its cursors, unless it is configured again.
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
	for key, a := range o.u.assignments.byKey {
		if key.route == name {
			o.u.assignments.remove(key, a)
			delete(o.u.assignments.byKey, key)
		}
	}
	o.u.mu.Unlock()
	o.recordRoutes() // the route may have been added again meanwhile
	return nil
}
