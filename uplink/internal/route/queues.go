package route

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
)

// QueueCursor is the ID of the cursor that a queue is created with.
const QueueCursor = "queue"

// FiltersOn returns what an MQTT route selects from a topic. A list selects the same as one route for each filter.
func (r *Rule) FiltersOn(source edge.TopicName) (filters []plan.Filter) {
	for _, f := range r.MQTT.All() {
		if slices.Contains(r.Layout.Mapped(f), source) {
			filters = append(filters, plan.Filter{Match: f, Except: r.Except, High: r.High()})
		}
	}

	return filters
}

// Target returns the cloud topic of source on route r, or the zero value if it has no valid one.
func (t *Table) Target(r *Rule, source edge.TopicName) edge.TopicName {
	to, _, _ := t.Resolve(r, source)
	return to
}

// Wants returns what the MQTT routes select, for each source and target.
func (t *Table) Wants() (all []plan.Want) {
	positions := map[[2]edge.TopicName]int{} // in all, by source and target
	for _, r := range t.Routes {
		for _, source := range r.sources {
			target := t.Target(r, source)
			i, ok := positions[[2]edge.TopicName{source, target}]
			if !ok {
				i = len(all)
				positions[[2]edge.TopicName{source, target}] = i
				all = append(all, plan.Want{Source: source, Target: target})
			}

			all[i].Filters = append(all[i].Filters, r.FiltersOn(source)...)
		}
	}

	return all
}

// MappingsSum returns plan.Edit.Mappings.
func (t *Table) MappingsSum() uint32 {
	i := slices.IndexFunc(t.Routes, func(r *Rule) bool { return r.MQTT != "" })
	if i < 0 {
		return 0
	}

	layout := t.Routes[i].Layout
	text := []byte(layout.Default.String())
	for _, m := range layout.Mappings {
		text = fmt.Appendf(text, " %q %q", m.Filter, m.Topic.String())
	}

	return max(crc32.ChecksumIEEE(text), 1)
}

// SetCopiers gives the queues of the plans their routes. It must be called before t is shared.
func (t *Table) SetCopiers(plans []plan.Plan) {
	t.Copiers = plans
	t.QueueFilters = plan.QueueFilters(plans)
	t.queues = map[edge.TopicName]*Rule{}
	for i := range plans {
		for _, prio := range priority.All() {
			if r := t.queueRule(&plans[i], prio); r != nil {
				t.queues[plans[i].Queue(prio)] = r
			}
		}
	}
}

// SendsQueuesOf reports whether a route with From has the source and the target of a plan, and so sends its queues.
func (t *Table) SendsQueuesOf(p *plan.Plan) bool {
	return slices.ContainsFunc(t.Match(p.Source), func(r *Rule) bool {
		return t.Target(r, p.Source) == p.Last().Target
	})
}

// queueRule returns the rule that forwards a queue, or nil. A queue is sent while any MQTT route has its target, or
// a route with From has its source and target.
func (t *Table) queueRule(p *plan.Plan, prio priority.Priority) *Rule {
	otherTarget := func(r *Rule) bool { return t.Target(r, p.Source) != p.Last().Target }
	if from := slices.DeleteFunc(t.Match(p.Source), otherTarget); len(from) > 0 {
		r := from[0].ForBacklogOnly()
		r.Forward = ForwardStored // the subscription is on the source, so the uplink holds the queue instead
		r.Subscription = ""
		return r
	}

	routes := t.ReadersTo(p.Source, p.Last().Target)
	if len(routes) == 0 {
		routes = t.index.byTarget[p.Last().Target]
	}

	if len(routes) == 0 {
		return nil
	}

	sharing := slices.DeleteFunc(slices.Clone(routes), func(r *Rule) bool { return r.Priority != prio })
	if len(sharing) == 0 {
		return routes[0]
	}

	first := *sharing[0]
	var filters []string
	for _, r := range sharing {
		filters = append(filters, r.MQTT.All()...)
	}

	first.Filters = strings.Join(filters, ", ")

	return &first
}

// groupRoutes sets the Names of each route to the routes that share a queue with it. A route that reads several
// topics has several queues, and joins their groups.
func (t *Table) groupRoutes() {
	members := map[queueID][]*Rule{}
	for _, r := range t.Routes {
		for _, source := range r.sources {
			queue := t.queueOf(r, source)
			members[queue] = append(members[queue], r)
		}
	}

	isGrouped := map[*Rule]bool{}
	for _, first := range t.Routes {
		if isGrouped[first] {
			continue
		}

		isGrouped[first] = true
		group := []*Rule{first}
		for i := 0; i < len(group); i++ {
			for _, source := range group[i].sources {
				queue := t.queueOf(group[i], source)
				for _, r := range members[queue] {
					if !isGrouped[r] {
						isGrouped[r] = true
						group = append(group, r)
					}
				}

				delete(members, queue)
			}
		}

		names := make([]string, len(group))
		for i, r := range group {
			names[i] = r.Name
			r.Names = names
		}
	}
}

// queueID is equal for the MQTT routes that share a queue.
type queueID struct {
	source, target edge.TopicName
	high           bool
}

func (t *Table) queueOf(r *Rule, source edge.TopicName) queueID {
	return queueID{source: source, target: t.Target(r, source), high: r.High()}
}

// GroupFilters describes what the routes in r.Names select.
func (t *Table) GroupFilters(r *Rule) string {
	var all []string
	for _, name := range r.Names {
		member := t.Lookup(name)

		text := member.Filters
		if len(member.Except) > 0 {
			text += " (except " + strings.Join(member.Except, ", ") + ")"
		}

		all = append(all, text)
	}

	return strings.Join(all, ", ")
}

