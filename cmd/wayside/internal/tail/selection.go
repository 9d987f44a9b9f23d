package tail

import (
	"regexp"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/frontend/mqtt/filter"
)

// Selection says which messages to read.
type Selection struct {
	Topics   []edge.TopicName
	Patterns []edge.TopicName // a * in Local matches any text
	Filters  []string         // MQTT topic filters; if there are any, a message's key must match one
}

// IsFilter reports whether a command-line argument is meant as an MQTT topic filter, because one
// of its levels is a wildcard. Other topic names may contain + and #.
func IsFilter(arg string) bool {
	return !strings.Contains(arg, "://") && slices.ContainsFunc(strings.Split(arg, "/"), func(level string) bool { return level == "+" || level == "#" })
}

// AddFilter adds an MQTT topic filter.
func (s *Selection) AddFilter(text string) error {
	if err := filter.ValidateFilter(text); err != nil {
		return exit.New(exit.Usage, "invalid MQTT topic filter", text, err.Error())
	}
	s.Filters = append(s.Filters, text)
	return nil
}

// Add adds a topic, or a pattern if its name contains a *.
func (s *Selection) Add(name edge.TopicName) {
	if strings.Contains(name.Local, "*") {
		s.Patterns = append(s.Patterns, name)
	} else {
		s.Topics = append(s.Topics, name)
	}
}

// Several reports whether messages can come from more than one topic.
func (s *Selection) Several() bool { return len(s.Topics) > 1 || len(s.Patterns) > 0 }

func (s *Selection) matchesKey(key string) bool {
	return len(s.Filters) == 0 || key != "" && slices.ContainsFunc(s.Filters, func(f string) bool { return filter.Match(f, key) })
}

// matching returns the topics that match a pattern.
func matching(pattern edge.TopicName, topics []edge.TopicName) []edge.TopicName {
	local := regexp.MustCompile("(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(pattern.Local), `\*`, ".*") + "$") // a parsed name is valid UTF-8
	return slices.DeleteFunc(slices.Clone(topics), func(t edge.TopicName) bool { return t.Domain != pattern.Domain || !local.MatchString(t.Local) })
}
