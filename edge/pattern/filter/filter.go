package filter

import "strings"

// HasWildcard reports whether s contains "+" or "#".
func HasWildcard(s string) bool {
	return strings.IndexByte(s, '+') >= 0 || strings.IndexByte(s, '#') >= 0
}

// SplitShared splits "$share/group/filter". Any other s is returned as the filter, with shared false.
func SplitShared(s string) (group, filter string, shared bool) {
	rest, shared := strings.CutPrefix(s, "$share/")
	if !shared {
		return "", s, false
	}

	group, filter, _ = cutLevel(rest)

	return group, filter, true
}

// Prefix returns a string that every name matching filter starts with: "a/" for "a/+/c", and "a/b"
// for "a/b/#", which also matches "a/b".
func Prefix(filter string) string {
	if i := strings.IndexByte(filter, '+'); i >= 0 {
		return filter[:i]
	}

	if parent, ok := strings.CutSuffix(filter, "#"); ok {
		return strings.TrimSuffix(parent, "/")
	}

	return filter
}

// Match reports whether filter matches name. It does not allocate.
func Match(filter, name string) bool {
	return !excludes(filter, name) && coversLevels(filter, name)
}

// Covers reports whether outer matches every name that inner matches. It does not allocate.
func Covers(outer, inner string) bool {
	return !excludes(outer, inner) && coversLevels(outer, withoutEmptyName(inner))
}

func coversLevels(outer, inner string) bool {
	for {
		o, outerRest, outerMore := cutLevel(outer)
		i, innerRest, innerMore := cutLevel(inner)
		switch {
		case o == "#":
			return true
		case i == "#", o != "+" && o != i:
			return false
		case !innerMore:
			return !outerMore || outerRest == "#"
		case !outerMore:
			return false
		}

		outer = outerRest
		inner = innerRest
	}
}

// Overlaps reports whether some name matches both filters. It does not allocate.
func Overlaps(a, b string) bool {
	if excludes(a, b) || excludes(b, a) {
		return false
	}

	a = withoutEmptyName(a)
	b = withoutEmptyName(b)
	for {
		x, aRest, aMore := cutLevel(a)
		y, bRest, bMore := cutLevel(b)
		switch {
		case x == "#" || y == "#":
			return true
		case x != y && x != "+" && y != "+":
			return false
		case !aMore:
			return !bMore || bRest == "#"
		case !bMore:
			return aRest == "#"
		}

		a = aRest
		b = bRest
	}
}

// excludes reports whether filter starts with a wildcard and topic with "$" [MQTT-4.7.2-1].
func excludes(filter, topic string) bool {
	return strings.HasPrefix(topic, "$") && filter != "" && HasWildcard(filter[:1])
}

// withoutEmptyName rewrites the two filters in which the parent of "#" is not a valid name, so that
// filters can be compared level by level.
func withoutEmptyName(filter string) string {
	switch filter {
	case "#":
		return "+/#"
	case "/#":
		return "/+/#"
	}

	return filter
}

// cutLevel returns the first level of s, the levels after it, and whether there are any.
func cutLevel(s string) (level, rest string, more bool) {
	if i := strings.IndexByte(s, '/'); i >= 0 {
		return s[:i], s[i+1:], true
	}

	return s, "", false
}

func countLevels(s string) int {
	return strings.Count(s, "/") + 1
}
