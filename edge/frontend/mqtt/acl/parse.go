package acl

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"wayside/edge/pattern/filter"
)

// Parse parses an ACL file. An error starts with the number of the first invalid line. A file without
// rules is valid and denies everything. The List does not retain data.
func Parse(data []byte) (*List, error) {
	p := parser{list: &List{users: map[string][]rule{}}}
	number := 0
	for line := range strings.Lines(string(data)) {
		number++
		if err := p.parseLine(strings.TrimSpace(line)); err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
	}

	return p.list, nil
}

type parser struct {
	list *List
	user string // the name in the last user line; empty before the first
}

func (p *parser) parseLine(line string) error {
	if line == "" || line[0] == '#' {
		return nil
	}

	keyword, rest := cutWord(line)
	switch keyword {
	case "user":
		if rest == "" {
			return errors.New(`"user" needs a user name`)
		}

		p.user = rest

		return nil
	case "topic", "pattern":
		r, err := parseRule(rest)
		switch {
		case err != nil:
			return err
		case keyword == "pattern":
			p.list.addPattern(r)
		case p.user == "":
			p.list.anonymous = addRule(p.list.anonymous, r)
		default:
			p.list.users[p.user] = addRule(p.list.users[p.user], r)
		}

		return nil
	}

	return fmt.Errorf("unknown keyword %.100q: expected user, topic or pattern", keyword)
}

// parseRule parses "[ACCESS] FILTER".
func parseRule(s string) (rule, error) {
	word, rest := cutWord(s)
	r := rule{filter: rest}
	switch {
	case rest == "":
		r = rule{filter: word, access: read | write}
	case word == "read":
		r.access = read
	case word == "write":
		r.access = write
	case word == "readwrite":
		r.access = read | write
	case word == "deny":
		r.access = deny
	default:
		return rule{},
			fmt.Errorf(
				"unknown access %.100q: expected read, write, readwrite or deny before a topic that contains a space",
				word)
	}

	// A rule is never a shared subscription, so "$share/#" is as valid here as "share/#".
	plain := r.filter
	if _, _, shared := filter.SplitShared(plain); shared {
		plain = plain[1:]
	}

	if err := filter.ValidateFilter(plain); err != nil {
		return rule{}, fmt.Errorf("invalid topic %.100q: %w", r.filter, err)
	}

	return r, nil
}

func (l *List) addPattern(r rule) {
	r.hasRole = strings.Contains(r.filter, "%u")
	r.hasID = strings.Contains(r.filter, "%c")
	l.patterns = addRule(l.patterns, r)
	if r.access == deny {
		l.deniesByRole = l.deniesByRole || r.hasRole
		l.deniesByID = l.deniesByID || r.hasID
	}
}

// addRule adds r so that the rules that deny come first.
func addRule(rules []rule, r rule) []rule {
	if r.access == deny {
		return slices.Insert(rules, 0, r)
	}

	return append(rules, r)
}

// cutWord returns the first word of s and the rest, without the white space between them.
func cutWord(s string) (word, rest string) {
	if i := strings.IndexAny(s, " \t"); i >= 0 {
		return s[:i], strings.TrimLeft(s[i:], " \t")
	}

	return s, ""
}
