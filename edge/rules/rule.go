package rules

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/edge/rules/api"
	"wayside/edge/rules/engine"
)

const (
	// DefaultErrors is the topic for the rejected messages of a rule that names none.
	DefaultErrors = "{tenant}/{namespace}/" + edge.RejectedTopic

	// reservedPrefix starts the names of the broker's own topics, which no wildcard matches.
	reservedPrefix = "wayside."
	// maxName keeps subscription names within the broker's limit.
	maxName = 256
)

// rule is a validated engine.Rule. Except for overQuota and the urgencies, it is immutable once it is current.
type rule struct {
	engine.Rule
	id          string // names its subscriptions: the name that it had first; see assignIDs
	program     *engine.Program
	from        pattern.Pattern
	targets     [numStreams]pattern.Template
	mqttSources []edge.TopicName // they take the place of from if MQTT is set
	// skipped is the last entry of each source that a new subscription leaves out; see skipStored.
	skipped map[string]edge.Position
	// overQuota is the key of each stream's latest output that has added to a full backlog, or nil.
	overQuota [numStreams]atomic.Pointer[string]

	inputUrgency, resultUrgency *urgency
}

// Validate checks the expressions, names and topics of rules, and that no output can return to the
// rule that wrote it. It returns the first problem as an *engine.Error.
func Validate(rules []engine.Rule) error {
	_, err := parseAll(rules)
	return err
}

func parseAll(rules []engine.Rule) ([]*rule, error) {
	var all []*rule
	isTaken := map[string]bool{}
	for i, r := range rules {
		parsed, err := parse(r)
		if err == nil && isTaken[r.Name] {
			err = fieldError("name", fmt.Errorf("another rule is named %s", r.Name))
		}

		if err != nil {
			if e, ok := errors.AsType[*engine.Error](err); ok {
				e.Rule = i
			}

			return nil, err
		}

		all = append(all, parsed)
		isTaken[r.Name] = true
	}

	return all, checkLoops(all)
}

func fieldError(field string, err error) *engine.Error {
	return &engine.Error{Field: field, Offset: -1, Err: err}
}

func parse(spec engine.Rule) (r *rule, err error) {
	spec.Errors = cmp.Or(spec.Errors, DefaultErrors)
	r = &rule{Rule: spec, mqttSources: parseSources(&spec)}
	r.inputUrgency = newUrgency(inputPause)
	r.resultUrgency = newUrgency(resultPause)

	if len(r.Name) > maxName || strings.ContainsAny(r.Name, "/ \t\r\n") {
		return nil, fieldError("name", fmt.Errorf("must have at most %d characters, without white space or slashes",
			maxName))
	}

	if r.from, err = pattern.Parse(r.From); err != nil {
		return nil, fieldError("from", pattern.SuggestKey(err, r.From, "mqtt"))
	}

	if r.excludesReserved(r.from.Glob().Local()) {
		return nil, fieldError("from", fmt.Errorf("a * never matches topics that start with %q: name the topic in full",
			reservedPrefix))
	}

	if namesPartition(r.from.Glob()) {
		return nil, fieldError("from", fmt.Errorf("%q names a partition; use the name of the topic", r.From))
	}

	for s, text := range [numStreams]string{r.To, r.Errors} {
		if strings.Contains(text, "{edge}") {
			return nil, fieldError(streamFields[s],
				errors.New("{edge} is only for cloud topics: use it in the uplink's route"))
		}

		if r.targets[s], err = pattern.ParseTemplate(text, &r.from); err != nil {
			if stream(s) == results {
				err = pattern.SuggestKey(err, text, "to_mqtt")
			}

			return nil, fieldError(streamFields[s], err)
		}

		if namesPartition(r.targets[s].Glob("", &r.from)) {
			return nil, fieldError(streamFields[s],
				fmt.Errorf("%q names a partition; a rule cannot write to a partitioned topic", text))
		}
	}

	if r.program, err = engine.Compile(spec); err != nil {
		return nil, err
	}

	return r, nil
}

func namesPartition(g pattern.Glob) bool {
	_, i := edge.TopicName{Local: g.Local()}.Partition()
	return i >= 0
}

// excludesReserved reports whether the rule skips a topic because only a wildcard could match it.
func (r *rule) excludesReserved(local string) bool {
	return strings.HasPrefix(local, reservedPrefix) && strings.Contains(r.from.Glob().Local(), "*")
}

func (r *rule) subscription() string { return api.SubscriptionPrefix + r.id }

// matches reports whether a topic or partition is a source of the rule.
func (r *rule) matches(name edge.TopicName) bool {
	if r.MQTT != "" {
		return slices.Contains(r.mqttSources, name)
	}

	_, ok := r.from.Match(name)

	return ok && name.IsPersistent() && !r.excludesReserved(name.Local)
}

// target returns the topic to which a stream of source is written.
func (r *rule) target(s stream, source edge.TopicName) (edge.TopicName, error) {
	if r.MQTT != "" {
		source, _ = edge.ParseTopicName(r.From) // resolve has written it
	}

	captured, _ := r.from.Match(source)
	name, err := r.targets[s].Expand("", source, captured)
	if _, i := name.Partition(); err == nil && i >= 0 { // checkLoops relies on this
		err = fmt.Errorf("%s is a partition; a rule cannot write to a partitioned topic", name)
	}

	return name, err
}
