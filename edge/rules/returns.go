package rules

import (
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/rules/engine"
)

// maxReachable ends a search for loops among topics whose names grow with each round.
const maxReachable = 1000

// CheckReturns is like [Validate], but also finds loops that lead through the uplink. returns gives the
// local topics on which the forwarded messages of a topic arrive again. The search starts at the topics
// in inputs, which are the targets of downlinks, and at one example of each rule's pattern.
func CheckReturns(rules []engine.Rule, inputs []edge.TopicName, returns func(edge.TopicName) []edge.TopicName) error {
	all, err := parseAll(rules)
	if err != nil {
		return err
	}
	next := func(source edge.TopicName) []edge.TopicName {
		topics := returns(source)
		for _, r := range all {
			topics = append(topics, r.targetsOf(source)...)
		}
		return topics
	}
	for i, r := range all {
		example, _ := edge.ParseTopicName(strings.ReplaceAll(r.From, "*", "x")) // an invalid name matches no rule
		for _, source := range append(slices.Clip(inputs), example) {
			if path := findPath(r.targetsOf(source), source, next, map[edge.TopicName]bool{}); path != nil {
				err := fieldError("", fmt.Errorf("the output can return to this rule in a loop through the uplink (%s -> %s): "+
					"change a target, a route or a downlink", source, strings.Join(path, " -> ")))
				err.Rule = i
				return err
			}
		}
	}
	return nil
}

// targetsOf returns the topics that r writes for the messages of a topic, if that is one of its sources.
func (r *rule) targetsOf(source edge.TopicName) (topics []edge.TopicName) {
	if !r.matches(source) {
		return nil
	}
	for s := range numStreams {
		if name, err := r.target(s, source); err == nil {
			topics = append(topics, name)
		}
	}
	return topics
}

// findPath returns the topics on a path from one of starts to goal, or nil.
func findPath(starts []edge.TopicName, goal edge.TopicName, next func(edge.TopicName) []edge.TopicName, seen map[edge.TopicName]bool) []string {
	for _, name := range starts {
		if name == goal {
			return []string{name.String()}
		}
		if seen[name] || len(seen) == maxReachable {
			continue
		}
		seen[name] = true
		if path := findPath(next(name), goal, next, seen); path != nil {
			return append([]string{name.String()}, path...)
		}
	}
	return nil
}
