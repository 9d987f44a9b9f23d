package config

import (
	"fmt"
	"slices"
	"strings"

	"wayside/edge/component"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
	"wayside/edge/setting"
	"wayside/uplink"
)

// Layout returns the topics that store MQTT messages. Until [Loaded.KeepParts] is called, the topics of routes have the
// names that they get in a new data directory.
func (c *Config) Layout() *pattern.Layout {
	var l pattern.Layout
	if m := component.Find[component.MQTT](c.Components); m != nil {
		l = m.Layout()
	}
	var wanted []pattern.Part
	for _, r := range c.Uplink.Routes {
		if r.MQTT != "" && c.Uplink.URL != "" && slices.Contains(l.Mapped(r.MQTT), l.Default) {
			wanted = append(wanted, pattern.Part{Filter: r.MQTT, To: r.To})
		}
	}
	l.Parts = l.AssignParts(c.formerParts, wanted)
	return &l
}

// KeepParts lets the routes continue in the topics that an earlier configuration has given them. Call it before the
// components are opened.
func (l *Loaded) KeepParts(former []pattern.Part) {
	l.formerParts = former
	l.checkComponents(new(setting.Problems)) // They take the new names, which cause no new problems.
}

// PartEffects returns sentences about the MQTT messages that change their topic, compared with the parts of KeepParts.
func (c *Config) PartEffects() (effects []string) {
	l := c.Layout()
	for _, p := range l.Parts {
		var old pattern.Part
		if i := slices.IndexFunc(c.formerParts, func(o pattern.Part) bool { return o.Topic == p.Topic }); i >= 0 {
			old = c.formerParts[i]
		}
		switch {
		case p.Active && !old.Active:
			effects = append(effects, fmt.Sprintf("new MQTT messages that match %q wait for the cloud in topic %s; earlier ones are not moved there, "+
				"and Pulsar and Kafka consumers of %s no longer get them", p.Filter, p.Topic.Local, l.Default.Local))
		case p.Active && p.Filter != old.Filter:
			effects = append(effects, fmt.Sprintf("topic %s keeps its backlog, and collects new MQTT messages that match %q instead of %q",
				p.Topic.Local, p.Filter, old.Filter))
		}
	}
	return effects
}

// expandMQTTTargets replaces the placeholders that are constant in a route with an MQTT filter, and removes the target
// of such a downlink, which is unused.
func (c *Config) expandMQTTTargets() {
	name := c.Layout().Default
	expand := strings.NewReplacer("{tenant}", name.Tenant, "{namespace}", name.Namespace, "{topic}", name.Local).Replace
	for i := range c.Uplink.Routes {
		if r := &c.Uplink.Routes[i]; r.MQTT != "" {
			r.To, r.DeadLetterTopic = expand(r.To), expand(r.DeadLetterTopic)
		}
	}
	for i := range c.Uplink.Downlinks {
		if d := &c.Uplink.Downlinks[i]; d.MQTT != "" {
			d.To = ""
		}
	}
}

// checkMQTTKeys checks the mqtt key of each route and downlink.
func (l *Loaded) checkMQTTKeys(problems *setting.Problems) {
	layout := l.Layout()
	for i, r := range l.Uplink.Routes {
		switch path := fmt.Sprintf("uplink.routes[%d]", i); {
		case r.From == "" && r.MQTT == "":
			problems.Add(path, "missing from, expected a topic or pattern; or set mqtt to an MQTT topic filter")
		case r.MQTT == "":
		case r.From != "":
			problems.Add(path+".mqtt", "cannot be combined with from; remove one")
		default:
			if err := checkRouteFilter(layout, r.MQTT, l.Uplink.Routes[:i]); err != nil {
				problems.Add(path+".mqtt", "%v", err)
			}
		}
	}
	if n := len(layout.Active()); n > pattern.MaxParts {
		problems.Add("uplink.routes", "%d different mqtt filters exceed the maximum of %d; combine some with + or #", n, pattern.MaxParts)
	}
	layout.Parts = nil // A downlink never writes to the topic of a route.
	for i, d := range l.Uplink.Downlinks {
		if d.MQTT == "" {
			continue
		}
		err := layout.CheckFilter(d.MQTT)
		if err == nil {
			_, err = layout.TopicOf(d.MQTT)
		}
		if path := fmt.Sprintf("uplink.downlinks[%d].mqtt", i); d.To != sameTopic {
			problems.Add(path, "cannot be combined with to; remove one")
		} else if err != nil {
			problems.Add(path, "%v", err)
		}
	}
}

// checkRouteFilter returns an error unless the names that match f fill whole topics, which a route can forward.
func checkRouteFilter(layout *pattern.Layout, f string, earlier []uplink.Route) error {
	if err := layout.CheckFilter(f); err != nil {
		return err
	}
	for _, r := range earlier {
		if r.MQTT != "" && filter.Overlaps(r.MQTT, f) && !filter.Covers(r.MQTT, f) && !filter.Covers(f, r.MQTT) {
			return fmt.Errorf("%q and the earlier route's %q match some of the same MQTT topics; "+
				"change them so that one includes the other, or so that they have none in common", f, r.MQTT)
		}
	}
	for _, name := range layout.Mapped(f) {
		if name != layout.Default && !layout.Within(f, name) {
			return fmt.Errorf("mqtt.mappings stores messages of %q in topic %s, together with others; "+
				"remove that mapping, or forward its topic with from", f, name.Local)
		}
	}
	return nil
}
