package daemon

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/activity"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
)

const (
	// routeHistoryKey is the store value that holds the routeHistory.
	routeHistoryKey = "cmd/routes"
	// maxFormerRoutes bounds the former routes that are remembered.
	maxFormerRoutes = 32
	// maxRouteGrace is the longest time that a new route has to select its first message.
	maxRouteGrace = 5 * time.Minute
	// formerRouteLifetime is the running time after which a former route without an unrouted topic is forgotten.
	formerRouteLifetime = 7 * 24 * time.Hour
)

// routeHistory finds the edits that have stopped forwarding. It compares what routes select, because counts of
// forwarded messages cannot distinguish a mistyped filter from a quiet alarm route.
type routeHistory struct {
	Edits   int          `json:"edits"`
	Current []knownRoute `json:"current"`
	Former  []knownRoute `json:"former,omitempty"` // removed or changed, and not known to be replaced
}

// knownRoute is the selection of a current or former route. Each MQTT filter in a list counts as a route.
type knownRoute struct {
	From   pattern.Glob `json:"from,omitempty"`
	MQTT   string       `json:"mqtt,omitempty"`
	Except []string     `json:"except,omitempty"`
	// Edit is the number of the edit that added a current route, or that removed a former one.
	Edit int `json:"edit"`
	// Unrouted is a topic of a former route that has received a message since the edit, and that no route selects.
	Unrouted *seenTopic `json:"unrouted,omitempty"`

	removedAt time.Duration // the uptime at the edit, or 0 if that was in an earlier run
}

// seenTopic is a topic or an MQTT topic that has received a message.
type seenTopic struct {
	Topic string `json:"topic"`
	MQTT  string `json:"mqtt,omitempty"`

	age time.Duration // of the last message
}

func (r knownRoute) equal(other knownRoute) bool {
	return r.From == other.From && r.MQTT == other.MQTT && slices.Equal(r.Except, other.Except)
}

func (r knownRoute) selects(t seenTopic) bool {
	if r.MQTT == "" {
		name, err := edge.ParseTopicName(t.Topic)
		base, _ := name.Partition()

		return err == nil && r.From.Contains(base)
	}

	matches := func(f string) bool { return filter.Match(f, t.MQTT) }

	return t.MQTT != "" && matches(r.MQTT) && !slices.ContainsFunc(r.Except, matches)
}

// setRoutes records the configured routes. now is the uptime.
func (h *routeHistory) setRoutes(routes []knownRoute, now time.Duration) {
	if slices.EqualFunc(h.Current, routes, knownRoute.equal) {
		return
	}

	h.Edits++
	for i := range routes {
		routes[i].Edit = h.Edits
		if j := slices.IndexFunc(h.Current, routes[i].equal); j >= 0 {
			routes[i].Edit = h.Current[j].Edit
		}
	}

	for _, r := range h.Current {
		r.Edit = h.Edits
		r.removedAt = now
		h.Former = append(h.Former, r)
	}

	h.Former = slices.DeleteFunc(h.Former, func(r knownRoute) bool { return slices.ContainsFunc(routes, r.equal) })
	h.Former = h.Former[max(len(h.Former)-maxFormerRoutes, 0):]
	h.Current = routes
}

// check forgets the former routes that have been replaced, and sets Unrouted for those that were removed at least
// grace ago. now is the uptime.
func (h *routeHistory) check(topics []seenTopic, now, grace time.Duration) {
	h.Former = slices.DeleteFunc(h.Former, func(r knownRoute) bool {
		hasExpired := r.Unrouted == nil && now-r.removedAt > formerRouteLifetime
		return hasExpired || h.isReplaced(r, topics)
	})

	for i := range h.Former {
		r := &h.Former[i]
		if r.Unrouted != nil || now-r.removedAt < grace {
			continue
		}

		for _, t := range topics {
			selects := func(route knownRoute) bool { return route.selects(t) }
			if t.age < now-r.removedAt && r.selects(t) && !slices.ContainsFunc(h.Current, selects) {
				r.Unrouted = &t
				break
			}
		}
	}
}