// Successor returns the route that sends the queue of the former route with the given default name. It returns name
// if that route still exists, or has no successor.
func (t *Table) Successor(name string) string {
	if t.Lookup(name) != nil {
		return name
	}

	for _, p := range t.Copiers {
		for _, pass := range p.Passes {
			for _, f := range pass.Filters {
				if r := t.queues[p.Queue(f.Priority())]; r != nil && f.Match == name {
					return r.Name
				}
			}
		}
	}

	return name
}

// ForBacklogOnly returns a copy of r with BacklogOnly set.
func (r *Rule) ForBacklogOnly() *Rule {
	c := *r
	c.BacklogOnly = true
	return &c
}

// Label returns the name under which users see a topic on a route: the filters of an MQTT route, or else the source.
func (r *Rule) Label(name edge.TopicName) string { return cmp.Or(r.Filters, name.Source().String()) }

// MQTTTopic returns the key of a message of a topic or queue if that key is an MQTT topic, and otherwise "".
func (r *Rule) MQTTTopic(name edge.TopicName, key string) string {
	if name.IsRouteQueue() || (r.Layout != nil && r.Layout.Stores(name)) {
		return key
	}

	return ""
}

// conflicts returns an error for each MQTT route that cannot be used together with another route.
func (t *Table) conflicts() (errs []error) {
	firstOfQueue := map[queueID]*Rule{}
	wholeRoutes := map[edge.TopicName]map[edge.TopicName]*Rule{} // the routes with From, by source and target

	for source := range t.index.bySource {
		wholeRoutes[source] = map[edge.TopicName]*Rule{}
		for _, r := range t.Match(source) {
			wholeRoutes[source][t.Target(r, source)] = r
		}
	}

	for _, r := range t.Routes {
		var err error
		for _, source := range r.sources {
			queue := t.queueOf(r, source)
			firstOfQueue[queue] = cmp.Or(firstOfQueue[queue], r)
			err = cmp.Or(err, t.conflict(r, source, wholeRoutes[source][queue.target], firstOfQueue[queue]))
		}

		if err != nil {
			errs = append(errs, err)
		}
	}

	return errs
}

// conflict checks the MQTT route r for one of its sources. whole is the route with From that has the same source and
// target, or nil. sharer is the first route of its queue.
func (t *Table) conflict(r *Rule, source edge.TopicName, whole, sharer *Rule) error {
	target, _, err := t.Resolve(r, source)
	switch {
	case err != nil:
		return err
	case whole != nil:
		return fmt.Errorf("route %s: route %s already forwards all of %s to %s; remove one, or change its target",
			r.Name, whole.Name, source, target)
	case !slices.Equal(sharer.queueSettings(), r.queueSettings()):
		return fmt.Errorf("route %s: it shares a queue with route %s, which has the same target and priority, "+
			"so their settings must agree; give it another target or priority, or write: %s",
			r.Name, sharer.Name, r.lineAgreeingWith(sharer))
	}

	// A name can move between the queues of a target, and must keep its key in the cloud.
	if other := t.index.byTarget[target][0]; other.KeyPrefix != r.KeyPrefix {
		return fmt.Errorf("route %s: all mqtt routes of one target must agree on key_prefix; "+
			"give it and route %s key_prefix: %q, or different targets",
			r.Name, other.Name, cmp.Or(other.KeyPrefix, r.KeyPrefix))
	}

	return nil
}

// queueSettings returns the settings that the routes of one queue must have in common, each as "key: value" in YAML.
// It leaves out those that have their default.
func (r *Rule) queueSettings() (settings []string) {
	add := func(key string, value any, isDefault bool) {
		if !isDefault {
			settings = append(settings, fmt.Sprintf("%s: %v", key, value))
		}
	}

	add("key_prefix", strconv.Quote(r.KeyPrefix), r.KeyPrefix == "")
	add("priority", r.Priority, r.Priority == priority.Normal)
	add("compression", r.Compression, r.Compression == CompressionNone)
	add("linger", r.Linger, r.Linger == 0)
	add("provenance", r.Provenance, r.Provenance == ProvenanceID)
	add("schema_file", strconv.Quote(r.SchemaFile), r.SchemaFile == "")
	add("dead_letter_topic", strconv.Quote(r.DeadLetterTopic), r.DeadLetterTopic == defaultDeadLetterTopic)
	add("apply_ttl", r.ApplyTTL, !r.ApplyTTL)
	add("rate_limit", r.RateLimit, r.RateLimit == 0)

	return settings
}

// lineAgreeingWith returns the MQTT route r as a line of the configuration file, with the queue settings of other.
func (r *Rule) lineAgreeingWith(other *Rule) string {
	var settings []string
	if r.Name != r.MQTT.First() {
		settings = append(settings, "name: "+strconv.Quote(r.Name))
	}

	settings = append(settings, "mqtt: "+r.MQTT.YAML())

	if len(r.Except) > 0 {
		var quoted []string
		for _, except := range r.Except {
			quoted = append(quoted, strconv.Quote(except))
		}

		settings = append(settings, "except: ["+strings.Join(quoted, ", ")+"]")
	}

	settings = append(settings, "to: "+strconv.Quote(r.To))
	settings = append(settings, other.queueSettings()...)

	return "- {" + strings.Join(settings, ", ") + "}"
}
