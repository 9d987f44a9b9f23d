package pattern

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/pattern/filter"
)

// MaxParts is the maximum number of different MQTT filters in routes.
const MaxParts = 16

// Layout says which topics store MQTT messages. The zero value stands for a build without MQTT.
type Layout struct {
	On      bool           // there is an MQTT listener
	Default edge.TopicName // mqtt.topic
	// Mappings come first, and the first match applies. They use only Filter and Topic.
	Mappings []Part
	// Parts divide what the mappings leave to Default. A name belongs to the first active part that matches.
	Parts []Part
}

// Part is a topic that stores the MQTT messages of a route, so that no others take up its backlog. Like a partition,
// it counts as its [Whole] in patterns, templates and permissions.
type Part struct {
	Filter string         `json:"filter"`
	Topic  edge.TopicName `json:"topic"`
	To     string         `json:"to"`     // the target of the first route with Filter
	Active bool           `json:"active"` // a route has Filter; otherwise the topic only keeps its backlog
}

// SameNames reports whether two parts store the same MQTT names in the same topic.
func (p Part) SameNames(o Part) bool { return p.Filter == o.Filter && p.Topic == o.Topic }

// partMarker precedes the name of a part: mqtt--tele is a part of mqtt, and in--mqtt--tele one of in.
const partMarker = "mqtt--"

// Whole returns the topic that name is a part of, or else name.
func Whole(name edge.TopicName) edge.TopicName {
	if whole, _, found := strings.Cut(name.Local, "--"+partMarker); found {
		name.Local = whole
	} else if strings.HasPrefix(name.Local, partMarker) {
		name.Local = "mqtt"
	}
	return name
}

// FilterName returns a short name for an MQTT filter that is valid in the names of topics and routes.
func FilterName(f string) string {
	const maxLength = 64
	words := strings.NewReplacer("/", ".", "+", "any", "#", "all").Replace(strings.TrimSuffix(f, "/#"))
	name := strings.Map(func(r rune) rune {
		if r == '-' || !edge.ValidPart(string(r)) {
			return '_'
		}
		return r
	}, words)
	return cmp.Or(name[:min(len(name), maxLength)], "_")
}

// AssignParts returns the parts of l.Default after an edit, the most specific filter first. wanted has the Filter and To
// of each route. A filter that was narrowed or widened keeps its topic, and with it its backlog and its order.
// No former part is forgotten. The result is stable: passing it as former changes nothing.
func (l *Layout) AssignParts(former, wanted []Part) []Part {
	former = slices.DeleteFunc(slices.Clone(former), func(p Part) bool { return Whole(p.Topic) != l.Default })
	var all []Part
	lacks := func(w Part) bool { return !slices.ContainsFunc(all, func(p Part) bool { return p.Filter == w.Filter }) }
	for _, continues := range []func(w, p Part) bool{
		func(w, p Part) bool { return p.Active && p.Filter == w.Filter },
		func(w, p Part) bool { return p.Active && filter.Overlaps(p.Filter, w.Filter) && p.To == w.To },
		func(w, p Part) bool { return p.Active && filter.Overlaps(p.Filter, w.Filter) },
		func(w, p Part) bool { return p.Filter == w.Filter },
	} {
		for _, w := range wanted {
			if i := slices.IndexFunc(former, func(p Part) bool { return continues(w, p) }); i >= 0 && lacks(w) {
				all = append(all, Part{w.Filter, former[i].Topic, w.To, true})
				former = slices.Delete(former, i, i+1)
			}
		}
	}
	for _, w := range wanted {
		if lacks(w) {
			all = append(all, Part{w.Filter, l.newPart(w.Filter, slices.Concat(all, former)), w.To, true})
		}
	}
	depth := func(p Part) int {
		return len(slices.DeleteFunc(slices.Clone(wanted), func(w Part) bool { return !filter.Covers(w.Filter, p.Filter) }))
	}
	slices.SortFunc(all, func(a, b Part) int { return cmp.Or(depth(b)-depth(a), a.Topic.Compare(b.Topic)) })
	for _, p := range former {
		all = append(all, Part{p.Filter, p.Topic, p.To, false})
	}
	return all
}

