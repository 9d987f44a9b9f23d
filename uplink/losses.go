package uplink

import (
	"slices"
	"strings"
	"sync"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/internal/route"
)

// DeletedLosses counts, by reason, the messages of deleted topics that never reached the cloud.
type DeletedLosses struct {
	Namespace string // "" for all namespaces beyond maxDeletedLosses
	Route     string
	Missing   [edge.NumDropReasons]int64
}

// maxDeletedLosses limits the pairs of namespace and route that are counted separately.
const maxDeletedLosses = 64

// deletedLosses keeps losses in status and metrics after their topic is gone.
type deletedLosses struct {
	mu  sync.Mutex
	all []DeletedLosses
}

func (d *deletedLosses) list() []DeletedLosses {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.all)
}

func (d *deletedLosses) add(namespace, route string, missing [edge.NumDropReasons]int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	matches := func(l DeletedLosses) bool { return l.Namespace == namespace && l.Route == route }
	if len(d.all) >= maxDeletedLosses && !slices.ContainsFunc(d.all, matches) {
		namespace = ""
	}
	i := slices.IndexFunc(d.all, matches)
	if i < 0 {
		i, d.all = len(d.all), append(d.all, DeletedLosses{Namespace: namespace, Route: route})
	}
	for why, n := range missing {
		d.all[i].Missing[why] += n
	}
}

// TopicDeleted implements edge.Options.OnDelete. u may be nil.
func (u *Uplink) TopicDeleted(name edge.TopicName, totals topic.Totals) {
	if u == nil {
		return
	}
	routes := map[string][edge.NumDropReasons]int64{}
	for _, sub := range totals.Subscriptions {
		route, ok := strings.CutPrefix(sub.Name, route.SubscriptionPrefix)
		if !ok || sub.Missing == [edge.NumDropReasons]int64{} {
			continue
		}
		route, _, _ = strings.Cut(route, "/")
		missing := routes[route]
		for why, n := range sub.Missing { // all cursors of a route pass the same messages
			missing[why] = max(missing[why], n)
		}
		routes[route] = missing
	}
	for route, missing := range routes {
		u.deleted.add(name.NamespaceName(), route, missing)
	}
}

// savedMissing returns the losses of a forwarder that is not attached to its topic.
func (re *reporter) savedMissing() (missing [edge.NumDropReasons]int64) {
	for _, sub := range re.f.up.broker.Totals(re.f.name).Subscriptions {
		if sub.Name == re.f.subscription() {
			return sub.Missing
		}
	}
	return missing
}
