package filter

import (
	"maps"
	"slices"
	"strings"
)

// A Trie holds a set of values for each of many filters and finds those whose filter matches a name.
// The zero value is an empty trie. A Trie is not safe for concurrent use and must not be copied.
type Trie[V comparable] struct {
	root node[V]
	// literals holds the children of all nodes, except for wildcards. Most nodes have one child, so
	// a map in each node would need three times the memory.
	literals map[branch[V]]*node[V]
	peak     int // highest len(literals) since the map was made
}

type branch[V comparable] struct {
	parent *node[V]
	level  string
}

type node[V comparable] struct {
	plus, hash *node[V]
	literals   int     // number of children in Trie.literals
	values     *set[V] // nil if no filter ends here
}

// TrieBytes returns an upper estimate of the heap bytes that one Add of filter retains, for values of
// up to 16 bytes. It assumes that the filter shares no level with another one.
func TrieBytes(filter string) int64 {
	const (
		levelBytes = 144 // a node, a slot in a map that has just grown, and the padding of a string
		valueBytes = 96  // a set of one value, or one element of a set with an index
	)

	return int64(countLevels(filter)*levelBytes + len(filter) + len(filter)/4 + valueBytes)
}

// Add adds v to the values of filter, unless it is one of them already. It does not retain filter.
func (t *Trie[V]) Add(filter string, v V) {
	n := &t.root
	for level := range strings.SplitSeq(filter, "/") {
		child := t.child(n, level)
		if child == nil {
			child = new(node[V])
			t.setChild(n, level, child)
		}

		n = child
	}

	if n.values == nil {
		n.values = new(set[V])
	}

	n.values.add(v)
}

// Remove removes v from the values of filter, if it is one of them, and frees unused nodes. Its
// amortized cost does not depend on the number of values.
func (t *Trie[V]) Remove(filter string, v V) {
	t.remove(&t.root, filter, v)
	if len(t.literals) < t.peak/2 { // A map never returns memory.
		t.literals = maps.Collect(maps.All(t.literals))
		t.peak = len(t.literals)
	}
}

func (t *Trie[V]) remove(parent *node[V], filter string, v V) {
	level, rest, more := cutLevel(filter)
	n := t.child(parent, level)
	switch {
	case n == nil:
		return
	case more:
		t.remove(n, rest, v)
	case n.values != nil:
		n.values.remove(v)
		if len(n.values.list) == 0 {
			n.values = nil
		}
	}

	if *n == (node[V]{}) {
		t.setChild(parent, level, nil)
	}
}

func (t *Trie[V]) child(n *node[V], level string) *node[V] {
	switch level {
	case "+":
		return n.plus
	case "#":
		return n.hash
	}

	return t.literals[branch[V]{n, level}]
}

// setChild adds a new child to n, or removes an existing one if child is nil.
func (t *Trie[V]) setChild(n *node[V], level string, child *node[V]) {
	switch {
	case level == "+":
		n.plus = child
	case level == "#":
		n.hash = child
	case child == nil:
		delete(t.literals, branch[V]{n, level})
		n.literals--
	default:
		if t.literals == nil {
			t.literals = make(map[branch[V]]*node[V])
		}

		t.literals[branch[V]{n, strings.Clone(level)}] = child
		t.peak = max(t.peak, len(t.literals))
		n.literals++
	}
}

// AppendMatches appends the values of all filters that match name to dst, in no particular order.
// A value appears once for each of its matching filters. It allocates only to grow dst.
func (t *Trie[V]) AppendMatches(dst []V, name string) []V {
	dst, _ = t.Search(dst, name)
	return dst
}

// Search is like AppendMatches, and also returns the number of nodes that it has visited.
func (t *Trie[V]) Search(dst []V, name string) (matches []V, visits int) {
	matches = t.appendMatches(dst, &t.root, name, !strings.HasPrefix(name, "$"), &visits) // [MQTT-4.7.2-1]
	return matches, visits
}

// appendMatches matches name, which has at least one level, against the descendants of n.
func (t *Trie[V]) appendMatches(dst []V, n *node[V], name string, wildcards bool, visits *int) []V {
	*visits++
	level, rest, more := cutLevel(name)
	var literal, plus *node[V]
	if n.literals > 0 {
		literal = t.literals[branch[V]{n, level}]
	}

	if wildcards {
		plus = n.plus
		dst = n.hash.appendValues(dst)
	}

	for _, child := range [...]*node[V]{literal, plus} {
		switch {
		case child == nil:
		case more:
			dst = t.appendMatches(dst, child, rest, true, visits)
		default:
			dst = child.appendValues(dst)
			dst = child.hash.appendValues(dst)
		}
	}

	return dst
}

// appendValues appends the values of n, which may be nil.
func (n *node[V]) appendValues(dst []V) []V {
	if n == nil || n.values == nil {
		return dst
	}

	return append(dst, n.values.list...)
}

// maxUnindexed is the size up to which a set is searched linearly.
const maxUnindexed = 16

// A set keeps its values in a slice, so that a match copies them all at once.
type set[V comparable] struct {
	list  []V
	index map[V]int // positions in list; nil for a small set
}

func (s *set[V]) find(v V) (int, bool) {
	if s.index != nil {
		i, ok := s.index[v]
		return i, ok
	}

	i := slices.Index(s.list, v)

	return i, i >= 0
}

func (s *set[V]) add(v V) {
	if _, ok := s.find(v); ok {
		return
	}

	s.list = append(s.list, v)
	if s.index != nil {
		s.index[v] = len(s.list) - 1
	} else {
		s.reindex()
	}
}

func (s *set[V]) remove(v V) {
	i, ok := s.find(v)
	if !ok {
		return
	}

	last := len(s.list) - 1
	s.list[i] = s.list[last]
	if s.index != nil {
		s.index[s.list[i]] = i
		delete(s.index, v)
	}

	s.list = slices.Delete(s.list, last, last+1)
	if len(s.list) < cap(s.list)/3 {
		s.list = slices.Clone(s.list)
		s.reindex()
	}
}

func (s *set[V]) reindex() {
	s.index = nil
	if len(s.list) > maxUnindexed {
		s.index = make(map[V]int, len(s.list))
		for i, v := range s.list {
			s.index[v] = i
		}
	}
}
