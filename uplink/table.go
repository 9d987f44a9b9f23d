package uplink

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
)

// table is all routes of an uplink.
type table struct {
	edgeID    string
	routes    []*route
	downlinks []*downlink
}

// parseTable checks all routes and says everything that is wrong in one error. The table
// holds the valid ones even then. toSelf says that the cloud is this broker, so that routes can loop.
func parseTable(edgeID string, routes []Route, downlinks []Downlink, toSelf bool) (*table, error) {
	t := &table{edgeID: edgeID}
	var errs []error
	seen := map[string]bool{}
	for _, r := range routes {
		c, err := parseRoute(r)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if seen[c.Name] {
			errs = append(errs, fmt.Errorf("route %s: there are two of this name, give each its own", c.Name))
		}
		seen[c.Name] = true
		c.parkGlob = c.park.glob(edgeID, &c.from)
		t.routes = append(t.routes, c)
	}
	if toSelf {
		errs = append(errs, t.loops()...)
	}
	return t, errors.Join(append(errs, t.addDownlinks(downlinks, toSelf))...)
}

// loops finds targets that would be forwarded again.
func (t *table) loops() (errs []error) {
	for _, r := range t.routes {
		to := r.to.glob(t.edgeID, &r.from)
		for _, other := range t.routes {
			if globsMeet(to, other.from.glob) {
				errs = append(errs, fmt.Errorf("route %s: writes to this very broker, where route %s forwards %s: a loop", r.Name, other.Name, other.From))
			}
		}
	}
	return errs
}

// match returns the routes of a topic. Parking topics have none.
func (t *table) match(name edge.TopicName) []*route {
	if !name.IsPersistent() || t.isParking(name) {
		return nil
	}
	var found []*route
	for _, r := range t.routes {
		if _, ok := r.from.captures(name); ok {
			found = append(found, r)
		}
	}
	return found
}

// keeps reports whether a topic goes on as it does on a route of an earlier table. A
// limit alone makes no difference, nor whether messages expire.
func (t *table) keeps(r *route, name edge.TopicName) bool {
	for _, now := range t.match(name) {
		if now.Name == r.Name {
			settings := now.Route
			settings.RateLimit, settings.ApplyTTL = r.RateLimit, r.ApplyTTL
			return settings == r.Route
		}
	}
	return false
}

// isParking reports whether messages may be parked on a topic.
func (t *table) isParking(name edge.TopicName) bool {
	full := name.NamespaceName() + "/" + name.Local
	for _, r := range t.routes {
		if _, ok := matchGlob(r.parkGlob, full); ok {
			return true
		}
	}
	for _, d := range t.downlinks {
		if base, _ := name.Partition(); base == d.park {
			return true
		}
	}
	return false
}

// reserved are the subscriptions that are made together with a topic.
func (t *table) reserved(name edge.TopicName) []string {
	if t.isParking(name) {
		return []string{parkedSubscription}
	}
	var names []string
	for _, r := range t.match(name) {
		names = append(names, r.subscription())
	}
	return names
}

// places says where messages of a topic go and where they are parked.
func (t *table) places(r *route, source edge.TopicName) (to, park edge.TopicName, err error) {
	captured, _ := r.from.captures(source)
	if to, err = r.to.expand(t.edgeID, source, captured); err != nil {
		return to, park, fmt.Errorf("route %s: target of %s: %w", r.Name, source, err)
	}
	if park, err = r.park.expand(t.edgeID, source, captured); err != nil {
		return to, park, fmt.Errorf("route %s: parking topic of %s: %w", r.Name, source, err)
	}
	return to, park, nil
}

// difference is what another table has that one has not, by names of routes, sorted.
type difference struct{ added, changed, removed []string }

// changes compares a table with the one that follows it.
func (t *table) changes(next *table) difference {
	var d difference
	for _, r := range t.routes {
		switch now := next.named(r.Name); {
		case now == nil:
			d.removed = append(d.removed, r.Name)
		case now.Route != r.Route:
			d.changed = append(d.changed, r.Name)
		}
	}
	for _, r := range next.routes {
		if t.named(r.Name) == nil {
			d.added = append(d.added, r.Name)
		}
	}
	for _, names := range [][]string{d.added, d.changed, d.removed} {
		slices.Sort(names)
	}
	return d
}

// named finds a route, nil for none.
func (t *table) named(name string) *route {
	for _, r := range t.routes {
		if r.Name == name {
			return r
		}
	}
	return nil
}

// sampleTarget returns the target of the topic that matches r with star in place of each wildcard.
func (t *table) sampleTarget(r *route, star string) (edge.TopicName, error) {
	name, err := edge.ParseTopicName(strings.ReplaceAll(r.from.glob, "*", star))
	if err == nil {
		name, _, err = t.places(r, name)
	}
	return name, err
}