// newPart returns a topic for a filter that differs from those of taken.
func (l *Layout) newPart(f string, taken []Part) edge.TopicName {
	name := l.Default
	first := strings.TrimPrefix(name.Local+"--", partMarker) + partMarker + FilterName(f)
	name.Local = first
	for n := 2; slices.ContainsFunc(taken, func(p Part) bool { return p.Topic == name }); n++ {
		name.Local = fmt.Sprint(first, "-", n)
	}
	return name
}

// Active returns the active parts.
func (l *Layout) Active() []Part {
	return slices.DeleteFunc(slices.Clone(l.Parts), func(p Part) bool { return !p.Active })
}

// Mapped returns the topics, apart from parts, that can store names which match a filter. There is at least one.
func (l *Layout) Mapped(f string) (topics []edge.TopicName) {
	for _, m := range append(slices.Clip(l.Mappings), Part{Filter: f, Topic: l.Default}) {
		if filter.Overlaps(m.Filter, f) && !slices.Contains(topics, m.Topic) {
			topics = append(topics, m.Topic)
		}
		if filter.Covers(m.Filter, f) {
			break
		}
	}
	return topics
}

// Within reports whether a topic is a part or the topic of mappings, and stores only names that match a filter.
func (l *Layout) Within(f string, name edge.TopicName) (found bool) {
	for _, p := range slices.Concat(l.Mappings, l.Parts) {
		if p.Topic == name && (name == l.Default || !filter.Covers(f, p.Filter)) {
			return false
		}
		found = found || p.Topic == name
	}
	return found
}

// MayHold reports whether a topic is l.Default, or a part whose last filter overlaps f.
func (l *Layout) MayHold(f string, name edge.TopicName) bool {
	return name == l.Default || slices.ContainsFunc(l.Parts, func(p Part) bool { return p.Topic == name && filter.Overlaps(p.Filter, f) })
}

// TopicOf returns the one topic that stores all names which match a filter, or an error if there are several.
func (l *Layout) TopicOf(f string) (edge.TopicName, error) {
	topics := l.Mapped(f)
	if len(topics) > 1 {
		return topics[0], fmt.Errorf("mqtt.mappings divides %q between the topics %s and %s; narrow it to one of them", f, topics[0].Local, topics[1].Local)
	}
	for _, p := range l.Active() {
		switch {
		case topics[0] != l.Default:
		case filter.Covers(p.Filter, f):
			return p.Topic, nil
		case filter.Overlaps(p.Filter, f):
			return topics[0], fmt.Errorf("the route for %q forwards only some of %q; use names that are all inside or all outside of it", p.Filter, f)
		}
	}
	return topics[0], nil
}

// CheckFilter returns an error unless a configuration can use the MQTT filter f.
func (l *Layout) CheckFilter(f string) error {
	switch first, _, _ := strings.Cut(f, "/"); {
	case !l.On:
		return errors.New(`requires an MQTT listener: set listen.mqtt, for example to "127.0.0.1:1883"`)
	case first == "$SYS" || first == "$share":
		return fmt.Errorf("%q is reserved for the broker, which stores no messages there", f)
	case strings.Contains(f, "*"):
		return fmt.Errorf("%q: the wildcards of MQTT are + for one level and # for all further levels, not *", f)
	case strings.Contains(f, "{edge}"):
		return fmt.Errorf("%q: {edge} is only for cloud topics", f)
	}
	if err := filter.ValidateFilter(f); err != nil {
		return fmt.Errorf("%q: the %w", f, err)
	}
	return nil
}

// SuggestKey adds to err, which is about the topic or pattern s, the advice to use another key if s looks like an
// MQTT name or filter. It returns nil if err is nil.
func SuggestKey(err error, s, key string) error {
	if levels := strings.Count(s, "/") + 1; err != nil && !strings.Contains(s, "://") && (hasMQTTWildcard(s) || levels == 2 || levels > 3) {
		return fmt.Errorf("%w; for MQTT topics, write %s: %q instead", err, key, s)
	}
	return err
}
