package pattern

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"wayside/edge"
)

// Pattern matches topic names. A * matches and captures one or more characters within the tenant,
// namespace or topic.
type Pattern struct {
	tenant, namespace, local string // the parts of the pattern's text
	glob                     string // tenant/namespace/topic
	stars                    int
}

// Parse parses a pattern of the form topic, tenant/namespace/topic or
// persistent://tenant/namespace/topic. It refuses the syntax of other kinds of patterns, and what can
// never match.
func Parse(s string) (Pattern, error) {
	switch {
	case hasMQTTWildcard(s):
		return Pattern{},
			fmt.Errorf("%q: # and + are MQTT wildcards, but this names topics of the broker, whose wildcard is *", s)
	case strings.ContainsAny(s, "{}"):
		return Pattern{}, fmt.Errorf("%q: unknown placeholder: write the name, or use * for any text", s)
	case strings.ContainsAny(s, `?[]|^$\,`) || s != strings.TrimSpace(s) || hasRegexpStar(s):
		return Pattern{},
			fmt.Errorf(
				"%q is not a topic or a pattern: * is the only wildcard, and lists and regular expressions are not supported",
				s)
	case namesPartition(s):
		return Pattern{}, fmt.Errorf(
			"%q names a partition and never matches: use the name of the topic, which matches all its partitions", s)
	}

	full, found := strings.CutPrefix(s, edge.Persistent+"://")
	if !found && strings.Contains(s, "://") {
		return Pattern{}, fmt.Errorf("%q: only persistent topics can be used", s)
	}

	part := strings.Split(full, "/")
	if len(part) == 1 && !found {
		part = []string{"public", "default", full}
	}

	if len(part) != 3 {
		return Pattern{}, fmt.Errorf("%q is neither topic nor tenant/namespace/topic", s)
	}

	// The pattern must be a valid name when its wildcards are replaced.
	if _, err := edge.ParseTopicName(strings.ReplaceAll(strings.Join(part, "/"), "*", "x")); err != nil {
		return Pattern{}, err
	}

	return Pattern{
		tenant:    part[0],
		namespace: part[1],
		local:     part[2],
		glob:      strings.Join(part, "/"),
		stars:     strings.Count(full, "*"),
	}, nil
}

// hasMQTTWildcard reports whether s has a # or + other than between two letters or digits.
func hasMQTTWildcard(s string) bool {
	isWord := func(i int) bool {
		return i >= 0 && i < len(s) && (unicode.IsLetter(rune(s[i])) || unicode.IsDigit(rune(s[i])))
	}
	for i, r := range s {
		inWord := isWord(i-1) && isWord(i+1)
		if (r == '#' || r == '+') && !inWord {
			return true
		}
	}

	return false
}

// hasRegexpStar reports whether s has a .* that does not follow a word, as in "room-.*".
func hasRegexpStar(s string) bool {
	before, _, found := strings.Cut(s, ".*")
	return found && (before == "" || strings.ContainsAny(before[len(before)-1:], "/-_("))
}

// namesPartition reports whether s ends like the name of a partition, with or without a wildcard.
func namesPartition(s string) bool {
	rest := strings.TrimRight(s, "0123456789*")
	return rest != s && strings.HasSuffix(rest, "-partition-")
}

// Glob returns the pattern in the form tenant/namespace/topic.
func (p *Pattern) Glob() Glob { return Glob(p.glob) }

// Match reports whether name matches, ignoring the suffix of a partition.
// It returns the text that each wildcard captured. The queue of a route never matches.
func (p *Pattern) Match(name edge.TopicName) ([]string, bool) {
	if name.IsRouteQueue() {
		return nil, false
	}

	base, _ := name.Partition()

	return Glob(p.glob).match(base)
}

// Glob is a set of topics, written as tenant/namespace/topic with wildcards.
type Glob string

// Contains reports whether name, including a partition suffix, is in the set. The queue of a route never is.
func (g Glob) Contains(name edge.TopicName) bool {
	_, ok := g.match(name)
	return ok && !name.IsRouteQueue()
}

// match matches the tenant, the namespace and the topic of name, and returns the text of each star.
func (g Glob) match(name edge.TopicName) (captured []string, ok bool) {
	tenant, rest, _ := strings.Cut(string(g), "/")
	namespace, local, _ := strings.Cut(rest, "/")
	for _, part := range [][2]string{{tenant, name.Tenant}, {namespace, name.Namespace}, {local, name.Local}} {
		if captured, ok = matchGlob(captured, part[0], part[1]); !ok {
			return nil, false
		}
	}

	return captured, true
}

// Local returns the part of g after the namespace.
func (g Glob) Local() string { return string(g[strings.LastIndexByte(string(g), '/')+1:]) }

// Overlaps reports whether a topic could be in both sets.
func (g Glob) Overlaps(other Glob) bool {
	return slices.EqualFunc(strings.Split(string(g), "/"), strings.Split(string(other), "/"), globsOverlap)
}

