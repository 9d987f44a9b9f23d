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

// maxFroms bounds the patterns that are kept of a route that changes its own; the oldest
// ones give way.
const maxFroms = 16

// former knows all routes that there were since they were last forgotten.
type former struct {
	u *Uplink // its mu guards the other fields

	froms  map[string][]string // by name
	found  []api.OrphanedRoute // at the last look
	at     time.Time           // of the last look, zero to look again
	asking bool
}

// formerLook is how old what is told of former routes may be: to look again opens topics.
const formerLook = 5 * time.Minute

func loadFormer(values edge.KV) (f former, err error) {
	f.froms = map[string][]string{}
	if values == nil {
		return f, nil
	}
	err = values.ScanValues(routeKey, func(key string, value []byte) bool {
		name, found := strings.CutPrefix(key, routeKey)
		if found {
			f.froms[name] = strings.Split(string(value), "\n")
		}
		return found
	})
	if err != nil {
		return f, fmt.Errorf("read which routes there were: %w", err)
	}
	return f, nil
}

// note keeps the routes that there are now.
func (o *former) note() {
	o.u.mu.Lock()
	defer o.u.mu.Unlock()
	o.at = time.Time{}
	for _, r := range o.u.table.Load().Routes {
		froms := o.froms[r.Name]
		if slices.Contains(froms, r.From) {
			continue
		}
		froms = append(slices.Clone(froms), r.From)
		froms = froms[max(0, len(froms)-maxFroms):]
		o.froms[r.Name] = froms
		if o.u.o.Store != nil {
			name := r.Name
			o.u.o.Store.PutValue(routeKey+name, []byte(strings.Join(froms, "\n")), func(err error) {
				if err != nil {
					o.u.o.Logger.Warn("a route cannot be noted: once it is gone nobody tells what it holds", "route", name, "error", err)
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
	names := u.former.formerLocked()
	if len(names) == 0 {
		return nil
	}
	if !u.former.asking && !u.ended && !u.ending() && u.broker != nil && (u.former.at.IsZero() || time.Since(u.former.at) > formerLook) {
		u.former.asking = true
		u.wg.Go(func() { u.former.survey(names) })
	}
	var all []api.OrphanedRoute
	for _, r := range u.former.found {
		if slices.Contains(names, r.Name) {
			all = append(all, r)
		}
	}
	return all
}

func (o *former) formerLocked() (names []string) {
	t := o.u.table.Load()
	for name := range o.froms {
		if t.Lookup(name) == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// survey looks what former routes hold. One that holds nothing is forgotten.
func (o *former) survey(names []string) {
	at := time.Now()
	var found []api.OrphanedRoute
	for _, name := range names {
		r, err := o.each(o.u.run, name, nil)
		switch {
		case err != nil:
			o.u.o.Logger.Debug("what a former route holds is not known", "route", name, "error", err)
		case r.Topics > 0:
			found = append(found, r)
		default:
			if err := o.unnote(o.u.run, name); err != nil {
				o.u.o.Logger.Warn("a former route cannot be forgotten", "route", name, "error", err)
			}
		}
	}
	o.u.mu.Lock()
	defer o.u.mu.Unlock()
	o.asking = false
	o.found, o.at = found, at
}

// each adds up what a route's cursors hold, and does something about each.
func (o *former) each(ctx context.Context, name string, do func(*topic.Topic, string) error) (api.OrphanedRoute, error) {
	r := api.OrphanedRoute{Name: name}
	var patterns []route.Pattern
	o.u.mu.Lock()
	froms := o.froms[name]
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
	err = u.attended(ctx, func(ctx context.Context) error {
		u.mu.Lock()
		_, known := u.former.froms[name]
		names := u.former.formerLocked()
		u.mu.Unlock()
		switch {
		case u.table.Load().Lookup(name) != nil:
			return api.RequestErrorf("route %s is configured: take it out of uplink.routes and reload before", name)
		case !known:
			return api.RequestErrorf("no former route %s is known: there are %s", name, orNone(names))
		}
		for u.former.leaving(name) && wait(ctx, leaveLook) { // it gives up by itself after a while
		}
		var err error
		r, err = u.former.each(ctx, name, func(t *topic.Topic, subscription string) error {
			err := t.DropReserved(ctx, subscription)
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
		u.o.Logger.Info("former uplink route forgotten", "route", name, "topics", r.Topics, "messages", r.Messages, "bytes", r.Bytes)
		return u.former.unnote(ctx, name)
	})
	return r, err
}

// leaveLook is how often it is looked whether a route has let go of its topics.
const leaveLook = 20 * time.Millisecond

// leaving reports whether a former route still holds some of its topics.
func (o *former) leaving(route string) bool {
	return slices.ContainsFunc(o.u.forwarders(), func(f *forwarder) bool { return f.route.Name == route })
}

// unnote forgets what is kept of a route beside its cursors, unless it has come back.
func (o *former) unnote(ctx context.Context, name string) error {
	if o.u.table.Load().Lookup(name) != nil {
		return nil
	}
	for _, key := range []string{routeKey, pauseKey} {
		if err := o.u.keep(ctx, key+name, nil); err != nil {
			return err
		}
	}
	o.u.mu.Lock()
	delete(o.froms, name)
	delete(o.u.pauses, name)
	for key, s := range o.u.assignments.spreads {
		if key.route == name {
			o.u.assignments.deleteSpread(key, s)
			delete(o.u.assignments.spreads, key)
		}
	}
	o.u.mu.Unlock()
	o.note() // one of its name may have come meanwhile
	return nil
}
