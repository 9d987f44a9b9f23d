package avro

import (
	"reflect"
	"slices"
)

// Equal reports whether two definitions are equivalent. Whitespace, attribute order, documentation
// and aliases are ignored. It returns false if the comparison exceeds maxSteps.
func Equal(a, b *Schema) bool {
	e := equality{NewBudget(), map[pair]bool{}}
	return e.equal(a, b)
}

type equality struct {
	*Budget
	seen map[pair]bool
}

// sameOutline reports whether two types have the same kind, size and symbols, and as many fields and branches.
func sameOutline(a, b *Schema) bool {
	sameCounts := len(a.fields) == len(b.fields) && len(a.branches) == len(b.branches) && a.size == b.size
	return a.kind == b.kind && sameCounts && slices.Equal(a.symbols, b.symbols)
}

func (e *equality) equal(a, b *Schema) bool {
	sameName := a.name == b.name && a.namespace == b.namespace
	if !sameName || !sameOutline(a, b) || !equalValues(a.props, b.props) {
		return false
	}

	p := pair{a, b}
	if e.seen[p] {
		return true
	}

	e.seen[p] = true
	e.steps--
	if e.steps < 0 {
		return false
	}

	for i := range a.fields {
		f := &a.fields[i]
		g := &b.fields[i]
		sameAttributes := f.name == g.name && orderOf(f) == orderOf(g) && equalValues(f.props, g.props)
		if !sameAttributes || !e.equal(f.typ, g.typ) {
			return false
		}
	}

	for i := range a.branches {
		if !e.equal(a.branches[i], b.branches[i]) {
			return false
		}
	}

	return a.item == nil || e.equal(a.item, b.item)
}

func orderOf(f *field) string {
	if f.order == "" {
		return "ascending"
	}

	return f.order
}

// equalValues compares attributes, treating a nil map as empty.
func equalValues(a, b map[string]any) bool {
	return len(a) == len(b) && (len(a) == 0 || reflect.DeepEqual(a, b))
}