// isReplaced reports whether a newer route selects a topic of former, as after a filter was narrowed. It is also true
// if the same edit added a route and all newer routes select some topic, as after a change from readings to the
// output of a rule.
func (h *routeHistory) isReplaced(former knownRoute, topics []seenTopic) bool {
	hasSuccessor := false
	allSelect := true

	for _, r := range h.Current {
		if r.Edit < former.Edit {
			continue
		}

		bothSelect := func(t seenTopic) bool { return r.selects(t) && former.selects(t) }
		if slices.ContainsFunc(topics, bothSelect) {
			return true
		}

		hasSuccessor = hasSuccessor || r.Edit == former.Edit
		allSelect = allSelect && slices.ContainsFunc(topics, r.selects)
	}

	return hasSuccessor && allSelect
}

// routeWatch holds the server's routeHistory. It is safe for concurrent use.
type routeWatch struct {
	mu      sync.Mutex // held during a save
	history routeHistory
	saved   string // the stored value

	unrouted atomic.Pointer[string] // the name of the first Unrouted topic, or nil
}

// loadRouteHistory restores the routes of earlier runs, and compares them with the configured ones.
func (s *server) loadRouteHistory() error {
	w := &s.routeWatch

	var err error
	if w.saved, err = host.LoadValue(s.store, routeHistoryKey); err == nil && w.saved != "" {
		err = json.Unmarshal([]byte(w.saved), &w.history)
	}

	if err != nil {
		s.log.Warn("failed to read the routes of earlier runs; an edit that has stopped forwarding is not reported",
			"err", err)
	}

	s.checkRoutes()

	return nil
}

// checkRoutes updates the history of the routes, and waits for the commit if it has changed.
func (s *server) checkRoutes() {
	if s.uplink == nil {
		return
	}

	w := &s.routeWatch
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Since(s.started)
	w.history.setRoutes(s.configuredRoutes(), now)
	if len(w.history.Former) > 0 {
		w.history.check(s.seenTopics(), now, min(s.Uplink.Status.Every, maxRouteGrace))
	}

	var name *string
	if i := slices.IndexFunc(w.history.Former, hasUnrouted); i >= 0 {
		t := w.history.Former[i].Unrouted
		name = new(cmp.Or(t.MQTT, t.Topic))
	}

	value, _ := json.Marshal(&w.history) // strings and integers cannot fail
	if string(value) != w.saved && host.StoreValue(s.store, routeHistoryKey, string(value)) == nil {
		w.saved = string(value) // The store logs a failure, and the next check retries.
	}

	if old := w.unrouted.Swap(name); (old == nil) != (name == nil) {
		s.wakeHealthMonitor()
	}
}

func hasUnrouted(r knownRoute) bool { return r.Unrouted != nil }

func (s *server) configuredRoutes() (routes []knownRoute) {
	for _, r := range s.current.Load().Uplink.Routes {
		if r.MQTT == "" {
			from, _ := pattern.Parse(strings.ReplaceAll(r.From, "{edge}", s.edgeID)) // the uplink has accepted it
			routes = append(routes, knownRoute{From: from.Glob()})

			continue
		}

		for _, f := range r.MQTT.All() {
			routes = append(routes, knownRoute{MQTT: f, Except: r.Except})
		}
	}

	return routes
}

// seenTopics returns the tracked MQTT topics, and the other topics that have recently received a message.
func (s *server) seenTopics() (topics []seenTopic) {
	s.activity.EachName("", func(k *activity.Key) {
		topics = append(topics, seenTopic{Topic: k.Topic.String(), MQTT: k.Name, age: k.Age})
	})

	layout := s.Layout()
	now := s.broker.Clock().Now().Wall
	for _, t := range s.broker.Summaries() {
		if !layout.Stores(t.Name) && s.activity.Topic(t.Name).PerMinute != nil {
			age := time.Duration(now-t.LastAppend) * time.Millisecond
			topics = append(topics, seenTopic{Topic: t.Name.String(), age: age})
		}
	}

	return topics
}

// addProblem reports an edit that has stopped forwarding.
func (w *routeWatch) addProblem(problems *edge.Problems) {
	if name := w.unrouted.Load(); name != nil {
		problems.Add("uplink_unrouted", edge.SeverityWarning,
			"topics such as %q still receive messages, but no route has selected them since an edit; "+
				"correct uplink.routes, or accept the edit with wayside status acknowledge", *name)
	}
}

// acceptRouteEdits forgets the former routes that health reports, and returns their problem.
func (s *server) acceptRouteEdits() (cleared edge.Problems) {
	w := &s.routeWatch
	w.mu.Lock()
	w.addProblem(&cleared)
	w.history.Former = slices.DeleteFunc(w.history.Former, hasUnrouted)
	w.mu.Unlock()

	s.checkRoutes()

	return cleared
}
