package filter

import (
	"slices"
	"strconv"
	"strings"
)

// List is a set of filters, which matches the names that any of them matches. The zero value is empty.
//
// The filters are sorted and separated by null characters, which no filter can contain. Lists with the same filters
// are therefore equal, and a single filter is its own list, also in stored state.
type List string

const listSeparator = "\x00"

// With returns l and one more filter.
func (l List) With(filter string) List {
	all := append(l.All(), filter)
	slices.Sort(all)

	return List(strings.Join(slices.Compact(all), listSeparator))
}

// All returns the filters in sorted order, in a new slice.
func (l List) All() []string {
	if l == "" {
		return nil
	}

	return strings.Split(string(l), listSeparator)
}

// First returns the first filter in sorted order, or "" if there is none.
func (l List) First() string {
	first, _, _ := strings.Cut(string(l), listSeparator)
	return first
}

// IsName reports whether l is a single filter without wildcards.
func (l List) IsName() bool { return l != "" && !strings.ContainsAny(string(l), "+#"+listSeparator) }

// Match reports whether a filter of l matches name. It does not allocate.
func (l List) Match(name string) bool {
	for rest := string(l); rest != ""; {
		var filter string
		filter, rest, _ = strings.Cut(rest, listSeparator)
		if Match(filter, name) {
			return true
		}
	}

	return false
}

// Overlaps reports whether some name matches both l and filter.
func (l List) Overlaps(filter string) bool {
	return slices.ContainsFunc(l.All(), func(own string) bool { return Overlaps(own, filter) })
}

// String returns the filters for display, separated by commas.
func (l List) String() string { return strings.ReplaceAll(string(l), listSeparator, ", ") }

// YAML returns l as it is written in a configuration file: one quoted filter, or several in brackets.
func (l List) YAML() string {
	quoted := l.All()
	for i, filter := range quoted {
		quoted[i] = strconv.Quote(filter)
	}

	if len(quoted) == 1 {
		return quoted[0]
	}

	return "[" + strings.Join(quoted, ", ") + "]"
}