// matchGlob matches text against glob and appends the text of each star to captured. A star
// in glob matches one or more characters, as few as possible; a star in text is
// an ordinary character. It never backtracks, because clients choose the text.
func matchGlob(captured []string, glob, text string) (_ []string, ok bool) {
	literal, glob, star := strings.Cut(glob, "*")
	if text, ok = strings.CutPrefix(text, literal); !ok {
		return nil, false
	}

	for star {
		literal, glob, star = strings.Cut(glob, "*")
		find := strings.Index
		if !star {
			find = strings.LastIndex
		}

		_, first := utf8.DecodeRuneInString(text)
		i := find(text[first:], literal)
		if first == 0 || i < 0 {
			return nil, false
		}

		captured = append(captured, text[:first+i])
		text = text[first+i+len(literal):]
	}

	return captured, text == ""
}

// globsOverlap reports whether some text could match both globs.
func globsOverlap(a, b string) bool {
	if !strings.Contains(a, "*") {
		a, b = b, a
	}

	if !strings.Contains(b, "*") {
		_, ok := matchGlob(nil, a, b)
		return ok
	}

	// The stars of each absorb the middle of the other, so only the ends can conflict.
	head := min(strings.Index(a, "*"), strings.Index(b, "*"))
	tail := min(len(a)-strings.LastIndex(a, "*"), len(b)-strings.LastIndex(b, "*")) - 1

	return a[:head] == b[:head] && a[len(a)-tail:] == b[len(b)-tail:]
}

// Template builds a topic name from literal text and placeholders: {edge}, {tenant}, {namespace},
// {topic}, and {1}, {2} and so on for the captures of the pattern.
type Template struct {
	tokens []token
}

type token struct {
	text string
	name string // the placeholder's name, or "" for fixed text
}

// ParseTemplate parses s and checks that it can expand to a valid topic name for the topics that
// match from.
func ParseTemplate(s string, from *Pattern) (Template, error) {
	var t Template
	for rest := s; rest != ""; {
		text, after, found := strings.Cut(rest, "{")
		if strings.Contains(text, "}") {
			return t, fmt.Errorf("%q: } without {", s)
		}

		if text != "" {
			t.tokens = append(t.tokens, token{text: text})
		}

		if !found {
			break
		}

		name, end, closed := strings.Cut(after, "}")
		if !closed {
			return t, fmt.Errorf("%q: { without }", s)
		}

		if err := checkPlaceholder(name, from.stars); err != nil {
			return t, fmt.Errorf("%q: %w", s, err)
		}

		t.tokens = append(t.tokens, token{name: name})
		rest = end
	}

	text := t.fill(func(string) string { return "x" })
	if hasMQTTWildcard(text) || strings.ContainsAny(text, "*$") {
		return t, fmt.Errorf(
			"%q must name one topic, without *, #, + or $; placeholders are written in braces, as {edge}", s)
	}

	if strings.Count(text, "/") == 1 { // the error below would quote text, which the user has not written
		return t, fmt.Errorf("%q is neither topic nor tenant/namespace/topic", s)
	}

	sample, err := edge.ParseTopicName(text)
	if err == nil && !sample.IsPersistent() {
		err = fmt.Errorf("%q: only persistent topics can be used", s)
	}

	return t, err
}

func checkPlaceholder(name string, stars int) error {
	if slices.Contains([]string{"edge", "tenant", "namespace", "topic"}, name) {
		return nil
	}

	n, err := strconv.Atoi(name)
	switch {
	case err != nil:
		return fmt.Errorf(
			"unknown placeholder {%s}: use {edge}, {tenant}, {namespace}, {topic} or a capture such as {1}", name)
	case n < 1 || n > stars:
		return fmt.Errorf("{%s}: the pattern has %d wildcards", name, stars)
	}

	return nil
}

func (t *Template) fill(value func(name string) string) string {
	var b strings.Builder
	for _, p := range t.tokens {
		if p.name != "" {
			b.WriteString(value(p.name))
		}

		b.WriteString(p.text)
	}

	return b.String()
}

// Expand returns the topic for a source and its captures. All partitions of a source have the same result.
// It fails if the template uses a capture that is missing, as when the source did not match the pattern.
func (t *Template) Expand(edgeID string, source edge.TopicName, captured []string) (edge.TopicName, error) {
	base, _ := source.Partition()
	complete := true
	text := t.fill(func(name string) string {
		switch name {
		case "edge":
			return edgeID
		case "tenant":
			return base.Tenant
		case "namespace":
			return base.Namespace
		case "topic":
			return base.Local
		}

		n, _ := strconv.Atoi(name)
		if n > len(captured) {
			complete = false
			return ""
		}

		return captured[n-1]
	})
	if !complete {
		return edge.TopicName{}, fmt.Errorf("%s does not match the pattern", source)
	}

	return edge.ParseTopicName(text)
}

// Glob returns a set that contains every expansion for the topics that match from.
func (t *Template) Glob(edgeID string, from *Pattern) Glob {
	s := t.fill(func(name string) string {
		switch name {
		case "edge":
			return edgeID
		case "tenant":
			return from.tenant
		case "namespace":
			return from.namespace
		case "topic":
			return from.local
		}

		return "*"
	})
	s = strings.TrimPrefix(s, edge.Persistent+"://")
	if !strings.Contains(s, "/") {
		s = "public/default/" + s
	}

	return Glob(s)
}
