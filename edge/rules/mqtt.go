package rules

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
	"wayside/edge/rules/engine"
)

// keyPlaceholder stands for the key of a result in engine.Rule.ToMQTT.
const keyPlaceholder = "{key}"

// resolve returns a configured rule with the topics that its MQTT keys stand for. The error is an *engine.Error.
func resolve(r engine.Rule, layout *pattern.Layout) (engine.Rule, error) {
	switch {
	case r.From == "" && r.MQTT == "":
		return r, fieldError("",
			errors.New("missing from, expected a topic or pattern; or set mqtt to an MQTT topic filter"))
	case r.To == "" && r.ToMQTT == "":
		return r, fieldError("", errors.New("missing to, expected a topic template; or set to_mqtt to an MQTT topic"))
	case r.From != "" && r.MQTT != "":
		return r, fieldError("mqtt", errors.New("cannot be combined with from; remove one"))
	case r.To != "" && r.ToMQTT != "":
		return r, fieldError("to_mqtt", errors.New("cannot be combined with to; remove one"))
	}

	if r.MQTT != "" {
		if err := layout.CheckFilters(r.MQTT); err != nil {
			return r, fieldError("mqtt", err)
		}

		r.From = layout.Default.String()
		for _, name := range layout.MappedAll(r.MQTT) {
			r.MQTTSources += name.String() + "\n"
		}
	}

	if r.ToMQTT == "" {
		return r, nil
	}

	if strings.ContainsAny(strings.ReplaceAll(r.ToMQTT, keyPlaceholder, ""), "+#*{}") {
		return r, fieldError("to_mqtt",
			fmt.Errorf("%q must be an MQTT topic without wildcards; its only placeholder is {key}", r.ToMQTT))
	}

	to, err := layout.TopicOf(resultNames(&r))
	if err = cmp.Or(layout.CheckFilters(resultNames(&r)), err); err != nil {
		return r, fieldError("to_mqtt", err)
	}

	r.To = to.String()

	return r, nil
}

// resultNames returns MQTT filters that match the key of each result of r, or "" if it can be any.
func resultNames(r *engine.Rule) (names filter.List) {
	if r.ToMQTT == "" {
		return ""
	}

	keys := filter.List("#")
	if r.MQTT != "" && r.Key == "" { // a result keeps the key that the filter has selected
		keys = r.MQTT
	}

	for _, f := range keys.All() {
		names = names.With(resultFilter(r, f))
	}

	return names
}

// resultFilter returns an MQTT filter that matches r.ToMQTT for each key that matches the filter keys.
func resultFilter(r *engine.Rule, keys string) string {
	// "a/#" also matches "a". Text that directly follows the key would extend that level.
	_, after, _ := strings.Cut(r.ToMQTT, keyPlaceholder)
	if after != "" && after[0] != '/' {
		keys = strings.Replace(keys, "/#", "#", 1)
	}

	levels := strings.Split(strings.ReplaceAll(r.ToMQTT, keyPlaceholder, keys), "/")
	for i, level := range levels {
		if strings.Contains(level, "#") {
			return strings.Join(append(levels[:i], "#"), "/")
		}

		if strings.Contains(level, "+") {
			levels[i] = "+"
		}
	}

	return strings.Join(levels, "/")
}

// ResultKey returns the key under which r stores a result that the engine has given a key.
func ResultKey(r *engine.Rule, key string) string {
	return strings.ReplaceAll(cmp.Or(r.ToMQTT, keyPlaceholder), keyPlaceholder, key)
}

// Selects reports whether r looks at a message with a key.
func Selects(r *engine.Rule, key string) bool { return r.MQTT == "" || r.MQTT.Match(key) }

// maySelect reports whether r looks at any of the keys that a result of resultNames describes.
func (r *rule) maySelect(names filter.List) bool {
	return r.MQTT == "" || names == "" || slices.ContainsFunc(names.All(), r.MQTT.Overlaps)
}

// names is like resultNames for a stream.
func (r *rule) names(s stream) filter.List {
	if s != results {
		return ""
	}

	return resultNames(&r.Rule)
}

// parseSources returns the topics of r.MQTTSources.
func parseSources(r *engine.Rule) (topics []edge.TopicName) {
	for line := range strings.Lines(r.MQTTSources) {
		name, _ := edge.ParseTopicName(strings.TrimSuffix(line, "\n")) // resolve has written it
		topics = append(topics, name)
	}

	return topics
}

// reads reports whether a topic in g could be a source of r.
func (r *rule) reads(g pattern.Glob) bool {
	if r.MQTT != "" {
		return slices.ContainsFunc(r.mqttSources, g.Contains)
	}

	return g.Overlaps(r.from.Glob()) && !r.excludesReserved(g.Local())
}
